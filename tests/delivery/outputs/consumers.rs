//! Creating, listing, taking over and deleting push consumers.

use super::*;

async fn count_rows(database: &mut SqliteConnection, table: &str) -> i64 {
    let count = sqlx::query_scalar(sqlx::AssertSqlSafe(format!("SELECT count(*) FROM {table}")));
    count.fetch_one(database).await.unwrap()
}

/// Asserts that the endpoint gets no other request until a new output has delivered a message and committed its
/// acknowledgement.
async fn assert_only_a_marker_arrives(gateway: &Gateway, device: &str, endpoint: &mut MockEndpoint) {
    endpoint.set_default(MockReply::Status(204));
    let path = create_push_consumer(gateway, "marker", &endpoint.url("/marker")).await;
    gateway.measure(device, "t", 0).await;
    gateway.wait_for_backlog("Sub1", "marker", 0).await;
    gateway.delete(&path).await.expect(204);
    let paths: Vec<_> = endpoint.drain().into_iter().map(|pushed| pushed.path).collect();
    assert_eq!(paths, ["/marker"]);
}

#[tokio::test]
async fn consumer_is_listed_with_masked_headers() {
    let gateway =
        Gateway::builder().config(&settings("[log]\nfilter = 'debug,hyper=trace,hyper_util=trace'\n")).start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.script([MockReply::Status(500)]);
    let mut request = consumer_request("subA", &endpoint.url("/in"));
    request["push"]["headers"] = json!({"Authorization": "Bearer s3cr3t", "X-Site": "pl4nt"});
    let created = gateway.post(PATH, &request).await.expect(201);
    let id = created.json()["id"].as_str().unwrap().to_owned();
    let self_url = format!("http://{}{PATH}/{id}", gateway.addr);
    assert_eq!(created.header("location"), Some(&*self_url));
    let mut body = created.json();
    assert!(body["creationTime"].as_str().unwrap().ends_with('Z'));
    body.as_object_mut().unwrap().remove("creationTime");
    assert_eq!(
        body,
        json!({
            "id": id, "self": self_url, "subscription": "Sub1", "subscriber": "subA", "nonPersistent": false, "attempts": 0,
            "paused": false, "skipped": 0, "deadLetters": {"count": 0, "bytes": 0, "dropped": 0},
            "push": {"uri": endpoint.url("/in"), "headers": {"authorization": "***", "x-site": "***"}},
        })
    );
    measure(&gateway, &device, 1..=1).await;
    for pushed in endpoint.take(2).await {
        assert_eq!((pushed.header("authorization"), pushed.header("x-site")), ("Bearer s3cr3t", "pl4nt"));
    }
    wait_until_acknowledged(&gateway, 1.0).await;
    let second = create_push_consumer(&gateway, "subB", &endpoint.url("/")).await;
    let list = gateway.get(&format!("{PATH}?pageSize=1&withTotalElements=true")).await.expect(200);
    assert_eq!(list.json()["consumers"].as_array().unwrap().len(), 1);
    assert_eq!(list.json()["statistics"]["totalElements"], 2);
    let second = gateway.get(&second).await.expect(200).json();
    assert_eq!(
        gateway.get(&format!("{PATH}?pageSize=1&currentPage=2")).await.expect(200).json()["consumers"][0],
        second
    );
    for text in [created.text(), list.text(), gateway.get(&format!("{PATH}/{id}")).await.text(), gateway.stderr()] {
        assert!(!text.contains("s3cr3t") && !text.contains("pl4nt"), "{text}");
    }
}

#[tokio::test]
async fn validation_errors_name_the_field() {
    let (gateway, _) = start_gateway("").await;
    for (change, text) in [
        (json!({"subscription": null}), "should be included: subscription"),
        (json!({"subscriber": null}), "should be included: subscriber"),
        (json!({"subscriber": "a b"}), "subscriber: must consist"),
        (json!({"push": null}), "should be included: push"),
        (json!({"push": {}}), "push.uri: is missing"),
        (json!({"nonPersistent": "yes"}), "nonPersistent"),
        (json!({"shared": true}), "shared: is not a known field"),
    ] {
        let mut request = consumer_request("subA", "https://a.example");
        request.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        gateway.post(PATH, &request).await.expect_error(422, text);
    }
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
    for path in ["/tidegate/v1/consumers/1", "/tidegate/v1/consumers/x"] {
        gateway.get(path).await.expect_error(404, "no such output");
        gateway.delete(path).await.expect_error(404, "no such output");
    }
}

