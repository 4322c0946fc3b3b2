//! Rules for which a plugin decides, with the templates of `tidegate plugin new`.

use serde_json::json;

use super::administration::{assert_contains, run};
use super::{
    MINUTE_MS, RULES, StoppedClock, connect_devices, create_plug_input, expect_message, obey, put_rule,
    wait_for_confirmation, wait_for_rule, wait_until_settable,
};
use crate::devices::inputs::{publish, upload_script};
use crate::harness::{Gateway, component};
use crate::plugins::decoder_rollout::{self, run_readme};
use crate::plugins::registry::upload;

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the stopped clock of a debug build")]
async fn a_rust_plugin_keeps_its_state_and_timer_across_a_crash() {
    let mut clock = StoppedClock::at("2027-07-01T12:00:00Z");
    let mut gateway = clock.gateway().start().await;
    let uploaded = upload(&gateway, "airing", &component("faulty/rule-template")).await.expect(201).json();
    assert_eq!(uploaded["world"], "rule");
    create_plug_input(&gateway).await;
    let mut devices = connect_devices(&gateway).await;
    publish(&mut devices, "up/fan", r#"{"power":false}"#).await;
    wait_until_settable(&gateway, "fan", "power").await;
    let put = |plugin| {
        let rule = json!({"values": {"t": "hall/t"}, "plugin": plugin, "actions": {"fan": {"set": "fan/power"}}});
        put_rule(&gateway, "airing", &rule)
    };
    put(json!({"plugin": "json"})).await.expect_error(422, "'json' is a decoder, but a rule is required");
    put(json!({"plugin": "airing", "settings": {"limt": 25}})).await.expect_error(422, "unknown field `limt`");
    put(json!({"plugin": "airing", "settings": {"limit": 25}})).await.expect(201);
    publish(&mut devices, "up/hall", r#"{"t":40}"#).await;
    obey(&mut devices, "fan", true).await;
    wait_for_confirmation(&gateway, "airing").await;

    gateway.kill9();
    gateway.start_process().await;
    let mut devices = connect_devices(&gateway).await;
    clock.advance(10 * MINUTE_MS);
    obey(&mut devices, "fan", false).await;
    // Only the mean with the reading from before the crash is above the limit.
    publish(&mut devices, "up/hall", r#"{"t":20}"#).await;
    obey(&mut devices, "fan", true).await;
}

#[tokio::test]
async fn a_rule_keeps_its_version_until_it_is_written_again() {
    const PLUGIN: &str = "/tidegate/v1/plugins/count";
    let gateway = Gateway::shared().await;
    let upload_version = |label: &str| {
        let script = "export function decide({ action }, { state }) {
            state.count = (state.count ?? 0) + 1;
            return { [action]: `LABEL ${state.count}` };
        }";
        upload_script(&gateway, "count", &script.replace("LABEL", label))
    };
    upload_version("first").await.expect(201);
    create_plug_input(&gateway).await;
    let mut devices = connect_devices(&gateway).await;
    let rule = json!({
        "values": {"action": "button/action"}, "plugin": {"plugin": "count"},
        "actions": {"show": {"publish": "down/display"}},
    });
    put_rule(&gateway, "count", &rule).await.expect(201);
    upload_version("second").await.expect(201);
    publish(&mut devices, "up/button", r#"{"action":"show"}"#).await;
    expect_message(&mut devices, "down/display", "first 1").await;
    let first = format!("{PLUGIN}/versions/1");
    assert_eq!(gateway.get(&first).await.json()["rules"], 1);
    gateway.delete(&first).await.expect_error(409, "used by rules: count");

    put_rule(&gateway, "count", &rule).await.expect(200);
    gateway.delete(&first).await.expect(204);
    // A decision for an action that the rule does not list is discarded with its state.
    publish(&mut devices, "up/button", r#"{"action":"unlock"}"#).await;
    wait_for_rule(&gateway, "count", "/problem", &json!("the plugin chose 'unlock', which is not in `actions`")).await;
    publish(&mut devices, "up/button", r#"{"action":"show"}"#).await;
    expect_message(&mut devices, "down/display", "second 2").await;
    gateway.delete(&format!("{RULES}/count")).await.expect(204);
    gateway.delete(PLUGIN).await.expect(204);
}

#[tokio::test]
async fn the_javascript_template_works_as_its_readme_says() {
    let gateway = Gateway::start().await;
    decoder_rollout::run(&gateway, "plugin new --lang js --world rule airing", "");
    let project = gateway.path("airing");
    run_readme(&gateway, &project, "Upload it");
    assert_contains(&run_readme(&gateway, &project, "Try it"), &["12:02:00", "12:12:00", "2 firings on 4 values"]);
    run_readme(&gateway, &project, "Enter your own");
    assert_eq!(gateway.get(&format!("{RULES}/airing")).await.expect(200).json()["plugin"]["version"], 1);

    assert_contains(&run(&gateway, &["plugin", "try", "airing"]).unwrap_err(), &["tidegate rule try"]);
    let trial = gateway.post("/tidegate/v1/plugins/airing/versions/1/try", &json!({"messages": []}));
    trial.await.expect_error(422, "tidegate rule try");
}
