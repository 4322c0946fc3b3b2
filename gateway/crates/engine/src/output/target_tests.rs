//! Checks whole targets: their fields, and the client's rules for addresses and secrets.

#![allow(clippy::unwrap_used, reason = "tests")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tidegate_base::config;
use tidegate_base::json::JsonLimits;
use tidegate_client::connector::ClientConnector;
use tidegate_client::target_secrets::sent_secrets;

use super::kinds::OutputKinds;
use super::target_options::OutputTarget;

const SECRET: &str = "s3cret!";

/// Returns the error for a target that is readable but invalid, which the API answers with 422.
#[track_caller]
fn parse_error(target: &Value) -> String {
    let error = OutputTarget::parse(&OutputKinds::new([]), &target.to_string(), &JsonLimits::default()).unwrap_err();
    assert!(!error.is_unreadable, "{target}: {error}");
    error.to_string()
}

#[test]
fn invalid_addresses_and_headers_are_explained() {
    for (target, start) in [
        (json!({}), "uri: is missing"),
        (json!({"uri": "amqp://a.example"}), "uri: must begin with"),
        (json!({"uri": "mqtt://a.example"}), "uri: must have a topic after the host"),
        (json!({"uri": "mqtt://a.example/+/t"}), "uri: must have a topic without the wildcards"),
        (json!({"uri": "mqtt://a.example/t", "qos": 3}), "qos: must be 0, 1 or 2"),
        (json!({"uri": "mqtt://a.example/t", "mqttVersion": "3.1"}), "mqttVersion: must be mqtt3.1.1 or"),
        (json!({"uri": "https://a.example", "qos": 1}), "qos: is for endpoints with mqtt://"),
        (json!({"uri": "https://u:p@a.example"}), "uri: must not contain a user"),
        (json!({"uri": "https://a.example", "headers": {"Host": "b"}}), "headers.Host: is a header that"),
        (json!({"uri": "https://a.example", "headers": {"a": "b\r\nc: d"}}), "headers.a: must be visible"),
    ] {
        let error = parse_error(&target);
        assert!(error.starts_with(start), "{target}: {error}");
    }
}

#[test]
fn invalid_options_are_named_without_their_secrets() {
    // These targets are refused before their PEM text is decoded.
    const PEM: &str = "-----BEGIN CERTIFICATE-----";
    let (http, https) = ("http://a.example/in", "https://a.example/in");
    let (mqtt, mqtts) = ("mqtt://a.example/t", "mqtts://a.example/t");
    let uplink = |without: &str| {
        let mut target = json!({"format": "cumulocity", "gatewayId": "box1", "user": "t1/box", "password": SECRET});
        target.as_object_mut().unwrap().remove(without);
        target
    };
    let proxy = |url: &str| json!({"proxy": {"url": url}});
    for (uri, mut target, start) in [
        (http, json!({"format": "xml"}), "format"),
        (http, json!({"formats": "raw"}), "formats: is not a known field"),
        (http, json!({"deadLetters": true}), "deadLetters: is not a known field"),
        (mqtt, json!({"format": "influx"}), "format"),
        (mqtt, uplink(""), "format"),
        (http, uplink("gatewayId"), "gatewayId: is required"),
        (http, uplink("user"), "user: is required"),
        (http, uplink("password"), "password: is required"),
        (http, json!({"gatewayId": "box1"}), "gatewayId"),
        (http, json!({"contentType": "text/plain"}), "contentType"),
        (http, json!({"format": "raw", "contentType": "a/b\r\nX-Other: 1"}), "contentType"),
        (mqtt, json!({"batch": {}}), "batch"),
        (mqtt, json!({"gzip": true}), "gzip"),
        (http, json!({"batch": {"maxMessages": 0}}), "batch.maxMessages"),
        (http, json!({"batch": {"maxMessages": 1001}}), "batch.maxMessages"),
        (http, json!({"batch": {"maxBytes": 0}}), "batch.maxBytes"),
        (http, json!({"batch": {"maxDelayMs": -1}}), "batch.maxDelayMs"),
        (http, json!({"batch": {"encoding": "csv"}}), "batch.encoding"),
        (http, json!({"batch": {"size": 1}}), "batch.size: is not a known field"),
        (http, json!({"maxPerSecond": 0}), "maxPerSecond"),
        (http, json!({"maxMessageBytes": 0}), "maxMessageBytes"),
        (http, json!({"maxInFlight": 2}), "maxInFlight"),
        (mqtt, json!({"maxInFlight": 0}), "maxInFlight"),
        (http, json!({"password": SECRET}), "user: is required with a password"),
        (http, json!({"retained": true}), "retained"),
        (http, json!({"clientId": "box"}), "clientId"),
        (http, json!({"webSocket": "/mqtt"}), "webSocket"),
        (mqtt, json!({"webSocket": "mqtt"}), "webSocket"),
        (mqtt, json!({"keepAliveSeconds": 65_536}), "keepAliveSeconds"),
        (mqtt, json!({"will": {"topic": "a/#", "payload": "gone"}}), "will.topic"),
        (mqtt, json!({"will": {"topic": "a", "payload": "gone", "qos": 3}}), "will.qos"),
        (mqtts, json!({"clientId": "box", "sasKey": SECRET}), "sasKey"),
        (http, json!({"tls": {"ca": PEM}}), "tls"),
        (https, json!({"tls": {"ca": "not PEM"}}), "tls.ca"),
        (https, json!({"tls": {"alpn": ["h2"]}}), "tls.alpn: is for mqtts:// only"),
        (mqtts, json!({"tls": {"certificate": PEM}}), "tls.key: is missing"),
        (mqtts, json!({"tls": {"certificate": PEM, "key": SECRET}}), "tls.key"),
        (http, proxy("socks5://a.example:1"), "proxy.url"),
        (http, proxy(&format!("http://box:{SECRET}@a.example:1")), "proxy.url"),
        (mqtt, json!({"gatewayId": "box1"}), "gatewayId: is for the format cumulocity only"),
        (mqtt, json!({"password": "ä".repeat(32_768)}), "password: must have at most 65535 bytes"),
        (mqtt, json!({"clientId": "box", "sasKey": [SECRET]}), "sasKey: must be a string"),
        (http, json!({"format": "influx", "batch": {"encoding": "lines"}}), "batch.encoding: is determined"),
        ("http://a.example/in?precision=h", json!({"format": "influx"}), "uri: has an unsupported `precision`"),
    ] {
        target["uri"] = uri.into();
        let error = parse_error(&target);
        assert!(error.starts_with(start) && !error.contains(SECRET), "{target}: {error}");
    }
}