#[tokio::test]
async fn push_consumer_takes_over_a_disconnected_consumer_and_its_backlog() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    measure(&gateway, &device, 1..=6).await;
    let frames = consumer.take(6).await;
    for index in [0, 2] {
        consumer.ack(&frames[index]).await;
    }
    let unasked = consumer_request("subA", &endpoint.url("/"));
    let mut request = unasked.clone();
    request["takeOver"] = json!(true);
    gateway.post(PATH, &request).await.expect_error(409, "already connected");
    consumer.close().await;
    gateway.post(PATH, &unasked).await.expect_error(409, "already has a consumer 'subA'");
    eventually("the WebSocket consumer has disconnected", async || match gateway.post(PATH, &request).await.status {
        201 => Some(()),
        409 => None,
        status => panic!("{status}"),
    })
    .await;
    assert_eq!(values(&endpoint.take(4).await), [2, 4, 5, 6]);
    let topic = gateway.get("/tidegate/v1/topics/persistent/Sub1").await.expect(200).json();
    assert_eq!(topic["consumers"][0]["push"], true, "{topic}");
}

#[tokio::test]
async fn number_of_a_device_is_not_taken_for_an_external_id() {
    let (gateway, device) = start_gateway("").await;
    let endpoint = MockEndpoint::start().await;
    let mut request = json!({"subscriber": "one", "device": device, "push": {"uri": endpoint.url("/")}});
    let advice = format!("write id:{device}");
    gateway.post(PATH, &request).await.expect_error(422, &advice);
    request["device"] = json!(format!("id:{device}"));
    let path = format!("{PATH}/{}", gateway.post(PATH, &request).await.expect(201).json()["id"].as_str().unwrap());
    gateway.put(&path, &json!({"device": device})).await.expect_error(422, &advice);
    gateway.put(&path, &json!({"device": device, "deviceIdType": "c8y_Serial"})).await.expect(200);
}

#[tokio::test]
async fn push_consumer_blocks_other_clients_until_deleted() {
    let (mut gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let path = create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    let shared = gateway.shared_token("Sub1", "subA").await;
    for restarted in [false, true] {
        let token = gateway.token("Sub1", "subA").await;
        assert_eq!(gateway.consumer_with_token(&token).await.err(), Some(409), "restarted: {restarted}");
        assert_eq!(gateway.consumer_with_token(&shared).await.err(), Some(409));
        gateway
            .post(PATH, &consumer_request("subA", &endpoint.url("/other")))
            .await
            .expect_error(409, "already connected");
        gateway.restart().await;
    }
    // Leave a message unacknowledged in the push consumer's backlog.
    endpoint.set_default(MockReply::Status(500));
    measure(&gateway, &device, 1..=1).await;
    endpoint.next().await;
    gateway.delete(&path).await.expect(204);
    gateway.get(&path).await.expect(404);
    gateway.delete(&path).await.expect(404);
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    measure(&gateway, &device, 2..=2).await;
    assert_eq!(value_of(&consumer.next().await.json()), 2, "a new consumer does not inherit the backlog");
    endpoint.drain();
    assert_only_a_marker_arrives(&gateway, &device, &mut endpoint).await;
}

#[tokio::test]
async fn deleting_a_consumer_cancels_its_request_in_flight() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::NoReply);
    let path = create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=2).await;
    endpoint.next().await;
    assert_eq!(endpoint.in_flight(), 1);
    gateway.delete(&path).await.expect(204);
    eventually("the request is cancelled", async || (endpoint.in_flight() == 0).then_some(())).await;
    assert_only_a_marker_arrives(&gateway, &device, &mut endpoint).await;
}

