//! Each limit accepts the maximum, and refuses anything more with a clear error.

use futures_util::future::join_all;

use super::*;

fn list(count: usize, element: impl Fn(usize) -> Value) -> Value {
    (0..count).map(element).collect()
}

#[tokio::test]
async fn subscription_fields_are_bounded() {
    let (gateway, endpoint) = start_with_subscription("[limits]\nsubscriptions_per_tenant = 1", &json!({})).await;
    let subscription_with = |overrides: Value| deep_merge(subscription(&endpoint.url("/")), &overrides);
    let with_terms = |count: usize| subscription_with(json!({"q": vec!["a"; count].join(";")}));
    update_subscription(&gateway, &with_terms(200)).await;
    assert_problem(patch(&gateway, SUBSCRIPTION, &with_terms(201)).await, 400, "BadRequestData", "more than 200 terms");
    for form in ["mqtt://AT/LONG", "mqtt://LONG@AT/t", "mqtt://u:LONG@AT/t"] {
        let with_length_of =
            |bytes| subscription(&form.replace("AT", &endpoint.addr.to_string()).replace("LONG", &"x".repeat(bytes)));
        update_subscription(&gateway, &with_length_of(65_535)).await;
        assert_problem(
            patch(&gateway, SUBSCRIPTION, &with_length_of(65_536)).await,
            400,
            "BadRequestData",
            "65535 bytes",
        );
    }
    let second = gateway.post(SUBSCRIPTIONS, &subscription_with(json!({"id": "urn:a:2"}))).await;
    assert_problem(second, 422, "OperationNotSupported", "limits.subscriptions_per_tenant");
}

#[tokio::test]
async fn ids_batches_and_pages_are_bounded_but_purge_is_not() {
    let gateway = Gateway::with_config("[limits]\nbulk_count = 600").await;
    let named = |bytes: usize| json!({"id": format!("a:{}", "x".repeat(bytes - 2)), "type": "A"});
    gateway.post(ENTITIES, &named(2_048)).await.expect(201);
    assert_problem(gateway.post(ENTITIES, &named(2_049)).await, 400, "BadRequestData", "2048 bytes");
    upsert(&gateway, 0..600, 1).await;
    assert_problem(gateway.post(UPSERT, &list(601, |_| room())).await, 400, "BadRequestData", "600");
    let rooms = format!("{ENTITIES}?type=Room");
    for (extra_query, first, count, next) in
        [("", 0, 20, true), ("&offset=590", 590, 10, false), ("&limit=1000", 0, 600, false)]
    {
        let page = gateway.get(&format!("{rooms}&count=true&pick=id{extra_query}")).await.expect(200);
        assert_eq!(page.json(), list(count, |index| json!({"id": format!("urn:ngsi-ld:Room:{}", first + index)})));
        let has_next = page.headers.get_all("link").iter().any(|link| link.to_str().unwrap().contains("rel=\"next\""));
        assert_eq!((page.header("ngsild-results-count"), has_next), (Some("600"), next));
    }
    assert_problem(gateway.get(&format!("{rooms}&limit=1001")).await, 400, "BadRequestData", "1 to 1000");
    gateway.delete(&rooms).await.expect(204);
    assert_eq!(gateway.get(&rooms).await.expect(200).json(), json!([]));
}

#[tokio::test]
async fn page_size_is_bounded_in_bytes() {
    let gateway = Gateway::start().await;
    // The long expanded name is stored with each attribute, so small requests create large entities.
    let mut entity = json!({"type": "A", "@context": {"p": format!("https://ex.org/{}/", "x".repeat(100_000))}});
    (0..10).for_each(|index| entity[format!("p:a{index}")] = json!(1));
    for number in 0..34 {
        entity["id"] = json!(format!("urn:a:{number}"));
        gateway.call("POST", ENTITIES).body("application/ld+json", entity.to_string()).await.expect(201);
    }
    let page = |limit: usize| gateway.get(&format!("{ENTITIES}?type=A&pick=id&limit={limit}"));
    page(33).await.expect(200);
    assert_problem(page(34).await, 403, "TooManyResults", "ask for fewer");
}

