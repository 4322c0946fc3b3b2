//! `/tidegate/v1/login`. Unit tests in `access/login_token.rs` cover the lifetimes, with a manual clock.

use futures_util::future::join_all;
use serde_json::json;

use crate::cumulocity::device_tokens::device_token;
use crate::harness::{Gateway, PASSWORD, TestRequest, USER};

const LOGIN: &str = "/tidegate/v1/login";
const MAX_LOGINS_PER_USER: usize = 32;

async fn token_of(request: TestRequest) -> String {
    request.await.expect(200).json()["token"].as_str().unwrap().to_owned()
}

async fn log_in(gateway: &Gateway, user: &str) -> String {
    token_of(gateway.call("POST", LOGIN).user(user, PASSWORD)).await
}

fn current_user(gateway: &Gateway, token: &str) -> TestRequest {
    gateway.get("/user/currentUser").bearer(token)
}

#[tokio::test]
async fn token_has_the_tenant_and_the_current_roles_of_its_user() {
    let gateway = Gateway::start().await;
    gateway.add_user("plant1", "ann", "ROLE_ALARM_READ").await;
    let device = gateway.device("pump").await;
    let response = gateway.call("POST", LOGIN).user("plant1/ann", PASSWORD).await.expect(200);
    assert_eq!(response.header("cache-control"), Some("no-store"));
    let body = response.json();
    let token = body["token"].as_str().unwrap();
    let expected = json!({
        "token": token, "expiresInSeconds": 900, "tenant": "plant1", "user": "ann", "roles": ["ROLE_ALARM_READ"],
    });
    assert_eq!(body, expected);
    let read_device = || gateway.get(&format!("/inventory/managedObjects/{device}")).bearer(token);
    gateway.get("/inventory/managedObjects").bearer(token).await.expect_error(403, "ROLE_INVENTORY_READ");

    let roles = json!({"roles": ["ROLE_INVENTORY_READ"]});
    gateway.put("/user/plant1/users/ann", &roles).user("plant1/keeper", PASSWORD).await.expect(200);
    gateway.get("/inventory/managedObjects").bearer(token).await.expect(200);
    read_device().await.expect(404);
    let renewed = gateway.call("PUT", LOGIN).bearer(token).await.expect(200).json();
    assert_eq!((&renewed["roles"], &renewed["expiresInSeconds"]), (&roles["roles"], &json!(900)));
}

#[tokio::test]
async fn token_works_in_every_api_that_takes_a_password() {
    let gateway = Gateway::start().await;
    let token = log_in(&gateway, USER).await;
    let site = json!({"subscriptions": {"all": {"apis": ["measurements"]}}});
    for (request, status) in [
        (gateway.post("/ngsi-ld/v1/entities", &json!({"id": "urn:a:1", "type": "Room"})), 201),
        (gateway.get("/ngsi-ld/v1/entities?type=Room"), 200),
        (gateway.put("/tidegate/v1/streams/weather", &json!({})), 201),
        (gateway.get("/tidegate/v1/streams/weather/records"), 200),
        (gateway.get("/tidegate/v1/streams/weather/latest"), 200),
        (gateway.put("/tidegate/v1/site", &site), 200),
        (gateway.get("/tidegate/v1/site"), 200),
        (gateway.get("/service/messaging-management/tenants/edge/namespaces"), 200),
        (gateway.post("/notification2/token", &json!({"subscription": "all", "subscriber": "me"})), 200),
        (gateway.get("/metrics"), 200),
    ] {
        request.bearer(&token).await.expect(status);
    }
}

#[tokio::test]
async fn logout_revokes_all_tokens_of_one_login_and_a_restart_those_of_all() {
    let mut gateway = Gateway::start().await;
    let (first, other_login) = (log_in(&gateway, USER).await, log_in(&gateway, USER).await);
    let renewed = token_of(gateway.call("PUT", LOGIN).bearer(&first)).await;
    for token in [&first, &renewed] {
        current_user(&gateway, token).await.expect(200);
    }
    gateway.delete(LOGIN).bearer(&renewed).await.expect(204);
    for token in [&first, &renewed] {
        for request in [gateway.get("/user/currentUser"), gateway.call("PUT", LOGIN), gateway.delete(LOGIN)] {
            request.bearer(token).await.expect_error(401, "log in again");
        }
    }
    current_user(&gateway, &other_login).await.expect(200);

    gateway.restart().await;
    log_in(&gateway, USER).await;
    current_user(&gateway, &other_login).await.expect_error(401, "log in again");
}

