//! A short-lived token cannot be exchanged for a login that lasts.

use serde_json::json;

use crate::cumulocity::device_tokens::device_token;
use crate::harness::{Gateway, Mqtt5Login, PASSWORD, USER};

const USERS: &str = "/user/edge/users";
const REQUESTS: &str = "/devicecontrol/newDeviceRequests";
const CREDENTIALS: &str = "/devicecontrol/deviceCredentials";
const API_CLIENT: &str = "/tidegate/v1/api-clients/plant";

#[tokio::test]
async fn a_token_creates_no_user_guest_password_or_key_by_any_route() {
    let gateway = Gateway::start().await;
    let login = gateway.call("POST", "/tidegate/v1/login").await.expect(200).json();
    let token = login["token"].as_str().unwrap();
    for name in ["(unknown)", "device_removed"] {
        gateway.add_user("edge", name, "").await;
    }
    gateway.delete(&format!("{USERS}/device_removed")).await.expect(204);
    for id in ["pending", "accepted"] {
        gateway.post(REQUESTS, &json!({"id": id})).bearer(token).await.expect(201);
        gateway.post(CREDENTIALS, &json!({"id": id})).await.expect(404);
    }
    let acceptance = json!({"status": "ACCEPTED"});
    gateway.put(&format!("{REQUESTS}/accepted"), &acceptance).await.expect(200);
    gateway.put(API_CLIENT, &json!({"acl": []})).bearer(token).await.expect(201);

    // The site's first change would be made before its user.
    let site = |user: &str| json!({"streams": {"first": {}}, "mqtt": {"permissions": {user: {"publish": ["#"]}}}});
    let key = json!({"acl": [], "credentials": {"generation": 1, "keyHash": format!("{}=", "A".repeat(43))}});
    let requests = || {
        [
            gateway.post(USERS, &json!({"userName": "ann", "password": PASSWORD})),
            gateway.post(USERS, &json!({"userName": "(anonymous)", "mqttOnly": true})),
            gateway.put(&format!("{USERS}/(unknown)"), &json!({"mqttOnly": true})),
            gateway.put(&format!("{USERS}/(unknown)"), &json!({"password": PASSWORD})),
            gateway.put("/tidegate/v1/site", &site("(anonymous)")),
            gateway.put("/tidegate/v1/site", &site("bob")),
            gateway.post("/tidegate/v1/import", &json!({"users": [{"name": "(anonymous)", "permissions": {}}]})),
            gateway.post("/tidegate/v1/tenants", &json!({"id": "plant1"})),
            gateway.put(&format!("{REQUESTS}/pending"), &acceptance),
            gateway.call("POST", &format!("{REQUESTS}/acceptAll")),
            gateway.post(CREDENTIALS, &json!({"id": "accepted"})),
            gateway.post(REQUESTS, &json!({"id": "removed"})),
            gateway.call("POST", &format!("{API_CLIENT}/key")),
            gateway.put(API_CLIENT, &key),
            gateway.post("/tidegate/v1/sessions", &json!({"name": "phone"})),
            gateway.post("/tidegate/v1/sites", &json!({"name": "north"})),
            gateway.post("/tidegate/v1/sites/north/key", &json!({})),
            gateway
                .post("/tidegate/v1/revisions", &json!({"name": "a.toml", "source": "outputs.a.format = 'tidegate'"})),
            gateway.post("/tidegate/v1/rollout", &json!({"revision": 1, "firstSites": ["north"]})),
            gateway.post("/tidegate/v1/rollout/promote", &json!({"force": true})),
        ]
    };
    let users = gateway.get(USERS).await.expect(200).json();
    for token in [token, &device_token(&gateway, USER).await] {
        for request in requests() {
            request.bearer(token).await.expect_error(403, "log in with user name and password");
        }
    }
    assert_eq!(gateway.get(USERS).await.json(), users);
    gateway.get("/tidegate/v1/streams/first").await.expect(404);
    assert!(Mqtt5Login::new("guest").anonymous().try_connect(gateway.listener_addr("mqtt")).await.is_err());

    for request in requests() {
        let response = request.await;
        assert!(matches!(response.status, 200 | 201), "{}", response.text());
    }
    // A token can change a user that exists, and a password if the request has the current one.
    gateway.put(&format!("{USERS}/ann"), &json!({"roles": ["ROLE_ALARM_READ"]})).bearer(token).await.expect(200);
    let passwords = json!({"currentUserPassword": PASSWORD, "newPassword": "another-one"});
    gateway.put(&format!("{USERS}/ann/password"), &passwords).bearer(token).await.expect(204);
}
