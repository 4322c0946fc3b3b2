//! Tokens that devices request over MQTT and use for the REST API.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};

use crate::harness::{Gateway, MqttClient, PASSWORD, TestResponse, upgrade_status};

/// Connects as a device with this user, and requests a token.
pub(crate) async fn device_token(gateway: &Gateway, user: &str) -> String {
    let mut device = MqttClient::connect(gateway.listener_addr("mqtt"), "pump1", user, PASSWORD).await.unwrap();
    assert_eq!(device.subscribe("s/dat", 0).await, 0);
    device.publish("s/uat", 0, "").await;
    let message = device.message().await;
    assert_eq!(message.topic_name, "s/dat");
    let row = String::from_utf8(message.payload).unwrap();
    row.strip_prefix("71,").unwrap().to_owned()
}

async fn get_with_token(gateway: &Gateway, path: &str, token: &str) -> TestResponse {
    gateway.get(path).anonymous().header("Authorization", &format!("Bearer {token}")).await
}

#[tokio::test]
async fn token_authenticates_as_the_mqtt_user() {
    let mut gateway = Gateway::start().await;
    gateway.add_user("plant1", "pump", "").await;
    let token = device_token(&gateway, "plant1/pump").await;
    let user = get_with_token(&gateway, "/user/currentUser", &token).await.expect(200).json();
    assert_eq!(user["userName"], "pump");
    let tenant = get_with_token(&gateway, "/tenant/currentTenant", &token).await.expect(200).json();
    assert_eq!(tenant["name"], "plant1");

    // The token has the user's current roles.
    let path = "/inventory/managedObjects";
    get_with_token(&gateway, path, &token).await.expect_error(403, "ROLE_INVENTORY_READ");
    let as_admin = |method: &str, path: &str| gateway.call(method, path).user("plant1/keeper", PASSWORD);
    as_admin("PUT", "/user/plant1/users/pump").json(&json!({"roles": ["ROLE_INVENTORY_READ"]})).await.expect(200);
    get_with_token(&gateway, path, &token).await.expect(200);
    gateway.restart().await;
    get_with_token(&gateway, path, &token).await.expect(200);

    // A password change invalidates the token.
    let as_admin = |method: &str, path: &str| gateway.call(method, path).user("plant1/keeper", PASSWORD);
    as_admin("PUT", "/user/plant1/users/pump").json(&json!({"password": "another-one"})).await.expect(200);
    get_with_token(&gateway, path, &token).await.expect_error(401, "was removed or has a new password");
}

#[tokio::test]
async fn invalid_tokens_are_refused_with_a_reason() {
    let gateway = Gateway::start().await;
    let valid = device_token(&gateway, "edge/admin").await;
    let path = "/user/currentUser";
    get_with_token(&gateway, path, &valid).await.expect(200);

    let key = std::fs::read(gateway.data_dir().join("keys/login.key")).unwrap();
    let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap();
    let claims = json!({"iss": "", "sub": "admin", "ten": "edge", "pwd": "", "iat": now - 3_600, "exp": now});
    let mut header = Header::new(Algorithm::HS256);
    header.typ = None;
    let expired = jsonwebtoken::encode(&header, &claims, &EncodingKey::from_secret(&key).unwrap()).unwrap();
    let consumer_token = gateway.token("Sub1", "subA").await;
    let (unsigned, _) = valid.rsplit_once('.').unwrap();
    for (token, reason) in [
        (&*expired, "The token has expired."),
        (&consumer_token, "This token is not valid for the REST API."),
        (&format!("{unsigned}.AAAA"), "This token is not valid for the REST API."),
        (&"x".repeat(5_000), "This token is not valid for the REST API."),
        ("", "This token is not valid for the REST API."),
    ] {
        let refused = get_with_token(&gateway, path, token).await;
        let challenge = refused.header("www-authenticate").unwrap().to_owned();
        assert_eq!(challenge, "Bearer realm=\"Tidegate\", error=\"invalid_token\"");
        refused.expect_error(401, reason);
    }

    // The token is only valid for the REST API.
    assert!(upgrade_status(gateway.addr, &format!("/notification2/consumer/?token={valid}")).await.contains(" 401 "));
    assert_eq!(MqttClient::connect(gateway.listener_addr("mqtt"), "me", "edge/admin", &valid).await.err(), Some(4));
}

// thin-edge.io compares the issuer with the host that it has connected to.
#[tokio::test]
async fn the_issuer_is_the_host_without_a_port() {
    for (url, host) in
        [("https://box.local:8443/a", "box.local"), ("https://[::1]:8443", "[::1]"), ("https://[::1]", "[::1]")]
    {
        let gateway = Gateway::with_config(&format!("[http]\npublic_url = '{url}'")).await;
        let token = device_token(&gateway, "edge/admin").await;
        let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap();
        let mut claims: Value = serde_json::from_slice(&payload).unwrap();
        assert_eq!(claims["iss"], host);

        // Earlier versions included the port.
        claims["iss"] = format!("{host}:8443").into();
        let key = EncodingKey::from_secret(&std::fs::read(gateway.data_dir().join("keys/login.key")).unwrap()).unwrap();
        let mut header = Header::new(Algorithm::HS256);
        header.typ = None;
        get_with_token(&gateway, "/user/currentUser", &jsonwebtoken::encode(&header, &claims, &key).unwrap())
            .await
            .expect(200);
    }
}

#[tokio::test]
async fn a_token_cannot_set_a_password() {
    let gateway = Gateway::start().await;
    let token = device_token(&gateway, "edge/admin").await;
    let password = json!({"password": "second-password"});
    for call in [
        gateway.put("/user/edge/users/admin", &password),
        gateway.post("/user/edge/users", &json!({"userName": "ann", "password": "second-password"})),
        gateway.post("/tidegate/v1/tenants", &json!({"id": "plant1"})),
    ] {
        call.bearer(&token).await.expect_error(403, "A token cannot set a password");
    }
    gateway.put("/user/currentUser", &json!({"firstName": "Ann"})).bearer(&token).await.expect(200);
    let with_current_password = json!({"currentUserPassword": PASSWORD, "newPassword": "second-password"});
    gateway.put("/user/currentUser/password", &with_current_password).bearer(&token).await.expect(204);
}
