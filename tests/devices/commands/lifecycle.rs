//! The life of a command, through the API and the command line.

use serde_json::{Value, json};

use super::{FAN, Fan, expect_result, put_value, set, set_with_timeout, wait_for_white, wait_until_queued};
use crate::cumulocity::uplink::text;
use crate::devices::inputs::INPUTS;
use crate::harness::{ChildProcess, Gateway, Mqtt5Login, eventually};

#[tokio::test]
async fn lost_value_is_repeated_and_a_toggle_is_not() {
    let gateway = Gateway::start().await;
    let mut fan = Fan::install(&gateway).await;
    let toggle = set(&gateway, "Toggle", json!(true)).await;
    let power = set(&gateway, "POWER", json!(true)).await;
    // The fan restarts before it has acknowledged them, and forgets its session.
    assert_eq!(fan.0.message().await.payload, b"2");
    assert_eq!(fan.0.message().await.payload, b"ON");
    fan.0 = Mqtt5Login::new("plug").connect(gateway.listener_addr("mqtt")).await;
    fan.0.subscribe("cmnd/fan/+", 1).await;

    fan.report(json!({"POWER": "OFF", "White": 1})).await;
    wait_for_white(&gateway, 1).await;
    assert_eq!(fan.receive().await, "POWER ON");
    let pending = gateway.get(&power).await.json();
    assert_eq!(pending["reason"], "it was sent, but the device has not reported the value");

    fan.report(json!({"POWER": "ON"})).await;
    assert_eq!(expect_result(&gateway, &power, "confirmed").await["by"], json!({"user": "admin"}));
    gateway.delete(&power).await.expect_error(409, "already finished");
    assert_eq!(gateway.delete(&toggle).await.expect(200).json()["reason"], "cancelled by admin");
    assert!(fan.drain(&gateway).await.is_empty());

    let page = gateway.get(&format!("{FAN}/commands")).await.expect(200).json();
    let states: Vec<_> = page["commands"].as_array().unwrap().iter().map(|command| text(&command["state"])).collect();
    assert_eq!(states, ["sent", "confirmed", "cancelled"]);
}

#[tokio::test]
async fn offline_device_gets_only_what_is_still_pending() {
    let gateway = Gateway::shared().await;
    Fan::install(&gateway).await.0.disconnect().await;
    let replaced = set(&gateway, "White", json!(5)).await;
    let cancelled = set(&gateway, "POWER", json!(true)).await;
    wait_until_queued(&gateway, &cancelled).await;
    let expired = set_with_timeout(&gateway, "Mode", json!("eco"), "1s").await;
    let newest = set(&gateway, "White", json!(7)).await;
    gateway.delete(&cancelled).await.expect(200);
    expect_result(&gateway, &replaced, "replaced").await;
    assert!(text(&expect_result(&gateway, &expired, "failed").await["reason"]).starts_with("timed out: "));

    // A report from before the command has left does not end it.
    let mut other = Fan(Mqtt5Login::new("other").connect(gateway.listener_addr("mqtt")).await);
    other.report(json!({"White": 7})).await;
    wait_for_white(&gateway, 7).await;
    let mut fan = Fan::connect(&gateway).await;
    assert_eq!(fan.drain(&gateway).await, ["White 7"]);
    expect_result(&gateway, &newest, "confirmed").await;

    let orphan = set(&gateway, "White", json!(8)).await;
    gateway.delete(&format!("{INPUTS}/plugs")).await.expect(204);
    assert_eq!(expect_result(&gateway, &orphan, "failed").await["reason"], "its input was deleted");
    assert_eq!(gateway.get(FAN).await.json().get("settable"), None);
}

#[tokio::test]
async fn bad_requests_and_too_many_commands_are_refused() {
    let gateway = Gateway::with_config("[commands]\nmax_pending = 4").await;
    Fan::install(&gateway).await.0.disconnect().await;
    let settable = gateway.get(FAN).await.json()["settable"].take();
    assert_eq!(settable["White"], json!({"kind": "number", "min": -10.0, "max": 100.0, "input": "plugs"}));
    assert_eq!(settable["Mode"], json!({"kind": "choice", "choices": ["eco", "boost"], "input": "plugs"}));
    for (name, body, message) in [
        ("POWR", json!({"value": true}), "did you mean 'POWER'?"),
        ("POWER", json!({"value": "maybe"}), "takes on or off"),
        ("POWER", json!({"value": [true]}), "value: must be true, false"),
        ("POWER", json!({}), "value: is required"),
        ("POWER", json!({"value": true, "retain": true}), "retain"),
        ("POWER", json!({"value": true, "timeout": 30}), "must be a duration"),
        ("POWER", json!({"value": true, "timeout": "8d"}), "at most 7d"),
        ("White", json!({"value": 101}), "at most 100"),
        ("Mode", json!({"value": "turbo"}), "takes eco or boost"),
    ] {
        put_value(&gateway, name, &body).await.expect_error(422, message);
    }
    let rule = json!({"every": "1h", "then": [{"set": "fan/POWER", "to": "toggle"}]});
    gateway.put("/tidegate/v1/rules/blink", &rule).await.expect_error(422, "use `compute` instead of `to`");

    for name in ["POWER", "Beep", "Beep", "Beep"] {
        set(&gateway, name, json!(true)).await;
    }
    put_value(&gateway, "White", &json!({"value": 1})).await.expect_error(429, "commands.max_pending");
    let off = set(&gateway, "POWER", json!(false)).await;
    gateway.get(&format!("{off}?wait=21")).await.expect_error(422, "from 0 to 20");

    gateway.delete(FAN).await.expect(204);
    let mut database = gateway.database().await;
    eventually("the commands of the deleted device have ended", async || {
        let count: i64 = sqlx::query_scalar("SELECT count(*) FROM command").fetch_one(&mut database).await.unwrap();
        (count == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn command_line_shows_progress_and_the_result() {
    let gateway = Gateway::start().await;
    let mut fan = Fan::install(&gateway).await;
    let command = gateway.cli_command(&["device", "set", "fan", "White", "-2.5", "--timeout", "10m"], "");
    let mut process = ChildProcess::spawn_command(command, &[], &gateway.path("."), "set");
    assert_eq!(fan.receive().await, "White -2.5");
    eventually("progress", async || process.stderr().contains("has not reported the value").then_some(())).await;
    fan.report(json!({"White": -2.5})).await;
    assert!(process.wait().await.success(), "{}", process.stderr());
    assert_eq!(process.stdout(), "fan/White = -2.5: confirmed\n");

    let run = |line: &str| gateway.run(&line.split(' ').collect::<Vec<_>>(), "");
    let (succeeded, _, stderr) = run("device set fan POWER on --timeout 100ms");
    assert!(!succeeded && stderr.contains("fan/POWER = on: failed: timed out"), "{stderr}");
    let pending: Value = serde_json::from_str(&run("device set fan Mode eco --no-wait --json").1).unwrap();
    assert!(run(&format!("device cancel fan {}", text(&pending["id"]))).0);
    let (_, list, _) = run("device commands fan");
    assert!(list.lines().nth(1).unwrap().ends_with("user admin  cancelled by admin"), "{list}");
    assert!(run("device show fan").1.contains("a number, min -10, max 100"));
}
