//! The default `onFault`: a message that fails is kept, and the later ones of its source continue.

use super::*;
use crate::rules::StoppedClock;

/// Reports each number with the previous one of its source, as a measurement and in the inventory. Fails on a number
/// with a unit unless `ACCEPTS_UNITS`.
const METER: &str = "
export function onMessage(msg, context) {
  const text = new TextDecoder().decode(msg.payload), value = parseInt(text);
  if (!ACCEPTS_UNITS && text.includes('kg')) throw new Error('cannot read ' + text);
  const previous = context.state.last ?? 0;
  context.state.last = value;
  const externalSource = [{ externalId: msg.topic.split('/')[1], type: 'c8y_Serial' }];
  return [
    { cumulocityType: 'measurement', externalSource, payload: { type: 't', previous, c8y_Reading: { R: { value } } } },
    { cumulocityType: 'managedObject', externalSource, payload: { last: value, ['saw' + value]: true } },
  ];
}";

async fn deploy_meter(gateway: &Gateway, accepts_units: bool, fields: &Value) {
    upload_script(gateway, "meter", &METER.replace("ACCEPTS_UNITS", &accepts_units.to_string())).await.expect(201);
    let response = put_input(gateway, "meters", &with_fields(input("meters/+", "meter"), fields)).await;
    assert!(response.status < 300, "{}", response.text());
}

/// Each value with the previous one that the decoder knew, in the order in which they were stored.
async fn wait_for_pairs(gateway: &Gateway, device: &str, count: usize) -> Vec<(u64, u64)> {
    let pair = |measurement: &Value| (value_of(measurement), measurement["previous"].as_u64().unwrap());
    wait_for_measurements(gateway, device, count).await.iter().map(pair).collect()
}

async fn device_path(gateway: &Gateway, device: &str) -> String {
    format!("/inventory/managedObjects/{}", find_device(gateway, device).await.unwrap())
}

#[tokio::test]
async fn a_cut_off_payload_costs_only_itself() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let mut gateway = clock.gateway().config("[plugins]\nretry_seconds = 1").start().await;
    create_input(&gateway, "rooms", &json_input("rooms/+")).await;
    let mut client = connect(&gateway, "sensor").await;
    for payload in [reading(1), r#"{"temperature":2"#.to_owned(), reading(2), reading(3)] {
        publish(&mut client, "rooms/inside", payload).await;
    }
    let status = wait_for_status(&gateway, "rooms", &json!({"received": 4, "waitingMessages": 0})).await;
    assert!(has_fields(&status, &json!({"decoded": 3, "heldMessages": 1, "setAsideMessages": 1})), "{status}");
    assert_eq!(wait_for_values(&gateway, "inside", 3).await, [1, 2, 3]);
    let held = held_messages(&gateway, "rooms").await;
    assert!(held[0]["payload"] == r#"{"temperature":2"# && held[0]["error"].is_string(), "{held:?}");
    let line = status_lines(&gateway, "inputs", USER).await;
    assert!(line.starts_with("held: rooms: 1 message held") && line.contains("later ones continue"), "{line}");

    // The message and its warning outlast a restart, but it is neither retried nor reported as a problem forever.
    gateway.restart().await;
    let line = status_lines(&gateway, "inputs", USER).await;
    assert!(line.starts_with("held: rooms: 1 message held"), "{line}");
    clock.advance(15 * 60_000);
    publish(&mut connect(&gateway, "sensor").await, "rooms/inside", reading(4)).await;
    let status = wait_for_status(&gateway, "rooms", &json!({"decoded": 1, "setAsideMessages": 1})).await;
    assert_eq!(status.get("lastFault"), None);
    let line = status_lines(&gateway, "inputs", USER).await;
    assert!(line.starts_with("ok: ") && line.contains("1 message set aside"), "{line}");
    assert_eq!(gateway.delete(&format!("{INPUTS}/rooms/held")).await.expect(200).json(), json!({"discarded": 1}));
}

