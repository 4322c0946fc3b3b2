//! Text that a device chooses cannot forge a line of a command's output, or control the terminal.

use serde_json::json;

use crate::harness::{Gateway, Mqtt5Login, eventually, measurement, measurement_subscription};

const FORGED: &str = "x\noutcome: forged\u{9b}2J\u{202e}";

/// Runs a command, and asserts that it prints the text of the device in a harmless form.
fn assert_harmless(gateway: &Gateway, arguments: &[&str], input: &str) {
    let (_, stdout, stderr) = gateway.run(arguments, input);
    let output = stdout + &stderr;
    assert!(output.contains("forged"), "{arguments:?} does not print the text: {output}");
    assert!(
        !output.contains("\noutcome: forged") && !output.contains(['\u{9b}', '\u{202e}']),
        "{arguments:?}: {output:?}"
    );
}

#[tokio::test]
async fn payloads_and_names_cannot_forge_lines() {
    let gateway = Gateway::start().await;
    let input = json!({"topic": "rooms/+", "decoder": {"plugin": "json"}});
    gateway.put("/tidegate/v1/inputs/rooms", &input).await.expect(201);
    let mut client = Mqtt5Login::new("sensor").connect(gateway.listener_addr("mqtt")).await;
    // With a control character, the payload would be shown as bytes.
    assert_eq!(client.retain("rooms/a", FORGED.replace('\u{9b}', "")).await, 0);
    eventually("the message is a sample", async || {
        gateway.run(&["input", "samples", "rooms"], "").1.contains("forged").then_some(())
    })
    .await;
    let device = gateway.device(FORGED).await;
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "reader").await.close().await;
    let reading = measurement(&device, FORGED, 1);
    for _ in 0..2 {
        gateway.post_measurement(&reading).await.expect(201);
    }

    for command in [
        "explain --input rooms",
        "explain --input rooms --json",
        "input samples rooms --json",
        "mqtt retained",
        "device list",
        "device list --no-values",
        "device list --json",
        "listen --subscription Sub1 --subscriber reader --count 1",
        "listen --subscription Sub1 --subscriber reader --count 1 --raw",
    ] {
        assert_harmless(&gateway, &command.split(' ').collect::<Vec<_>>(), "");
    }
    assert_harmless(&gateway, &["explain", subscription["id"].as_str().unwrap()], &reading.to_string());
}