#[tokio::test]
async fn new_password_and_removal_revoke_tokens() {
    let gateway = Gateway::start().await;
    for name in ["ann", "bob"] {
        gateway.add_user("edge", name, "").await;
    }
    let tokens = [log_in(&gateway, "ann").await, log_in(&gateway, "bob").await];
    gateway.put("/user/edge/users/ann", &json!({"password": "another-one"})).await.expect(200);
    gateway.delete("/user/edge/users/bob").await.expect(204);
    for token in &tokens {
        for request in [gateway.get("/user/currentUser"), gateway.call("PUT", LOGIN)] {
            request.bearer(token).await.expect_error(401, "was removed or has a new password");
        }
    }
}

#[tokio::test]
async fn too_many_logins_end_only_the_stalest_login_of_the_same_user() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "").await;
    let other_user = log_in(&gateway, "ann").await;
    let mut tokens = Vec::new();
    for _ in 0..MAX_LOGINS_PER_USER {
        tokens.push(log_in(&gateway, USER).await);
    }
    gateway.call("PUT", LOGIN).bearer(&tokens[0]).await.expect(200);
    current_user(&gateway, &tokens[1]).await.expect(200);
    log_in(&gateway, USER).await;
    current_user(&gateway, &tokens[1]).await.expect(401);
    for token in [&other_user, &tokens[0], &tokens[2]] {
        current_user(&gateway, token).await.expect(200);
    }
}

#[tokio::test]
async fn each_method_needs_its_own_kind_of_credentials() {
    let gateway = Gateway::start().await;
    let (token, device_token) = (log_in(&gateway, USER).await, device_token(&gateway, USER).await);
    for token in [&token, &device_token] {
        gateway.call("POST", LOGIN).bearer(token).await.expect_error(403, "needs a user name and a password");
    }
    for method in ["PUT", "DELETE"] {
        gateway.call(method, LOGIN).await.expect_error(401, "A token from POST /tidegate/v1/login is required");
        gateway.call(method, LOGIN).bearer(&device_token).await.expect_error(403, "A device's token");
        gateway.call(method, LOGIN).bearer("a.b.c").await.expect_error(401, "not valid");
    }
    let password = json!({"password": "another-one"});
    gateway.put("/user/edge/users/admin", &password).bearer(&token).await.expect_error(403, "cannot set a password");
}

#[tokio::test]
async fn wrong_passwords_are_throttled_and_need_not_open_a_dialog() {
    let gateway = Gateway::start().await;
    let wrong = || gateway.call("POST", LOGIN).user(USER, "wrong");
    assert_eq!(wrong().await.expect(401).header("www-authenticate"), Some("Basic realm=\"Tidegate\""));
    for response in join_all((0..12).map(|_| wrong().header("UseXBasic", "true").into_future())).await {
        assert_eq!(response.expect(401).header("www-authenticate"), None);
    }
    assert!(gateway.stderr().contains("repeated failed logins are being slowed down"), "{}", gateway.stderr());
}

// A proxy may replace the `Host` header, which then differs from the console's origin.
#[tokio::test]
async fn pages_at_the_public_url_can_log_in() {
    let gateway = Gateway::with_config("[http]\npublic_url = 'https://site.example/edge1'").await;
    let log_in_from = |origin: &str| gateway.call("POST", LOGIN).header("Origin", origin);
    log_in_from("https://site.example").await.expect(200);
    for origin in ["https://site.exam", "http://site.example", "https://site.example:8443", "https:", "null"] {
        log_in_from(origin).await.expect_error(403, "other sites");
    }
}
