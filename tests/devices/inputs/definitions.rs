//! The definition of an input in the store, in requests and in a site.

use std::net::TcpListener;

use rusqlite::Connection;

use super::*;

const SITE: &str = "/tidegate/v1/site";
const ALLOW_LOOPBACK: &str = "[push]\nallowed_networks = '127.0.0.1'";

/// `input.body` as version 0.2.0 stored it. The webhook's secret is `a-secret-of-some-length`.
const RELEASED_ROWS: [(&str, &str); 4] = [
    (
        "local",
        r#"{"topic":"tele/+","source":"topic","decoder":{"plugin":"json","settings":{"root":"/a","device":"{1}"}},
            "on_fault":"drop","source_key":"{1}","create_devices":false,"max_devices":7,"quota_bytes":2048,
            "rejects_when_full":true,"canary":{"place":"decoder","named":{"plugin":"senml","settings":{}},"share":0.5,
            "since_ms":1798270000000},"rolled_back":null}"#,
    ),
    (
        "hook",
        r##"{"topic":"#","source":{"webhook":{"secret_sha256":"GFRaP3fzkPsqsI6nrp8YRdb793WcbUaIZ+Ua0UGXCKk="}},
            "decoder":{"plugin":"json","settings":{}},"on_fault":"hold","source_key":null,"create_devices":true,
            "max_devices":10000,"quota_bytes":null,"rejects_when_full":false,"canary":null,
            "rolled_back":{"plugin":"mine","version":2,"at_ms":1798270000000,"reason":"it failed"}}"##,
    ),
    (
        "remote",
        r#"{"topic":"a/+","source":{"broker":{"url":"BROKER_URL","user":"ann","password":"p4ss","client_id":"box",
            "generated_client_id":"tidegate0123456789abcd","is_mqtt_5":true,"filters":["a/+","earlier/#"]}},
            "decoder":{"plugin":"json","settings":{}},"on_fault":"hold","source_key":null,"create_devices":true,
            "max_devices":10000,"quota_bytes":null,"rejects_when_full":false,"canary":null,"rolled_back":null}"#,
    ),
    (
        "records",
        r##"{"topic":"#","source":{"stream":"weather"},
            "decoder":{"plugin":"json","settings":{}},"on_fault":"hold","source_key":null,"create_devices":true,
            "max_devices":10000,"quota_bytes":null,"rejects_when_full":false,"canary":null,"rolled_back":null}"##,
    ),
];

/// A broker that never answers, and its URL.
fn silent_broker() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("mqtt://{}", listener.local_addr().unwrap());
    (listener, url)
}

#[tokio::test]
async fn released_rows_keep_their_fields_secrets_and_canaries() {
    let mut gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let (_broker, url) = silent_broker();
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    for (name, _) in RELEASED_ROWS {
        create_input(&gateway, name, &json!({"stream": "weather", "decoder": {"plugin": "json"}})).await;
    }
    gateway.stop().await;
    let database = Connection::open(gateway.data_dir().join("tidegate.db")).unwrap();
    for (name, body) in RELEASED_ROWS {
        let body = body.replace("BROKER_URL", &url);
        database.execute("UPDATE input SET body = ? WHERE name = ?", [body.as_str(), name]).unwrap();
    }
    drop(database);
    gateway.start_process().await;

    for (path, expected) in [
        ("local", r#""settings":{"root":"/a","device":"{1}"}"#),
        ("local/canary", r#""plugin":"senml""#),
        ("hook/canary", r#""reason":"it failed""#),
    ] {
        let response = gateway.get(&format!("{INPUTS}/{path}")).await.expect(200).text();
        assert!(response.contains(expected), "{path}: {response}");
    }
    // A site is compared with all fields and secrets.
    let decoder = json!({"plugin": "json"});
    let broker = json!({"url": url, "user": "ann", "password": "p4ss", "clientId": "box", "version": "mqtt5.0"});
    let site = json!({"inputs": {
        "local": {
            "topic": "tele/+", "decoder": {"plugin": "json", "settings": {"root": "/a", "device": "{1}"}},
            "onFault": "drop", "sourceKey": "{1}", "createDevices": false, "maxDevices": 7, "quotaBytes": 2048,
            "onFull": "reject",
        },
        "hook": {"webhook": {"secret": "a-secret-of-some-length"}, "decoder": decoder, "onFault": "hold"},
        "remote": {"topic": "a/+", "broker": broker, "decoder": decoder, "onFault": "hold"},
        "records": {"stream": "weather", "decoder": decoder, "onFault": "hold"},
    }});
    assert_eq!(gateway.put(SITE, &site).await.expect(200).json()["changes"], json!([]));
    let mut exported = gateway.get(SITE).await.expect(200).json();
    for secret in ["/inputs/hook/webhook/secret", "/inputs/remote/broker/password"] {
        let reference = exported.pointer_mut(secret).unwrap();
        assert!(reference["env"].is_string(), "{reference}");
        *reference = site.pointer(secret).unwrap().clone();
    }
    assert_eq!(exported["inputs"], site["inputs"]);

    // Sending an input back stores it in the current form.
    for (name, _) in RELEASED_ROWS {
        let shown = gateway.get(&format!("{INPUTS}/{name}")).await.expect(200).json();
        put_input(&gateway, name, &shown).await.expect(200);
    }
    gateway.restart().await;
    assert_eq!(gateway.put(SITE, &site).await.expect(200).json()["changes"], json!([]));
    let anonymous = json!({"topic": "a/+", "broker": {"url": url}, "decoder": decoder});
    let changed = put_input(&gateway, "remote", &anonymous).await.expect(200).json();
    let expected = json!({"url": url, "generatedClientId": "tidegate0123456789abcd", "version": "mqtt3.1.1"});
    assert_eq!(changed["broker"], expected);
}

#[tokio::test]
async fn requests_cannot_set_what_only_the_gateway_stores() {
    let gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let (_broker, url) = silent_broker();
    for (fields, path) in [
        (json!({"webhook": {"secret_sha256": "x"}}), "webhook.secret_sha256"),
        (json!({"broker": {"url": url, "filters": ["#"]}}), "broker.filters"),
        (json!({"canary": {}}), "canary"),
        (json!({"source": "topic"}), "source"),
        (json!({"mqtt": {}}), "mqtt"),
    ] {
        let refused = put_input(&gateway, "in", &with_fields(json_input("a/+"), &fields)).await;
        refused.expect_error(422, &format!("{path}: is not a known field"));
    }
    let original =
        create_input(&gateway, "in", &with_fields(json_input("a/+"), &json!({"broker": {"url": url}}))).await;
    let copy = create_input(&gateway, "copy", &original).await;
    assert_ne!(copy["broker"]["generatedClientId"], original["broker"]["generatedClientId"]);
}
