//! Inputs that poll a URL, with the outputs' HTTP client and address rules.

mod poller;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper::header::AUTHORIZATION;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::secret::{Secret, text};
use tidegate_client::connection_options::{ConnectionOptions, TlsOptions};
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::field_checks::parse_headers;
use tidegate_client::http::RequestOptions;
use tidegate_client::http::credentials::{TOKEN_PLACEHOLDER, basic_auth, uri_with_token};
use tidegate_client::http::uri::parse_uri;
use tidegate_client::target_secrets::sent_secrets;
use tidegate_core::App;
use tidegate_engine::subscription_extension::PluginRef;

use self::poller::HttpPoller;
use super::periodic::{self, ANY_TOPIC, MAX_SECONDS};
use super::{GeneratedSecret, InputSource, ReaderContext, SourceKind, SourceRequest, SpecOrigin};

pub(super) static KIND: SourceKind = SourceKind::new::<PollSpec>("poll", "poll");

/// A large response holds a part of the gateway's memory for request bodies for this long.
const MAX_TIMEOUT_SECONDS: u32 = 30;

/// Requests a URL with GET at an interval, and decodes the body of each response. The decoder defaults to `json`, which
/// names the device after the input. A change keeps the secrets that it omits only if `url`, `user` and `tls.ca` stay
/// the same; a site file removes them.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(deny_unknown_fields, extend("x-suggest" = true))]
struct PollSpec {
    /// The URL, with `http://` or `https://`. A host in a private network must be allowed, for example with
    /// `tidegate destination create`. Responses hide parameters such as `password`, but show the path, so write `{token}`
    /// in place of a secret there.
    #[schemars(extend("x-missing" = "is required, such as http://192.168.1.30/status"))]
    url: String,
    /// The time from the start of one request to the start of the next.
    #[serde(default = "default_seconds")]
    #[schemars(range(min = 1, max = MAX_SECONDS))]
    seconds: u32,
    /// The time limit for connecting and reading the whole response.
    #[serde(default = "default_seconds")]
    #[schemars(range(min = 1, max = MAX_TIMEOUT_SECONDS))]
    timeout_seconds: u32,
    /// The user for HTTP Basic authentication, without a colon. Cannot be combined with the header `Authorization`.
    user: Option<String>,
    /// The password of `user`. An empty one removes it.
    password: Option<Secret>,
    /// A secret that replaces `{token}` in the URL.
    #[schemars(length(max = 1024))]
    token: Option<Secret>,
    /// Headers to add to each request, with the same limits as those of an output. Their values are secrets. `{}`
    /// removes them.
    #[schemars(extend("writeOnly" = true))]
    headers: Option<BTreeMap<String, String>>,
    /// The names in `headers`.
    #[schemars(extend("readOnly" = true))]
    header_names: Option<Vec<String>>,
    /// Certificates for an `https://` URL, as PEM text. In a site file, `{ file = "ca.pem" }` reads it from a file.
    tls: Option<TlsOptions>,
}

fn default_seconds() -> u32 {
    10
}

