//! Tokens and unsubscribing (Notifications 2.0, "Creating tokens", and its OpenAPI).

use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};

use crate::harness::{Gateway, Mqtt5Login, PASSWORD, eventually, measurement_subscription, upgrade_status, value_of};

const PATH: &str = "/notification2/token";

fn now() -> i64 {
    i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap()
}

/// Creates a token for the consumer `subA` of `Sub1`, signed with the gateway's own key.
fn mint(gateway: &Gateway, issued: i64, expires: i64) -> String {
    let key = std::fs::read(gateway.data_dir().join("keys").join("consumer.key")).unwrap();
    assert_eq!(key.len(), 32);
    sign_token(&key, issued, expires)
}

pub(crate) fn expired_token(gateway: &Gateway) -> String {
    mint(gateway, now() - 120, now() - 60)
}

fn sign_token(key: &[u8], issued: i64, expires: i64) -> String {
    let claims = json!({
        "sub": "subA", "topic": "edge/relnotif/Sub1", "jti": "0f1e2d3c4b5a69788796a5b4c3d2e1f0", "iat": issued, "exp": expires,
    });
    let mut header = Header::new(Algorithm::HS256);
    header.typ = None;
    jsonwebtoken::encode(&header, &claims, &EncodingKey::from_secret(key).unwrap()).unwrap()
}

fn decode_claims(token: &str) -> Value {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap()).unwrap()
}

async fn handshake(gateway: &Gateway, token: &str) -> String {
    upgrade_status(gateway.addr, &format!("/notification2/consumer/?token={token}")).await
}

// Notifications 2.0, "Creating tokens" (1440 minutes by default) and "Token expiration". Clients decode the payload,
// and some (the Java client, go-c8y) use the standard base64 alphabet without padding.
#[tokio::test]
async fn token_has_the_platform_claims_and_decodes_with_any_base64_alphabet() {
    let gateway = Gateway::start().await;
    for (minutes, subscriber) in [(None, "subA"), (Some(1), "a"), (Some(86_400), "Subscriber0123456789")] {
        let mut request = json!({"subscription": "Sub1", "subscriber": subscriber});
        if let Some(minutes) = minutes {
            request["expiresInMinutes"] = json!(minutes);
        }
        let response = gateway.post(PATH, &request).await.expect(200);
        assert!(response.header("content-type").unwrap().starts_with("application/json"));
        assert_eq!(response.json().as_object().unwrap().len(), 1, "the response has only the token");
        let token = response.json()["token"].as_str().unwrap().to_owned();

        let parts: Vec<_> = token.split('.').collect();
        assert_eq!(parts.len(), 3);
        assert_eq!(URL_SAFE_NO_PAD.decode(parts[0]).unwrap(), br#"{"alg":"HS256"}"#);
        assert!(parts[1].bytes().all(|byte| byte.is_ascii_alphanumeric()), "{}", parts[1]);
        let payload = String::from_utf8(STANDARD_NO_PAD.decode(parts[1]).unwrap()).unwrap();
        let positions: Vec<_> = ["sub", "topic", "jti", "iat", "exp"]
            .map(|name| payload.find(&format!("\"{name}\":")).unwrap_or_else(|| panic!("no {name} in {payload}")))
            .to_vec();
        assert!(positions.is_sorted(), "{payload}");
        let claims = decode_claims(&token);
        assert_eq!(claims.as_object().unwrap().len(), 5, "`shared` and `volatile` are absent: {claims}");
        assert_eq!(claims["sub"], subscriber);
        assert_eq!(claims["topic"], "edge/relnotif/Sub1");
        let (issued, expires) = (claims["iat"].as_i64().unwrap(), claims["exp"].as_i64().unwrap());
        assert!((issued - now()).abs() < 60, "{claims}");
        assert_eq!(expires - issued, minutes.unwrap_or(1440) * 60);
    }
}

// go-c8y reads flags in claims as strings: "true" or absent.
#[tokio::test]
async fn shared_and_volatile_claims_are_strings() {
    let gateway = Gateway::shared().await;
    for (shared, non_persistent, names) in [
        (true, false, "sub shared topic jti iat exp"),
        (false, true, "sub topic volatile jti iat exp"),
        (true, true, "sub shared topic volatile jti iat exp"),
    ] {
        let request = json!({
            "subscription": "Sub1", "subscriber": "subA", "shared": shared, "nonPersistent": non_persistent,
        });
        let token = gateway.request_token(&request).await;
        let payload = String::from_utf8(URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap()).unwrap();
        let positions: Vec<_> = names.split(' ').map(|name| payload.find(&format!("\"{name}\":")).unwrap()).collect();
        assert!(positions.is_sorted(), "{payload}");
        let claims = decode_claims(&token);
        assert_eq!(claims.as_object().unwrap().len(), positions.len(), "{claims}");
        for flag in ["shared", "volatile"] {
            assert!(claims.get(flag).is_none_or(|value| value == "true"), "{claims}");
        }
    }
}

// Notifications 2.0, "Token expiration": "Tokens can be refreshed by calling the token create request with the same
// parameters", which "can be extracted from the token string". The Java client does so, with the same decoder as here.
#[tokio::test]
async fn token_can_be_refreshed_from_its_claims() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    for (shared, non_persistent) in [(false, false), (true, false), (false, true), (true, true)] {
        let request = json!({
            "subscription": "Sub1", "subscriber": format!("sub{shared}"), "shared": shared,
            "nonPersistent": non_persistent, "expiresInMinutes": 7,
        });
        let first = gateway.request_token(&request).await;
        let decoded = STANDARD_NO_PAD.decode(first.split('.').nth(1).unwrap()).unwrap();
        let fields: Value = serde_json::from_slice(&decoded).unwrap();
        let topic: Vec<_> = fields["topic"].as_str().unwrap().split('/').collect();
        assert_eq!(topic.len(), 3, "{fields}");
        let rebuilt_request = json!({
            "subscription": topic[2], "subscriber": fields["sub"], "shared": fields.get("shared").is_some(),
            "nonPersistent": fields.get("volatile").is_some(),
            "expiresInMinutes": (fields["exp"].as_i64().unwrap() - fields["iat"].as_i64().unwrap()) / 60,
        });
        assert_eq!(rebuilt_request, request);
        let refreshed = gateway.request_token(&rebuilt_request).await;
        assert_ne!(refreshed, first);
        // Both tokens identify the same consumer.
        let consumer = gateway.consumer_with_token(&first).await.unwrap();
        assert_eq!(gateway.consumer_with_token(&refreshed).await.err(), (!shared).then_some(409), "{request}");
        gateway.measure(&device, "t", 1).await;
        consumer.close().await;
        let mut consumer = eventually("the previous connection has closed", async || {
            gateway.consumer_with_token(&refreshed).await.ok()
        })
        .await;
        if !non_persistent {
            assert_eq!(value_of(&consumer.receive().await.json()), 1, "{request}");
        }
        assert_eq!(gateway.unsubscribe(&refreshed).await.status, 200);
    }
}

