//! Failures, edits and deletions leave no heater on, and a rule does not switch on against a user.

use std::sync::Arc;

use super::faults::{CONFIRMED, failure, unconfirmed};
use super::site::{DAY, LIMITS, Site, ms, report};
use crate::logic::{CommandResult, Effect, Event, Freshness, Limits, StoreCondition};
use crate::spec::ValueRef;
use crate::spec::tests::fields;

const HEAT: &str = "values.t = 'room/t'; when = 't < 19'
    then = [{ set = 'plug/POWER', to = true }]; else = [{ set = 'plug/POWER', to = false }]";

fn heating(rule: &str) -> Site {
    let mut site = Site::with(rule);
    site.read("room/t", &[(0, 18)]);
    site.expect(0, &["0 plug on"]);
    site
}

fn switching_off() -> Site {
    let mut site = heating(HEAT);
    site.read("room/t", &[(0, 22)]);
    site.expect(0, &["0 plug off"]);
    site
}

/// Checks the commands, and that the first is kept until it is confirmed.
#[track_caller]
fn expect_last_command(site: &mut Site, expected: &[&str]) {
    site.expect(9, expected);
    site.restart(10);
    site.finish(10, "rule", "plug", false, CommandResult::Discarded);
    site.finish(11, "rule", "plug", false, CONFIRMED);
    site.expect(99, &["10 plug off"]);
    assert!(!site.engine.wants("plug", "POWER"));
}

#[test]
fn an_unconfirmed_off_is_repeated_with_a_backoff_although_the_device_is_silent() {
    let mut site = switching_off();
    let mut sent_ms = ms(0);
    for seconds in [5, 10, 20, 40, 80, 160, 320, 640, 1280, 1800, 1800] {
        site.finish(0, "rule", "plug", false, unconfirmed());
        site.firings.clear();
        site.process(&[], sent_ms + seconds * 1000);
        assert_eq!(Vec::from_iter(site.firings.iter().map(|firing| firing.time_ms - sent_ms)), [seconds * 1000]);
        sent_ms += seconds * 1000;
    }
    site.firings.clear();
    site.finish(700, "rule", "plug", false, unconfirmed());
    site.expect(700, &[]);
    site.restart(701);
    site.finish(702, "rule", "plug", false, CONFIRMED);
    site.expect(DAY, &["701 plug off", "702 clear rule-command:rule"]);
}

#[test]
fn an_off_that_reaches_nobody_stays_pending_through_its_backoff() {
    let mut site = switching_off();
    let mut timeouts = Vec::new();
    for hour in 1..=5 {
        site.finish(hour * 60, "rule", "plug", false, failure(true));
        site.process(&[], ms(hour * 60) + 5_000);
        let Effect::Set { timeout_ms, .. } = site.firings.pop().unwrap().effects[0] else { panic!("not a command") };
        timeouts.push(timeout_ms);
    }
    assert_eq!(timeouts, [None, None, Some(40_000), Some(80_000), Some(160_000)]);
}

#[test]
fn a_heater_is_switched_off_when_its_rule_or_instance_leaves_it() {
    let mut site = heating(HEAT);
    site.delete(1, "rule");
    expect_last_command(&mut site, &["1 plug off"]);

    let mut site = heating(HEAT);
    site.put(1, "rule", &fields(&HEAT.replace("plug", "other")));
    site.read("room/t", &[(2, 18)]);
    expect_last_command(&mut site, &["1 plug off", "2 other on"]);

    let mut site = heating(&HEAT.replace("room", "*"));
    site.firings = site.engine.remove_device("room", ms(1));
    expect_last_command(&mut site, &["1 plug off"]);
}

#[test]
fn a_deletion_leaves_alone_what_another_rule_has_set_since() {
    let mut site = heating(HEAT);
    site.put(0, "other", &fields("at = '00:01'; then = [{ set = 'plug/POWER', to = true }]"));
    site.expect(1, &["1 plug on"]);
    assert!(site.engine.remove_rule("rule", ms(2)).is_empty());
}

#[test]
fn an_off_that_fails_outlasts_its_rule_and_shows_as_a_problem() {
    let mut site = switching_off();
    site.finish(1, "rule", "plug", false, failure(true));
    site.delete(1, "rule");
    site.expect(1, &["1 plug failed", "1 plug off"]);
    assert!(site.engine.orphaned_problems(ms(1))[0].1.starts_with("could not set plug/POWER"));
    site.finish(2, "rule", "plug", false, CONFIRMED);
    site.expect(9, &["2 clear rule-command:rule"]);
    assert!(site.desired.is_empty());
}

