//! Parses the fields `tls` and `proxy` of a push target, which apply to HTTP and MQTT alike.
//!
//! Certificates and keys are PEM text and not paths, because a tenant must not read the gateway's files.

use std::fmt;
use std::sync::Arc;

use hyper::Uri;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio_rustls::TlsConnector;

use super::endpoint::PushEndpoint;
use crate::base::http_proxy::HttpProxy;
use crate::base::json::{self, InvalidInput, JsonFields, JsonLimits};
use crate::base::tls;

/// Large enough for a system's whole list of CAs.
const MAX_PEM_BYTES: usize = 256 << 10;
const MAX_ALPN_PROTOCOLS: usize = 8;
/// TLS's limit on the length of a protocol name.
const MAX_ALPN_BYTES: usize = 255;
/// Limit on the proxy's URL, user and password.
const MAX_PROXY_FIELD_BYTES: usize = 1024;

/// How to reach an endpoint. Consumers with different options never share a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionOptions {
    pub(super) tls: Option<Arc<TlsOptions>>,
    pub(super) proxy: Option<Arc<HttpProxy>>,
}

/// The validated field `tls`. Certificates and the key stay PEM text, so that options can be compared.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct TlsOptions {
    identity: Option<ClientIdentityPem>,
    ca: Option<String>,
    alpn: Vec<String>,
}

#[derive(PartialEq, Eq, Hash)]
struct ClientIdentityPem {
    certificate: String,
    key: String,
}

/// Omits the key.
impl fmt::Debug for TlsOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsOptions")
            .field("has_certificate", &self.identity.is_some())
            .field("has_ca", &self.ca.is_some())
            .field("alpn", &self.alpn)
            .finish()
    }
}

impl ConnectionOptions {
    /// Reads `tls` and `proxy` from the fields of a push target.
    ///
    /// # Errors
    /// The error names the invalid field, and never quotes a secret.
    pub(crate) fn parse(
        fields: &JsonFields<'_>,
        endpoint: &PushEndpoint,
        limits: &JsonLimits,
    ) -> Result<Self, InvalidInput> {
        if endpoint.port == 0
            && let Some(name) = ["tls", "proxy"].into_iter().find(|name| fields.get(name).is_some())
        {
            return Err(InvalidInput::new(name, "is for HTTP and MQTT endpoints only"));
        }
        let tls = parse_object(fields, "tls", limits, |fields| TlsOptions::parse(fields, endpoint))?;
        let proxy = parse_object(fields, "proxy", limits, parse_proxy)?;
        Ok(Self { tls: tls.map(Arc::new), proxy: proxy.map(Arc::new) })
    }

    pub(super) fn has_client_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.identity.is_some())
    }
}

impl TlsOptions {
    fn parse(fields: &JsonFields<'_>, endpoint: &PushEndpoint) -> Result<Self, InvalidInput> {
        if !endpoint.is_secure() {
            return Err(InvalidInput::new("", format!("needs a URI that begins with {}s://", endpoint.scheme)));
        }
        fields.reject_unknown(&["certificate", "key", "ca", "alpn"])?;
        let identity = match (parse_pem(fields, "certificate")?, parse_pem(fields, "key")?) {
            (Some(certificate), Some(key)) => {
                tls::client_identity(&certificate, &key)?;
                Some(ClientIdentityPem { certificate, key })
            }
            (Some(_), None) => return Err(InvalidInput::new("key", "is missing; a certificate needs its private key")),
            (None, Some(_)) => return Err(InvalidInput::new("certificate", "is missing; a key needs its certificate")),
            (None, None) => None,
        };
        let ca = parse_pem(fields, "ca")?;
        if let Some(ca) = &ca {
            tls::connector_trusting(ca).map_err(|error| InvalidInput::new("ca", error.to_string()))?;
        }
        let alpn = match fields.get("alpn") {
            Some(_) if endpoint.scheme != "mqtts" => return Err(InvalidInput::new("alpn", "is for mqtts:// only")),
            Some(raw) => parse_alpn(raw)?,
            None => Vec::new(),
        };
        Ok(Self { identity, ca, alpn })
    }

    /// A connector that trusts `tls.ca` alone, if that is set.
    pub(super) fn own_connector(&self) -> Option<anyhow::Result<TlsConnector>> {
        self.ca.as_deref().map(tls::connector_trusting)
    }

