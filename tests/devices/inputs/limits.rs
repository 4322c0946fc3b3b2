//! The limits of inputs: quota, samples, results, state, their number, and the size of the store.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;

use super::*;
use crate::harness::{MqttClient, event, own_admin, publication};

const QUOTA_EXCEEDED: u8 = 0x97;

/// A payload of 500 bytes that is not JSON. It stays in the input as a held message.
fn garbage(number: u64) -> String {
    format!("#{number:03} ").repeat(100)
}

#[tokio::test]
async fn a_full_input_evicts_or_rejects() {
    const QUOTA: u64 = 4096;
    let gateway = Gateway::shared().await;
    let mut client = connect(&gateway, "sensors").await;
    let held_texts = async |name: &str| -> Vec<String> {
        held_messages(&gateway, name).await.iter().map(|held| held["payload"].as_str().unwrap().to_owned()).collect()
    };

    let created =
        create_input(&gateway, "evict", &with_fields(json_input("evict/+"), &json!({"quotaBytes": QUOTA}))).await;
    assert_eq!(created["onFull"], "evict-oldest");
    for number in 0..20 {
        publish(&mut client, &format!("evict/d{number}"), garbage(number)).await;
        wait_for_status(&gateway, "evict", &json!({"received": number + 1, "waitingMessages": 0})).await;
    }
    let status = eventually("the input is within its quota", async || {
        Some(input_status(&gateway, "evict").await).filter(|status| status["bytes"].as_u64().unwrap() <= QUOTA)
    })
    .await;
    let kept = status["heldMessages"].as_u64().unwrap();
    assert!((5..=7).contains(&kept) && status["dropped"]["quota"] == 20 - kept, "{status}");
    assert_eq!(held_texts("evict").await, (20 - kept..20).map(garbage).collect::<Vec<_>>());
    // The source of an evicted message is no longer blocked.
    publish(&mut client, "evict/d0", reading(1)).await;
    assert_eq!(wait_for_values(&gateway, "d0", 1).await, [1]);

    let fields = json!({"quotaBytes": QUOTA, "onFull": "reject"});
    create_input(&gateway, "reject", &with_fields(json_input("reject/+"), &fields)).await;
    let mut watcher = connect(&gateway, "watcher").await;
    watcher.subscribe("reject/+", 1).await;
    let mut accepted = 0;
    loop {
        match client.publish("reject/a", 1, garbage(accepted)).await {
            0 => assert_eq!(watcher.receive().await.payload, garbage(accepted).as_bytes()),
            code => break assert_eq!(code, QUOTA_EXCEEDED),
        }
        accepted += 1;
        assert!(accepted < 9, "the quota is never reached");
    }
    assert_eq!(client.publish("reject/b", 2, garbage(0)).await, QUOTA_EXCEEDED);
    let mut old = MqttClient::connect(gateway.listener_addr("mqtt"), "old", own_admin(), PASSWORD).await.unwrap();
    old.try_publish("reject/b", garbage(0)).await;
    assert_eq!(old.next().await, None, "MQTT 3 has no reason codes");
    let counts = json!({"heldMessages": accepted, "refused": 3, "dropped": {"quota": 0}});
    assert!(wait_for_status(&gateway, "reject", &counts).await["bytes"].as_u64() > Some(QUOTA - 700));
    assert_eq!(held_texts("reject").await, (0..accepted).map(garbage).collect::<Vec<_>>());
    publish(&mut client, "evict/d0", reading(2)).await;
    assert_eq!(wait_for_values(&gateway, "d0", 2).await, [1, 2], "another input is not full");

    gateway.delete(&format!("{INPUTS}/reject/held?all=true")).await.expect(200);
    publish(&mut client, "reject/a", garbage(999)).await;
    assert_eq!(watcher.receive().await.payload, garbage(999).as_bytes(), "no refused message was delivered");
}

#[tokio::test]
async fn samples_and_inputs_are_limited_in_number() {
    let gateway = Gateway::with_config("[limits]\ninputs_per_tenant = 2").await;
    create_input(&gateway, "first", &dropping(json_input("first/+"))).await;
    let samples = async || list(&gateway, &format!("{INPUTS}/first/samples?"), "messages").await;
    assert!(samples().await.is_empty());
    let mut client = connect(&gateway, "sensors").await;
    for value in 0..24 {
        publish(&mut client, "first/a", reading(value)).await;
    }
    let properties = vec![Property::UserProperty("site".into(), "Lyon".into())];
    client.publish_packet(MqttPublish { properties, ..publication("first/b", 1, [0xff, 0xfe]) }).await;
    wait_for_status(&gateway, "first", &json!({"decoded": 24, "faults": 1})).await;
    let kept = samples().await;
    let texts: Vec<_> = kept.iter().filter_map(|sample| sample["payload"].as_str()).collect();
    assert_eq!(texts, (5..24).map(reading).collect::<Vec<_>>());
    let binary = json!({
        "topic": "first/b", "clientId": "sensors", "payloadBase64": "//4=", "properties": {"site": "Lyon"},
    });
    assert!(kept.len() == 20 && has_fields(&kept[19], &binary), "{kept:?}");

    // At the limit, an input can still be replaced, and keeps its samples.
    create_input(&gateway, "second", &json_input("second/+")).await;
    put_input(&gateway, "third", &json_input("third/+")).await.expect_error(422, "limits.inputs_per_tenant");
    put_input(&gateway, "first", &dropping(json_input("first/#"))).await.expect(200);
    assert_eq!(samples().await, kept);
    let neighbour = gateway.tenant("plant").await;
    put_input(&gateway, "third", &json_input("third/+")).user(&neighbour, PASSWORD).await.expect(201);
    gateway.delete(&format!("{INPUTS}/second")).await.expect(204);
    create_input(&gateway, "third", &json_input("third/+")).await;

    // Only two of these fit into 256 KiB.
    for name in ["x", "y", "z"] {
        try_decode(&gateway, "first", &format!("first/{name}"), reading(1) + &" ".repeat(100_000)).await.unwrap();
    }
    assert_eq!(samples().await.iter().map(|sample| &sample["topic"]).collect::<Vec<_>>(), ["first/y", "first/z"]);
}