#[test]
fn a_deletion_finishes_a_postponed_safe_state_and_leaves_a_declared_one() {
    let frost = format!("{HEAT}; safe = 'then'; minOff = '10m'");
    let mut site = heating(&frost);
    site.finish(0, "rule", "plug", true, CONFIRMED);
    site.delete(1, "rule");
    site.expect(9, &[]);

    for (last, expected) in [(18, &["1 plug off", "3 plug on"][..]), (22, &["1 plug off"][..])] {
        let mut site = heating(&frost);
        site.read("room/t", &[(1, 22), (2, last)]);
        site.delete(3, "rule");
        site.expect(9, expected);
    }
}

#[test]
fn a_safe_state_passes_the_rate_limit_and_a_failing_store_whatever_its_action_is() {
    for (on, off, safe, expected) in [
        ("set = 'plug/POWER', to = true", "set = 'plug/POWER', to = false", "", "plug off"),
        ("publish = 'plug', payload = 'ON'", "publish = 'plug', payload = 'OFF'", "", "plug OFF"),
        ("set = 'plug/limit', to = 100", "set = 'plug/limit', to = 10", "safe = 'then'", "plug 10"),
        ("publish = 'plug', payload = 'open'", "publish = 'plug', payload = 'shut', safe = true", "", "plug shut"),
    ] {
        let rule = format!("values.t = 'room/t'; when = 't > 30'; then = [{{ {off} }}]; else = [{{ {on} }}]; {safe}");
        let mut site = Site::with(&rule);
        site.engine.set_limits(Limits { firings_per_minute: 1, ..LIMITS });
        site.read("room/t", &[(0, 35), (0, 20), (0, 35)]);
        site.expect(5, &[&format!("0 {expected}")]);

        site.read("room/t", &[(6, 20)]);
        site.firings.clear();
        site.engine.set_store_condition(StoreCondition::LongFailing);
        site.engine.secure_blind_instances(ms(30));
        site.expect(30, &[&format!("30 {expected}")]);
    }
}

#[test]
fn a_failing_store_lets_only_rules_with_a_state_switch_on() {
    let mut site = Site::from_guide(&["heat", "hall"]);
    site.read("hall/occupancy", &[(0, true)]);
    site.engine.set_store_condition(StoreCondition::Failing);
    site.read("hall/occupancy", &[(2, true), (6, true)]);
    site.read("inside/temperature", &[(7, 18), (20, 22)]);
    site.expect(20, &["0 lamp on", "5 lamp off", "7 heater on", "20 heater off"]);
    assert_eq!(site.faults, ["store_full"; 2]);
}

#[test]
fn a_safe_publication_is_repeated_until_another_one_follows() {
    let mut site = Site::with(
        &HEAT
            .replace("set = 'plug/POWER', to = true", "publish = 'plug', payload = 'ON'")
            .replace("set = 'plug/POWER', to = false", "publish = 'plug', payload = 'OFF'"),
    );
    site.read("room/t", &[(0, 18), (1, 22)]);
    let [on, off] = [0, 1].map(|index| site.firings[index].effects[0].clone());
    site.restart(2);
    site.finish_command(2, "rule", off.clone(), CommandResult::Discarded);
    site.finish_command(3, "rule", off, failure(true));
    assert!(site.status(3, "rule")["problem"].as_str().unwrap().starts_with("could not publish on plug"));
    site.read("room/t", &[(4, 18)]);
    site.finish_command(5, "rule", on, failure(true));
    site.delete(9, "rule");
    site.expect(9, &["0 plug ON", "1 plug OFF", "2 plug OFF", "3 plug OFF", "4 plug ON", "9 plug OFF"]);
}

#[test]
fn a_command_for_another_value_ends_the_retries_and_starts_the_override() {
    for (option, to, expected) in [
        ("", false, &["2 clear rule-command:rule"][..]),
        ("manualOverride = '1h'", false, &["2 clear rule-command:rule", "62 plug on"][..]),
        ("manualOverride = '1h'", true, &["4 plug on"][..]),
    ] {
        let mut site = heating(&format!("{HEAT}; {option}"));
        site.finish(1, "rule", "plug", true, failure(true));
        site.expect(1, &["1 plug failed"]);
        site.send(2, Event::ManualSet(report(2, "plug/POWER", to, Freshness::Live)));
        site.restart(3);
        site.read("plug/online", &[(4, true)]);
        site.read("plug/POWER", &[(4, false)]);
        site.expect(99, expected);
    }
}

#[test]
fn a_discarded_on_waits_for_a_reading() {
    for (temperature, expected) in [(18, "5 plug on"), (22, "5 plug off")] {
        let mut site = heating(HEAT);
        site.restart(1);
        site.finish(1, "rule", "plug", true, CommandResult::Discarded);
        site.read("room/t", &[(5, temperature)]);
        site.expect(9, &[expected]);
    }
}

