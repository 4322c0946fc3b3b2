//! Access control in the NGSI-LD API.

use serde_json::{Value, json};
use sqlx::Connection as _;

use crate::compatibility::ngsi::{PUSH_CONFIG, SUBSCRIPTION, subscribe, wait_for_queued};
use crate::harness::{Gateway, MockEndpoint, MockReply, PASSWORD, TestResponse, eventually};

const ENTITIES: &str = "/ngsi-ld/v1/entities";
const SUBSCRIPTIONS: &str = "/ngsi-ld/v1/subscriptions";
const QUERY: &str = "/ngsi-ld/v1/entityOperations/query";
const DATA_ROLES: [&str; 3] = ["ROLE_MEASUREMENT_READ", "ROLE_EVENT_READ", "ROLE_ALARM_READ"];

fn ids(entities: &Value) -> Vec<&str> {
    entities.as_array().unwrap().iter().map(|entity| entity["id"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn reader_cannot_write_an_attribute_named_query() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "reader", "ROLE_INVENTORY_READ").await;
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "Room", "temperature": 21})).await.expect(201);
    let context = json!({"query": "https://uri.etsi.org/ngsi-ld/default-context/temperature"});
    let body = json!({"@context": context, "type": "Property", "value": 99}).to_string();
    for method in ["PUT", "PATCH", "DELETE"] {
        let call = gateway.call(method, &format!("{ENTITIES}/urn:a:1/attrs/query")).user("reader", PASSWORD);
        call.body("application/ld+json", body.clone()).await.expect_error(403, "ROLE_INVENTORY_ADMIN");
    }
    let found = gateway.post(QUERY, &json!({"entities": [{"type": "Room"}]})).user("reader", PASSWORD).await;
    assert_eq!(found.expect(200).json()[0]["temperature"]["value"], 21);
}

#[tokio::test]
async fn readers_see_no_credentials_in_subscriptions() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    gateway.add_user("edge", "reader", "ROLE_INVENTORY_READ").await;
    let endpoint = MockEndpoint::start().await;
    let secrets = json!({
        "notification": {"endpoint": {
            "receiverInfo": [{"key": "Authorization", "value": "Bearer s3cret"}],
            "notifierInfo": [{"key": "MQTT-QoS", "value": "1"}, {"key": "Password", "value": "s3cret"}],
        }},
        "tidegate": {"metadata": {"plugin": "ngsi-metadata", "settings": {"set": {"X-Key": "s3cret"}}}},
    });
    for (uri, masked) in [
        (endpoint.url("/s3cret?key=s3cret"), endpoint.url("/***")),
        (format!("mqtt://s3cret@{}/a@b", endpoint.addr), format!("mqtt://***@{}/a@b", endpoint.addr)),
    ] {
        subscribe(&gateway, &uri, &secrets).await;
        for path in [SUBSCRIPTION, SUBSCRIPTIONS] {
            let body = gateway.get(path).user("reader", PASSWORD).await.expect(200).text();
            assert!(!body.contains("s3cret"), "{body}");
            // An administrator sees the path and the user name.
            assert_eq!(gateway.get(path).await.expect(200).text().matches("s3cret").count(), 1);
        }
        let body = gateway.get(SUBSCRIPTION).user("reader", PASSWORD).await.json();
        let body = &body["notification"]["endpoint"];
        assert_eq!(body["uri"], masked);
        assert_eq!(body["receiverInfo"], json!([{"key": "Authorization", "value": "***"}]));
        assert_eq!(body["notifierInfo"][0]["value"], "1");
        gateway.delete(SUBSCRIPTION).await.expect(204);
    }
}

#[tokio::test]
async fn context_linked_from_a_notification_needs_no_login() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let tenant_admin = gateway.tenant("plant1").await;
    let mut endpoint = MockEndpoint::start().await;
    let context = json!({"warm": "https://ex.org/warm"});
    let subscription = json!({
        "@context": context, "type": "Subscription", "entities": [{"type": "Room"}],
        "notification": {"endpoint": {"uri": endpoint.url("/")}},
    });
    let create = gateway.call("POST", SUBSCRIPTIONS).body("application/ld+json", subscription.to_string());
    create.user(&tenant_admin, PASSWORD).await.expect(201);
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "Room"})).user(&tenant_admin, PASSWORD).await.expect(201);
    let notification = endpoint.next().await;
    let link = notification.header("link");
    let path = &link[link.find("/ngsi-ld/").unwrap()..link.find('>').unwrap()];

    assert_eq!(gateway.get(path).anonymous().await.expect(200).json(), json!({"@context": context}));
    gateway.get(&format!("{path}?details=true")).anonymous().await.expect(401);
    gateway.delete(path).anonymous().await.expect(401);
    gateway.delete("/tidegate/v1/tenants/plant1").await.expect(204);
    gateway.get(path).anonymous().await.expect(401);
}

