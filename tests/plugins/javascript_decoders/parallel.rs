//! An input decodes a large batch on several threads.

use super::*;
use crate::devices::inputs::{input, wait_for_status, wait_for_values, with_fields};

/// Appends each payload to the digits of its source. The payload `0` gives a measurement that the gateway refuses.
const DIGITS: &str = "export function onMessage(msg, context) {
  if (!context.settings.isReady) throw new Error('not ready');
  const digit = Number(new TextDecoder().decode(msg.payload));
  context.state.digits = 10 * (context.state.digits ?? 0) + digit;
  const payload = { type: 't', c8y_Reading: { R: { value: digit === 0 ? 'text' : context.state.digits } } };
  return { cumulocityType: 'measurement', externalSource: [{ externalId: msg.wildcards[0] }], payload };
}";

#[tokio::test]
async fn sources_keep_their_order_and_state_on_several_threads() {
    const SOURCES: usize = 9;
    let gateway = Gateway::start().await;
    upload_script(&gateway, "digits&world=decoder", DIGITS).await.expect(201);
    create_input(&gateway, "meters", &input("meter/+", "digits")).await;
    let mut client = connect(&gateway, "meters").await;
    for digit in ["1", "2", "3", "0", "4"] {
        for source in 0..SOURCES {
            publish(&mut client, &format!("meter/m{source}"), digit).await;
        }
    }
    wait_for_status(&gateway, "meters", &json!({"heldMessages": 5 * SOURCES})).await;
    let instances_before = gateway.metric("tidegate_plugin_instances").await;

    // The held messages are retried as one batch.
    let ready = json!({"decoder": {"plugin": "digits", "settings": {"isReady": true}}});
    put_input(&gateway, "meters", &with_fields(input("meter/+", "digits"), &ready)).await.expect(200);
    for source in 0..SOURCES {
        assert_eq!(wait_for_values(&gateway, &format!("m{source}"), 4).await, [1, 12, 123, 1234]);
    }
    wait_for_status(&gateway, "meters", &json!({"heldMessages": SOURCES})).await;
    let copies = gateway.metric("tidegate_plugin_instances").await - instances_before;
    assert_eq!(copies as usize, std::thread::available_parallelism().unwrap().get().min(2));
}
