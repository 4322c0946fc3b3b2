//! Old readings, failing commands, expressions and plugins, and the limits.

use tidegate_plugin::PluginFault;

use super::site::{LIMITS, Site, report};
use crate::logic::{CommandFailure, CommandResult, Freshness, Limits, StoreCondition};
use crate::spec::tests::fields;

pub(super) const CONFIRMED: CommandResult = CommandResult::Confirmed { is_repeatable: true };

/// A command that has reached nobody.
pub(super) fn failure(is_repeatable: bool) -> CommandResult {
    let reason = "no subscriber".to_owned();
    CommandResult::Failed(CommandFailure { reason, is_repeatable, was_received: false, needs_read_back: false })
}

/// A command that the device has received, but not confirmed.
pub(super) fn unconfirmed() -> CommandResult {
    let reason = "no answer".to_owned();
    CommandResult::Failed(CommandFailure { reason, is_repeatable: true, was_received: true, needs_read_back: false })
}

#[test]
fn retained_and_late_readings_update_values_but_trigger_nothing() {
    for (measured, origin) in
        [(9, Freshness::Retained), (9, Freshness::Late), (9, Freshness::Stored), (1, Freshness::Live)]
    {
        let mut site = Site::from_guide(&["ventilate", "republish"]);
        site.deliver(9, report(measured, "inside/temperature", 35, origin));
        site.expect(99, &[]);
        assert_eq!(site.status(99, "ventilate")["instances"][0]["values"]["t"], 35);
        assert_eq!(site.status(99, "ventilate")["instances"][0]["waitsForReading"], true);
    }
}

#[test]
fn a_sensor_with_a_wrong_clock_does_not_keep_the_heater_on() {
    let mut site = Site::from_guide(&["heat"]);
    site.deliver(0, report(999, "inside/temperature", 18, Freshness::Live));
    site.deliver(25, report(20, "inside/temperature", 25, Freshness::Live));
    site.expect(31, &["0 heater on", "30 heater off"]);
    assert!(site.status(31, "heat")["problem"].as_str().unwrap().contains("5m old"));
}

#[test]
fn a_failed_set_raises_one_alarm_and_is_repeated_when_the_device_returns() {
    let mut site = Site::from_guide(&["heat"]);
    site.read("inside/temperature", &[(0, 18)]);
    site.finish(1, "heat", "heater", true, failure(true));
    site.restart(2);
    site.deliver(3, report(3, "heater/POWER", 1, Freshness::Retained));
    site.read("heater/uptime", &[(4, 1), (5, 2)]);
    site.finish(6, "heat", "heater", true, failure(true));
    site.read("heater/POWER", &[(7, 0), (8, 1)]);
    site.expect(9, &["0 heater on", "1 heater failed", "4 heater on", "7 heater on", "8 clear rule-command:heat"]);
}

#[test]
fn a_set_that_a_site_has_missed_waits_for_a_live_reading_of_its_rule() {
    let mut site = Site::from_guide(&["heat"]);
    site.read("inside/temperature", &[(0, 18)]);
    let CommandResult::Failed(unanswered) = failure(true) else { unreachable!() };
    site.finish(1, "heat", "heater", true, CommandResult::LinkLost(unanswered));
    site.read("heater/uptime", &[(4, 1)]);
    site.deliver(6, report(2, "inside/temperature", 18, Freshness::Live));
    site.read("inside/temperature", &[(8, 18)]);
    site.expect(9, &["0 heater on", "1 heater failed", "8 heater on"]);
}

#[test]
fn a_failed_set_is_not_repeated_once_it_is_obsolete() {
    for (trigger, is_repeatable, next) in [("when", true, 0), ("when", false, 1), ("on = 'x'; when", true, 0)] {
        let mut site =
            Site::with(&format!("values.x = 'a/x'; {trigger} = 'x'; then = [{{ set = 'b/POWER', to = 1 }}]"));
        site.read("a/x", &[(0, 1)]);
        site.finish(1, "rule", "b", true, failure(is_repeatable));
        site.read("a/x", &[(2, next)]);
        site.read("b/POWER", &[(3, 0)]);
        site.expect(9, &["0 b 1", "1 b failed"]);
    }
}