/// Limits that a test can reach with a few messages.
pub(crate) const SMALL_LIMITS: &str =
    "[plugins]\nresults_per_message = 5\nstate_bytes = 1024\nstate_sources = 3\nstate_total_bytes = 2500\n";

/// Returns as many measurements, and keeps about as many bytes of state, as the payload asks for.
const GREEDY: &str = "
export function onMessage(msg, context) {
  const [results, bytes] = JSON.parse(new TextDecoder().decode(msg.payload));
  context.state.ballast = bytes ? 'x'.repeat(bytes) : undefined;
  const externalSource = [{ externalId: 'greedy', type: 'c8y_Serial' }];
  const payload = { type: 't', c8y_Reading: { R: { value: bytes } } };
  return Array.from({ length: results }, () => ({ cumulocityType: 'measurement', externalSource, payload }));
}";

#[tokio::test]
async fn results_and_state_of_a_decoder_are_limited() {
    async fn decode(gateway: &Gateway, name: &str, source: &str, results: u32, bytes: u32) -> Result<(), String> {
        try_decode(gateway, name, &format!("{name}/{source}"), format!("[{results},{bytes}]")).await
    }
    let mut gateway = Gateway::with_config(SMALL_LIMITS).await;
    upload_script(&gateway, "greedy", GREEDY).await.expect(201);
    for name in ["many", "large"] {
        create_input(&gateway, name, &dropping(input(&format!("{name}/+"), "greedy"))).await;
    }
    decode(&gateway, "many", "a", 5, 0).await.unwrap();
    assert_fault(decode(&gateway, "many", "a", 6, 0).await, "plugins.results_per_message");
    assert_fault(decode(&gateway, "many", "a", 1, 1025).await, "plugins.state_bytes");
    for source in ["a", "b", "c"] {
        decode(&gateway, "many", source, 0, 10).await.unwrap();
    }
    // Each input has its own limits.
    for source in ["a", "b", "a"] {
        decode(&gateway, "large", source, 0, 900).await.unwrap();
    }
    for is_restarted in [false, true] {
        if is_restarted {
            gateway.restart().await;
        }
        assert_fault(decode(&gateway, "many", "d", 1, 10).await, "plugins.state_sources");
        assert_fault(decode(&gateway, "large", "c", 1, 900).await, "plugins.state_total_bytes");
        assert_eq!(input_status(&gateway, "many").await["sourcesWithState"], 3);
    }
    assert_eq!(wait_for_values(&gateway, "greedy", 5).await, [0; 5], "a fault stores nothing");

    // At the limit, known sources and those without state continue. An empty state frees its share.
    decode(&gateway, "many", "a", 0, 20).await.unwrap();
    decode(&gateway, "many", "e", 0, 0).await.unwrap();
    for (name, source, bytes) in [("many", "d", 10), ("large", "c", 900)] {
        decode(&gateway, name, "b", 0, 0).await.unwrap();
        decode(&gateway, name, source, 0, bytes).await.unwrap();
    }
}

#[tokio::test]
async fn a_full_store_refuses_messages_and_loses_no_acknowledged_one() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 3145728").await;
    upload_script(&gateway, "verbatim&world=decoder", VERBATIM).await.expect(201);
    // A lack of space is not a fault of the message, so even this input must not drop it.
    create_input(&gateway, "logs", &dropping(input("logs", "verbatim"))).await;
    let filler = gateway.device("filler").await;
    for _ in 0..30 {
        gateway.post("/event/events", &event(&filler, "e", &"x".repeat(50_000))).await.expect(201);
    }
    let try_publish = async |client: &mut Mqtt5Client, value: u64| {
        let mut large = decoded_measurement("logger", value);
        large["payload"]["c8y_Ballast"] = json!("x".repeat(20_000));
        client.start_publishing(publication("logs", 1, json!([large]).to_string())).await;
        match client.next().await {
            Some(MqttPacket::PubAck5(ack)) if ack.reason_code == 0 => true,
            Some(MqttPacket::Disconnect5(_)) => false,
            other => panic!("expected PUBACK or DISCONNECT, got {other:?}"),
        }
    };
    let (mut client, mut accepted) = (connect(&gateway, "logger").await, 0);
    while try_publish(&mut client, accepted).await {
        accepted += 1;
        assert!(accepted < 100, "the store is larger than its limit");
    }
    assert!(accepted > 10, "{accepted}");

    gateway.delete(&format!("/event/events?source={filler}")).await.expect(204);
    eventually("the store has free space", async || {
        try_publish(&mut connect(&gateway, "logger").await, accepted).await.then_some(())
    })
    .await;
    wait_for_status(&gateway, "logs", &json!({"waitingMessages": 0, "heldMessages": 0, "dropped": {"fault": 0}})).await;
    assert_eq!(wait_for_values(&gateway, "logger", 1).await, (0..=accepted).collect::<Vec<_>>());
}
