//! The commands of the centre's users and rules.

use serde_json::json;

use super::Site;
use super::network::Condition;
use crate::cumulocity::uplink::text;
use crate::devices::commands::{Fan, expect_result};
use crate::harness::{Gateway, PASSWORD};
use crate::rules::{MINUTE_MS, StoppedClock, put_rule, wait_for_json};
use crate::storage::crash::switches::FaultSwitches;

const OFFER: &str = "\"commands\"";
const RESULT: &str = "\"results\"";
const SITE_COMMANDS: &str = "/tidegate/v1/devices/fan/commands";
/// A command that waited for a heartbeat would fail the test.
const RARE_HEARTBEAT: &str = "heartbeat = 300";

#[tokio::test]
async fn a_command_is_never_late_and_never_doubled() {
    let centre = Gateway::start().await;
    // By this clock, no deadline ever passes.
    let clock = StoppedClock::at("2026-12-05T12:00:00Z");
    let mut site = Site::install(&centre, "north", clock.gateway()).await;
    site.connect(&centre, RARE_HEARTBEAT).await;

    site.network.set(Condition::Delaying(OFFER));
    let late = site.set(&centre, "POWER", json!(true), "2s").await;
    let failure = expect_result(&centre, &late, "failed").await;
    assert_eq!(failure["reason"], "timed out: it was sent to the site, which has not reported a result");
    site.network.set(Condition::Up);
    site.expect_no_command(&centre).await;

    for lost in [OFFER, RESULT] {
        site.network.set(Condition::Losing(lost));
        let press = site.set(&centre, "Open", json!(true), "10m").await;
        site.network.wait_for_faults(1).await;
        site.network.set(Condition::Up);
        assert_eq!(site.fan.receive().await, "Open 1");
        expect_result(&centre, &press, "sent").await;
        site.expect_no_command(&centre).await;
    }

    // After a crash, the site neither resumes a command nor gets it again.
    site.network.set(Condition::Losing(RESULT));
    let press = site.set(&centre, "Open", json!(true), "10m").await;
    assert_eq!(site.fan.receive().await, "Open 1");
    let unconfirmed = site.set(&centre, "White", json!(5), "10m").await;
    assert_eq!(site.fan.receive().await, "White 5");
    site.gateway.kill9();
    site.gateway.start_process().await;
    site.network.set(Condition::Up);
    site.fan = Fan::connect(&site.gateway).await;
    expect_result(&centre, &press, "unknown").await;
    expect_result(&centre, &unconfirmed, "unknown").await;
    wait_for_json(&site.gateway, SITE_COMMANDS, "/commands/0", &json!({"name": "White", "state": "discarded"})).await;
    site.expect_no_command(&centre).await;

    // Revoking the site ends what the centre could no longer cancel.
    site.set(&centre, "White", json!(6), "10m").await;
    assert_eq!(site.fan.receive().await, "White 6");
    centre.delete("/tidegate/v1/sites/north/key").await.expect(204);
    wait_for_json(&site.gateway, SITE_COMMANDS, "/commands/0", &json!({"name": "White", "state": "cancelled"})).await;
    site.wait_for_output("403 Forbidden: This key was revoked").await;
    site.put_value(&centre, "White", &json!(7), "10m").await.expect_error(422, "the site 'north' is revoked");
}

