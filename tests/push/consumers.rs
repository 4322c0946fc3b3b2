//! Creating, listing, taking over and deleting push consumers.

use super::*;

async fn rows(database: &mut SqliteConnection, table: &str) -> i64 {
    let count = sqlx::query_scalar(sqlx::AssertSqlSafe(format!("SELECT count(*) FROM {table}")));
    count.fetch_one(database).await.unwrap()
}

#[tokio::test]
async fn a_push_consumer_is_listed_and_read_and_its_headers_stay_secret() {
    let gateway =
        Gateway::setup().config(&settings("[log]\nfilter = 'debug,hyper=trace,hyper_util=trace'\n")).start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    let mut endpoint = Endpoint::start().await;
    endpoint.script([Reply::Status(500)]);
    let mut request = wanted("subA", &endpoint.url("/in"));
    request["push"]["headers"] = json!({"Authorization": "Bearer s3cr3t", "X-Site": "pl4nt"});
    let made = gateway.post(PATH, &request).await.expect(201);
    let id = made.json()["id"].as_str().unwrap().to_owned();
    let itself = format!("http://{}{PATH}/{id}", gateway.addr);
    assert_eq!(made.header("location"), Some(&*itself));
    let mut shown = made.json();
    assert!(shown["creationTime"].as_str().unwrap().ends_with('Z'));
    shown.as_object_mut().unwrap().remove("creationTime");
    assert_eq!(
        shown,
        json!({
            "id": id, "self": itself, "subscription": "Sub1", "subscriber": "subA", "nonPersistent": false, "attempts": 0,
            "push": {"uri": endpoint.url("/in"), "headers": {"authorization": "***", "x-site": "***"}},
        })
    );
    measure(&gateway, &device, 1..=1).await;
    for pushed in endpoint.take(2).await {
        assert_eq!((pushed.header("authorization"), pushed.header("x-site")), ("Bearer s3cr3t", "pl4nt"));
    }
    settled(&gateway, 1.0).await;
    let second = push(&gateway, "subB", &endpoint.url("/")).await;
    let list = gateway.get(&format!("{PATH}?pageSize=1&withTotalElements=true")).await.expect(200);
    assert_eq!(list.json()["consumers"].as_array().unwrap().len(), 1);
    assert_eq!(list.json()["statistics"]["totalElements"], 2);
    let second = gateway.get(&second).await.expect(200).json();
    assert_eq!(
        gateway.get(&format!("{PATH}?pageSize=1&currentPage=2")).await.expect(200).json()["consumers"][0],
        second
    );
    for text in [made.text(), list.text(), gateway.get(&format!("{PATH}/{id}")).await.text(), gateway.stderr()] {
        assert!(!text.contains("s3cr3t") && !text.contains("pl4nt"), "{text}");
    }
}

#[tokio::test]
async fn what_cannot_be_a_push_consumer_is_refused_with_its_member() {
    let (gateway, _) = line("").await;
    for (change, text) in [
        (json!({"subscription": null}), "should be included: subscription"),
        (json!({"subscriber": null}), "should be included: subscriber"),
        (json!({"subscriber": "a b"}), "subscriber: must consist"),
        (json!({"push": null}), "should be included: push"),
        (json!({"push": {}}), "push.uri: is missing"),
        (json!({"push": {"uri": "amqp://a.example"}}), "push.uri: must begin with"),
        (json!({"push": {"uri": "mqtt://a.example"}}), "push.uri: must have a topic after the host"),
        (json!({"push": {"uri": "mqtt://a.example/+/t"}}), "push.uri: must have a topic without the wildcards"),
        (json!({"push": {"uri": "mqtt://a.example/t", "qos": 3}}), "push.qos: must be 0, 1 or 2"),
        (
            json!({"push": {"uri": "mqtt://a.example/t", "mqttVersion": "3.1"}}),
            "push.mqttVersion: must be mqtt3.1.1 or",
        ),
        (json!({"push": {"uri": "https://a.example", "qos": 1}}), "push.qos: is for endpoints with mqtt://"),
        (json!({"push": {"uri": "https://u:p@a.example"}}), "push.uri: must not contain a user"),
        (
            json!({"push": {"uri": "https://a.example", "headers": {"Host": "b"}}}),
            "push.headers.Host: is a header that",
        ),
        (
            json!({"push": {"uri": "https://a.example", "headers": {"a": "b\r\nc: d"}}}),
            "push.headers.a: must be visible",
        ),
        (json!({"nonPersistent": "yes"}), "nonPersistent"),
        (json!({"shared": true}), "shared: is not a known field"),
    ] {
        let mut request = wanted("subA", "https://a.example");
        request.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        gateway.post(PATH, &request).await.error(422, text);
    }
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
    for path in ["/tidegate/v1/consumers/1", "/tidegate/v1/consumers/x"] {
        gateway.get(path).await.error(404, "no such push consumer");
        gateway.delete(path).await.error(404, "no such push consumer");
    }
}