// The Java client's `verify` uses this.
#[tokio::test]
async fn verifying_a_token_returns_its_claims() {
    let gateway = Gateway::start().await;
    let token = gateway.shared_token("Sub1", "subA").await;
    let path = |token: &str| format!("{PATH}?token={token}");
    assert_eq!(gateway.get(&path(&token)).await.expect(200).json(), decode_claims(&token));
    gateway.get(&path(&token)).anonymous().await.expect_error(401, "Bad credentials");
    gateway.get(PATH).await.expect_error(422, "token");
    gateway.get(&path("x")).await.expect_error(401, "malformed");
    gateway.get(&path(&sign_token(&[7; 32], now(), now() + 60))).await.expect_error(401, "signature");
    gateway.get(&path(&expired_token(&gateway))).await.expect_error(401, "expired");
}

// Notifications 2.0, "Creating tokens". `signed` and `type` are fields that clients add.
#[tokio::test]
async fn token_request_accepts_client_fields_and_rejects_invalid_ones() {
    let gateway = Gateway::start().await;
    for extra in [
        json!({"expiresInMinutes": 1440, "signed": true, "shared": false}),
        json!({"nonPersistent": false, "type": "notification"}),
        json!({"expiresInMinutes": null, "signed": null, "shared": null, "type": null}),
        // go-c8y computes the minutes of a renewal from seconds.
        json!({"expiresInMinutes": 5_184_000}),
        json!({"expiresInMinutes": 0}),
    ] {
        let mut request = json!({"subscription": "Unknown", "subscriber": "subA"});
        request.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        gateway.post(PATH, &request).await.expect(200);
        // The token is returned even without an `Accept` header, because an empty response would be useless.
        let bare = gateway.call("POST", PATH).json(&request).await.expect(200);
        assert!(bare.json()["token"].is_string());
    }
    gateway.post(PATH, &json!({"subscription": "Sub1"})).await.expect_error(422, "should be included: subscriber");
    gateway.post(PATH, &json!([])).await.expect_error(400, "must be a JSON object");
    for query in ["", "?token="] {
        gateway
            .call("POST", &format!("/notification2/unsubscribe{query}"))
            .anonymous()
            .await
            .expect_error(422, "token");
    }
}

