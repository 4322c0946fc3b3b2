//! The fields `tls` and `proxy` of a push target, which apply to HTTP and MQTT alike.
//!
//! Certificates and keys are PEM text and not paths, because a tenant must not read the gateway's files.

use std::fmt;
use std::sync::Arc;

use hyper::Uri;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::net::http_proxy::HttpProxy;
use tidegate_base::secret::Secret;
use tidegate_base::tls;
use tokio_rustls::TlsConnector;

use super::endpoint::RemoteEndpoint;

/// Large enough for a system's whole list of CAs.
const MAX_PEM_CHARS: usize = 256 << 10;
const MAX_ALPN_PROTOCOLS: usize = 8;
/// TLS's limit on the length of a protocol name.
const MAX_ALPN_BYTES: usize = 255;
/// Limit on the proxy's URL, user and password.
const MAX_PROXY_FIELD_CHARS: usize = 1024;

/// How to reach an endpoint. Consumers with different options never share a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ConnectionOptions {
    pub(crate) tls: Option<Arc<TlsOptions>>,
    pub(crate) proxy: Option<Arc<HttpProxy>>,
}

/// The fields of outputs that open their own connections.
#[derive(Deserialize, JsonSchema)]
pub struct ConnectionFields {
    /// Certificates for an `https://` or `mqtts://` URI. Certificates and keys are PEM text of up to 256 KiB, not file
    /// names. In a site file, `{ file = "box1.key" }` reads the text from a file.
    tls: Option<TlsOptions>,
    /// Connects through an HTTP proxy. Every connection is a `CONNECT` tunnel, also without TLS, so the proxy must
    /// allow `CONNECT` to the destination's IP address and port.
    proxy: Option<ProxyFields>,
}

// Certificates and the key stay PEM text, so that options can be compared.
/// The certificates, key and ALPN names for a TLS connection, as the user wrote them.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsOptions {
    /// The client certificate, followed by its intermediate CAs, if any. Needs `key`.
    #[schemars(length(max = MAX_PEM_CHARS))]
    pub certificate: Option<String>,
    /// The certificate's private key: RSA, ECDSA or Ed25519, not encrypted. Responses hide it.
    #[schemars(length(max = MAX_PEM_CHARS))]
    pub key: Option<Secret>,
    /// The CAs to trust, instead of the gateway's setting `push.ca` or the system's trust store.
    #[schemars(length(max = MAX_PEM_CHARS))]
    pub ca: Option<String>,
    /// Up to 8 ALPN protocol names of 1 to 255 bytes, such as `["x-amzn-mqtt-ca"]`. Only for `mqtts://`.
    #[serde(default)]
    #[schemars(length(max = MAX_ALPN_PROTOCOLS), extend("x-error" = alpn_rule()))]
    alpn: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ProxyFields {
    /// The proxy, as `http://HOST:PORT`. It must be allowed, for example with `tidegate destination create`. A public
    /// address is also allowed if `push.allow_plain` is set.
    #[schemars(length(max = MAX_PROXY_FIELD_CHARS))]
    url: String,
    /// The user for Basic authentication at the proxy, without a colon.
    #[schemars(length(max = MAX_PROXY_FIELD_CHARS))]
    user: Option<String>,
    /// The password at the proxy. Responses show it as `***`.
    #[schemars(length(max = MAX_PROXY_FIELD_CHARS))]
    password: Option<Secret>,
}

/// Omits the key.
impl fmt::Debug for TlsOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsOptions")
            .field("has_certificate", &self.certificate.is_some())
            .field("has_ca", &self.ca.is_some())
            .field("alpn", &self.alpn)
            .finish()
    }
}

impl ConnectionFields {
    /// # Errors
    /// The error names the invalid field, and never quotes a secret.
    pub fn to_options(&self, endpoint: &RemoteEndpoint) -> Result<ConnectionOptions, InvalidInput> {
        let direct = ConnectionOptions::direct(self.tls.as_ref(), endpoint)?;
        let proxy = self.proxy.as_ref().map(to_proxy).transpose().map_err(|error| error.within("proxy"))?;
        Ok(ConnectionOptions { proxy: proxy.map(Arc::new), ..direct })
    }
}