const THERMOSTAT: &str = "values.t = 'room/t'; when = 't < 19'; until = 't > 21'; maxAge = '1h'; safe = 'else'
    then = [{ set = 'plug/POWER', to = true }]; else = [{ set = 'plug/POWER', to = false }]";

/// The heater is off at 20 degrees.
fn resting(rule: &str) -> Site {
    let mut site = heating(rule);
    site.read("room/t", &[(1, 22)]);
    site.finish(1, "rule", "plug", false, CONFIRMED);
    site.read("plug/POWER", &[(1, false)]);
    site.read("room/t", &[(2, 20)]);
    site.expect(2, &["1 plug off"]);
    site
}

#[test]
fn a_heater_that_a_person_has_switched_on_goes_off_at_the_threshold() {
    for is_command in [false, true] {
        let mut site = resting(THERMOSTAT);
        if is_command {
            site.send(3, Event::ManualSet(report(3, "plug/POWER", true, Freshness::Live)));
        }
        site.read("plug/POWER", &[(3, true)]);
        site.read("room/t", &[(4, 21)]);
        site.restart(5);
        site.read("room/t", &[(6, 22)]);
        site.finish(6, "rule", "plug", false, CONFIRMED);
        site.read("plug/POWER", &[(6, false)]);
        site.expect(7, &["6 plug off"]);

        // Beyond the threshold, the person knows better, until the sensor dies.
        site.read("plug/POWER", &[(8, true)]);
        site.read("room/t", &[(9, 23)]);
        site.restart(10);
        site.read("room/t", &[(11, 24)]);
        site.expect(70, &[]);
        site.expect(72, &["71 plug off"]);
    }
}

#[test]
fn a_lasting_change_by_hand_is_a_problem_only_with_a_declared_safe_state() {
    for (rule, is_problem) in [(THERMOSTAT, true), (HEAT, false)] {
        let mut site = heating(rule);
        site.finish(0, "rule", "plug", true, CONFIRMED);
        site.read("plug/POWER", &[(0, true), (1, false)]);
        site.read("room/t", &[(10, -3)]);
        site.expect(16, &[]);
        assert!(site.status(15, "rule")["problem"].is_null());
        let problem = site.status(16, "rule")["problem"].take();
        assert_eq!(problem.as_str().is_some_and(|text| text.starts_with("plug/POWER was changed by hand")), is_problem);
    }
}

#[test]
fn a_rule_that_cannot_decide_has_a_problem() {
    let problem = |site: &Site, minute| site.status(minute, "rule")["problem"].as_str().map(str::to_owned);
    let mut site = Site::with(THERMOSTAT);
    assert_eq!(problem(&site, 60), None);
    assert_eq!(problem(&site, 61).unwrap(), "room/t has no reading, so the rule cannot decide; check the sensor");
    site.read("room/t", &[(62, 22)]);
    site.finish(62, "rule", "plug", false, CONFIRMED);
    assert_eq!(problem(&site, 122), None);
    assert_eq!(
        problem(&site, 123).unwrap(),
        "room/t has no recent reading, so the rule cannot decide; check the sensor"
    );
}

#[test]
fn an_edit_that_ends_the_state_switches_off() {
    let pulse = "then = [{ set = 'plug/POWER', to = true }, { set = 'plug/POWER', to = false, after = '5m' }]";
    for trigger in ["on = 't'; when = 't < 10'", "when = 't < 19'", "every = '24h'; when = 't < 10'"] {
        let mut site = heating(HEAT);
        site.finish(0, "rule", "plug", true, CONFIRMED);
        site.put(1, "rule", &fields(&format!("values.t = 'room/t'; {trigger}; {pulse}")));
        site.expect(1, &["1 plug off"]);
    }
}