#[test]
fn a_delayed_off_is_repeated_until_another_rule_sets_the_value() {
    let mut site = Site::from_guide(&["hall"]);
    site.put(0, "other", &fields("at = '00:10'; then = [{ set = 'lamp/POWER', to = true }]"));
    site.read("hall/occupancy", &[(0, true)]);
    site.finish(6, "hall", "lamp", false, CommandResult::Discarded);
    site.finish(7, "hall", "lamp", false, failure(true));
    site.expect(9, &["0 lamp on", "5 lamp off", "6 lamp off", "7 lamp failed", "7 lamp off"]);
    site.finish(10, "hall", "lamp", false, CommandResult::Discarded);
    site.read("lamp/POWER", &[(11, true)]);
    site.expect(20, &["10 lamp on", "10 clear rule-command:hall"]);
}

#[test]
fn a_failing_condition_is_unknown_and_affects_only_its_rule() {
    let mut site = Site::from_guide(&["heat", "republish"]);
    site.read("inside/temperature", &[(0, 18)]);
    site.firings.clear();
    site.read("inside/temperature", &[(1, "error")]);
    site.expect(1, &["1 heater off", r#"1 clean/inside {"temperature":"error"}"#]);
    assert_eq!(site.status(1, "heat")["problem"], "until: TypeError");
    site.finish(1, "heat", "heater", false, CONFIRMED);
    site.read("inside/temperature", &[(2, 20)]);
    assert!(site.status(2, "heat")["problem"].is_null());
}

#[test]
fn the_rate_limit_postpones_switching_on_whichever_branch_does_it() {
    for (on, off, condition) in [("then", "else", "x"), ("else", "then", "x < 1")] {
        let mut site = Site::with(&format!(
            "values.x = 'a/x'; when = '{condition}'
             {on} = [{{ set = 'heater/on', to = true }}]; {off} = [{{ set = 'heater/on', to = false }}]"
        ));
        site.engine.set_limits(Limits { firings_per_minute: 1, ..LIMITS });
        site.read("a/x", &[(0, 0)]);
        site.firings.clear();
        site.read("a/x", &[(5, 1), (5, 0), (5, 1), (5, 0), (5, 1)]);
        site.expect(9, &["5 heater on", "5 heater off", "6 heater on"]);
        assert!(site.status(9, "rule")["problem"].as_str().unwrap().contains("rate limit"));
        assert!(site.status(99, "rule")["problem"].is_null());
    }
}

#[test]
fn the_rate_limit_keeps_the_off_of_a_rule_without_state() {
    let mut site = Site::with("values.x = 'a/x'; on = 'x'; then = [{ set = 'heater/on', compute = 'x' }]");
    site.engine.set_limits(Limits { firings_per_minute: 1, ..LIMITS });
    site.read("a/x", &[(0, true), (0, false), (0, true), (0, false)]);
    site.expect(9, &["0 heater on", "1 heater off"]);
    assert_eq!(site.faults, ["rate_limit"; 3]);
}

#[test]
fn nothing_is_switched_on_beyond_the_limits_on_timers_and_instances() {
    let mut site = Site::with(
        "values.x = '*/x'; on = 'x'; then = [{ set = '*/y', to = 1 }, { set = '*/y', to = 0, after = '5m' }]",
    );
    site.engine.set_limits(Limits { timers: 1, instances: 2, ..LIMITS });
    for (minute, address) in [(0, "a/x"), (1, "b/x"), (2, "c/x"), (3, "a/x")] {
        site.read(address, &[(minute, 1)]);
    }
    site.expect(9, &["0 a 1", "1 b 0", "3 a 1", "8 a 0"]);
    assert_eq!(site.faults, ["timer_limit", "instance_limit"]);
}

#[test]
fn a_chain_of_stored_values_ends_even_if_it_branches() {
    for (branches, firings) in [(1, 16..17), (64, 17..2000)] {
        let mut site =
            Site::with(&format!("values.x = 'a/x'; then = [{}]", "{ store = 'a/x', to = 1 },".repeat(branches)));
        site.read("a/x", &[(0, 1)]);
        assert!(firings.contains(&site.firings.len()), "{}", site.firings.len());
        assert_eq!(site.faults[0], "chain_limit");
    }
}

#[test]
fn a_plugin_keeps_its_state_and_timer_across_restarts_and_faults() {
    let mut site = Site::with("values.x = 'a/x'; plugin.plugin = 'count'; actions.report.store = 'a/count'");
    site.read("a/x", &[(0, 1), (1, 1)]);
    site.restart(2);
    site.read("a/x", &[(3, 1)]);
    site.evaluator.fault = Some(PluginFault::Deadline);
    site.expect(7, &[]);
    assert_eq!(site.status(7, "rule")["state"], "failed");
    site.evaluator.fault = None;
    site.expect(9, &["7 count=3"]);
}

#[test]
fn a_plugin_can_choose_only_the_actions_of_its_rule() {
    let mut site = Site::with("at = '00:01'; plugin.plugin = 'count'; actions.reports.store = 'a/count'");
    site.expect(6, &[]);
    assert!(site.status(6, "rule")["problem"].as_str().unwrap().contains("did you mean 'reports'"));
}

#[test]
fn delayed_texts_are_limited_in_sum() {
    let long_text = format!("{{ event = '{}', after = '1m' }}", "x".repeat(600));
    let mut site = Site::with(&format!("values.x = 'a/x'; on = 'x'; then = [{long_text}]"));
    site.engine.set_limits(Limits { timers: 2, ..LIMITS });
    site.read("a/x", &[(0, 1)]);
    site.expect(9, &[]);
    assert_eq!(site.faults, ["timer_limit"]);
}

#[test]
fn a_rule_whose_plugin_state_is_full_keeps_its_devices_and_leaves_other_rules_alone() {
    let counting = |value| format!("values.x = '*/{value}'; plugin.plugin = 'count'; actions.report.store = '*/count'");
    let mut site = Site::with(&counting("x"));
    site.put(0, "other", &fields(&counting("y")));
    let mut config = tidegate_base::config::Config::default();
    config.plugins.state_total_bytes = 4_000;
    site.engine.plugin_states().limits = (&config).into();
    site.evaluator.state_padding = 1_000;
    site.read("a/x", &[(0, 1)]);
    site.read("b/x", &[(1, 1)]);
    site.read("c/y", &[(2, 1)]);
    site.read("a/x", &[(3, 1)]);
    site.expect(9, &["5 count=2", "7 count=1"]);
    assert_eq!(site.faults, ["plugin"]);
    assert!(site.status(9, "rule")["problem"].as_str().unwrap().contains("4000 bytes (plugins.state_total_bytes)"));
}

#[test]
fn a_reading_from_the_future_does_not_hide_the_next_ones() {
    let mut site = Site::from_guide(&["humid"]);
    site.deliver(0, report(999, "bath/humidity", 80, Freshness::Live));
    site.read("bath/humidity", &[(1, 60)]);
    site.deliver(2, report(999, "bath/humidity", 60, Freshness::Live));
    site.restart(3);
    site.read("bath/humidity", &[(4, 80)]);
    site.expect(9, &["0 extractor on", "1 extractor off", "4 extractor on"]);
}

#[test]
fn a_plug_that_has_lost_its_value_is_set_again_when_it_reconnects() {
    let mut site = Site::from_guide(&["humid"]);
    site.read("bath/humidity", &[(0, 80)]);
    site.read("extractor/POWER", &[(0, 1)]);
    for (minute, power) in [(1, 1), (2, 0)] {
        site.read("extractor/online", &[(minute, false), (minute, true)]);
        site.read("extractor/POWER", &[(minute, power)]);
    }
    site.finish(3, "humid", "extractor", true, failure(true));
    site.read("extractor/online", &[(4, false), (5, true)]);
    site.expect(9, &["0 extractor on", "2 extractor on", "3 extractor failed", "5 extractor on"]);
}

#[test]
fn a_full_store_switches_off_until_a_reading_arrives() {
    let mut site = Site::from_guide(&["heat"]);
    site.read("inside/temperature", &[(0, 18)]);
    let start_ms = site.engine.environment.now_ms;
    site.engine.set_store_condition(StoreCondition::LongFailing);
    site.engine.secure_blind_instances(start_ms + 60_000);
    site.expect(1, &["0 heater on"]);
    site.engine.secure_blind_instances(start_ms + 120_000);
    assert!(site.status(5, "heat")["problem"].as_str().unwrap().contains("the store is full"));
    site.read("inside/temperature", &[(20, 18)]);
    site.expect(20, &["2 heater off", "20 heater on"]);
    assert!(site.status(20, "heat")["problem"].is_null());
}