#[test]
fn unknown_placeholders_in_the_uri_are_refused() {
    for (uri, reason) in [
        ("http://a.example/in/{serial}", "unknown placeholder {serial}"),
        ("http://a.example/in/{api}{Device}", "unknown placeholder {Device}"),
        ("http://a.example/in?a={serial}", "unknown placeholder {serial}"),
        ("mqtt://a.example/t/{serial}", "unknown placeholder {serial}"),
        ("mqtt://a.example/t/{api}{Device}", "unknown placeholder {Device}"),
    ] {
        let error = parse_error(&json!({"uri": uri}));
        assert!(error.starts_with("uri: ") && error.contains(reason), "{uri}: {error}");
    }
}

#[test]
fn invalid_templates_and_tokens_are_explained() {
    let valid = json!({"uri": "http://a.example/{token}/{type}", "token": "s3cret", "format": "template", "body": "a"});
    for (field, value, reason) in [
        ("body", Value::Null, "body: is required"),
        ("body", "{token}".into(), "body: has the unknown placeholder {token}"),
        ("body", r#"{"text":{text}}"#.into(), "inside double quotes"),
        ("body", r#"{"text":"\{text}"}"#.into(), "is not valid JSON"),
        ("body", "x".repeat(8_193).into(), "8192"),
        ("contentType", "text/csv".into(), "so that values can be escaped"),
        ("batch", json!({}), "batch: cannot be combined"),
        ("format", "raw".into(), "is for the format template only"),
        ("token", Value::Null, "token: is required"),
        ("token", "a?b".into(), "percent-encode"),
        ("uri", "http://a.example/".into(), "needs {token} in the uri"),
    ] {
        let mut target = valid.clone();
        target[field] = value;
        let error = parse_error(&target);
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

#[test]
fn forbidden_endpoints_name_the_setting() {
    let check = |settings: config::OutgoingConfig, uri: &str| {
        let target =
            OutputTarget::parse(&OutputKinds::new([]), &format!(r#"{{"uri":"{uri}"}}"#), &JsonLimits::default())
                .unwrap();
        ClientConnector::new(&settings).unwrap().check(&target.endpoint()).err().map(|error| error.to_string())
    };
    let networks = |list: &str| config::OutgoingConfig {
        allowed_networks: Some(list.to_owned()),
        ..config::OutgoingConfig::default()
    };
    let plain = config::OutgoingConfig { allow_plain: true, ..config::OutgoingConfig::default() };
    for (settings, uri) in [
        (config::OutgoingConfig::default(), "https://a.example"),
        (config::OutgoingConfig::default(), "https://1.1.1.1"),
        (config::OutgoingConfig::default(), "https://localhost"),
        (plain.clone(), "http://1.1.1.1"),
        (networks("127.0.0.0/8"), "http://127.0.0.1:1"),
        (networks("127.0.0.0/8"), "http://a.example"),
        (networks("fd00::/8"), "https://[fd00::1]"),
        (networks("127.0.0.1"), "mqtt://127.0.0.1/t"),
        (plain.clone(), "mqtt://a.example/t"),
        (config::OutgoingConfig::default(), "mqtts://a.example/t"),
    ] {
        assert_eq!(check(settings, uri), None, "{uri}");
    }
    for (settings, uri, key) in [
        (config::OutgoingConfig::default(), "https://127.0.0.1", "push.allowed_networks"),
        (config::OutgoingConfig::default(), "https://[::ffff:10.0.0.1]", "10.0.0.1 may not be reached"),
        (config::OutgoingConfig::default(), "http://a.example", "push.allow_plain"),
        (
            config::OutgoingConfig::default(),
            "mqtt://127.0.0.1/t",
            "127.0.0.1 may not be reached over plain mqtt; it is not in",
        ),
        (plain, "http://10.0.0.1", "push.allowed_networks"),
        (config::OutgoingConfig::default(), "mqtt://a.example/t", "plain mqtt is only for allowed destinations"),
        (config::OutgoingConfig::default(), "mqtts://u:p@[::1]:1/t", "push.allowed_networks"),
        (networks("10.0.0.0/8"), "http://1.1.1.1", "push.allowed_networks"),
        (networks("10.0.0.0/8"), "https://192.168.0.1", "push.allowed_networks"),
    ] {
        assert!(check(settings, uri).unwrap().contains(key), "{uri}");
    }
}

#[test]
fn secrets_of_all_fields_are_removed() {
    let target = json!({
        "uri": "http://h/write?db=site&p=in%20query", "proxy": {"user": "u", "password": "of proxy"},
        "headers": {"authorization": format!("Basic {}", STANDARD.encode("ann:in header")), "x-key": "Key token"},
    });
    let filter = sent_secrets(&target, &OutputKinds::new([]).schemas()[0]);
    assert_eq!(filter.redact("site, in query, of proxy, in header, token"), "site, ***, ***, ***, ***");
}