// Notifications 2.0, "Consumers and tokens": "a valid authorizing token for that specific topic". A rejection is the
// HTTP status of the upgrade, never a WebSocket close code.
#[tokio::test]
async fn invalid_tokens_get_401_on_the_upgrade() {
    let gateway = Gateway::start().await;
    let genuine = gateway.token("Sub1", "subA").await;
    let parts: Vec<_> = genuine.split('.').collect();
    let forge = |header: &str, payload: Value, signature: &str| {
        format!("{}.{}.{signature}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(payload.to_string()))
    };
    let claims_with = |name: &str, value: Value| {
        let mut claims = decode_claims(&genuine);
        claims[name] = value;
        claims
    };
    let header = r#"{"alg":"HS256"}"#;
    for (what, token) in [
        ("empty", String::new()),
        ("no token at all", "x".to_owned()),
        ("two parts", format!("{}.{}", parts[0], parts[1])),
        ("four parts", format!("{genuine}.x")),
        ("another consumer", forge(header, claims_with("sub", json!("subB")), parts[2])),
        ("another topic", forge(header, claims_with("topic", json!("edge/relnotif/Sub2")), parts[2])),
        ("another tenant", forge(header, claims_with("topic", json!("other/relnotif/Sub1")), parts[2])),
        ("a longer life", forge(header, claims_with("exp", json!(now() + 1_000_000)), parts[2])),
        ("alg none", forge(r#"{"alg":"none"}"#, decode_claims(&genuine), "")),
        ("alg none, signed", forge(r#"{"alg":"none"}"#, decode_claims(&genuine), parts[2])),
        ("another algorithm", forge(r#"{"alg":"HS512"}"#, decode_claims(&genuine), parts[2])),
        ("no signature", format!("{}.{}.", parts[0], parts[1])),
        ("another key", sign_token(&[7; 32], now(), now() + 60)),
        ("expired", expired_token(&gateway)),
        ("10 kB", "a".repeat(10_000)),
    ] {
        let status = handshake(&gateway, &token).await;
        assert_eq!(status, "HTTP/1.1 401 Unauthorized", "{what}");
    }
    assert_eq!(upgrade_status(gateway.addr, "/notification2/consumer/").await, "HTTP/1.1 401 Unauthorized");
    // The error body is JSON, like every other.
    gateway.get("/notification2/consumer/?token=x").anonymous().await.expect_error(401, "token is malformed");
    assert!(handshake(&gateway, &genuine).await.starts_with("HTTP/1.1 101 "));
}

// Notifications 2.0, "Consumer protocol", writes the path with a trailing slash, and "Shared consumer tokens" without.
#[tokio::test]
async fn trailing_slash_is_optional_and_extra_parameters_are_ignored() {
    let gateway = Gateway::start().await;
    for (number, path) in [
        "/notification2/consumer?token=TOKEN",
        "/notification2/consumer/?token=TOKEN",
        "/notification2/consumer/?consumer=me&token=TOKEN&x=1",
    ]
    .into_iter()
    .enumerate()
    {
        let token = gateway.token("Sub1", &format!("sub{number}")).await;
        let status = upgrade_status(gateway.addr, &path.replace("TOKEN", &token)).await;
        assert!(status.starts_with("HTTP/1.1 101 "), "{path}: {status}");
    }
    let encoded = gateway.token("Sub1", "encoded").await.replace('.', "%2E");
    assert!(handshake(&gateway, &encoded).await.starts_with("HTTP/1.1 101 "));
    // A request without an upgrade is a client error, and does not occupy the consumer.
    let token = gateway.token("Sub1", "plain").await;
    let plain = gateway.get(&format!("/notification2/consumer/?token={token}")).anonymous().await;
    assert!((400..500).contains(&plain.status), "{}", plain.status);
    gateway.consumer_with_token(&token).await.unwrap();
}

// Notifications 2.0, "Token expiration": open connections stay, and new ones get 401.
#[tokio::test]
async fn expiry_blocks_only_new_connections() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let expires = now() + 3;
    let token = mint(&gateway, now(), expires);
    let mut consumer = gateway.consumer_with_token(&token).await.unwrap();
    eventually("the token expires", async || (now() > expires).then_some(())).await;

    gateway.measure(&device, "t", 1).await;
    assert_eq!(value_of(&consumer.receive().await.json()), 1);
    for _ in 0..3 {
        assert_eq!(handshake(&gateway, &token).await, "HTTP/1.1 401 Unauthorized");
    }
    gateway.measure(&device, "t", 2).await;
    let unseen = consumer.next().await;
    consumer.close().await;
    assert_eq!(handshake(&gateway, &token).await, "HTTP/1.1 401 Unauthorized");
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    assert_eq!(consumer.next().await.body, unseen.body, "a new token resumes the backlog");
}

// Notifications 2.0, "Consumer lifecycle". c8y_api and pyc8y expect 200 `{"result":"DONE"}`. Only a 5xx tells them that
// the consumer was already unsubscribed.
#[tokio::test]
async fn unsubscribe_deletes_only_the_consumer_and_its_backlog() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let token = gateway.token("Sub1", "subA").await;
    let refused = gateway.unsubscribe(&token).await;
    let status = refused.status;
    assert!(status >= 500, "never connected: {status}");
    refused.expect_error(status, "subA");

    let mut consumer = gateway.consumer_with_token(&token).await.unwrap();
    let mut other = gateway.consumer("Sub1", "subB").await;
    gateway.measure(&device, "t", 1).await;
    consumer.next().await;
    assert_eq!(gateway.unsubscribe(&token).await.expect(200).json(), json!({"result": "DONE"}));
    assert_eq!(consumer.wait_for_close().await, Some(1000), "a live connection is closed");
    assert!(gateway.unsubscribe(&token).await.status >= 500, "already unsubscribed");
    assert_eq!(gateway.get("/notification2/subscriptions").await.json()["subscriptions"].as_array().unwrap().len(), 1);

    // After reconnecting, the consumer gets only new messages. The other consumer has lost nothing.
    gateway.measure(&device, "t", 2).await;
    let mut fresh = gateway.consumer_with_token(&token).await.unwrap();
    gateway.measure(&device, "t", 3).await;
    assert_eq!(value_of(&fresh.next().await.json()), 3);
    for value in 1..=3 {
        assert_eq!(value_of(&other.next().await.json()), value);
    }
}

#[tokio::test]
async fn expired_token_can_unsubscribe_but_a_forged_one_cannot() {
    let gateway = Gateway::start().await;
    let genuine = gateway.token("Sub1", "subA").await;
    let mut consumer = gateway.consumer_with_token(&genuine).await.unwrap();
    gateway.unsubscribe(&sign_token(&[7; 32], now(), now() + 60)).await.expect_error(401, "signature");
    gateway.unsubscribe(&sign_token(&[7; 32], now() - 120, now() - 60)).await.expect_error(401, "signature");
    gateway.unsubscribe("").await.expect_error(422, "token");
    gateway.call("POST", "/notification2/unsubscribe").await.expect_error(422, "token");
    assert_eq!(consumer.drain().await, [], "still connected");

    let expired = expired_token(&gateway);
    // The body is ignored: clients send `{}`, empty text, or nothing.
    let call = gateway.call("POST", &format!("/notification2/unsubscribe?token={expired}"));
    call.body("text/plain", "").await.expect(200);
    assert_eq!(consumer.wait_for_close().await, Some(1000));
}

#[tokio::test]
async fn tokens_end_with_their_user() {
    const USER: &str = "/user/edge/users/ann";
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.add_user("edge", "ann", "ROLE_NOTIFICATION_2_ADMIN").await;
    let mut tokens = Vec::new();
    for subscriber in ["socket", "mqtt"] {
        let request = gateway.post(PATH, &json!({"subscription": "Sub1", "subscriber": subscriber}));
        tokens.push(request.user("ann", PASSWORD).await.expect(200).json()["token"].as_str().unwrap().to_owned());
    }
    let mqtt_login = Mqtt5Login::new("worker").user("", &tokens[1]);

    // Neither a restart nor a new password revokes them.
    gateway.restart().await;
    let mut socket = gateway.consumer_with_token(&tokens[0]).await.unwrap();
    gateway.put(USER, &json!({"password": "another good password"})).await.expect(200);
    let mut mqtt = mqtt_login.connect(gateway.listener_addr("mqtt")).await;

    // They are valid only while their user has the role.
    gateway.put(USER, &json!({"roles": []})).await.expect(200);
    assert_eq!(socket.wait_for_close().await, Some(1008));
    assert_eq!(mqtt.disconnected().await.reason_code, 0x87);
    assert_eq!(gateway.consumer_with_token(&tokens[0]).await.err(), Some(401));
    gateway.put(USER, &json!({"roles": ["ROLE_NOTIFICATION_2_ADMIN"]})).await.expect(200);
    let mut socket = eventually("the consumer is free", async || gateway.try_consumer(&tokens[0]).await).await;
    let mut mqtt = mqtt_login.connect(gateway.listener_addr("mqtt")).await;

    gateway.delete(USER).await.expect(204);
    assert_eq!(socket.wait_for_close().await, Some(1008));
    assert_eq!(mqtt.disconnected().await.reason_code, 0x87);
    gateway.measure(&device, "t", 1).await;

    // A new user of that name does not bring them back.
    gateway.add_user("edge", "ann", "ROLE_NOTIFICATION_2_ADMIN").await;
    assert_eq!(gateway.consumer_with_token(&tokens[0]).await.err(), Some(401));
    assert_eq!(mqtt_login.try_connect(gateway.listener_addr("mqtt")).await.err().unwrap().reason_code, 0x86);
    gateway.unsubscribe(&tokens[0]).await.expect_error(401, "user was removed");
    assert_eq!(value_of(&gateway.reconnect("Sub1", "socket").await.receive().await.json()), 1);
}