#[tokio::test]
async fn tenants_are_isolated_and_bounded_under_concurrency() {
    let gateway = Gateway::with_config("[ngsi]\nauth = 'none'\ntenants = 2").await;
    let create = |tenant: String| gateway.post(ENTITIES, &room()).header("NGSILD-Tenant", &tenant).into_future();
    assert_problem(create("x".repeat(257)).await, 400, "BadRequestData", "256 bytes");
    let responses = join_all((0..10).map(|number| create(number.to_string().repeat(256)))).await;
    let refused: Vec<_> = responses.into_iter().filter(|response| response.status != 201).collect();
    assert_eq!(refused.len(), 8);
    refused.into_iter().for_each(|response| assert_problem(response, 422, "OperationNotSupported", "ngsi.tenants"));
    assert_eq!(gateway.get(&format!("{ENTITIES}?type=Room")).await.expect(200).json(), json!([]));
}

#[tokio::test]
async fn context_limits_apply_to_every_source() {
    let gateway = Gateway::with_config(&format!("{PUSH_CONFIG}[ngsi]\nauth = 'none'\nfetch_contexts = true")).await;
    let server = MockEndpoint::start().await;
    server.set_default(MockReply::Json(json!({"@context": {}})));
    let host = |context: Value| gateway.post(CONTEXTS, &json!({"@context": context})).into_future();
    let terms = |count: usize| (0..count).map(|index| (format!("t{index}"), "a:b")).collect::<Value>();
    let urls = |count| list(count, |index| server.url(&format!("/{index}")).into());
    for (max, too_many, cause) in [(terms(20_000), terms(20_001), "20000 terms"), (urls(64), urls(65), "64 documents")]
    {
        host(max).await.expect(201);
        assert_problem(host(too_many).await, 400, "BadRequestData", cause);
    }
    for chunk in Vec::from_iter(2 + 64..1_000).chunks(50) {
        assert!(join_all(chunk.iter().map(|_| host(json!({})))).await.iter().all(|response| response.status == 201));
    }
    assert_problem(host(json!({})).await, 403, "TooManyResults", "1000 contexts");
    for context in [terms(1), server.url("/new").into()] {
        assert_problem(
            subscribe_with_context(&gateway, &server.url("/"), &context).await,
            403,
            "TooManyResults",
            "1000 contexts",
        );
    }
}

#[tokio::test]
async fn large_notifications_are_split_and_oversized_entities_counted() {
    let (mut gateway, mut endpoint) = start_with_subscription("[limits]\nframe_bytes = 1000", &json!({})).await;
    upsert(&gateway, 0..10, 1).await;
    let parts = received_temperatures(&gateway, &mut endpoint).await;
    assert!(parts.len() > 1 && parts.concat() == [1; 10], "{parts:?}");
    gateway.post(ENTITIES, &json!({"id": "urn:a:long", "type": "Room", "text": "x".repeat(1_000)})).await.expect(201);
    wait_for_log(&gateway, &["urn:a:long", "limits.frame_bytes"]).await;
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(delivery_counts(&gateway, SUBSCRIPTION).await, (parts.len() as u64 + 1, 1));
}

#[tokio::test]
async fn joins_are_limited_to_100_entities() {
    let (gateway, mut endpoint) =
        start_with_subscription("", &json!({"entities": [{"type": "House"}], "notification": {"join": "flat"}})).await;
    upsert(&gateway, 0..101, 1).await;
    let rooms = list(101, |index| format!("urn:ngsi-ld:Room:{index}").into());
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "House", "has": {"object": rooms}})).await.expect(201);
    assert_eq!(endpoint.next().await.json()["data"].as_array().unwrap().len(), 1 + 100);
}