/// Starts a gateway with the mirror enabled, the user `ann`, and one device each for the administrator and `ann`.
async fn start_with_mirrored_devices(roles: &str) -> (Gateway, [String; 2]) {
    let gateway = Gateway::with_config(&format!("{PUSH_CONFIG}[ngsi]\nmirror = true\n")).await;
    gateway.add_user("edge", "ann", roles).await;
    let mut devices = Vec::new();
    for owner in ["admin", "ann"] {
        let created = gateway.post("/inventory/managedObjects", &json!({"owner": owner})).await.expect(201).json();
        let device = created["id"].as_str().unwrap().to_owned();
        mirror_measurement(&gateway, &device, 1).await;
        devices.push(device);
    }
    (gateway, devices.try_into().unwrap())
}

fn entity_id(device: &str) -> String {
    format!("urn:ngsi-ld:ManagedObject:{device}")
}

/// Sends a measurement, and waits until the mirror has it.
async fn mirror_measurement(gateway: &Gateway, device: &str, value: u64) {
    let time = "2026-12-01T10:00:00Z";
    let body = json!({"source": {"id": device}, "type": "t", "time": time, "heat": {"T": {"value": value}}});
    gateway.post_measurement(&body).await.expect(201);
    eventually("the value is mirrored", async || {
        let entity = gateway.get(&format!("{ENTITIES}/{}", entity_id(device))).await;
        (entity.json()["heat_T"]["value"] == value).then_some(())
    })
    .await;
}

async fn set_roles(gateway: &Gateway, roles: &[&str]) {
    gateway.put("/user/edge/users/ann", &json!({"roles": roles})).await.expect(200);
}

#[tokio::test]
async fn mirror_shows_only_devices_the_user_may_read() {
    let (mut gateway, devices) = start_with_mirrored_devices("ROLE_INVENTORY_READ").await;
    let [foreign, own] = devices.clone().map(|device| entity_id(&device));
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "ManagedObject", "heat_T": 1})).await.expect(201);
    let assert_visible = async |gateway: &Gateway, expected: &[&str]| {
        let check = |response: TestResponse| {
            assert_eq!(ids(&response.json()), expected);
            assert_eq!(response.header("ngsild-results-count"), Some(&*expected.len().to_string()));
        };
        for query in ["type=ManagedObject", "q=heat_T==1", "local=true"] {
            check(gateway.get(&format!("{ENTITIES}?{query}&count=true")).user("ann", PASSWORD).await);
        }
        check(gateway.post(&format!("{QUERY}?count=true"), &json!({"q": "heat_T"})).user("ann", PASSWORD).await);
        for id in [&foreign, &own] {
            let status = if expected.contains(&id.as_str()) { 200 } else { 403 };
            gateway.get(&format!("{ENTITIES}/{id}")).user("ann", PASSWORD).await.expect(status);
        }
    };
    assert_visible(&gateway, &[&own, "urn:a:1"]).await;
    for missing in DATA_ROLES {
        set_roles(&gateway, &DATA_ROLES.map(|role| if role == missing { "ROLE_INVENTORY_READ" } else { role })).await;
        assert_visible(&gateway, &[&own, "urn:a:1"]).await;
    }
    set_roles(&gateway, &[&DATA_ROLES[..], &["ROLE_INVENTORY_READ"]].concat()).await;
    assert_visible(&gateway, &[&foreign, &own, "urn:a:1"]).await;

    // The rule still applies after the mirror is disabled, and follows a change of owner.
    set_roles(&gateway, &["ROLE_INVENTORY_READ", "ROLE_INVENTORY_ADMIN"]).await;
    gateway.set_env("TIDEGATE_NGSI__MIRROR", "false");
    gateway.restart().await;
    gateway.put(&format!("/inventory/managedObjects/{}", devices[1]), &json!({"owner": "admin"})).await.expect(200);
    assert_visible(&gateway, &["urn:a:1"]).await;
    // A deletion by query would reveal which entities match.
    gateway.delete(&format!("{ENTITIES}?q=heat_T==1")).user("ann", PASSWORD).await.expect(204);
    assert_eq!(ids(&gateway.get(&format!("{ENTITIES}?local=true")).await.json()), [&foreign, &own]);
}

