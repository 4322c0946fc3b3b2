//! Rules that users run by hand, and the names in a rule's alarms.
#![cfg(debug_assertions)]

use serde_json::{Value, json};

use super::administration::{assert_contains, run};
use super::guide::recipe;
use super::plug_site::{PlugSite, set_plug, thermostat};
use super::{MINUTE_MS, RULES, put_rule, rule_status, wait_for_alarm, wait_for_rule};
use crate::devices::inputs::find_device;
use crate::harness::{Gateway, PASSWORD, TestRequest};
use crate::storage::database::fill_store;

const FAMILY_ROLES: &str = "ROLE_INVENTORY_READ,ROLE_MEASUREMENT_READ,ROLE_TIDEGATE_VALUE_SET";

fn run_as(gateway: &Gateway, user: &str, rule: &str) -> TestRequest {
    gateway.post(&format!("{RULES}/{rule}/run"), &json!({})).user(user, PASSWORD)
}

async fn scenes_of(gateway: &Gateway, user: &str) -> Value {
    gateway.get("/tidegate/v1/scenes").user(user, PASSWORD).await.expect(200).json()["scenes"].take()
}

#[tokio::test]
async fn users_run_the_rules_for_whose_actions_they_have_the_rights() {
    let mut site = PlugSite::start("2027-01-10T20:00:00Z", &["lights", "porch"]).await;
    site.gateway.add_user("edge", "family", FAMILY_ROLES).await;
    family_runs_the_scene_of_the_guide(&mut site).await;
    nobody_gains_a_right(&site).await;
    what_has_no_clear_meaning_is_refused(&site).await;
    a_failure_is_reported_with_names(&site).await;
    another_address_does_not_end_an_enforcement(&site).await;

    site.apply(&(0..100).map(|index| format!("rules.s{index}.then = [{{ event = 'x' }}]\n")).collect::<String>());
    assert_eq!(scenes_of(&site.gateway, "admin").await.as_array().unwrap().len(), 100);
}

async fn family_runs_the_scene_of_the_guide(site: &mut PlugSite) {
    site.switch_by_hand("lights", true).await;
    site.apply(recipe("night"));
    site.expect(&[]).await;
    assert_eq!(scenes_of(&site.gateway, "family").await, json!([{"name": "night", "label": "Good night"}]));

    let started = run_as(&site.gateway, "family", "night").await.expect(202).json();
    assert_eq!((&started["recorded"], &started["firing"]["actions"][0]["result"]), (&json!(true), &json!("pending")));
    run_as(&site.gateway, "family", "night").await.expect_error(422, "'Good night' was not run, because it has just");
    site.expect(&["lights OFF", "porch ON"]).await;
    let logged = json!({"cause": "manual", "user": "family"});
    wait_for_rule(&site.gateway, "night", "/firings/0", &logged).await;

    // A new label leaves the delay running.
    run(&site.gateway, &["rule", "update", "night", "--label", "Sleep well"]).unwrap();
    site.expect_after(5 * MINUTE_MS, &["porch OFF"]).await;
    assert_contains(&run(&site.gateway, &["rule", "run", "night"]).unwrap(), &["set porch/POWER true (pending)"]);
    site.expect(&["porch ON"]).await;
}

async fn nobody_gains_a_right(site: &PlugSite) {
    let gateway = &site.gateway;
    gateway.add_user("edge", "reader", "ROLE_TIDEGATE_CONFIG_READ,ROLE_MEASUREMENT_ADMIN").await;
    site.add_rule("unlock", &json!({"then": [set_plug("lights", true), {"publish": "door/open"}]})).await;
    site.add_rule("note", &json!({"pinned": false, "then": [{"store": "diary/mood", "to": 1}]})).await;

    run_as(gateway, "family", "unlock").await.expect_error(404, "no such rule that you may run");
    run_as(gateway, "reader", "night").await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    run_as(gateway, "reader", "note").await.expect_error(403, "ROLE_INVENTORY_CREATE");
    run_as(gateway, &gateway.tenant("plant1").await, "night").await.expect(404);
    put_rule(gateway, "night", &json!({})).user("family", PASSWORD).await.expect(403);
    assert_eq!(scenes_of(gateway, "family").await.as_array().unwrap().len(), 1);
    assert_eq!(scenes_of(gateway, "reader").await, json!([]));
    let seen = gateway.get(&format!("{RULES}/unlock")).user("reader", PASSWORD).await.expect(200).json();
    assert_eq!(seen["status"].get("runnable"), None);
    let status = rule_status(gateway, "unlock").await;
    assert_eq!((&status["runnable"], &status["firings"]), (&json!(true), &json!([])));
}

async fn what_has_no_clear_meaning_is_refused(site: &PlugSite) {
    for (name, rule, reason) in [
        ("heat", thermostat(set_plug, "lights"), "whether it is active"),
        ("each", json!({"values": {"t": "*/t"}, "on": "t", "then": [set_plug("*", true)]}), "which device is meant"),
        ("paused", json!({"enabled": false, "then": [set_plug("lights", true)]}), "it is disabled"),
    ] {
        site.add_rule(name, &rule).await;
        run_as(&site.gateway, "family", name).await.expect_error(422, reason);
    }
}

async fn a_failure_is_reported_with_names(site: &PlugSite) {
    let gateway = &site.gateway;
    site.apply("[devices.porch]\nname = 'Front door lamp'");
    let dim = json!({"label": "Dim the porch", "then": [{"set": "porch/POWER", "compute": "'dim'"}]});
    site.add_rule("dim", &dim).await;
    assert_contains(&run(gateway, &["rule", "run", "dim"]).unwrap_err(), &["an action has failed"]);
    let alarm = wait_for_alarm(gateway, "rule-command:dim", &json!({"status": "ACTIVE"})).await;
    let start = r#"The rule "Dim the porch" could not set Front door lamp: Switch to dim: "#;
    assert_contains(alarm["text"].as_str().unwrap(), &[start]);
    assert_eq!(rule_status(gateway, "dim").await["firings"][1]["actions"][0]["target"], "porch/POWER");
}

async fn another_address_does_not_end_an_enforcement(site: &PlugSite) {
    let gateway = &site.gateway;
    let address = format!("id:{}", find_device(gateway, "lights").await.unwrap());
    site.add_rule("guard", &json!({"then": [{"set": "lights/POWER", "to": true, "enforce": true}]})).await;
    site.add_rule("dark", &json!({"then": [set_plug(&address, false)]})).await;
    run_as(gateway, "admin", "guard").await.expect(202);
    run_as(gateway, "family", "dark").await.expect_error(422, "another rule enforces the value");
}

#[tokio::test]
async fn in_a_full_store_only_a_safe_scene_runs() {
    let mut site = PlugSite::with_config("2027-01-10T20:00:00Z", &["fan"], "[store]\nmax_bytes = 1048576").await;
    site.add_rule("on", &json!({"then": [set_plug("fan", true)]})).await;
    site.add_rule("off", &json!({"then": [set_plug("fan", false)]})).await;
    fill_store(&site.gateway, &site.gateway.device("filler").await, 0).await;

    run_as(&site.gateway, "admin", "on").await.expect_error(422, "store is full or failing");
    assert_eq!(run_as(&site.gateway, "admin", "off").await.expect(202).json()["recorded"], false);
    super::expect_message(&mut site.client, "down/fan", "OFF").await;
}