impl InputSource for PollSpec {
    fn kind(&self) -> &'static SourceKind {
        &KIND
    }

    fn default_topic(&self) -> Option<&'static str> {
        Some(ANY_TOPIC)
    }

    fn default_decoder(&self) -> Option<PluginRef> {
        Some(PluginRef { plugin: "json".to_owned(), ..PluginRef::default() })
    }

    fn poll_seconds(&self) -> Option<u32> {
        Some(self.seconds)
    }

    fn check_topic(&self, filter: &str) -> Result<(), &'static str> {
        periodic::check_topic(filter)
    }

    fn resolve(&mut self, request: &SourceRequest<'_>) -> Result<Option<GeneratedSecret>, InvalidInput> {
        self.user.take_if(|user| user.is_empty());
        if let (SpecOrigin::Api, Some(previous)) = (request.origin, request.previous_as::<Self>()) {
            self.inherit_secrets(previous);
        }
        self.reject_masked()?;
        self.password.take_if(|password| password.is_empty());
        self.token.take_if(|token| token.is_empty());
        self.headers.take_if(|headers| headers.is_empty());
        self.header_names = self.headers.as_ref().map(|headers| headers.keys().cloned().collect());
        self.request()?;
        Ok(None)
    }

    fn check_allowed(&self, app: &App) -> Result<(), InvalidInput> {
        let checked = self.uri().and_then(|uri| app.outputs.check(&RemoteEndpoint::from_uri(&uri)));
        checked.map_err(|error| InvalidInput { field: "poll.url".into(), ..error })
    }

    fn reader(&self, reader: ReaderContext) -> Option<BoxFuture<'static, ()>> {
        // A later version may refuse what an earlier one has stored, such as a weak key.
        let show_error = |error: &InvalidInput| reader.queue.set_connection_error(Some(error.to_string()));
        let (uri, options) = self.request().inspect_err(show_error).ok()?;
        let client = reader.context.app.outputs.http_client(RemoteEndpoint::from_uri(&uri), options);
        let poller = HttpPoller { client, uri, timeout: Duration::from_secs(self.timeout_seconds.into()) };
        Some(Box::pin(periodic::run(poller, &KIND, self.seconds, reader)))
    }

    fn summary(&self) -> String {
        text::mask(&self.url).into_owned()
    }

    fn peer_name(&self) -> &'static str {
        "URL"
    }
}

impl PollSpec {
    /// Unlike with an output, even the path must stay the same. Users see the responses, so they could otherwise read
    /// any page of the device with a login that they do not know.
    fn inherit_secrets(&mut self, previous: &Self) {
        let is_same = |sent: &str, stored: &str| sent == stored || sent == text::mask(stored);
        let has_same_ca = is_same(self.ca().unwrap_or_default(), previous.ca().unwrap_or_default());
        if !is_same(&self.url, &previous.url) || self.user != previous.user || !has_same_ca {
            return;
        }
        self.url.clone_from(&previous.url);
        inherit(&mut self.password, &previous.password);
        inherit(&mut self.token, &previous.token);
        inherit(&mut self.headers, &previous.headers);
        let (Some(tls), Some(previous)) = (&mut self.tls, &previous.tls) else { return };
        tls.ca.clone_from(&previous.ca);
        if let Some(certificate) = &mut tls.certificate {
            inherit(&mut tls.key, &previous.key);
            if let Some(kept) = previous.certificate.as_deref().and_then(|stored| text::unmask(certificate, stored)) {
                *certificate = kept;
            }
        }
    }

    /// Refuses a `***` for which no secret was kept.
    fn reject_masked(&self) -> Result<(), InvalidInput> {
        let certificate = self.tls.as_ref().and_then(|tls| tls.certificate.as_deref());
        let texts = [("url", Some(self.url.as_str())), ("tls.ca", self.ca()), ("tls.certificate", certificate)];
        let Some((field, _)) = texts.into_iter().find(|(_, sent)| sent.is_some_and(text::is_masked)) else {
            return Ok(());
        };
        let reason =
            "has ***, which keeps a secret only while url, user and tls.ca stay the same; give the secret itself";
        Err(InvalidInput::new(field, reason))
    }

    fn ca(&self) -> Option<&str> {
        self.tls.as_ref()?.ca.as_deref()
    }

    /// The URL with its token.
    fn uri(&self) -> Result<Uri, InvalidInput> {
        let scheme = self.url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        if !matches!(scheme.as_deref(), Some("http" | "https")) {
            return Err(InvalidInput::new("url", "must begin with http:// or https://"));
        }
        if self.url.contains(char::is_whitespace) {
            return Err(InvalidInput::new("url", "must not contain spaces; write %20 for one"));
        }
        parse_uri(&self.url).map_err(|error| InvalidInput::new("url", error.reason))?;
        if self.token.is_none() && self.url.contains(TOKEN_PLACEHOLDER) {
            return Err(InvalidInput::new("token", "is required, because the url contains {token}"));
        }
        uri_with_token(&self.url, self.token.as_deref()).map_err(|error| InvalidInput::new("token", error.reason))
    }

