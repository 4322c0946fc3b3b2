//! What happens to a message that a decoder fails on, and to a decoder that keeps failing.

use super::*;
use crate::harness::{component, tenant_subscription};
use crate::plugins::registry::{PATH, upload};

/// A decoder for payloads that match `pattern`, whose digits are the value.
fn number_decoder(pattern: &str) -> String {
    let script = "export function onMessage(msg) {
      const text = new TextDecoder().decode(msg.payload);
      if (!PATTERN.test(text)) throw new Error('cannot read ' + text);
      const payload = { type: 't', c8y_Reading: { R: { value: parseInt(text) } } };
      const externalSource = [{ externalId: msg.topic.split('/')[1], type: 'c8y_Serial' }];
      return [{ cumulocityType: 'measurement', externalSource, payload }];
    }";
    script.replace("PATTERN", pattern)
}

/// The payload of each held message, and whether it has an error.
async fn held_payloads(gateway: &Gateway, name: &str) -> Vec<(String, bool)> {
    let summary = |held: &Value| (held["payload"].as_str().unwrap().to_owned(), held.get("error").is_some());
    held_messages(gateway, name).await.iter().map(summary).collect()
}

#[tokio::test]
async fn held_messages_survive_a_kill_and_a_fixed_version_decodes_them_in_order() {
    let mut gateway = Gateway::start().await;
    upload_script(&gateway, "scale", &number_decoder(r"/^\d+$/")).await.expect(201);
    create_input(&gateway, "scales", &holding(input("scales/+", "scale"))).await;
    let mut client = connect(&gateway, "terminal").await;
    for (scale, payload) in [("a", "1"), ("a", "2 kg"), ("b", "10"), ("a", "3"), ("a", "4 kg"), ("b", "11")] {
        publish(&mut client, &format!("scales/{scale}"), payload).await;
    }
    assert_eq!(wait_for_values(&gateway, "b", 2).await, [10, 11], "another source does not wait");
    assert_eq!(wait_for_values(&gateway, "a", 1).await, [1]);
    let expected = [("2 kg", true), ("3", false), ("4 kg", false)].map(|(text, failed)| (text.to_owned(), failed));
    assert_eq!(held_payloads(&gateway, "scales").await, expected);
    let first = held_messages(&gateway, "scales").await.remove(0);
    assert_eq!([&first["topic"], &first["source"], &first["clientId"]], ["scales/a", "scales/a", "terminal"]);
    assert!(first["error"].as_str().unwrap().contains("cannot read 2 kg"), "{first}");
    let status = wait_for_status(&gateway, "scales", &json!({"heldMessages": 3, "waitingMessages": 0})).await;
    assert_eq!(status["lastFault"]["message"]["payload"], "2 kg", "{status}");

    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(held_messages(&gateway, "scales").await[0], first);
    wait_for_status(&gateway, "scales", &json!({"heldMessages": 3, "bytes": status["bytes"]})).await;
    // An upload alone does not change the input, and the source is still blocked.
    upload_script(&gateway, "scale", &number_decoder(r"/^\d+( kg)?$/")).await.expect(201);
    let mut client = connect(&gateway, "terminal").await;
    publish(&mut client, "scales/a", "5").await;
    wait_for_status(&gateway, "scales", &json!({"heldMessages": 4})).await;
    let released = gateway.call("POST", &format!("{INPUTS}/scales/release")).await.expect(200).json();
    assert_eq!(released, json!({"decoded": 0, "held": 4}));

    // Messages that arrive during the release follow the held ones.
    let fixed = put_input(&gateway, "scales", &input("scales/+", "scale")).await.expect(200).json();
    assert_eq!(fixed["decoder"]["version"], 2);
    for value in 6..=20 {
        publish(&mut client, "scales/a", value.to_string()).await;
    }
    let stored = wait_for_measurements(&gateway, "a", 20).await;
    assert_eq!(stored.iter().map(value_of).collect::<Vec<_>>(), (1..=20).collect::<Vec<_>>());
    assert_eq!(stored[1]["time"], first["time"], "a held message keeps its time of arrival");
    wait_for_status(&gateway, "scales", &json!({"heldMessages": 0, "waitingMessages": 0, "bytes": 0})).await;
}

