//! Private destinations that an operator allows while the gateway runs.

use serde_json::{Map, Value, json};

use super::{PATH, consumer_request, create, measure, values, wait_for_error, wait_until_acknowledged};
use crate::harness::{Gateway, MockEndpoint, measurement_subscription};

const DESTINATIONS: &str = "/tidegate/v1/allowed-destinations";
const SITE: &str = "/tidegate/v1/site";

fn run(gateway: &Gateway, arguments: &[&str]) -> String {
    let (succeeded, stdout, stderr) = gateway.run(arguments, "");
    assert!(succeeded, "{arguments:?}: {stderr}");
    stdout
}

/// Creates an output that must be refused, and returns the destination that the error offers.
async fn offer_for(gateway: &Gateway, uri: &str) -> Value {
    gateway.post(PATH, &consumer_request("refused", uri)).await.expect(422).json()["allowableDestination"].take()
}

#[tokio::test]
async fn destination_works_until_it_is_removed_or_locked() {
    let mut gateway = Gateway::with_config("[push]\nretry_seconds = 1").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut endpoint = MockEndpoint::start().await;
    let destination = endpoint.addr.to_string();
    let uri = endpoint.url("/");
    assert_eq!(offer_for(&gateway, &uri).await, destination);
    let broker = format!("mqtt://{destination}");
    for (path, body) in [
        ("/tidegate/v1/inputs/a", json!({"topic": "a", "broker": {"url": broker}, "decoder": {"plugin": "json"}})),
        ("/tidegate/v1/bridges/a", json!({"uri": broker, "out": ["a"]})),
    ] {
        let refusal = gateway.put(path, &body).await.expect(422).json();
        assert_eq!(refusal["allowableDestination"], destination, "{refusal}");
    }

    run(&gateway, &["destination", "create", &destination]);
    let output = create(&gateway, &consumer_request("subA", &uri)).await;
    let other_port = gateway.addr.to_string();
    assert_eq!(offer_for(&gateway, &format!("http://{other_port}/")).await, other_port);
    gateway.kill9();
    gateway.start_process().await;
    assert!(run(&gateway, &["destination", "list"]).contains(&destination));
    measure(&gateway, &device, 1..=1).await;
    assert_eq!(values(&endpoint.take(1).await), [1]);
    wait_until_acknowledged(&gateway, 1.0).await;

    // The connection of the first message is still open.
    run(&gateway, &["destination", "delete", &destination]);
    measure(&gateway, &device, 2..=2).await;
    wait_for_error(&gateway, &output).await;
    assert!(endpoint.drain().is_empty());
    let path = format!("{DESTINATIONS}/{destination}");
    gateway.delete(&path).await.expect_error(404, "is not an allowed destination");
    gateway.call("PUT", &path).await.expect(204);
    assert_eq!(values(&endpoint.take(1).await), [2]);

    gateway.set_env("TIDEGATE_PUSH__LOCK_DESTINATIONS", "true");
    gateway.restart().await;
    gateway.call("PUT", &path).await.expect_error(403, "push.lock_destinations");
    assert_eq!(offer_for(&gateway, &uri).await, Value::Null);
    measure(&gateway, &device, 3..=3).await;
    let error = wait_for_error(&gateway, &output).await;
    assert!(error.contains("may not be reached") && !error.contains("destination create"), "{error}");
}

#[tokio::test]
async fn site_allows_the_destination_of_its_own_output_up_to_the_limit() {
    let mut gateway = Gateway::start().await;
    let mut endpoint = MockEndpoint::start().await;
    let destination = format!("localhost:{}", endpoint.addr.port());
    let mut site = json!({"outputs": {"local": {"uri": format!("http://{destination}/"), "apis": ["measurements"]}}});
    gateway.put(SITE, &site).await.expect_error(422, &format!("tidegate destination create {destination}"));
    site["destinations"][&destination] = json!({});
    gateway.put(&format!("{SITE}?dryRun=true"), &site).await.expect(200);
    assert_eq!(gateway.get(DESTINATIONS).await.expect(200).json()["destinations"], json!([]));
    gateway.put(SITE, &site).await.expect(200);
    assert_eq!(gateway.put(SITE, &site).await.expect(200).json()["changes"], json!([]));
    measure(&gateway, &gateway.device("pump").await, 1..=1).await;
    assert_eq!(values(&endpoint.take(1).await), [1]);
    assert!(run(&gateway, &["export"]).contains(&format!("[destinations.\"{destination}\"]\n")));

    gateway.call("PUT", &format!("{DESTINATIONS}/localhost")).await.expect_error(422, "must be HOST:PORT");
    let many: Map<_, _> = (1..=1_000).map(|port| (format!("unused.invalid:{port}"), json!({}))).collect();
    gateway.put(SITE, &json!({"destinations": many})).await.expect_error(422, "would exceed the limit of 1000");
    gateway.stop().await;
    let fill = "WITH RECURSIVE port(number) AS (SELECT 1 UNION ALL SELECT number + 1 FROM port WHERE number < 999)
                INSERT INTO allowed_destination SELECT 'unused.invalid:' || number FROM port";
    let mut database = gateway.database().await;
    sqlx::query(fill).execute(&mut database).await.unwrap();
    sqlx::Connection::close(database).await.unwrap();
    gateway.start_process().await;
    gateway.call("PUT", &format!("{DESTINATIONS}/{}", endpoint.addr)).await.expect_error(422, "At most 1000");
    gateway.call("PUT", &format!("{DESTINATIONS}/{destination}")).await.expect(204);
}