    fn request(&self) -> Result<(Uri, RequestOptions), InvalidInput> {
        let uri = self.uri()?;
        let headers = self.headers.clone().unwrap_or_default();
        let login = basic_auth(self.user.as_deref(), self.password.as_deref(), &headers)?;
        let headers =
            parse_headers(&headers)?.into_iter().filter_map(|(name, value)| Some((name.parse().ok()?, value)));
        let options = RequestOptions {
            headers: headers.chain(login.map(|value| (AUTHORIZATION, value))).collect(),
            connection: ConnectionOptions::direct(self.tls.as_ref(), &RemoteEndpoint::from_uri(&uri))?,
            secrets: sent_secrets(&json!(self), &KIND.schema),
            timeout: None,
        };
        Ok((uri, options))
    }
}

fn inherit<T: Clone>(secret: &mut Option<T>, previous: &Option<T>) {
    if secret.is_none() {
        secret.clone_from(previous);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::Value;

    use super::*;

    fn resolve(poll: &Value, origin: SpecOrigin, previous: Option<&PollSpec>) -> Result<PollSpec, InvalidInput> {
        let mut spec: PollSpec = tidegate_base::spec::parse(&poll.to_string())?;
        let previous = previous.map(|previous| previous as &dyn InputSource);
        spec.resolve(&SourceRequest { origin, filter: ANY_TOPIC, previous })?;
        Ok(spec)
    }

    #[test]
    fn secrets_are_kept_only_for_the_same_request() {
        let url = "https://a/status";
        let stored = json!({"url": url, "user": "u", "password": "p", "headers": {"Key": "k"}});
        let stored = resolve(&stored, SpecOrigin::Api, None).unwrap();
        let ca = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert.pem();
        for (changed, origin, is_kept) in [
            (json!({"url": url, "user": "u", "seconds": 5}), SpecOrigin::Api, true),
            (json!({"url": url, "user": "u"}), SpecOrigin::Site, false),
            (json!({"url": "https://a/settings", "user": "u"}), SpecOrigin::Api, false),
            (json!({"url": url, "user": "v"}), SpecOrigin::Api, false),
            (json!({"url": url, "user": "u", "tls": {"ca": ca}}), SpecOrigin::Api, false),
            (json!({"url": url, "user": "u", "password": "", "headers": {}}), SpecOrigin::Api, false),
        ] {
            let spec = resolve(&changed, origin, Some(&stored)).unwrap();
            assert_eq!([spec.password.is_some(), spec.headers.is_some()], [is_kept; 2], "{changed}");
        }
    }

    #[test]
    fn errors_name_the_field() {
        let url = "http://a/status";
        for (poll, error) in [
            (json!({}), "url: is required"),
            (json!({"url": "a/status"}), "url: must begin with http:// or https://"),
            (json!({"url": "http://a/cm?cmnd=Status 10"}), "url: must not contain spaces"),
            (json!({"url": "http://u:p@a/"}), "url: must not contain a user"),
            (json!({"url": "http://{token}/", "token": "b"}), "url: can have placeholders only after the host"),
            (json!({"url": "http://a/{token}"}), "token: is required"),
            (json!({"url": url, "seconds": 0}), "seconds: must be a whole number from 1 to 86400"),
            (json!({"url": url, "timeoutSeconds": 31}), "timeoutSeconds: must be a whole number from 1 to 30"),
            (json!({"url": url, "password": "p"}), "user: is required"),
            (json!({"url": url, "headers": {"A": "b\r\nC: d"}}), "headers.A: must be visible ASCII"),
            (json!({"url": url, "tls": {}}), "tls: needs a URI that begins with https://"),
        ] {
            let found = resolve(&poll, SpecOrigin::Api, None).err().unwrap().to_string();
            assert!(found.starts_with(error), "{error}: {found}");
        }
    }
}