#[tokio::test]
async fn token_cannot_delete_a_push_consumer() {
    let (mut gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    for request in [
        consumer_request("subA", &endpoint.url("/")),
        json!({"subscription": "Sub1", "subscriber": "subA", "nonPersistent": true, "push": {"uri": endpoint.url("/")}}),
    ] {
        // The token is older than the output.
        let token = json!({"subscription": "Sub1", "subscriber": "subA", "nonPersistent": request["nonPersistent"]});
        let token = gateway.request_token(&token).await;
        let path_of = |created: Value| format!("{PATH}/{}", created["id"].as_str().unwrap());
        let path = path_of(gateway.post(PATH, &request).await.expect(201).json());
        gateway.unsubscribe(&token).await.expect_error(409, "is an output");
        gateway.delete(&path).await.expect(204);
        assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
        // The same name can be used again at once.
        let path = path_of(gateway.post(PATH, &request).await.expect(201).json());
        gateway.delete(&path).await.expect(204);
    }
    measure(&gateway, &device, 1..=1).await;
    assert_only_a_marker_arrives(&gateway, &device, &mut endpoint).await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    assert_eq!(count_rows(&mut database, "push").await, 0);
}

// With two commits, a crash in between would restore a consumer that was unsubscribed.
#[tokio::test]
async fn push_row_is_deleted_together_with_its_consumer() {
    let (mut gateway, _) = start_gateway("").await;
    for name in ["subA", "subB"] {
        create_push_consumer(&gateway, name, "https://a.example").await;
    }
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::query("DELETE FROM consumer WHERE name = 'subA'").execute(&mut database).await.unwrap();
    assert_eq!(count_rows(&mut database, "push").await, 1);
    drop(database);
    gateway.start_process().await;
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"][0]["subscriber"], "subB");
}

#[tokio::test]
async fn number_of_push_consumers_is_limited() {
    let (gateway, _) = start_gateway("[limits]\npush_consumers = 2").await;
    let endpoint = MockEndpoint::start().await;
    create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    let second = create_push_consumer(&gateway, "subB", &endpoint.url("/")).await;
    gateway.post(PATH, &consumer_request("subC", &endpoint.url("/"))).await.expect_error(422, "limits.push_consumers");
    gateway.delete(&second).await.expect(204);
    eventually("another consumer can be created", async || {
        (gateway.post(PATH, &consumer_request("subC", &endpoint.url("/"))).await.status == 201).then_some(())
    })
    .await;
}

#[tokio::test]
async fn push_consumers_are_per_tenant_and_drain_when_it_is_removed() {
    let (mut gateway, _) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let tenant_admin = gateway.tenant("plant1").await;
    let get = |path: &str| gateway.get(path).user(&tenant_admin, PASSWORD);
    let post = |path: &str, body: &Value| gateway.post(path, body).user(&tenant_admin, PASSWORD);
    let device = post("/inventory/managedObjects", &json!({"name": "pump"})).await.expect(201).json();
    let device = device["id"].as_str().unwrap();
    post("/notification2/subscriptions", &measurement_subscription("Sub1", device)).await.expect(201);
    let created: TestResponse = post(PATH, &consumer_request("subA", &endpoint.url("/"))).await.expect(201);
    let path = format!("{PATH}/{}", created.json()["id"].as_str().unwrap());
    get(&path).await.expect(200);
    gateway.get(&path).await.expect(404);
    gateway.delete(&path).await.expect(404);
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
    endpoint.set_default(MockReply::Status(500));
    for value in 1..=3 {
        post("/measurement/measurements", &crate::harness::measurement(device, "t", value)).await.expect(201);
    }
    endpoint.next().await;
    gateway.delete("/tidegate/v1/tenants/plant1").await.expect(204);
    gateway.restart().await;
    endpoint.set_default(MockReply::Status(200));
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
        assert_eq!(count_rows(&mut database, table).await, 0, "{table}");
    }
}

#[tokio::test]
async fn kafka_target_needs_the_stream_role_and_a_cluster() {
    let gateway = Gateway::start().await;
    let request = consumer_request("uplink", "kafka:readings");
    gateway.add_user("edge", "pusher", "ROLE_NOTIFICATION_2_ADMIN").await;
    gateway.post(PATH, &request).user("pusher", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_STREAM_DATA");
    let refusal = gateway.post(PATH, &request).await.expect(422).text();
    assert!(refusal.contains("push.uri: ") && refusal.contains("kafka.bootstrap_servers"), "{refusal}");
    let with_host = consumer_request("uplink", "kafka://broker.example/readings");
    gateway.post(PATH, &with_host).await.expect_error(422, "push.uri: must name only a topic");
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
}