#[tokio::test]
async fn a_late_release_sets_neither_the_state_nor_the_inventory_back() {
    let mut gateway = Gateway::start().await;
    deploy_meter(&gateway, false, &json!({})).await;
    let mut client = connect(&gateway, "meters").await;
    let messages = [("a", "1"), ("a", "2 kg"), ("a", "3"), ("b", "1"), ("b", "2 kg"), ("b", "3 kg"), ("c", "1")];
    for (device, payload) in messages.into_iter().chain([("c", "2 kg")]) {
        publish(&mut client, &format!("meters/{device}"), payload).await;
    }
    let status = wait_for_status(&gateway, "meters", &json!({"received": 8, "waitingMessages": 0})).await;
    assert_eq!(status["heldMessages"], 4);
    gateway.kill9();
    gateway.start_process().await;
    gateway.put(&device_path(&gateway, "c").await, &json!({"last": 99})).await.expect(200);

    deploy_meter(&gateway, true, &json!({})).await;
    wait_for_status(&gateway, "meters", &json!({"heldMessages": 0})).await;
    for (device, last) in [("a", 3), ("b", 3), ("c", 99)] {
        let stored = gateway.get(&device_path(&gateway, device).await).await.expect(200).json();
        assert_eq!((&stored["last"], &stored["saw2"]), (&json!(last), &json!(true)), "{stored}");
    }
    let mut client = connect(&gateway, "meters").await;
    for device in ["a", "b"] {
        publish(&mut client, &format!("meters/{device}"), "4").await;
    }
    assert_eq!(wait_for_pairs(&gateway, "a", 4).await, [(1, 0), (3, 1), (2, 3), (4, 3)]);
    assert_eq!(wait_for_pairs(&gateway, "b", 4).await, [(1, 0), (2, 1), (3, 2), (4, 3)], "nothing overtook these");
}

#[tokio::test]
async fn changing_on_fault_frees_waiting_messages_and_blocks_behind_no_old_one() {
    let gateway = Gateway::shared().await;
    deploy_meter(&gateway, false, &json!({"onFault": "hold"})).await;
    let mut client = connect(&gateway, "meters").await;
    for payload in ["1 kg", "2", "3 kg", "4"] {
        publish(&mut client, "meters/a", payload).await;
    }
    wait_for_status(&gateway, "meters", &json!({"heldMessages": 4})).await;
    deploy_meter(&gateway, false, &json!({"onFault": "set-aside"})).await;
    assert_eq!(wait_for_pairs(&gateway, "a", 2).await, [(2, 0), (4, 2)]);

    deploy_meter(&gateway, false, &json!({"onFault": "hold"})).await;
    publish(&mut client, "meters/a", "5").await;
    assert_eq!(wait_for_values(&gateway, "a", 3).await, [2, 4, 5]);
    wait_for_status(&gateway, "meters", &json!({"heldMessages": 2, "setAsideMessages": 2})).await;
}

#[tokio::test]
async fn an_omitted_on_fault_keeps_its_value_and_export_writes_it() {
    const SITE: &str = "/tidegate/v1/site";
    let gateway = Gateway::shared().await;
    for (name, on_fault) in [("a", "hold"), ("b", "drop")] {
        create_input(&gateway, name, &with_fields(json_input("old/+"), &json!({"onFault": on_fault}))).await;
        assert_eq!(put_input(&gateway, name, &json_input("put/+")).await.expect(200).json()["onFault"], on_fault);
    }
    let site = json!({"inputs": {"a": json_input("site/+"), "b": json_input("site/+"), "c": json_input("site/+")}});
    gateway.put(SITE, &site).await.expect(200);
    let (succeeded, _, errors) = gateway.run(&["input", "update", "a", "--max-devices", "5"], "");
    assert!(succeeded, "{errors}");
    let exported = gateway.get(SITE).header("accept", "application/json").await.expect(200).json();
    assert_eq!(["a", "b", "c"].map(|name| &exported["inputs"][name]["onFault"]), ["hold", "drop", "set-aside"]);
}

#[tokio::test]
async fn messages_wait_for_a_quarantined_decoder_and_then_flow_by_themselves() {
    tokio::join!(outlast_a_quarantine("set-aside"), outlast_a_quarantine("drop"));
}

async fn outlast_a_quarantine(on_fault: &str) {
    let config = "[plugins]\nquarantine_faults = 2\nquarantine_seconds = 3\nretry_seconds = 1";
    let gateway = Gateway::with_config(config).await;
    upload_script(&gateway, "fragile", FRAGILE).await.expect(201);
    create_input(&gateway, "rooms", &with_fields(input("rooms/+", "fragile"), &json!({"onFault": on_fault}))).await;
    let mut client = connect(&gateway, "sensors").await;
    while gateway.metric("tidegate_plugin_quarantined").await == 0.0 {
        publish(&mut client, "rooms/a", "loop").await;
        publish(&mut client, "rooms/b", "loop").await;
        wait_for_status(&gateway, "rooms", &json!({"waitingMessages": 0})).await;
    }
    for value in 1..=5 {
        publish(&mut client, "rooms/a", value.to_string()).await;
    }
    assert_eq!(wait_for_values(&gateway, "a", 5).await, [1, 2, 3, 4, 5]);
    assert_eq!(gateway.metric("tidegate_plugin_quarantined").await, 0.0);
}
