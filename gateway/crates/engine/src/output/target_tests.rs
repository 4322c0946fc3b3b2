//! Checks whole targets against the client's rules for addresses and secrets.

#![allow(clippy::unwrap_used, reason = "tests")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tidegate_base::config;
use tidegate_base::json::JsonLimits;
use tidegate_client::connector::PushConnector;
use tidegate_client::target_secrets::sent_secrets;

use super::kinds;
use super::target_options::PushTarget;

#[test]
fn forbidden_endpoints_name_the_setting() {
    let check = |settings: config::PushConfig, uri: &str| {
        let target = PushTarget::parse(&format!(r#"{{"uri":"{uri}"}}"#), &JsonLimits::default()).unwrap();
        PushConnector::new(&settings).unwrap().check(&target.endpoint()).err().map(|error| error.to_string())
    };
    let networks =
        |list: &str| config::PushConfig { allowed_networks: Some(list.to_owned()), ..config::PushConfig::default() };
    let plain = config::PushConfig { allow_plain: true, ..config::PushConfig::default() };
    for (settings, uri) in [
        (config::PushConfig::default(), "https://a.example"),
        (config::PushConfig::default(), "https://1.1.1.1"),
        (config::PushConfig::default(), "https://localhost"),
        (plain.clone(), "http://1.1.1.1"),
        (networks("127.0.0.0/8"), "http://127.0.0.1:1"),
        (networks("127.0.0.0/8"), "http://a.example"),
        (networks("fd00::/8"), "https://[fd00::1]"),
        (networks("127.0.0.1"), "mqtt://127.0.0.1/t"),
        (plain.clone(), "mqtt://a.example/t"),
        (config::PushConfig::default(), "mqtts://a.example/t"),
    ] {
        assert_eq!(check(settings, uri), None, "{uri}");
    }
    for (settings, uri, key) in [
        (config::PushConfig::default(), "https://127.0.0.1", "push.allowed_networks"),
        (config::PushConfig::default(), "https://[::ffff:10.0.0.1]", "10.0.0.1 may not be reached"),
        (config::PushConfig::default(), "http://a.example", "push.allow_plain"),
        (
            config::PushConfig::default(),
            "mqtt://127.0.0.1/t",
            "127.0.0.1 may not be reached over plain mqtt; it is not in",
        ),
        (plain, "http://10.0.0.1", "push.allowed_networks"),
        (config::PushConfig::default(), "mqtt://a.example/t", "plain mqtt is only for allowed destinations"),
        (config::PushConfig::default(), "mqtts://u:p@[::1]:1/t", "push.allowed_networks"),
        (networks("10.0.0.0/8"), "http://1.1.1.1", "push.allowed_networks"),
        (networks("10.0.0.0/8"), "https://192.168.0.1", "push.allowed_networks"),
    ] {
        assert!(check(settings, uri).unwrap().contains(key), "{uri}");
    }
}

#[test]
fn secrets_of_all_fields_are_removed() {
    let target = serde_json::json!({
        "uri": "http://h/write?db=site&p=in%20query", "proxy": {"user": "u", "password": "of proxy"},
        "headers": {"authorization": format!("Basic {}", STANDARD.encode("ann:in header")), "x-key": "Key token"},
    });
    let filter = sent_secrets(&target, &kinds::schemas()[0]);
    assert_eq!(filter.redact("site, in query, of proxy, in header, token"), "site, ***, ***, ***, ***");
}
