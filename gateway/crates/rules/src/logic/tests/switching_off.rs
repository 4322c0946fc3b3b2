//! Failures, edits and deletions leave no heater on, and a rule does not switch on against a user.

use super::faults::failure;
use super::site::{DAY, Site, ms, report};
use crate::logic::{CommandResult, Effect, Event, Freshness};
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

#[track_caller]
fn expect_last_command(site: &mut Site, expected: &[&str]) {
    let Effect::Set { timeout_ms, .. } = site.firings[0].effects[0] else { panic!("not a command") };
    assert_eq!(timeout_ms, Some(ms(DAY) - ms(0)));
    site.expect(9, expected);
    assert!(!site.engine.wants("plug", "POWER"));
}

#[test]
fn a_failed_off_is_repeated_with_a_backoff_although_the_device_is_silent() {
    let mut site = switching_off();
    for (hour, seconds) in (0..).zip([5, 10, 20, 40, 80, 160, 320, 640, 1280, 1800, 1800]) {
        let minute = hour * 60;
        site.finish(minute, "rule", "plug", false, failure(true));
        site.firings.clear();
        site.process(&[], ms(minute + 60));
        assert_eq!(site.firings.len(), 1);
        let delay_ms = site.firings[0].time_ms - ms(minute);
        assert!((seconds * 1000..seconds * 2000).contains(&delay_ms), "{delay_ms} after {hour} failures");
    }
    site.firings.clear();
    site.finish(700, "rule", "plug", false, failure(true));
    site.restart(701);
    site.finish(702, "rule", "plug", false, CommandResult::Confirmed);
    site.expect(DAY, &["701 plug off", "702 clear rule-command:rule"]);
}

#[test]
fn a_heater_is_switched_off_when_its_rule_or_instance_leaves_it() {
    let mut site = heating(HEAT);
    site.firings = site.engine.remove_rule("rule", ms(1));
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
fn an_off_that_fails_before_or_after_a_deletion_gets_a_last_attempt() {
    let mut site = switching_off();
    site.finish(1, "rule", "plug", false, failure(true));
    site.firings = site.engine.remove_rule("rule", ms(1));
    expect_last_command(&mut site, &["1 plug off", "1 clear rule-command:rule"]);

    let mut site = switching_off();
    site.firings = site.engine.remove_rule("rule", ms(1));
    site.finish(2, "rule", "plug", true, failure(true));
    site.finish(3, "rule", "plug", false, failure(false));
    site.finish(4, "rule", "plug", false, failure(true));
    expect_last_command(&mut site, &["4 plug off"]);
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
