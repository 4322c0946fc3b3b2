//! Creating and removing tenants. The backlog of a removed tenant is still delivered.

use serde_json::{Value, json};

use crate::harness::{
    Gateway, PASSWORD, USER, event, eventually, measurement, measurement_subscription, object_subscription,
};

const TENANTS: &str = "/tidegate/v1/tenants";
const TOPICS: &str = "/tidegate/v1/topics";

fn names(list: &Value) -> Vec<&str> {
    list["tenants"].as_array().unwrap().iter().map(|tenant| tenant["id"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn new_tenant_has_an_administrator_whose_password_is_shown_once() {
    let gateway = Gateway::start().await;
    let response = gateway.post(TENANTS, &json!({"id": "plant1"})).await.expect(201);
    assert_eq!(response.header("cache-control"), Some("no-store"));
    let created = response.json();
    let link = format!("http://{}{TENANTS}/plant1", gateway.addr);
    assert_eq!((&created["self"], &created["adminName"]), (&json!(link), &json!("admin")));
    let password = created["adminPassword"].as_str().unwrap();
    assert!(password.len() >= 16);
    let user = gateway.get("/user/currentUser").user("plant1/admin", password).await.expect(200).json();
    let roles: Vec<_> =
        user["effectiveRoles"].as_array().unwrap().iter().map(|role| role["id"].as_str().unwrap()).collect();
    assert!(roles.contains(&"ROLE_USER_MANAGEMENT_ADMIN") && roles.contains(&"ROLE_MEASUREMENT_ADMIN"), "{roles:?}");
    assert!(
        !roles.contains(&"ROLE_TENANT_MANAGEMENT_ADMIN") && !roles.contains(&"ROLE_TIDEGATE_OPERATOR"),
        "{roles:?}"
    );
    let read = gateway.get(&format!("{TENANTS}/plant1")).await.expect(200).json();
    assert_eq!((&read["self"], &read["adminPassword"]), (&created["self"], &Value::Null));

    let request = json!({"id": "plant2", "adminName": "boss", "adminPassword": PASSWORD});
    let created = gateway.post(TENANTS, &request).await.expect(201).json();
    assert_eq!(created["adminPassword"], Value::Null, "a supplied password is not echoed");
    gateway.get("/user/currentUser").user("plant2/boss", PASSWORD).await.expect(200);
    let list = gateway.get(&format!("{TENANTS}?pageSize=2")).await.expect(200).json();
    assert_eq!((names(&list), list["next"].is_string()), (vec!["edge", "plant1"], true));
}

#[tokio::test]
async fn invalid_tenant_requests_are_rejected() {
    let gateway = Gateway::with_config("[limits]\ntenants = 3\n").await;
    for (body, error) in [
        (json!({}), "Following mandatory fields should be included: id"),
        (json!({"id": "Plant"}), "id: must have 2 to 32 lowercase letters and digits"),
        (json!({"id": "a"}), "id"),
        (json!({"id": "a".repeat(33)}), "id"),
        (json!({"id": "a/b"}), "id"),
        (json!({"id": 5}), "id: must be a string"),
        (json!({"id": "plant1", "adminPassword": "short"}), "at least 8 characters"),
        (json!({"id": "plant1", "adminName": "a:b"}), "userName"),
        (json!({"id": "plant1", "domain": "x"}), "domain: is not a known field"),
    ] {
        gateway.post(TENANTS, &body).await.expect_error(422, error);
    }
    gateway.post(TENANTS, &json!({"id": "edge"})).await.expect_error(409, "already exists");
    gateway.delete(&format!("{TENANTS}/edge")).await.expect_error(422, "cannot be removed");
    gateway.get(&format!("{TENANTS}/plant1")).await.expect_error(404, "no such tenant");
    gateway.delete(&format!("{TENANTS}/plant1")).await.expect_error(404, "no such tenant");
    gateway.tenant("plant1").await;
    gateway.tenant("plant2").await;
    gateway.post(TENANTS, &json!({"id": "plant3"})).await.expect_error(422, "at most 3 tenants");
    // A removed tenant still counts towards the limit, and its name cannot be reused.
    gateway.delete(&format!("{TENANTS}/plant1")).await.expect(204);
    gateway.post(TENANTS, &json!({"id": "plant3"})).await.expect_error(422, "limits.tenants");
    gateway.post(TENANTS, &json!({"id": "plant1"})).await.expect_error(409, "cannot be reused");
}

#[tokio::test]
async fn only_gateway_operators_manage_tenants() {
    let gateway = Gateway::start().await;
    let tenant_admin = gateway.tenant("plant1").await;
    gateway.add_user("edge", "ann", "ROLE_USER_MANAGEMENT_ADMIN").await;
    for user in [tenant_admin.as_str(), "edge/ann"] {
        for call in [
            gateway.get(TENANTS),
            gateway.get(&format!("{TENANTS}/plant1")),
            gateway.post(TENANTS, &json!({"id": "plant2"})),
            gateway.delete(&format!("{TENANTS}/plant1")),
        ] {
            call.user(user, PASSWORD).await.expect_error(403, "ROLE_TENANT_MANAGEMENT_ADMIN");
        }
    }
    assert_eq!(names(&gateway.get(TENANTS).await.expect(200).json()), ["edge", "plant1"]);
}

// Notifications 2.0, "Deleting subscriptions": deleting a tenant deletes its subscriptions, but topics and consumers
// stay until all messages are consumed. Its users cannot log in, and no new messages arrive.
#[tokio::test]
async fn removed_tenant_rejects_requests_and_its_topics_drain() {
    let mut gateway = Gateway::start().await;
    let tenant_admin = gateway.tenant("plant1").await;
    let created =
        gateway.post("/inventory/managedObjects", &json!({"name": "pump"})).user(&tenant_admin, PASSWORD).await;
    let device = created.expect(201).json()["id"].as_str().unwrap().to_owned();
    gateway
        .post("/notification2/subscriptions", &measurement_subscription("Sub1", &device))
        .user(&tenant_admin, PASSWORD)
        .await
        .expect(201);
    let token = |subscriber: &str| {
        let request = json!({"subscription": "Sub1", "subscriber": subscriber});
        gateway.post("/notification2/token", &request).user(&tenant_admin, PASSWORD)
    };
    let mut tokens = Vec::new();
    for subscriber in ["subA", "subB", "subC"] {
        tokens.push(token(subscriber).await.expect(200).json()["token"].as_str().unwrap().to_owned());
    }
    let [connected, offline, never_connected] = &tokens[..] else { unreachable!() };
    let mut consumer = gateway.consumer_with_token(connected).await.unwrap();
    gateway.consumer_with_token(offline).await.unwrap().close().await;
    let ann = json!({"userName": "ann", "password": PASSWORD, "roles": ["ROLE_NOTIFICATION_2_ADMIN"]});
    gateway.post("/user/plant1/users", &ann).user(&tenant_admin, PASSWORD).await.expect(201);
    let request = gateway.post("/notification2/token", &json!({"subscription": "Sub1", "subscriber": "subB"}));
    let revoked = request.user("plant1/ann", PASSWORD).await.expect(200).json()["token"].as_str().unwrap().to_owned();
    gateway.delete("/user/plant1/users/ann").user(&tenant_admin, PASSWORD).await.expect(204);
    let measure = |value| gateway.post_measurement(&measurement(&device, "t", value)).user(&tenant_admin, PASSWORD);
    measure(1).await.expect(201);
    measure(2).await.expect(201);
    consumer.receive().await;

    gateway.delete(&format!("{TENANTS}/plant1")).await.expect(204);
    measure(3).await.expect_error(401, "Bad credentials");
    token("subA").await.expect_error(401, "Bad credentials");
    gateway
        .get("/notification2/subscriptions")
        .user(&tenant_admin, PASSWORD)
        .await
        .expect_error(401, "Bad credentials");
    assert_eq!(names(&gateway.get(TENANTS).await.expect(200).json()), ["edge"]);
    assert_eq!(consumer.receive().await.json()["c8y_Reading"]["R"]["value"], 2, "an open connection keeps receiving");
    consumer.close().await;
    let refused = gateway.consumer_with_token(never_connected).await.err();
    assert_eq!(refused, Some(401), "a new consumer cannot be created");
    gateway.unsubscribe(&revoked).await.expect_error(401, "user was removed");

    gateway.restart().await;
    gateway.unsubscribe(&revoked).await.expect_error(401, "user was removed");
    gateway.get("/user/currentUser").user(&tenant_admin, PASSWORD).await.expect_error(401, "Bad credentials");
    let mut consumer = gateway.consumer_with_token(offline).await.unwrap();
    for value in [1, 2] {
        assert_eq!(consumer.receive().await.json()["c8y_Reading"]["R"]["value"], value);
    }
    // No more messages can arrive, so each drained consumer is deleted, and the topic with the last one.
    assert!(consumer.try_next().await.is_none());
    let list = format!("{TOPICS}?tenant=plant1");
    eventually("the topic is deleted", async || {
        let list = gateway.get(&list).await.expect(200).json();
        list["topics"].as_array().unwrap().is_empty().then_some(())
    })
    .await;
    assert_eq!(gateway.consumer_with_token(offline).await.err(), Some(401));
    gateway.unsubscribe(offline).await.expect_error(500, "no subscriber");
    // The gateway's own tenant is unaffected.
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut own = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 4).await;
    assert_eq!(own.receive().await.description, format!("/edge/measurements/{device}"));
}

// `purge` also deletes the backlog and all stored data.
#[tokio::test]
async fn purge_deletes_all_data_of_a_tenant() {
    let mut gateway = Gateway::start().await;
    let tables = [
        "topic",
        "consumer",
        "cursor",
        "msg",
        "managed_object",
        "managed_object_key",
        "managed_object_shape",
        "external_id",
        "subscription",
        "event",
        "topic_setting",
    ];
    let mut tokens = Vec::new();
    for tenant in ["plant1", "plant2"] {
        let tenant_admin = gateway.tenant(tenant).await;
        let post = |path: &str, body: &Value| gateway.post(path, body).user(&tenant_admin, PASSWORD);
        let created = post("/inventory/managedObjects", &json!({"name": "pump"})).await.expect(201).json();
        let device = created["id"].as_str().unwrap();
        post(&format!("/identity/globalIds/{device}/externalIds"), &json!({"type": "s", "externalId": "1"}))
            .await
            .expect(201);
        post("/notification2/subscriptions", &object_subscription("Sub1", device, &["events"])).await.expect(201);
        let request = json!({"subscription": "Sub1", "subscriber": "subA"});
        let token =
            post("/notification2/token", &request).await.expect(200).json()["token"].as_str().unwrap().to_owned();
        gateway.consumer_with_token(&token).await.unwrap().close().await;
        post("/event/events", &event(device, "t", "x")).await.expect(201);
        gateway
            .put(&format!("{TOPICS}/persistent/Sub1?tenant={tenant}"), &json!({"ttlSeconds": 9999}))
            .await
            .expect(200);
        tokens.push(token);
    }
    let mut connected = gateway.consumer_with_token(&tokens[0]).await.unwrap();
    connected.next().await;
    gateway.delete(&format!("{TENANTS}/plant1?purgee=true")).await.expect_error(422, "purgee: is not a parameter");
    let queue = "tidegate_admission_queue_requests{tenant=\"plant1\"}";
    assert!(gateway.get("/metrics").await.expect(200).text().contains(queue));
    gateway.delete(&format!("{TENANTS}/plant1?purge=true")).await.expect(204);
    assert!(!gateway.get("/metrics").await.expect(200).text().contains(queue));
    assert!(connected.try_next().await.is_none(), "the connection ends");
    assert_eq!(gateway.consumer_with_token(&tokens[0]).await.err(), Some(401));
    // A tenant that was removed earlier can be purged later.
    gateway.delete(&format!("{TENANTS}/plant2")).await.expect(204);
    gateway.consumer_with_token(&tokens[1]).await.unwrap().close().await;
    gateway.delete(&format!("{TENANTS}/plant2")).await.expect_error(404, "no such tenant");
    let url = format!("http://{}", gateway.addr);
    let rest_env = [("TIDEGATE_URL", url.as_str()), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    assert!(run_tenant_command(&gateway, &["delete", "plant2", "--purge"], &rest_env, "purge").await.0);
    gateway.delete(&format!("{TENANTS}/plant3?purge=true")).await.expect_error(404, "no such tenant");
    eventually("the events are deleted", async || {
        (gateway.metric("tidegate_objects_deleted_total").await >= 2.0).then_some(())
    })
    .await;
    assert_eq!(gateway.consumer_with_token(&tokens[1]).await.err(), Some(401));
    gateway.stop().await;
    let mut database = gateway.database().await;
    for table in tables {
        let sql = sqlx::AssertSqlSafe(format!("SELECT count(*) FROM {table}"));
        let count: i64 = sqlx::query_scalar(sql).fetch_one(&mut database).await.unwrap();
        // Topic settings are kept for a while, in case a request is still in flight.
        let expected = if table == "topic_setting" { 2 } else { 0 };
        assert_eq!(count, expected, "{table}");
    }
}

/// Runs `tidegate tenant`. Returns whether it succeeded, and its standard output and error.
async fn run_tenant_command(
    gateway: &Gateway,
    arguments: &[&str],
    env: &[(&str, &str)],
    name: &str,
) -> (bool, String, String) {
    gateway.command(&[&["tenant"], arguments].concat(), env, name).await
}

#[tokio::test]
async fn tenant_command_works_offline_and_over_rest() {
    let mut gateway = Gateway::start().await;
    let url = format!("http://{}", gateway.addr);
    let rest_env = [("TIDEGATE_URL", url.as_str()), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let data = gateway.data_dir().to_str().unwrap().to_owned();
    let (succeeded, out, stderr) = run_tenant_command(&gateway, &["create", "plant1"], &rest_env, "add").await;
    assert!(succeeded, "{stderr}");
    let password = out.split_once(" is ").unwrap().1.split(' ').next().unwrap();
    gateway.get("/user/currentUser").user("plant1/admin", password).await.expect(200);
    let (succeeded, _, stderr) = run_tenant_command(&gateway, &["--data", &data, "list"], &[], "locked").await;
    assert!(!succeeded && stderr.contains("the gateway is running, use --url"), "{stderr}");

    gateway.stop().await;
    let password_env = [("TIDEGATE_NEW_PASSWORD", PASSWORD)];
    let (succeeded, out, stderr) = run_tenant_command(
        &gateway,
        &["--data", &data, "create", "plant2", "--admin", "boss"],
        &password_env,
        "plant2",
    )
    .await;
    assert!(succeeded && out.is_empty(), "{out}{stderr}");
    let (succeeded, _, stderr) =
        run_tenant_command(&gateway, &["--data", &data, "create", "Plant"], &password_env, "bad").await;
    assert!(!succeeded && stderr.contains("lowercase letters"), "{stderr}");
    let (succeeded, _, stderr) =
        run_tenant_command(&gateway, &["--data", &data, "delete", "plant1"], &[], "remove").await;
    assert!(succeeded, "{stderr}");
    let (succeeded, _, stderr) = run_tenant_command(&gateway, &["--data", &data, "delete", "edge"], &[], "edge").await;
    assert!(!succeeded && stderr.contains("cannot be removed"), "{stderr}");
    gateway.start_process().await;
    gateway.get("/user/currentUser").user("plant2/boss", PASSWORD).await.expect(200);
    gateway.get("/user/currentUser").user("plant1/admin", password).await.expect_error(401, "Bad credentials");
    let (_, list, _) = run_tenant_command(&gateway, &["list"], &rest_env, "list").await;
    assert_eq!(list, "edge\nplant2\n");
    assert!(run_tenant_command(&gateway, &["delete", "plant2"], &rest_env, "remove_rest").await.0);
    gateway.get("/user/currentUser").user("plant2/boss", PASSWORD).await.expect_error(401, "Bad credentials");
}

// Upgrading a database from before the tenant table creates a tenant for each one that its users name.
#[tokio::test]
async fn upgrade_creates_the_tenants_of_existing_users() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    for sql in [
        "DROP TABLE tenant",
        "ALTER TABLE user DROP COLUMN profile",
        "INSERT INTO user(tenant, name, hash, roles) SELECT 'old', name, hash, roles FROM user",
        "DELETE FROM _sqlx_migrations WHERE description IN ('access', 'removal')",
    ] {
        sqlx::query(sql).execute(&mut database).await.unwrap();
    }
    sqlx::Connection::close(database).await.unwrap();
    gateway.start_process().await;
    assert_eq!(names(&gateway.get(TENANTS).await.expect(200).json()), ["edge", "old"]);
    gateway.add_user("edge", "ann", "").await;
    gateway.get("/user/currentUser").user("old/admin", PASSWORD).await.expect(200);
}