#[tokio::test]
async fn the_site_decides_whether_values_are_set_and_records_who_did() {
    let centre = Gateway::start().await;
    let switches = FaultSwitches::new();
    let mut site = Site::install(&centre, "north", switches.gateway()).await;
    site.connect(&centre, "set_values = false").await;
    let refusal = "the site 'north' does not allow that; add `setValues = true`";
    site.put_value(&centre, "POWER", &json!(true), "10m").await.expect_error(422, refusal);
    let rule = json!({"at": "12:00", "then": [{"set": "north:device:fan/POWER", "to": true}]});
    put_rule(&centre, "noon", &rule).await.expect_error(422, refusal);

    site.connect(&centre, RARE_HEARTBEAT).await;
    site.wait_for(&centre, json!({"settable": {"White": {"kind": "number", "input": "site north"}}})).await;
    site.put_value(&centre, "White", &json!(101), "10m").await.expect_error(422, "at most 100");
    centre.add_user("edge", "alice", "*").await;
    let command = site.put_value(&centre, "White", &json!(7), "10m").user("alice", PASSWORD).await.expect(202).json();
    assert_eq!(site.fan.receive().await, "White 7");
    let entry = json!({"user": "alice", "via": "output", "from": "central"});
    wait_for_json(&site.gateway, "/tidegate/v1/audit?action=command", "/entries/0", &entry).await;
    centre.delete(&format!("{}/commands/{}", site.path, text(&command["id"]))).await.expect(200);
    let cancelled = json!({"state": "cancelled", "by": {"uplink": "central, for alice"}});
    wait_for_json(&site.gateway, SITE_COMMANDS, "/commands/0", &cancelled).await;

    let overridden = site.set(&centre, "White", json!(8), "10m").await;
    assert_eq!(site.fan.receive().await, "White 8");
    site.gateway.put("/tidegate/v1/devices/fan/values/White", &json!({"value": 9})).await.expect(202);
    assert_eq!(site.fan.receive().await, "White 9");
    expect_result(&centre, &overridden, "replaced").await;

    // A site whose store fails still takes absolute values.
    switches.fail_commits();
    let press = site.set(&centre, "Open", json!(true), "10m").await;
    assert!(text(&expect_result(&centre, &press, "failed").await["reason"]).starts_with("at the site: "));
    site.set(&centre, "POWER", json!(true), "10m").await;
    assert_eq!(site.fan.receive().await, "POWER ON");
}

#[tokio::test]
async fn a_central_rule_acts_on_live_readings_but_not_on_a_backlog() {
    // The site's clock is ahead, so all its readings look recent.
    let mut central_clock = StoppedClock::at("2027-01-05T12:00:00Z");
    let centre = central_clock.gateway().start().await;
    let mut clock = StoppedClock::at("2027-01-06T12:00:00Z");
    let mut site = Site::install(&centre, "north", clock.gateway()).await;
    site.connect(&centre, "").await;
    let rule = json!({
        "values": {"heat": "north:device:fan/Heat"}, "when": "heat > 30",
        "then": [{"set": "north:device:fan/POWER", "to": true, "timeout": "3s"}],
    });
    put_rule(&centre, "cool", &rule).await.expect(201);
    let commands = format!("{}/commands", site.path);

    site.network.set(Condition::Down);
    clock.advance(MINUTE_MS);
    site.report(json!({"Heat": 35})).await;
    clock.advance(10 * MINUTE_MS);
    // This ends a request that was built before the clock advanced.
    site.gateway.restart().await;
    site.fan = Fan::connect(&site.gateway).await;
    site.fan.0.subscribe("cmnd/fan/+", 1).await;
    site.network.set(Condition::Up);
    site.wait_for(&centre, json!({"values": {"Heat": {"value": 35}}})).await;
    central_clock.advance(MINUTE_MS);
    site.expect_no_command(&centre).await;

    // The rule's command misses the site. When the link is back, a message of the fan is no reason to repeat it.
    site.network.set(Condition::Delaying(OFFER));
    site.report(json!({"Heat": 36})).await;
    wait_for_json(&centre, &commands, "/commands/0", &json!({"name": "POWER", "state": "failed"})).await;
    wait_for_json(&centre, "/alarm/alarms?type=rule-command:cool", "/alarms/0", &json!({"status": "ACTIVE"})).await;
    central_clock.advance(MINUTE_MS);
    clock.advance(MINUTE_MS);
    site.network.set(Condition::Up);
    site.report(json!({"White": 1})).await;
    site.wait_for(&centre, json!({"values": {"White": {"value": 1}}})).await;
    site.expect_no_command(&centre).await;

    site.publish(json!({"Heat": 37})).await;
    assert_eq!(site.fan.receive().await, "POWER ON");
    site.publish(json!({"POWER": "ON"})).await;
    wait_for_json(&centre, "/alarm/alarms?type=rule-command:cool", "/alarms/0", &json!({"status": "CLEARED"})).await;
    let by_rule = json!({"by": {"uplink": "central, for rule cool"}});
    wait_for_json(&site.gateway, SITE_COMMANDS, "/commands/0", &by_rule).await;
}
