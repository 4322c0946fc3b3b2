//! The gateway's addresses, as advertised in tokens.

/// The ports of the TLS listeners, as seen by clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct TlsPorts {
    /// HTTPS, and MQTT over WebSockets.
    pub https: Option<u16>,
    /// MQTT over TLS.
    pub mqtts: Option<u16>,
}

/// The hosts and ports that a token advertises.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// Address of the REST API, without the `https://` prefix.
    pub(crate) api: String,
    /// Host for MQTT.
    pub(crate) mqtt: String,
    /// Ports for MQTT over TLS.
    pub(crate) mqtts: Vec<u16>,
    /// Ports for MQTT over WebSockets with TLS.
    pub(crate) mqttwss: Vec<u16>,
}

impl Endpoint {
    /// Derives the addresses for a client that reaches the gateway at `base_url`, such as `http://box:8080`.
    #[must_use]
    pub(crate) fn new(base_url: &str, ports: TlsPorts) -> Self {
        let (scheme, rest) = base_url.split_once("://").unwrap_or(("http", base_url));
        let authority = rest.split('/').next().unwrap_or_default();
        // An IPv6 address is enclosed in brackets, so its last group does not parse as a port.
        let port = authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = port.map_or((authority, None), |(host, port)| (host, Some(port)));
        let https = if scheme == "https" { Some(port.unwrap_or(443)) } else { ports.https };
        let api = match https {
            // Clients prepend `https://`.
            Some(443) if scheme != "https" => host.to_owned(),
            Some(https) if scheme != "https" => format!("{host}:{https}"),
            _ => rest.to_owned(),
        };
        Self { api, mqtt: host.to_owned(), mqtts: Vec::from_iter(ports.mqtts), mqttwss: Vec::from_iter(https) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_ports_are_advertised_even_for_plain_requests() {
        let both = TlsPorts { https: Some(8443), mqtts: Some(8883) };
        for (base_url, ports, api, mqtt, mqttwss) in [
            ("http://box:8080", both, "box:8443", "box", Some(8443)),
            ("https://box:8443", both, "box:8443", "box", Some(8443)),
            ("http://[::1]", both, "[::1]:8443", "[::1]", Some(8443)),
            // Behind a proxy, configured with `http.public_url`.
            ("https://edge.example", both, "edge.example", "edge.example", Some(443)),
            ("https://edge.example/plant", both, "edge.example/plant", "edge.example", Some(443)),
            ("http://box", TlsPorts { https: Some(443), mqtts: None }, "box", "box", Some(443)),
            ("http://127.0.0.1:8080", TlsPorts::default(), "127.0.0.1:8080", "127.0.0.1", None),
        ] {
            let mqtts = Vec::from_iter(ports.mqtts);
            let expected = Endpoint { api: api.into(), mqtt: mqtt.into(), mqtts, mqttwss: Vec::from_iter(mqttwss) };
            assert_eq!(Endpoint::new(base_url, ports), expected, "{base_url}");
        }
    }
}
