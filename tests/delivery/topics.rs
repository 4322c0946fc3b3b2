//! Statistics, settings and lifecycle of topics and consumers, over REST and from the CLI.

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, USER, event, eventually, measurement_subscription, tenant_subscription};

const TOPICS: &str = "/tidegate/v1/topics";
const EVENTS: &str = "/event/events";

fn management_path(tenant: &str, rest: &str) -> String {
    format!("/service/messaging-management/tenants/{tenant}/namespaces/relnotif{rest}")
}

async fn get(gateway: &Gateway, path: &str) -> Value {
    gateway.get(path).await.expect(200).json()
}

/// A consumer of a topic of the tenant `edge`, as the platform's messaging management API shows it, or null.
async fn get_subscriber(gateway: &Gateway, topic: &str, name: &str) -> Value {
    let path = management_path("edge", &format!("/topics/{topic}/types/persistent/subscribers?pageSize=100"));
    let list = get(gateway, &path).await;
    let found = list["subscribers"].as_array().unwrap().iter().find(|subscriber| subscriber["name"] == name);
    found.cloned().unwrap_or_default()
}

fn names(list: &Value) -> Vec<&str> {
    list["topics"].as_array().unwrap().iter().map(|topic| topic["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn topic_and_tenant_settings_apply_immediately_and_persist() {
    let mut gateway = Gateway::with_config("[backlog]\nquota_bytes = 100000").await;
    let topic = format!("{TOPICS}/persistent/Sub1");
    gateway.get(&topic).await.expect(200);
    // The topic need not exist yet.
    let set = gateway.put(&topic, &json!({"quotaBytes": 3000, "onFull": "reject"})).await.expect(200).json();
    assert_eq!(set["settings"], json!({"quotaBytes": 3000, "onFull": "reject"}));
    assert_eq!(
        set["policy"],
        json!({"quotaBytes": 3000, "ttlSeconds": 129_600, "onFull": "reject", "gapMessages": false})
    );
    gateway.subscribe(&tenant_subscription("Sub1", &["events"])).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    let device = gateway.device("pump").await;
    let large = event(&device, "t", &"x".repeat(2000));
    gateway.post(EVENTS, &large).await.expect(201);
    gateway.post(EVENTS, &large).await.expect_error(500, "of 3000 bytes");
    // Null resets a setting, and omitted settings are kept.
    gateway.put(&topic, &json!({"ttlSeconds": 60, "quotaBytes": null})).await.expect(200);
    gateway.post(EVENTS, &large).await.expect(201);
    gateway.restart().await;
    assert_eq!(get(&gateway, &topic).await["settings"], json!({"ttlSeconds": 60, "onFull": "reject"}));

    let defaults = "/tidegate/v1/tenants/edge/backlog";
    let set = gateway.put(defaults, &json!({"quotaBytes": 3500, "gapMessages": true})).await.expect(200).json();
    assert_eq!((&set["settings"]["quotaBytes"], &set["policy"]["gapMessages"]), (&json!(3500), &json!(true)));
    gateway.post(EVENTS, &large).await.expect_error(500, "of 3500 bytes");
    let policies = get(&gateway, &management_path("edge", "/policies")).await;
    assert_eq!(policies, json!({"backlogQuota": {"limit": 3500}, "messageTTL": 129_600}));
    gateway.delete(defaults).await.expect(204);
    gateway.delete(&topic).await.expect(204);
    gateway.post(EVENTS, &large).await.expect(201);
    let remaining = get(&gateway, &topic).await;
    assert_eq!((&remaining["settings"], &remaining["policy"]["quotaBytes"]), (&json!({}), &json!(100_000)));
}

#[tokio::test]
async fn invalid_setting_error_names_the_field() {
    let gateway = Gateway::with_config("[limits]\ntopics_per_tenant = 2").await;
    let topic = format!("{TOPICS}/persistent/Sub1");
    for (body, error) in [
        (json!({"quotaBytes": 0}), "quotaBytes: must be a whole number from 1 to "),
        (json!({"quotaBytes": 1.5}), "quotaBytes: must be a whole number"),
        (json!({"quotaBytes": "1"}), "quotaBytes: must be a whole number"),
        (json!({"ttlSeconds": -1}), "ttlSeconds: must be a whole number"),
        (json!({"onFull": "drop"}), "onFull: must be reject, evict-oldest, park or refill"),
        (json!({"onFull": 1}), "onFull: must be a string"),
        (json!({"gapMessages": "yes"}), "gapMessages: must be true or false"),
        (json!({"quota": 1}), "quota: is not a setting"),
        (json!([]), "must be a JSON object"),
    ] {
        let status = if body.is_object() { 422 } else { 400 };
        gateway.put(&topic, &body).await.expect_error(status, error);
        gateway.put("/tidegate/v1/tenants/edge/backlog", &body).await.expect_error(status, error);
    }
    assert_eq!(get(&gateway, &topic).await["settings"], json!({}));
    let volatile = format!("{TOPICS}/non-persistent/Sub1");
    for setting in ["quotaBytes", "ttlSeconds", "onFull", "gapMessages"] {
        gateway
            .put(&volatile, &json!({setting: 1}))
            .await
            .expect_error(422, &format!("{setting}: is only for persistent queues"));
    }
    gateway.put(&volatile, &json!({"onFull": null})).await.expect(200);
    let quota = json!({"quotaBytes": 1});
    gateway
        .put(&format!("{TOPICS}/persistent/pumps%2F%C3%A4%20b"), &quota)
        .await
        .expect_error(422, "name: must consist of");
    gateway.put(&format!("{TOPICS}/durable/Sub1"), &quota).await.expect_error(404, "'persistent' or 'non-persistent'");
    gateway.put(&format!("{topic}?tennant=plant1"), &quota).await.expect_error(422, "tennant: is not a parameter");
    gateway.put(&topic, &quota).await.expect(200);
    gateway.put(&format!("{TOPICS}/persistent/Sub2"), &quota).await.expect(200);
    gateway.put(&topic, &json!({"quotaBytes": 2})).await.expect(200);
    gateway.put(&format!("{TOPICS}/persistent/Sub3"), &quota).await.expect_error(422, "limits.topics_per_tenant");
    gateway.delete(&topic).await.expect(204);
    // A percent-encoded name is decoded.
    gateway.put(&format!("{TOPICS}/persistent/%53ub3"), &quota).await.expect(200);
    assert_eq!(names(&get(&gateway, TOPICS).await), ["Sub2", "Sub3"]);
    // A topic with an invalid name cannot be configured, but it can be queried.
    let unusual = get(&gateway, &format!("{TOPICS}/persistent/a%2Fb%20%C3%A4")).await;
    assert_eq!(unusual["name"], "a/b ä");
    gateway.get(unusual["self"].as_str().unwrap().split_once(&gateway.addr.to_string()).unwrap().1).await.expect(200);
}

#[tokio::test]
async fn topic_access_requires_roles() {
    let gateway = Gateway::start().await;
    let tenant_admin = gateway.tenant("plant1").await;
    gateway.add_user("plant1", "reader", "ROLE_TENANT_STATISTICS_READ").await;
    gateway.add_user("plant1", "ann", "ROLE_NOTIFICATION_2_ADMIN").await;
    gateway.add_user("edge", "ops", "ROLE_TIDEGATE_OPERATOR").await;
    gateway.add_user("edge", "boss", "ROLE_TENANT_MANAGEMENT_ADMIN").await;
    gateway
        .post("/notification2/subscriptions", &tenant_subscription("Sub1", &["events"]))
        .user(&tenant_admin, PASSWORD)
        .await
        .expect(201);
    let defaults = "/tidegate/v1/tenants/plant1/backlog";
    let reads = [
        format!("{TOPICS}?tenant=plant1"),
        format!("{TOPICS}/persistent/Sub1?tenant=plant1"),
        defaults.to_owned(),
        management_path("plant1", "/topics"),
    ];
    for path in &reads {
        for user in ["plant1/reader", "edge/ops"] {
            gateway.get(path).user(user, PASSWORD).await.expect(200);
        }
        for user in ["plant1/ann", "edge/boss"] {
            gateway.get(path).user(user, PASSWORD).await.expect_error(403, "ROLE_TENANT_STATISTICS_READ");
        }
        let own = path.replace("plant1", "edge");
        gateway.get(&own).user("plant1/reader", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
    }
    let quota = json!({"quotaBytes": 10_000});
    let topic = format!("{TOPICS}/persistent/Sub1");
    for (path, user) in [(&*topic, &*tenant_admin), (&topic, "edge/boss"), (defaults, &tenant_admin)] {
        gateway.put(path, &quota).user(user, PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
        gateway.delete(path).user(user, PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
    }
    let theirs =
        gateway.put(&format!("{topic}?tenant=plant1"), &quota).user("edge/ops", PASSWORD).await.expect(200).json();
    assert_eq!(theirs["subscriptions"], 1);
    assert!(theirs["self"].as_str().unwrap().ends_with("/Sub1?tenant=plant1"), "{theirs}");
    assert_eq!(get(&gateway, &topic).await["settings"], json!({}), "the topic of the tenant edge is unchanged");
    gateway.get(&format!("{TOPICS}?tenant=plant9")).await.expect_error(404, "no such tenant");
    gateway.get(&management_path("plant9", "")).await.expect_error(404, "no such tenant");

    // A subscriber can be deleted by users who could create its token, and by tenant administrators.
    let path = management_path("plant1", "/topics/Sub1/types/persistent/subscribers/subA");
    let connect = async || {
        let request = json!({"subscription": "Sub1", "subscriber": "subA"});
        let created =
            gateway.post("/notification2/token", &request).user(&tenant_admin, PASSWORD).await.expect(200).json();
        gateway.consumer_with_token(created["token"].as_str().unwrap()).await.unwrap()
    };
    for user in ["plant1/ann", "edge/boss"] {
        let mut consumer = connect().await;
        gateway.delete(&path).user("plant1/reader", PASSWORD).await.expect_error(403, "ROLE_NOTIFICATION_2_ADMIN");
        gateway.delete(&path).user("edge/ops", PASSWORD).await.expect_error(403, "ROLE_NOTIFICATION_2_ADMIN");
        gateway.delete(&path).user(user, PASSWORD).await.expect(204);
        assert!(consumer.try_next().await.is_none(), "its connection ends");
        gateway.delete(&path).user(user, PASSWORD).await.expect_error(404, "no subscriber 'subA'");
    }
}

// An operator can see whether a subscriber is connected, when it last acknowledged, and its backlog. This reveals a
// queue that keeps growing after its client has gone.
// Acknowledged messages are deleted in a later commit, so a kill can leave some in the database.
#[tokio::test]
async fn messages_that_await_deletion_do_not_affect_the_backlog_after_a_restart() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    for value in 0..3 {
        gateway.measure(&device, "t", value).await;
    }
    gateway.stop().await;
    let acknowledge_two = "UPDATE cursor SET hi = (SELECT max(id) FROM msg)";
    sqlx::query(acknowledge_two).execute(&mut gateway.database().await).await.unwrap();
    gateway.start_process().await;
    let topic = get(&gateway, &management_path("edge", "/topics/Sub1/types/persistent")).await;
    let subscriber = get_subscriber(&gateway, "Sub1", "subA").await;
    assert_eq!(subscriber["unackMsgBacklog"], 1);
    assert_eq!(subscriber["backlogUsagePercentage"], topic["backlogUsagePercentage"]);
}

#[tokio::test]
async fn subscriber_shows_connection_backlog_and_last_ack() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let token = gateway.token("Sub1", "subA").await;
    assert_eq!(get_subscriber(&gateway, "Sub1", "subA").await, Value::Null);
    let mut consumer = gateway.consumer_with_token(&token).await.unwrap();
    let stats = get_subscriber(&gateway, "Sub1", "subA").await;
    assert_eq!((&stats["activeClients"], &stats["unackMsgBacklog"]), (&json!(1), &json!(0)));
    assert_eq!(stats.get("lastAcknowledgeTimestamp"), None);
    gateway.measure(&device, "t", 1).await;
    consumer.receive().await;
    let acknowledged = eventually("the time of the acknowledgement", async || {
        get_subscriber(&gateway, "Sub1", "subA").await["lastAcknowledgeTimestamp"].as_str().map(str::to_owned)
    })
    .await;
    assert!(acknowledged.ends_with('Z') && acknowledged.len() == 24, "{acknowledged}");
    consumer.close().await;
    eventually("the connection has closed", async || {
        (get_subscriber(&gateway, "Sub1", "subA").await["activeClients"] == 0).then_some(())
    })
    .await;

    for value in 0..100 {
        gateway.measure(&device, "t", value).await;
    }
    let stats = get_subscriber(&gateway, "Sub1", "subA").await;
    assert_eq!(stats["unackMsgBacklog"], 100);
    assert!(stats["backlogUsagePercentage"].as_f64().unwrap() > 0.0, "{stats}");
    let topic = get(&gateway, &management_path("edge", "/topics/Sub1/types/persistent")).await;
    let fields: Vec<_> = topic.as_object().unwrap().keys().map(String::as_str).collect();
    let mut expected = [
        "name",
        "msgRateIn",
        "msgRateOut",
        "subscribers",
        "backlogSize",
        "backlogUsagePercentage",
        "activeSubscribers",
        "unackMsgBacklog",
    ];
    expected.sort_unstable();
    assert_eq!(fields, expected);
    assert_eq!(
        (&topic["subscribers"], &topic["activeSubscribers"], &topic["unackMsgBacklog"]),
        (&json!(1), &json!(0), &json!(100))
    );
    assert!(topic["backlogSize"].as_u64().unwrap() > 10_000 && topic["msgRateIn"].as_f64().unwrap() > 1.0, "{topic}");
    let stats = get(&gateway, &format!("{TOPICS}/persistent/Sub1")).await;
    assert_eq!((&stats["figures"]["messages"], &stats["figures"]["clients"]), (&json!(100), &json!(0)));
    assert_eq!(stats["figures"]["bytes"], topic["backlogSize"]);
    let consumer = &stats["consumers"][0];
    assert_eq!(
        (&consumer["name"], &consumer["messages"], &consumer["acknowledged"]),
        (&json!("subA"), &json!(100), &json!(1))
    );
    assert!(consumer["oldestAgeSeconds"].as_u64().unwrap() < 60, "{stats}");
    assert!((129_000..=129_600).contains(&consumer["expiresInSeconds"].as_u64().unwrap()), "{stats}");

    gateway.restart().await;
    let after_restart = get_subscriber(&gateway, "Sub1", "subA").await;
    assert_eq!(after_restart["unackMsgBacklog"], 100);
    // The stored time is that of the commit, which is slightly later.
    assert!(after_restart["lastAcknowledgeTimestamp"].as_str().unwrap() >= acknowledged.as_str(), "{after_restart}");
    gateway.unsubscribe(&token).await.expect(200);
    assert_eq!(get_subscriber(&gateway, "Sub1", "subA").await, Value::Null);
    gateway.measure(&device, "t", 1).await;
    let topic = get(&gateway, &management_path("edge", "/topics/Sub1/types/persistent")).await;
    assert_eq!((&topic["backlogSize"], &topic["subscribers"]), (&json!(0), &json!(0)));
}

// An in-band unsubscribe gets no reply, so the test checks the listings.
#[tokio::test]
async fn in_band_unsubscribe_deletes_the_consumer_but_not_the_subscription() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    for command in ["unsubscribe_subscriber", "unsubscribe_subscriber\n"] {
        let mut consumer = gateway.consumer("Sub1", "subA").await;
        assert_eq!(get_subscriber(&gateway, "Sub1", "subA").await["activeClients"], 1);
        consumer.send(command).await;
        consumer.wait_for_close().await;
        assert_eq!(get_subscriber(&gateway, "Sub1", "subA").await, Value::Null, "{command:?}");
        let subscriptions = get(&gateway, "/notification2/subscriptions").await;
        assert_eq!(subscriptions["subscriptions"].as_array().unwrap().len(), 1);
    }
}

// Creating a topic per device must not leak topics.
#[tokio::test]
async fn topics_are_deleted_with_their_last_consumer_and_subscription() {
    const TOPICS_AT_ONCE: usize = 500;
    let mut gateway = Gateway::start().await;
    gateway.reuse_connections();
    let never = gateway.token("Never", "subA").await;
    gateway.unsubscribe(&never).await.expect_error(500, "no subscriber 'subA'");
    let device = gateway.device("pump").await;
    let mut tokens = Vec::new();
    for index in 0..TOPICS_AT_ONCE {
        let topic = format!("Once{index:03}");
        gateway.subscribe(&measurement_subscription(&topic, &device)).await;
        let token = gateway.token(&topic, "subA").await;
        gateway.consumer_with_token(&token).await.unwrap().close().await;
        tokens.push(token);
    }
    gateway.measure(&device, "t", 1).await;
    let list = get(&gateway, &management_path("edge", "/topics?pageSize=200&currentPage=3")).await;
    assert_eq!((names(&list).len(), names(&list)[0]), (100, "Once400"));
    assert_eq!(
        list["pageStatistics"],
        json!({"currentPage": 3, "pageSize": 200, "totalPages": 3, "totalElements": 500})
    );
    assert_eq!(list["topics"][0]["unackMsgBacklog"], 1);
    let list = get(&gateway, &management_path("edge", "/topics?name=ce49")).await;
    assert_eq!((&list["pageStatistics"]["totalElements"], names(&list)[4]), (&json!(10), "Once494"));
    let namespace = get(&gateway, &management_path("edge", "")).await;
    let expected =
        json!({"topics": {"count": 500, "limit": 10_000}, "publishers": {"count": 500}, "subscribers": {"count": 500}});
    assert_eq!(namespace, expected);

    // Deleting subscriptions leaves topics and consumers.
    gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
    let namespace = get(&gateway, &management_path("edge", "")).await;
    assert_eq!((&namespace["topics"]["count"], &namespace["publishers"]["count"]), (&json!(500), &json!(0)));
    let one = management_path("edge", "/topics/Once000/types/persistent");
    gateway.delete(&one).await.expect_error(405, "allowed: GET.");
    for token in tokens {
        gateway.unsubscribe(&token).await.expect(200);
    }
    let list = get(&gateway, &management_path("edge", "/topics")).await;
    assert_eq!(
        list,
        json!({"topics": [], "pageStatistics": {"currentPage": 1, "pageSize": 5, "totalPages": 0, "totalElements": 0}})
    );
    gateway.get(&one).await.expect_error(404, "no persistent topic 'Once000'");
    assert_eq!(names(&get(&gateway, TOPICS).await), [""; 0]);
}

#[tokio::test]
async fn unknown_topics_return_404_and_persistence_kinds_are_distinct() {
    let gateway = Gateway::start().await;
    let mut subscription = tenant_subscription("Sub1", &["events"]);
    gateway.subscribe(&subscription).await;
    subscription["nonPersistent"] = json!(true);
    gateway.subscribe(&subscription).await;
    let request = json!({"subscription": "Sub1", "subscriber": "subA", "nonPersistent": true});
    let consumer = gateway.consumer_with_token(&gateway.request_token(&request).await).await.unwrap();
    let topic = |kind: &str| management_path("edge", &format!("/topics/Sub1/types/{kind}"));
    assert_eq!(get(&gateway, &topic("persistent")).await["subscribers"], 0);
    assert_eq!(get(&gateway, &topic("non-persistent")).await["subscribers"], 1);
    let subscribers = get(&gateway, &format!("{}/subscribers?name=ubA", topic("non-persistent"))).await;
    assert_eq!(
        (&subscribers["subscribers"][0]["name"], &subscribers["pageStatistics"]["totalElements"]),
        (&json!("subA"), &json!(1))
    );
    let none = get(&gateway, &format!("{}/subscribers?name=x", topic("non-persistent"))).await;
    assert_eq!(none["subscribers"], json!([]));
    gateway.get(&topic("durable")).await.expect_error(404, "'persistent' or 'non-persistent'");
    gateway
        .get(&management_path("edge", "/topics/Sub2/types/persistent"))
        .await
        .expect_error(404, "no persistent topic 'Sub2'");
    gateway.get(&management_path("edge", "/topics/Sub2/types/persistent/subscribers")).await.expect_error(404, "Sub2");
    gateway.get("/service/messaging-management/tenants/edge/namespaces/mqtt").await.expect_error(404, "'relnotif'");
    assert_eq!(
        get(&gateway, "/service/messaging-management/tenants/edge/namespaces").await,
        json!({"namespaces": [{"name": "relnotif"}]})
    );
    let list = get(&gateway, TOPICS).await;
    let kinds: Vec<_> =
        list["topics"].as_array().unwrap().iter().map(|topic| topic["persistence"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["persistent", "non-persistent"]);
    consumer.close().await;
    gateway
        .delete(&format!("{}/subscribers/subA", topic("persistent")))
        .await
        .expect_error(404, "no subscriber 'subA'");
}

#[tokio::test]
async fn topics_and_consumers_commands_match_the_api() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("pumps", &device)).await;
    gateway.subscribe(&measurement_subscription("x", &device)).await;
    gateway.consumer("pumps", "subA").await.close().await;
    gateway.measure(&device, "t", 1).await;
    let url = format!("http://{}", gateway.addr);
    let env = [("TIDEGATE_URL", url.as_str()), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let mut runs = 0;
    let mut run = async |arguments: &[&str]| {
        runs += 1;
        gateway.command(arguments, &env, &format!("run{runs}")).await
    };
    let (succeeded, out, stderr) = run(&["queue", "list"]).await;
    assert!(succeeded, "{stderr}");
    let lines: Vec<Vec<&str>> = out.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines.len(), 3, "{out}");
    assert_eq!(lines[1][..8], ["pumps", "persistent", "reject", "1", "1", "0", "1", "0"], "{out}");
    assert_eq!(lines[2][..8], ["x", "persistent", "reject", "1", "0", "0", "0", "0"], "{out}");
    assert_eq!(lines[1][9..13], ["26214400", "1", "d", "12"], "{out}");
    let lengths: Vec<_> = out.lines().map(|line| line.chars().count()).collect();
    assert!(lengths.iter().all(|length| *length == lengths[0]), "{out}");

    let (_, out, stderr) = run(&[
        "queue",
        "update",
        "pumps",
        "--quota-bytes",
        "5000",
        "--on-full",
        "evict-oldest",
        "--ttl-seconds",
        "77",
        "--gap-messages",
        "true",
    ])
    .await;
    assert!(
        ["5000", "1 min 17 s", "true"].iter().all(|cell| out.contains(cell)) && out.contains("evict-oldest"),
        "{out}{stderr}"
    );
    let (succeeded, out, stderr) = run(&["queue", "--json", "update", "pumps", "--quota-bytes", "default"]).await;
    assert!(succeeded, "{stderr}");
    let set: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(set["settings"], json!({"onFull": "evict-oldest", "ttlSeconds": 77, "gapMessages": true}));
    let (succeeded, _, stderr) = run(&["queue", "update", "pumps", "--on-full", "explode"]).await;
    assert!(!succeeded && stderr.contains("onFull: must be reject"), "{stderr}");

    let (_, out, stderr) = run(&["consumer", "list", "--queue", "pumps"]).await;
    let lines: Vec<Vec<&str>> = out.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines.len(), 2, "{out}{stderr}");
    assert_eq!(lines[1][..7], ["pumps", "persistent", "subA", "-", "-", "0", "1"], "{out}");
    let (_, out, _) = run(&["consumer", "list", "--json"]).await;
    let all: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(all["topics"][0]["consumers"][0]["name"], "subA");
    // Flags may appear anywhere.
    let (succeeded, _, stderr) = run(&["consumer", "--queue", "pumps", "delete", "subA"]).await;
    assert!(succeeded, "{stderr}");
    assert_eq!(run(&["consumer", "list"]).await, (true, String::new(), "there are no consumers\n".to_owned()));
    let (succeeded, out, stderr) = run(&["consumer", "list", "--queue", "nosuch"]).await;
    assert!(!succeeded && out.is_empty() && stderr.contains("there is no queue 'nosuch'"), "{out}{stderr}");
    let (succeeded, _, stderr) = run(&["consumer", "delete", "subA"]).await;
    assert!(!succeeded && stderr.contains("--queue is required"), "{stderr}");
    let (succeeded, _, stderr) = run(&["consumer", "delete", "--queue", "pumps", "subA"]).await;
    assert!(!succeeded && stderr.contains("no subscriber 'subA'"), "{stderr}");

    let tenant_admin = gateway.tenant("plant1").await;
    gateway
        .post("/notification2/subscriptions", &tenant_subscription("theirs", &["events"]))
        .user(&tenant_admin, PASSWORD)
        .await
        .expect(201);
    let (_, out, _) = run(&["queue", "list", "--tenant", "plant1"]).await;
    assert!(out.contains("theirs") && !out.contains("pumps"), "{out}");
    let (_, out, stderr) = run(&["queue", "update", "theirs", "--quota-bytes", "4321", "--tenant", "plant1"]).await;
    assert!(out.contains("4321"), "{out}{stderr}");
    gateway.tenant("plant2").await;
    let (succeeded, out, stderr) = run(&["queue", "list", "--tenant", "plant2"]).await;
    assert!(succeeded && out.is_empty() && stderr == "there are no queues\n", "{out}{stderr}");
    let (_, out, stderr) = run(&["user", "list", "--tenant", "edge"]).await;
    assert!(out.contains("admin\t"), "{out}{stderr}");
    assert!(run(&["tenant", "list", "--url", &url]).await.0);
}
