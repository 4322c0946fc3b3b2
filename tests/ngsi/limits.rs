//! Each limit accepts the maximum, and refuses anything more with a clear error.

use futures_util::future::join_all;

use super::*;

/// The maximum, the error text for one more, and a function that builds subscription fields of a given size.
type Limit = (usize, &'static str, fn(usize) -> Value);

fn list(count: usize, one: impl Fn(usize) -> Value) -> Value {
    (0..count).map(one).collect()
}

fn bracketed(depth: usize) -> String {
    format!("{}a{}", "(".repeat(depth), ")".repeat(depth))
}

#[tokio::test]
async fn the_members_of_a_subscription_are_bounded() {
    let (gateway, endpoint) = scene("[limits]\nsubscriptions_per_tenant = 1", &json!({})).await;
    let limits: [Limit; 8] = [
        (200, "more than 200 terms", |count| json!({"q": vec!["a"; count].join(";")})),
        (16, "nested too deeply", |depth| json!({"q": bracketed(depth)})),
        (8, "entities[0].type", |depth| json!({"entities": [{"type": bracketed(depth)}]})),
        (
            1_000,
            "1000 alternatives",
            |count| json!({"entities": [{"type": format!("({});B", vec!["A"; count].join("|"))}]}),
        ),
        (
            1,
            "idPattern",
            |depth| json!({"entities": [{"type": "A", "idPattern": format!("a{}", "{1000}".repeat(depth))}]}),
        ),
        (5, "joinLevel: must be 1 to 5", |level| json!({"notification": {"joinLevel": level}})),
        (64, "at most 64", |count| {
            let pairs = list(count, |at| json!({"key": format!("k{at}"), "value": ""}));
            json!({"notification": {"endpoint": {"receiverInfo": pairs}}})
        }),
        (10_000, "10000 points", |count| {
            let points = list(count, |_| json!([1, 1])).to_string();
            json!({"geoQ": {"georel": "intersects", "geometry": "MultiPoint", "coordinates": points}})
        }),
    ];
    let wanted = |more: Value| laid_over(subscription(&endpoint.url("/")), &more);
    for (most, cause, members) in limits {
        amend(&gateway, &wanted(members(most))).await;
        problem(patch(&gateway, SUBSCRIPTION, &wanted(members(most + 1))).await, 400, "BadRequestData", cause);
    }
    for form in ["mqtt://AT/LONG", "mqtt://LONG@AT/t", "mqtt://u:LONG@AT/t"] {
        let with =
            |bytes| subscription(&form.replace("AT", &endpoint.addr.to_string()).replace("LONG", &"x".repeat(bytes)));
        amend(&gateway, &with(65_535)).await;
        problem(patch(&gateway, SUBSCRIPTION, &with(65_536)).await, 400, "BadRequestData", "65535 bytes");
    }
    let second = gateway.post(SUBSCRIPTIONS, &wanted(json!({"id": "urn:a:2"}))).await;
    problem(second, 422, "OperationNotSupported", "limits.subscriptions_per_tenant");
}

#[tokio::test]
async fn ids_batches_and_pages_are_bounded_and_a_deletion_is_not() {
    let gateway = Gateway::with("[limits]\nbulk_count = 600").await;
    let named = |bytes: usize| json!({"id": format!("a:{}", "x".repeat(bytes - 2)), "type": "A"});
    gateway.post(ENTITIES, &named(2_048)).await.expect(201);
    problem(gateway.post(ENTITIES, &named(2_049)).await, 400, "BadRequestData", "2048 bytes");
    upsert(&gateway, 0..600, 1).await;
    problem(gateway.post(UPSERT, &list(601, |_| room())).await, 400, "BadRequestData", "600");
    let rooms = format!("{ENTITIES}?type=Room");
    for (more, first, count, next) in
        [("", 0, 20, true), ("&offset=590", 590, 10, false), ("&limit=1000", 0, 600, false)]
    {
        let page = gateway.get(&format!("{rooms}&count=true&pick=id{more}")).await.expect(200);
        assert_eq!(page.json(), list(count, |at| json!({"id": format!("urn:ngsi-ld:Room:{}", first + at)})));
        let has_next = page.headers.get_all("link").iter().any(|link| link.to_str().unwrap().contains("rel=\"next\""));
        assert_eq!((page.header("ngsild-results-count"), has_next), (Some("600"), next));
    }
    problem(gateway.get(&format!("{rooms}&limit=1001")).await, 400, "BadRequestData", "1 to 1000");
    gateway.delete(&rooms).await.expect(204);
    assert_eq!(gateway.get(&rooms).await.expect(200).json(), json!([]));
}

#[tokio::test]
async fn the_bytes_of_a_page_are_bounded() {
    let gateway = Gateway::start().await;
    // The long expanded name is stored with each attribute, so small requests create large entities.
    let mut entity = json!({"type": "A", "@context": {"p": format!("https://ex.org/{}/", "x".repeat(100_000))}});
    (0..10).for_each(|at| entity[format!("p:a{at}")] = json!(1));
    for number in 0..34 {
        entity["id"] = json!(format!("urn:a:{number}"));
        gateway.call("POST", ENTITIES).body("application/ld+json", entity.to_string()).await.expect(201);
    }
    let page = |limit: usize| gateway.get(&format!("{ENTITIES}?type=A&pick=id&limit={limit}"));
    page(33).await.expect(200);
    problem(page(34).await, 403, "TooManyResults", "ask for fewer");
}

#[tokio::test]
async fn tenants_are_apart_and_bounded_even_if_they_come_at_once() {
    let gateway = Gateway::with("[ngsi]\nauth = 'none'\ntenants = 2").await;
    let create = |tenant: String| gateway.post(ENTITIES, &room()).header("NGSILD-Tenant", &tenant).into_future();
    problem(create("x".repeat(257)).await, 400, "BadRequestData", "256 bytes");
    let answers = join_all((0..10).map(|number| create(number.to_string().repeat(256)))).await;
    let refused: Vec<_> = answers.into_iter().filter(|answer| answer.status != 201).collect();
    assert_eq!(refused.len(), 8);
    refused.into_iter().for_each(|answer| problem(answer, 422, "OperationNotSupported", "ngsi.tenants"));
    assert_eq!(gateway.get(&format!("{ENTITIES}?type=Room")).await.expect(200).json(), json!([]));
}

#[tokio::test]
async fn contexts_are_bounded_however_they_come() {
    let gateway = Gateway::with(&format!("{PUSH_OUTCOMES}[ngsi]\nauth = 'none'\nfetch_contexts = true")).await;
    let server = Endpoint::start().await;
    server.otherwise(Reply::Json(json!({"@context": {}})));
    let host = |context: Value| gateway.post(CONTEXTS, &json!({"@context": context})).into_future();
    let terms = |count: usize| (0..count).map(|at| (format!("t{at}"), "a:b")).collect::<Value>();
    let urls = |count| list(count, |at| server.url(&format!("/{at}")).into());
    for (most, more, cause) in [(terms(20_000), terms(20_001), "20000 terms"), (urls(64), urls(65), "64 documents")] {
        host(most).await.expect(201);
        problem(host(more).await, 400, "BadRequestData", cause);
    }
    for some in Vec::from_iter(2 + 64..1_000).chunks(50) {
        assert!(join_all(some.iter().map(|_| host(json!({})))).await.iter().all(|answer| answer.status == 201));
    }
    problem(host(json!({})).await, 403, "TooManyResults", "1000 contexts");
    for context in [terms(1), server.url("/new").into()] {
        problem(subscribe_in(&gateway, &server.url("/"), &context).await, 403, "TooManyResults", "1000 contexts");
    }
}

#[tokio::test]
async fn long_notifications_are_split_and_too_long_an_entity_is_counted_for_good() {
    let (mut gateway, mut endpoint) = scene("[limits]\nframe_bytes = 1000", &json!({})).await;
    upsert(&gateway, 0..10, 1).await;
    let parts = heard(&gateway, &mut endpoint).await;
    assert!(parts.len() > 1 && parts.concat() == [1; 10], "{parts:?}");
    gateway.post(ENTITIES, &json!({"id": "urn:a:long", "type": "Room", "text": "x".repeat(1_000)})).await.expect(201);
    logged(&gateway, &["urn:a:long", "limits.frame_bytes"]).await;
    gateway.kill9();
    gateway.restart_process().await;
    assert_eq!(counts(&gateway, SUBSCRIPTION).await, (parts.len() as u64 + 1, 1));
}

#[tokio::test]
async fn a_hundred_related_entities_come_along() {
    let (gateway, mut endpoint) =
        scene("", &json!({"entities": [{"type": "House"}], "notification": {"join": "flat"}})).await;
    upsert(&gateway, 0..101, 1).await;
    let rooms = list(101, |at| format!("urn:ngsi-ld:Room:{at}").into());
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "House", "has": {"object": rooms}})).await.expect(201);
    assert_eq!(endpoint.next().await.json()["data"].as_array().unwrap().len(), 1 + 100);
}