// The simulation edits between four kinds of rule. This covers the other triggers too.
#[test]
fn an_edit_from_any_trigger_to_any_other_leaves_no_heater_on() {
    const VALUES: &str = "values.t = 'room/t'";
    for command in ["set = 'plug/POWER', to =", "publish = 'plug', payload ="] {
        let both = format!("then = [{{ {command} 'on' }}]; else = [{{ {command} 'off' }}]");
        let pulse = format!("then = [{{ {command} 'on' }}, {{ {command} 'off', after = '20m' }}]");
        let rules = [
            format!("{VALUES}; when = 't < 19'; {both}"),
            format!("{VALUES}; when = 't < 19'; {pulse}"),
            format!("{VALUES}; silent = '3m'; {both}"),
            format!("{VALUES}; on = 't'; when = 't < 19'; {both}"),
            format!("{VALUES}; on = 't'; when = 't < 19'; {pulse}"),
            format!("{VALUES}; every = '4m'; when = 't < 19'; {both}"),
            format!("{VALUES}; every = '4m'; when = 't < 19'; {pulse}"),
            format!("at = '00:02'; {pulse}"),
            pulse.clone(),
        ];
        // This plugin has the heater as a target, but never chooses that action.
        let plugin = format!(
            "{VALUES}; plugin.plugin = 'count'; actions.report.store = 'a/n'; actions.heat = {{ {command} 'on' }}"
        );
        let is_off = |site: &Site| {
            let mut effects = site.firings.iter().flat_map(|firing| &firing.effects);
            effects.rfind(|effect| effect.is_command()).unwrap().switches_off()
        };
        for before in &rules {
            for after in rules.iter().chain([&plugin]) {
                let mut site = Site::with(before);
                site.read("room/t", &[(0, 18)]);
                if *before == pulse {
                    assert_eq!(site.run(0, "rule"), None);
                }
                site.process(&[], ms(5));
                assert!(!is_off(&site), "{before}");
                site.put(5, "rule", &fields(after));
                site.read("room/t", &Vec::from_iter((6..60).map(|minute| (minute, 22))));
                assert!(is_off(&site), "from {before}\nto {after}");
            }
        }
    }
}

#[test]
fn closing_targets_get_what_a_deletion_would_send_them() {
    let close =
        |site: &mut Site| site.send(1, Event::TargetsClosing(Arc::new([ValueRef::new("plug", "POWER")].into())));
    let mut site = heating(HEAT);
    site.send(1, Event::TargetsClosing(Arc::new([ValueRef::new("other", "POWER")].into())));
    close(&mut site);
    site.read("room/t", &[(2, 18)]);
    site.expect(2, &["1 plug off", "2 plug on"]);

    let pulse = "then = [{ set = 'plug/POWER', to = true }, { set = 'plug/POWER', to = false, after = '1h' }]";
    let mut site = heating(&format!("values.t = 'room/t'; when = 't < 19'; {pulse}"));
    close(&mut site);
    site.read("room/t", &[(2, 18)]);
    site.expect(DAY, &["1 plug off"]);

    let mut frost_guard = heating(&format!("safe = 'then'; {HEAT}"));
    close(&mut frost_guard);
    frost_guard.expect(2, &[]);
}

#[test]
fn a_closed_target_keeps_its_off_until_it_is_reopened() {
    let mut site = heating(HEAT);
    let closed = Arc::new([ValueRef::new("plug", "POWER")].into());
    site.send(1, Event::TargetsClosing(Arc::clone(&closed)));
    site.read("room/t", &[(2, 18), (3, 25), (4, 18)]);
    site.expect(4, &["1 plug off", "3 plug off"]);
    drop(closed);
    site.send(5, Event::TargetsReopened);
    site.expect(5, &["5 plug on"]);
}

#[test]
fn only_the_closed_target_is_restored() {
    let both = |is_on: bool| format!("[{{ set = 'plug/POWER', to = {is_on} }}, {{ set = 'fan/POWER', to = {is_on} }}]");
    let mut site =
        Site::with(&format!("values.t = 'room/t'; when = 't < 19'; then = {}; else = {}", both(true), both(false)));
    site.put(0, "cutout", &fields("values.x = 'a/x'; when = 'x'; then = [{ set = 'plug/POWER', to = false }]"));
    site.read("room/t", &[(0, 18)]);
    site.read("a/x", &[(1, true)]);
    site.send(2, Event::TargetsClosing(Arc::new([ValueRef::new("fan", "POWER")].into())));
    site.send(3, Event::TargetsReopened);
    site.read("room/t", &[(4, 18)]);
    site.expect(4, &["0 plug on", "0 fan on", "1 plug off", "2 fan off", "3 fan on"]);
}

#[test]
fn a_closed_target_ends_its_whole_sequence() {
    let valve = "{ set = 'valve/POWER', to = true }, { set = 'valve/POWER', to = false, after = '9m' }";
    let pump = "{ set = 'pump/POWER', to = true, after = '2m' }, { set = 'pump/POWER', to = false, after = '8m' }";
    let mut site = Site::with(&format!("values.x = 'a/x'; on = 'x'; then = [{valve}, {pump}]"));
    site.read("a/x", &[(0, true)]);
    site.send(1, Event::TargetsClosing(Arc::new([ValueRef::new("valve", "POWER")].into())));
    site.expect(DAY, &["0 valve on", "1 pump off", "1 valve off"]);
}