#[tokio::test]
async fn a_consumer_that_is_not_connected_is_taken_over_with_what_waits_for_it() {
    let (gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    measure(&gateway, &device, 1..=6).await;
    let frames = consumer.take(6).await;
    for index in [0, 2] {
        consumer.ack(&frames[index]).await;
    }
    gateway.post(PATH, &wanted("subA", &endpoint.url("/"))).await.error(409, "connected already");
    consumer.close().await;
    eventually("the WebSocket consumer has disconnected", async || {
        match gateway.post(PATH, &wanted("subA", &endpoint.url("/"))).await.status {
            201 => Some(()),
            409 => None,
            status => panic!("{status}"),
        }
    })
    .await;
    assert_eq!(values(&endpoint.take(4).await), [2, 4, 5, 6]);
    let topic = gateway.get("/tidegate/v1/topics/persistent/Sub1").await.expect(200).json();
    assert_eq!(topic["consumers"][0]["push"], true, "{topic}");
}

#[tokio::test]
async fn nobody_connects_in_the_place_of_a_push_consumer_until_it_is_gone() {
    let (mut gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    let path = push(&gateway, "subA", &endpoint.url("/")).await;
    let shared = gateway.shared_token("Sub1", "subA").await;
    for restarted in [false, true] {
        let token = gateway.token("Sub1", "subA").await;
        assert_eq!(gateway.consumer_with(&token).await.err(), Some(409), "restarted: {restarted}");
        assert_eq!(gateway.consumer_with(&shared).await.err(), Some(409));
        gateway.post(PATH, &wanted("subA", &endpoint.url("/other"))).await.error(409, "connected already");
        gateway.restart().await;
    }
    // Leave a message unacknowledged in the push consumer's backlog.
    endpoint.otherwise(Reply::Status(500));
    measure(&gateway, &device, 1..=1).await;
    endpoint.next().await;
    gateway.delete(&path).await.expect(204);
    gateway.get(&path).await.expect(404);
    gateway.delete(&path).await.expect(404);
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    measure(&gateway, &device, 2..=2).await;
    assert_eq!(value_of(&consumer.next().await.json()), 2, "a new consumer does not inherit the backlog");
    while !endpoint.is_silent_for(SILENCE).await {}
}

#[tokio::test]
async fn a_consumer_that_is_deleted_gives_up_the_request_on_its_way() {
    let (gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    endpoint.otherwise(Reply::Silence);
    let path = push(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=2).await;
    endpoint.next().await;
    assert_eq!(endpoint.waiting(), 1);
    gateway.delete(&path).await.expect(204);
    eventually("the request is cancelled", async || (endpoint.waiting() == 0).then_some(())).await;
    assert!(endpoint.is_silent_for(SILENCE).await);
}

#[tokio::test]
async fn unsubscribing_with_a_token_ends_a_push_consumer_for_good() {
    let (mut gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    for request in [
        wanted("subA", &endpoint.url("/")),
        json!({"subscription": "Sub1", "subscriber": "subA", "nonPersistent": true, "push": {"uri": endpoint.url("/")}}),
    ] {
        gateway.post(PATH, &request).await.expect(201);
        let token = json!({"subscription": "Sub1", "subscriber": "subA", "nonPersistent": request["nonPersistent"]});
        let token = gateway.token_of(&token).await;
        gateway.unsubscribe(&token).await.expect(200);
        assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
        // The same name can be used again at once.
        gateway.post(PATH, &request).await.expect(201);
        gateway.unsubscribe(&token).await.expect(200);
    }
    measure(&gateway, &device, 1..=1).await;
    assert!(endpoint.is_silent_for(SILENCE).await);
    gateway.stop().await;
    let mut database = gateway.database().await;
    assert_eq!(rows(&mut database, "push").await, 0);
}

// With two commits, a crash in between would restore a consumer that was unsubscribed.
#[tokio::test]
async fn a_push_consumer_goes_in_the_commit_that_removes_its_consumer() {
    let (mut gateway, _) = line("").await;
    for name in ["subA", "subB"] {
        push(&gateway, name, "https://a.example").await;
    }
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::query("DELETE FROM consumer WHERE name = 'subA'").execute(&mut database).await.unwrap();
    assert_eq!(rows(&mut database, "push").await, 1);
    drop(database);
    gateway.restart_process().await;
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"][0]["subscriber"], "subB");
}

#[tokio::test]
async fn push_consumers_are_bounded() {
    let (gateway, _) = line("[limits]\npush_consumers = 2").await;
    let endpoint = Endpoint::start().await;
    push(&gateway, "subA", &endpoint.url("/")).await;
    let second = push(&gateway, "subB", &endpoint.url("/")).await;
    gateway.post(PATH, &wanted("subC", &endpoint.url("/"))).await.error(422, "limits.push_consumers");
    gateway.delete(&second).await.expect(204);
    eventually("another consumer can be created", async || {
        (gateway.post(PATH, &wanted("subC", &endpoint.url("/"))).await.status == 201).then_some(())
    })
    .await;
}

#[tokio::test]
async fn push_consumers_belong_to_their_tenant_and_end_drained_when_it_is_removed() {
    let (mut gateway, _) = line("").await;
    let mut endpoint = Endpoint::start().await;
    let keeper = gateway.tenant("plant1").await;
    let own = |path: &str| gateway.get(path).user(&keeper, PASSWORD);
    let post = |path: &str, body: &Value| gateway.post(path, body).user(&keeper, PASSWORD);
    let device = post("/inventory/managedObjects", &json!({"name": "pump"})).await.expect(201).json();
    let device = device["id"].as_str().unwrap();
    post("/notification2/subscriptions", &forwarded("Sub1", device)).await.expect(201);
    let made: Answer = post(PATH, &wanted("subA", &endpoint.url("/"))).await.expect(201);
    let path = format!("{PATH}/{}", made.json()["id"].as_str().unwrap());
    own(&path).await.expect(200);
    gateway.get(&path).await.expect(404);
    gateway.delete(&path).await.expect(404);
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
    endpoint.otherwise(Reply::Status(500));
    for value in 1..=3 {
        post("/measurement/measurements", &crate::harness::measurement(device, "t", value)).await.expect(201);
    }
    endpoint.next().await;
    gateway.delete("/tidegate/v1/tenants/plant1").await.expect(204);
    gateway.restart().await;
    endpoint.otherwise(Reply::Status(200));
    let mut seen = Vec::new();
    while seen.last() != Some(&3) {
        seen.push(value_of(&endpoint.next().await.json()));
    }
    seen.dedup();
    assert_eq!(seen, [1, 2, 3]);
    eventually("the consumer is deleted", async || (gateway.metric("tidegate_consumers").await == 0.0).then_some(()))
        .await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    for table in ["push", "consumer", "topic WHERE tenant = 'plant1'"] {
        assert_eq!(rows(&mut database, table).await, 0, "{table}");
    }
}