#[tokio::test]
async fn notifications_contain_only_devices_that_the_subscriber_may_read() {
    let roles = ["ROLE_INVENTORY_READ", "ROLE_INVENTORY_ADMIN"];
    let (mut gateway, [foreign, own]) = start_with_mirrored_devices(&roles.join(",")).await;
    let (mut changes, mut periodic) = (MockEndpoint::start().await, MockEndpoint::start().await);
    let change_subscription = json!({
        "type": "Subscription", "entities": [{"type": "ManagedObject"}, {"type": "Room"}],
        "notification": {"endpoint": {"uri": changes.url("/")}, "join": "flat"},
    });
    let periodic_subscription = json!({
        "type": "Subscription", "entities": [{"type": "ManagedObject"}], "timeInterval": 1,
        "notification": {"endpoint": {"uri": periodic.url("/")}},
    });
    gateway.post(SUBSCRIPTIONS, &change_subscription).user("ann", PASSWORD).await.expect(201);
    gateway.restart().await;
    gateway.post(SUBSCRIPTIONS, &periodic_subscription).user("ann", PASSWORD).await.expect(201);

    mirror_measurement(&gateway, &foreign, 2).await;
    mirror_measurement(&gateway, &own, 2).await;
    assert_eq!(ids(&changes.next().await.json()["data"]), [entity_id(&own)]);
    assert_eq!(ids(&periodic.next().await.json()["data"]), [entity_id(&own)]);
    let link = |device| json!({"type": "Relationship", "object": entity_id(device)});
    let room = json!({"id": "urn:a:1", "type": "Room", "first": link(&foreign), "second": link(&own)});
    gateway.post(ENTITIES, &room).await.expect(201);
    assert_eq!(ids(&changes.next().await.json()["data"]), ["urn:a:1", &entity_id(&own)]);

    // The user also cannot redirect the subscription of a user with more permissions.
    subscribe(&gateway, &periodic.url("/"), &json!({})).await;
    let redirect = json!({"notification": {"endpoint": {"uri": changes.url("/")}}});
    gateway.call("PATCH", SUBSCRIPTION).json(&redirect).user("ann", PASSWORD).await.expect_error(403, "another user");

    set_roles(&gateway, &[&roles[..], &DATA_ROLES].concat()).await;
    mirror_measurement(&gateway, &foreign, 3).await;
    assert_eq!(ids(&changes.next().await.json()["data"]), [entity_id(&foreign)]);

    gateway.delete("/user/edge/users/ann").await.expect(204);
    mirror_measurement(&gateway, &own, 4).await;
    gateway.post(ENTITIES, &json!({"id": "urn:a:2", "type": "Room"})).await.expect(201);
    assert_eq!(ids(&changes.next().await.json()["data"]), ["urn:a:2"]);
}

/// Creates the tenant `plant1` with an entity, and a subscription that notifies `endpoint` every second.
async fn tenant_with_periodic_subscription(gateway: &Gateway, endpoint: &mut MockEndpoint) {
    let tenant_admin = gateway.tenant("plant1").await;
    let subscription = json!({
        "type": "Subscription", "entities": [{"type": "Room"}], "timeInterval": 1,
        "notification": {"endpoint": {"uri": endpoint.url("/")}},
    });
    for (path, body) in [(ENTITIES, json!({"id": "urn:a:1", "type": "Room"})), (SUBSCRIPTIONS, subscription)] {
        gateway.post(path, &body).user(&tenant_admin, PASSWORD).await.expect(201);
    }
    endpoint.next().await;
}

async fn stored_subscriptions(gateway: &mut Gateway) -> i64 {
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::query_scalar("SELECT count(*) FROM ngsi_subscription").fetch_one(&mut database).await.unwrap()
}

#[tokio::test]
async fn removing_a_tenant_deletes_its_subscriptions_and_their_queues() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Status(503));
    tenant_with_periodic_subscription(&gateway, &mut endpoint).await;
    gateway.delete("/tidegate/v1/tenants/plant1").await.expect(204);
    assert_eq!(stored_subscriptions(&mut gateway).await, 0);
    gateway.start_process().await;
    wait_for_queued(&gateway, 0).await;
}

#[tokio::test]
async fn upgrade_deletes_orphaned_subscriptions_and_grants_the_stream_role() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Status(503));
    tenant_with_periodic_subscription(&gateway, &mut endpoint).await;
    let other = gateway.tenant("plant2").await;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_STREAM_ADMIN").await;
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    gateway.stop().await;
    // The database as it was before migration 21, long after `plant1` was removed.
    let mut database = gateway.database().await;
    let before = "DELETE FROM user WHERE tenant = 'plant1';
                  UPDATE tenant SET removed = 1, rest = 0 WHERE name = 'plant1';
                  UPDATE user SET roles = replace(roles, ',ROLE_TIDEGATE_STREAM_DATA', '');";
    sqlx::raw_sql(before).execute(&mut database).await.unwrap();
    let undo = sqlx::query("DELETE FROM _sqlx_migrations WHERE version = 21").execute(&mut database).await.unwrap();
    if undo.rows_affected() > 0 {
        sqlx::raw_sql("ALTER TABLE ngsi_subscription DROP COLUMN subscriber").execute(&mut database).await.unwrap();
    }
    database.close().await.unwrap();

    gateway.start_process().await;
    assert_eq!(stored_subscriptions(&mut gateway).await, 0);
    gateway.start_process().await;
    wait_for_queued(&gateway, 0).await;
    for (user, status) in [("admin", 200), ("ann", 403), (&other, 403)] {
        gateway.get("/tidegate/v1/streams/weather/records").user(user, PASSWORD).await.expect(status);
    }
}