impl ConnectionOptions {
    /// Checks the field `tls`, and returns the options of a connection without a proxy.
    pub fn direct(tls: Option<&TlsOptions>, endpoint: &RemoteEndpoint) -> Result<Self, InvalidInput> {
        if let Some(tls) = tls {
            tls.check(endpoint).map_err(|error| error.within("tls"))?;
        }
        Ok(Self { tls: tls.cloned().map(Arc::new), proxy: None })
    }

    pub(crate) fn has_client_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.certificate.is_some())
    }
}

impl TlsOptions {
    fn check(&self, endpoint: &RemoteEndpoint) -> Result<(), InvalidInput> {
        if !endpoint.is_secure() {
            return Err(InvalidInput::new("", format!("needs a URI that begins with {}s://", endpoint.scheme)));
        }
        for (name, text) in
            [("certificate", self.certificate.as_deref()), ("key", self.key.as_deref()), ("ca", self.ca.as_deref())]
        {
            if text.is_some_and(|text| !text.contains("-----")) {
                let reason = "must be the content of a PEM file (-----BEGIN …), not the name of a file";
                return Err(InvalidInput::new(name, reason));
            }
        }
        match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => {
                tls::client_identity(certificate, key)?;
            }
            (Some(_), None) => return Err(InvalidInput::new("key", "is missing; a certificate needs its private key")),
            (None, Some(_)) => return Err(InvalidInput::new("certificate", "is missing; a key needs its certificate")),
            (None, None) => {}
        }
        if let Some(ca) = &self.ca {
            tls::connector_trusting(ca).map_err(|error| InvalidInput::new("ca", error.to_string()))?;
        }
        if !self.alpn.is_empty() && endpoint.scheme != "mqtts" {
            return Err(InvalidInput::new("alpn", "is for mqtts:// only"));
        }
        if !self.alpn.iter().all(|name| (1..=MAX_ALPN_BYTES).contains(&name.len())) {
            return Err(InvalidInput::new("alpn", alpn_rule()));
        }
        Ok(())
    }

    /// A connector that trusts `tls.ca` alone, if that is set.
    pub(crate) fn own_connector(&self) -> Option<anyhow::Result<TlsConnector>> {
        self.ca.as_deref().map(tls::connector_trusting)
    }

    /// Sets the client certificate and the ALPN protocols.
    pub(crate) fn apply(&self, config: &mut ClientConfig) -> Result<(), InvalidInput> {
        if let (Some(certificate), Some(key)) = (&self.certificate, &self.key) {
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

fn alpn_rule() -> String {
    format!("must be an array of at most {MAX_ALPN_PROTOCOLS} names of 1 to {MAX_ALPN_BYTES} bytes")
}

fn to_proxy(ProxyFields { url, user, password }: &ProxyFields) -> Result<HttpProxy, InvalidInput> {
    if url.contains('@') {
        return Err(InvalidInput::new("url", "must not contain a login; set proxy.user and proxy.password"));
    }
    let RemoteEndpoint { host, port, .. } =
        parse_proxy_url(url).ok_or_else(|| InvalidInput::new("url", "must have the form http://HOST:PORT"))?;
    let credentials = match (user, password.as_deref()) {
        (Some(user), _) if user.contains(':') => return Err(InvalidInput::new("user", "must not contain a colon")),
        (Some(user), password) => Some(format!("{user}:{}", password.unwrap_or_default())),
        (None, Some(_)) => return Err(InvalidInput::new("user", "is missing; a password needs a user")),
        (None, None) => None,
    };
    Ok(HttpProxy { host, port, credentials })
}

/// The port is required, because programs disagree on the default port of a proxy.
fn parse_proxy_url(url: &str) -> Option<RemoteEndpoint> {
    let uri: Uri = url.parse().ok()?;
    let endpoint = RemoteEndpoint::from_uri(&uri);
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
        let endpoint = RemoteEndpoint { scheme, host: "h".to_owned(), port: 1 };
        let fields = tidegate_base::spec::parse::<ConnectionFields>(&target.to_string());
        fields.and_then(|fields| fields.to_options(&endpoint)).map_err(|error| error.to_string())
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
            (with_key(&"-".repeat(MAX_PEM_CHARS + 1)), "tls.key: must have at most"),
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
            (proxy(&"h".repeat(MAX_PROXY_FIELD_CHARS + 1)), "proxy.url: must have at most"),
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
