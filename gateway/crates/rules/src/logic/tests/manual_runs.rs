//! Rules that a user runs.

use super::faults::CONFIRMED;
use super::site::{DAY, LIMITS, Site};
use crate::logic::{Event, FinishedCommand, InstanceKey, Limits, StoreCondition, TargetTraits};
use crate::spec::tests::fields;

const STAIRS: &str = "then = [{ set = 'lamp/POWER', to = true }, { set = 'lamp/POWER', to = false, after = '5m' }]";

#[track_caller]
fn assert_refused(site: &mut Site, minute: i64, rule: &str, reason: &str) {
    let refusal = site.run(minute, rule).unwrap();
    assert!(refusal.contains(reason), "{refusal}");
    site.expect(minute, &[]);
}

fn put_scene(site: &mut Site, name: &str, device: &str, is_on: bool) {
    site.put(0, name, &fields(&format!("then = [{{ set = '{device}/POWER', to = {is_on} }}]")));
}

#[test]
fn a_scene_runs_once_for_a_double_tap_and_its_delay_restarts_and_survives_a_restart() {
    let mut site = Site::with(STAIRS);
    assert_eq!(site.run(1, "rule"), None);
    site.expect(1, &["1 lamp on"]);
    assert_refused(&mut site, 1, "rule", "just run");
    assert_eq!(site.run(3, "rule"), None);
    site.restart(4);
    site.expect(8, &["3 lamp on", "8 lamp off"]);
}

#[test]
fn readings_never_fire_a_scene() {
    let mut site = Site::with("values.t = 'room/t'; then = [{ set = 'valve/level', compute = 't - 1' }]");
    assert_refused(&mut site, 0, "rule", "reading of room/t");
    site.read("room/t", &[(1, 20)]);
    site.expect(DAY, &[]);
    assert_eq!(site.run(DAY, "rule"), None);
    site.expect(DAY, &["1440 valve 19"]);
}

#[test]
fn a_run_obeys_the_condition_and_the_cooldown_and_leaves_the_schedule() {
    let mut site = Site::with(
        "values.level = 'tank/level'; at = '07:00'; when = 'level > 10'; cooldown = '1h'; then = [{ event = 'water' }]",
    );
    site.read("tank/level", &[(0, 5)]);
    assert_refused(&mut site, 1, "rule", "condition does not hold");
    site.read("tank/level", &[(2, 50)]);
    assert_eq!(site.run(3, "rule"), None);
    site.expect(3, &["3 water"]);
    assert_refused(&mut site, 33, "rule", "cooldown lasts another 30m");
    site.expect(DAY, &["420 water"]);
}

#[test]
fn a_run_that_would_lose_actions_does_nothing() {
    let mut site = Site::with(STAIRS);
    put_scene(&mut site, "off", "fan", false);
    site.put(0, "broken", &fields("then = [{ event = 'x' }, { set = 'a/b', compute = 'nothing' }]"));
    assert_refused(&mut site, 0, "broken", "cannot be evaluated");

    site.engine.set_limits(Limits { timers: 0, ..LIMITS });
    assert_refused(&mut site, 1, "rule", "rules.max_timers");
    site.engine.set_limits(Limits { firings_per_minute: 0, ..LIMITS });
    assert_refused(&mut site, 2, "rule", "rules.firings_per_minute");
    site.engine.set_limits(LIMITS);

    site.engine.set_store_condition(StoreCondition::Failing);
    assert_refused(&mut site, 3, "rule", "store is full or failing");
    assert_eq!(site.run(4, "off"), None);
    site.expect(4, &["4 fan off"]);
}

#[test]
fn a_scene_cannot_end_what_another_rule_enforces() {
    let mut site = Site::from_guide(&["frost"]);
    put_scene(&mut site, "on", "pipes", true);
    put_scene(&mut site, "off", "pipes", false);
    site.read("cellar/temperature", &[(1, 2)]);
    site.expect(1, &["1 pipes on"]);
    assert_eq!(site.run(2, "on"), None);
    assert_refused(&mut site, 3, "off", "another rule enforces the value of pipes/POWER");
}

#[test]
fn a_delayed_action_yields_to_a_later_enforcement_under_any_address() {
    for (device, is_on) in [("pipes", false), ("pipes", true), ("id:7", false)] {
        let mut site = Site::from_guide(&["frost"]);
        site.addresses = vec![vec!["pipes".into(), "id:7".into()]];
        site.put(0, "later", &fields(&format!("then = [{{ set = '{device}/POWER', to = {is_on}, after = '5m' }}]")));
        assert_eq!(site.run(0, "later"), None);
        site.restart(1);
        site.read("cellar/temperature", &[(4, 2)]);
        site.expect(5, &["4 pipes on"]);
        assert_eq!(site.status(5, "later").to_string().contains("skipped a delayed command"), !is_on);
        assert_refused(&mut site, 5, "later", "another rule enforces");
    }
}

#[test]
fn a_scene_cannot_disable_a_limit_that_another_rule_enforces() {
    let limit = "{ set = 'inverter/limit', to = 60, enforce = true }";
    let mut site = Site::with(&format!("values.x = 'a/x'; when = 'x'; then = [{limit}]"));
    site.put(0, "lift", &fields("then = [{ set = 'inverter/enabled', to = false }]"));
    site.read("a/x", &[(0, true)]);
    let owner = InstanceKey { rule: "rule".into(), instance: "".into() };
    let command = site.firings.remove(0).effects.remove(0);
    let traits = Some(TargetTraits { step: None, enabled_by: Some("enabled".into()) });
    site.send(0, Event::CommandFinished(Box::new(FinishedCommand { owner, command, result: CONFIRMED, traits })));
    assert_refused(&mut site, 1, "lift", "disable a limit");
    site.addresses = vec![vec!["inverter".into(), "id:7".into()]];
    site.put(1, "lift", &fields("then = [{ set = 'id:7/enabled', to = false }]"));
    assert_refused(&mut site, 2, "lift", "disable a limit");
}

#[test]
fn a_scene_sends_a_refreshed_value_that_the_device_has_left() {
    let mut site =
        Site::with("values.x = 'a/x'; when = 'x'; then = [{ set = 'pump/POWER', to = false, refresh = '1h' }]");
    put_scene(&mut site, "off", "pump", false);
    site.read("a/x", &[(0, true)]);
    let command = site.firings.remove(0).effects.remove(0);
    site.finish_command(0, "rule", command, CONFIRMED);
    site.read("pump/POWER", &[(1, false), (2, true)]);
    assert_eq!(site.run(3, "off"), None);
    site.expect(3, &["3 pump off"]);
}

#[test]
fn a_scene_is_a_manual_change_for_other_rules() {
    let mut site = Site::from_guide(&["humid"]);
    put_scene(&mut site, "quiet", "extractor", false);
    let timed = "at = '23:00'; manualOverride = '1h'; then = [{ set = 'extractor/POWER', to = true }]";
    site.put(0, "timed", &fields(timed));
    site.read("bath/humidity", &[(1, 80)]);
    assert_eq!(site.run(2, "quiet"), None);
    site.expect(2, &["1 extractor on", "2 extractor off"]);
    assert_refused(&mut site, 3, "timed", "suspended it for another 59m");
    site.expect(62, &["62 extractor on"]);
}