#[tokio::test]
async fn failed_messages_can_be_dropped_or_discarded() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 3").await;
    let mut client = connect(&gateway, "sensors").await;

    // Bad payloads from many devices do not quarantine the decoder.
    create_input(&gateway, "lossy", &dropping(json_input("lossy/+"))).await;
    for device in 0..20 {
        publish(&mut client, &format!("lossy/d{device}"), [0xff, 0xfe, device]).await;
    }
    publish(&mut client, "lossy/d0", reading(1)).await;
    assert_eq!(wait_for_values(&gateway, "d0", 1).await, [1]);
    let counts = json!({"decoded": 1, "faults": 20, "dropped": {"fault": 20}, "heldMessages": 0, "createdDevices": 1});
    let fault = &wait_for_status(&gateway, "lossy", &counts).await["lastFault"];
    assert_eq!([&fault["message"]["topic"], &fault["message"]["payloadBase64"]], ["lossy/d19", "//4T"], "{fault}");
    assert!(fault["reason"].as_str().unwrap().contains("not UTF-8"), "{fault}");
    assert_eq!(gateway.metric("tidegate_plugin_quarantined").await, 0.0);

    // With this key, a fault blocks all topics of a device.
    create_input(&gateway, "strict", &with_fields(holding(json_input("strict/+/+")), &json!({"sourceKey": "{1}"})))
        .await;
    let messages = [("a/x", "{bad".to_owned()), ("a/y", reading(2)), ("a/x", "{worse".into()), ("a/y", reading(3))];
    for (topic, payload) in messages {
        publish(&mut client, &format!("strict/{topic}"), payload).await;
    }
    wait_for_status(&gateway, "strict", &json!({"heldMessages": 4, "decoded": 0})).await;
    let discard = async |query: &str| gateway.delete(&format!("{INPUTS}/strict/held{query}")).await.expect(200).json();
    assert_eq!(discard("").await, json!({"discarded": 2}));
    assert_eq!(wait_for_values(&gateway, "a", 2).await, [2, 3]);
    publish(&mut client, "strict/a/x", "{again").await;
    publish(&mut client, "strict/a/y", reading(9)).await;
    wait_for_status(&gateway, "strict", &json!({"heldMessages": 2})).await;
    assert_eq!(held_payloads(&gateway, "strict").await, [("{again".to_owned(), true), (reading(9), false)]);
    assert_eq!(discard("?all=true").await, json!({"discarded": 2}));
    publish(&mut client, "strict/a/x", reading(4)).await;
    assert_eq!(wait_for_values(&gateway, "a", 3).await, [2, 3, 4]);
    wait_for_status(&gateway, "strict", &json!({"heldMessages": 0, "bytes": 0, "dropped": {"discarded": 4}})).await;
}

#[tokio::test]
async fn an_oversized_notification_is_a_fault_of_only_its_message() {
    let gateway = Gateway::with_config("[limits]\nframe_bytes = 4096").await;
    upload_script(&gateway, "verbatim&world=decoder", VERBATIM).await.expect(201);
    create_input(&gateway, "pumps", &input("pumps/+", "verbatim")).await;
    gateway.subscribe(&tenant_subscription("All", &["measurements"])).await;
    let mut consumer = gateway.consumer("All", "reader").await;
    let mut large = decoded_measurement("big", 101);
    large["payload"]["c8y_Ballast"] = json!("x".repeat(5000));
    // The messages are sent without waiting, so that the input decodes several in one batch.
    let mut client = connect(&gateway, "pumps").await;
    for value in 0..10 {
        if value == 5 {
            client.publish("pumps/big", 0, json!([decoded_measurement("big", 100), large]).to_string()).await;
        }
        client.publish("pumps/small", 0, json!([decoded_measurement("small", value)]).to_string()).await;
    }
    for value in 0..10 {
        assert_eq!(value_of(&consumer.receive().await.json()), value);
    }
    wait_for_status(&gateway, "pumps", &json!({"decoded": 10, "heldMessages": 1})).await;
    let held = held_messages(&gateway, "pumps").await;
    assert!(held[0]["error"].as_str().unwrap().contains("limits.frame_bytes"), "{}", held[0]["error"]);
    assert_eq!(measurements_of(&gateway, "big").await.len(), 0);
}