    /// Sets the client certificate and the ALPN protocols.
    pub(super) fn apply(&self, config: &mut ClientConfig) -> Result<(), InvalidInput> {
        if let Some(ClientIdentityPem { certificate, key }) = &self.identity {
            let identity = tls::client_identity(certificate, key)?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        }
        if !self.alpn.is_empty() {
            config.alpn_protocols = self.alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        }
        // A copied configuration shares its session cache, and a resumed session keeps its first client's identity.
        config.resumption = Resumption::disabled();
        Ok(())
    }
}

/// Parses the optional object `name` with `parse`, and prefixes errors with that name.
pub(super) fn parse_object<T>(
    fields: &JsonFields<'_>,
    name: &str,
    limits: &JsonLimits,
    parse: impl FnOnce(&JsonFields<'_>) -> Result<T, InvalidInput>,
) -> Result<Option<T>, InvalidInput> {
    let parsed = fields.get(name).map(|raw| parse(&JsonFields::from_validated(raw, limits)?));
    parsed.transpose().map_err(|error| error.within(name))
}

/// Reads the optional string `name`, of at most `max_bytes`.
pub(super) fn parse_text(
    fields: &JsonFields<'_>,
    name: &str,
    max_bytes: usize,
) -> Result<Option<String>, InvalidInput> {
    let Some(raw) = fields.get(name) else { return Ok(None) };
    let text = json::string(raw, name)?;
    if text.len() > max_bytes {
        return Err(InvalidInput::new(name, format!("must have at most {max_bytes} bytes")));
    }
    Ok(Some(text.into_owned()))
}

fn parse_pem(fields: &JsonFields<'_>, name: &str) -> Result<Option<String>, InvalidInput> {
    match parse_text(fields, name, MAX_PEM_BYTES)? {
        Some(text) if !text.contains("-----") => {
            Err(InvalidInput::new(name, "must be the content of a PEM file (-----BEGIN …), not the name of a file"))
        }
        text => Ok(text),
    }
}

fn parse_alpn(array: &str) -> Result<Vec<String>, InvalidInput> {
    let invalid = || {
        let reason = format!("must be an array of at most {MAX_ALPN_PROTOCOLS} names of 1 to {MAX_ALPN_BYTES} bytes");
        InvalidInput::new("alpn", reason)
    };
    let names: Vec<String> = serde_json::from_str(array).map_err(|_| invalid())?;
    let are_valid = names.iter().all(|name| (1..=MAX_ALPN_BYTES).contains(&name.len()));
    if are_valid && names.len() <= MAX_ALPN_PROTOCOLS { Ok(names) } else { Err(invalid()) }
}

fn parse_proxy(fields: &JsonFields<'_>) -> Result<HttpProxy, InvalidInput> {
    fields.reject_unknown(&["url", "user", "password"])?;
    let text = |name| parse_text(fields, name, MAX_PROXY_FIELD_BYTES);
    let url = text("url")?.ok_or_else(|| InvalidInput::new("url", "is missing"))?;
    if url.contains('@') {
        return Err(InvalidInput::new("url", "must not contain a login; set proxy.user and proxy.password"));
    }
    let PushEndpoint { host, port, .. } =
        parse_proxy_url(&url).ok_or_else(|| InvalidInput::new("url", "must have the form http://HOST:PORT"))?;
    let credentials = match (text("user")?, text("password")?) {
        (Some(user), _) if user.contains(':') => return Err(InvalidInput::new("user", "must not contain a colon")),
        (Some(user), password) => Some(format!("{user}:{}", password.unwrap_or_default())),
        (None, Some(_)) => return Err(InvalidInput::new("user", "is missing; a password needs a user")),
        (None, None) => None,
    };
    Ok(HttpProxy { host, port, credentials })
}

/// The port is required, because programs disagree on the default port of a proxy.
fn parse_proxy_url(url: &str) -> Option<PushEndpoint> {
    let uri: Uri = url.parse().ok()?;
    let endpoint = PushEndpoint::from_uri(&uri);
    let is_valid = uri.scheme_str() == Some("http")
        && uri.port_u16().is_some_and(|port| port > 0)
        && uri.path() == "/"
        && !url.contains(['?', '#'])
        && ServerName::try_from(&*endpoint.host).is_ok();
    is_valid.then_some(endpoint)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use rcgen::generate_simple_self_signed;
    use serde_json::{Value, json};

    use super::*;

    fn parse(scheme: &'static str, target: &Value) -> Result<ConnectionOptions, String> {
        let (text, limits) = (target.to_string(), JsonLimits::default());
        let endpoint = PushEndpoint { scheme, host: "h".to_owned(), port: 1 };
        let fields = JsonFields::from_validated(&text, &limits).unwrap();
        ConnectionOptions::parse(&fields, &endpoint, &limits).map_err(|error| error.to_string())
    }

    fn identity() -> (String, String) {
        let generated = generate_simple_self_signed(["box".to_owned()]).unwrap();
        (generated.cert.pem(), generated.signing_key.serialize_pem())
    }

    #[test]
    fn debug_output_has_no_secrets() {
        let (certificate, key) = identity();
        let target = json!({
            "tls": {"certificate": certificate, "key": key, "ca": certificate, "alpn": vec!["a"; MAX_ALPN_PROTOCOLS]},
            "proxy": {"url": "http://[::1]:3128/", "user": "u", "password": "s3cret"},
        });
        let shown = format!("{:?}", parse("mqtts", &target).unwrap());
        assert!(shown.contains("\"::1\"") && !shown.contains("s3cret") && !shown.contains("KEY"), "{shown}");
    }

    #[test]
    fn invalid_options_name_the_field() {
        let ((certificate, key), (other_certificate, other_key)) = (identity(), identity());
        let with_key = |key: &str| json!({"tls": {"certificate": certificate, "key": key}});
        let empty_key = "-----BEGIN PRIVATE KEY-----\nMAA=\n-----END PRIVATE KEY-----";
        let proxy = |url: &str| json!({"proxy": {"url": url}});
        for (target, error) in [
            (with_key(&other_key), "tls.key: is not the key of the certificate"),
            (with_key(&key.replace("PRIVATE", "ENCRYPTED PRIVATE")), "tls.key: the key is encrypted"),
            (with_key(&certificate), "tls.key: the text contains no PEM private key"),
            (with_key(empty_key), "tls.key: must be an undamaged RSA"),
            (with_key("/etc/box.key"), "tls.key: must be the content of a PEM file"),
            (with_key(&"-".repeat(MAX_PEM_BYTES + 1)), "tls.key: must have at most"),
            (
                json!({"tls": {"certificate": format!("{other_certificate}{certificate}"), "key": key}}),
                "tls.certificate: the certificates are in the wrong order",
            ),
            (json!({"tls": {"certificate": certificate}}), "tls.key: is missing"),
            (json!({"tls": {"key": key}}), "tls.certificate: is missing"),
            (json!({"tls": {"ca": key}}), "tls.ca: the text contains no PEM certificate"),
            (json!({"tls": {"cert": ""}}), "tls.cert: is not a known field"),
            (json!({"tls": true}), "tls: "),
            (json!({"tls": {"alpn": "a"}}), "tls.alpn: must be an array"),
            (json!({"tls": {"alpn": [""]}}), "tls.alpn: must be an array"),
            (json!({"tls": {"alpn": ["a".repeat(MAX_ALPN_BYTES + 1)]}}), "tls.alpn: must be an array"),
            (json!({"tls": {"alpn": vec!["a"; MAX_ALPN_PROTOCOLS + 1]}}), "tls.alpn: must be an array"),
            (json!({"proxy": {}}), "proxy.url: is missing"),
            (proxy("http://u:p@h:1"), "proxy.url: must not contain a login"),
            (proxy("https://h:1"), "proxy.url: must have the form"),
            (proxy("http://h"), "proxy.url: must have the form"),
            (proxy("http://h:1/path"), "proxy.url: must have the form"),
            (proxy("h:1"), "proxy.url: must have the form"),
            (proxy(&"h".repeat(MAX_PROXY_FIELD_BYTES + 1)), "proxy.url: must have at most"),
            (json!({"proxy": {"url": "http://h:1", "user": "a:b"}}), "proxy.user: must not contain a colon"),
            (json!({"proxy": {"url": "http://h:1", "password": "p"}}), "proxy.user: is missing"),
        ] {
            let found = parse("mqtts", &target).unwrap_err();
            assert!(found.starts_with(error), "{error}: {found}");
        }
        assert_eq!(parse("http", &json!({"tls": {}})).unwrap_err(), "tls: needs a URI that begins with https://");
        assert_eq!(parse("https", &json!({"tls": {"alpn": ["h2"]}})).unwrap_err(), "tls.alpn: is for mqtts:// only");
    }
}