#[tokio::test]
async fn a_hostile_decoder_is_quarantined_and_harms_no_other_input_or_tenant() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 6\nmemory_bytes = 16777216").await;
    let (neighbour, wasm) = (gateway.tenant("plant").await, component("faulty/hostile-decoder"));
    let hostile = dropping(input("hostile/+", "hostile"));
    for user in [USER, &neighbour] {
        upload(&gateway, "hostile", &wasm).user(user, PASSWORD).await.expect(201);
        put_input(&gateway, "hostile", &hostile).user(user, PASSWORD).await.expect(201);
    }
    create_input(&gateway, "plain", &json_input("plain/+")).await;
    let mut client = connect(&gateway, "sensors").await;
    let login = Mqtt5Login::new("sensors").user(&neighbour, PASSWORD);
    let mut neighbour_client = login.connect(gateway.listener_addr("mqtt")).await;
    let mut rounds = 0;
    // The other tenant uses the same component, with harmless payloads.
    let mut assert_others_work = async || {
        rounds += 1;
        publish(&mut client, "plain/pump", reading(rounds)).await;
        publish(&mut neighbour_client, "hostile/a", "harmless").await;
        assert_eq!(wait_for_values(&gateway, "pump", rounds as usize).await.last(), Some(&rounds));
        eventually("the other tenant's message is decoded", async || {
            let input = gateway.get(&format!("{INPUTS}/hostile")).user(&neighbour, PASSWORD).await.expect(200).json();
            assert_eq!(input["status"]["faults"], 0, "{input}");
            (input["status"]["decoded"] == rounds).then_some(())
        })
        .await;
    };
    let version = async || gateway.get(&format!("{PATH}/hostile/versions/1")).await.expect(200).json();
    for (payload, reason) in [
        ("loop", "time"),
        ("trap", "trap"),
        ("memory", "memory"),
        ("many", "plugins.results_per_message"),
        ("state", "plugins.state_bytes"),
    ] {
        let (result, ()) = tokio::join!(try_decode(&gateway, "hostile", "hostile/a", payload), assert_others_work());
        assert_fault(result, reason);
    }
    for (payload, reason) in [
        ("add 1001 0 0", "1001 results, above the limit"),
        ("add 1 24000 500", "plugins.output_bytes"),
        ("add 1 8 2", "the span 1..2 is not a part of the text"),
        ("add 1 9 4", "eight offsets"),
        ("add 1 8 504", "the span 1..504 is not a part of the text"),
        ("add 1 16 4", "1.1: occurs twice"),
        ("add 2 8 4", "no object with an empty body"),
        ("add 0 8 4", "an object that the API refuses"),
    ] {
        assert_fault(try_decode(&gateway, "hostile", "hostile/a", payload).await, reason);
    }
    assert_eq!(find_device(&gateway, "hostile").await, None);
    try_decode(&gateway, "hostile", "hostile/a", "add 1 8 4").await.unwrap();
    try_decode(&gateway, "hostile", "hostile/a", "harmless").await.unwrap();
    assert_eq!(version().await.get("quarantine"), None);

    // It takes crashes for all sources, and for more than one.
    for _ in 0..3 {
        try_decode(&gateway, "hostile", "hostile/a", "trap").await.unwrap_err();
    }
    assert_eq!(version().await.get("quarantine"), None);
    try_decode(&gateway, "hostile", "hostile/b", "trap").await.unwrap_err();
    eventually("the quarantine", async || version().await.get("quarantine").cloned()).await;
    put_input(&gateway, "hostile", &holding(input("hostile/+", "hostile"))).await.expect(200);
    publish(&mut connect(&gateway, "late").await, "hostile/b", "harmless").await;
    assert_others_work().await;
    let status = input_status(&gateway, "hostile").await;
    assert_eq!((&status["decoded"], measurements_of(&gateway, "hostile").await.len()), (&json!(2), 2), "{status}");

    gateway.call("POST", &format!("{PATH}/hostile/release")).await.expect(200);
    assert_eq!(wait_for_measurements(&gateway, "hostile", 3).await.len(), 3);
    wait_for_status(&gateway, "hostile", &json!({"heldMessages": 0, "waitingMessages": 0})).await;
}
