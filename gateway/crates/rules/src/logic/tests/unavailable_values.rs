//! Values that are stale, or whose source has said that it has none.

use tidegate_core::reported::OwnedReading;

use super::site::{DAY, Site, ms};
use crate::logic::{Doubt, Event, Freshness, Report};

const HEATER: &str = r#"
    values = { t = "room/t" }
    when = "t < 20"
    then = [{ set = "heater/POWER", to = true }]
    else = [{ set = "heater/POWER", to = false }]
"#;

fn lose_probe(site: &mut Site, minute: i64, measured: i64) {
    let empty = Report::new("room".into(), Vec::new(), ms(measured), Freshness::Live);
    site.send(minute, Event::Report(Report { readings: vec![OwnedReading::unavailable("t".into())], ..empty }));
}

#[test]
fn a_declared_safe_state_or_on_unknown_switches_once_and_a_reading_resumes() {
    for fields in ["safe = 'else'\nminOn = '1h'", "maxAge = '1d'\nonUnknown = 'else'"] {
        let mut site = Site::with(&format!("{fields}{HEATER}"));
        site.read("room/t", &[(0, 18)]);
        lose_probe(&mut site, 1, 1);
        lose_probe(&mut site, 2, 2);
        site.expect(2, &["0 heater on", "1 heater off"]);
        assert_eq!(site.status(2, "rule")["instances"][0]["unavailable"][0], "room/t");
        site.read("room/t", &[(3, 18)]);
        site.expect(3, &["3 heater on"]);
    }
}

#[test]
fn any_other_rule_keeps_its_state_and_shows_a_problem() {
    let mut site = Site::with(HEATER);
    site.read("room/t", &[(0, 18)]);
    lose_probe(&mut site, 1, 1);
    site.expect(1, &["0 heater on"]);
    let status = site.status(1, "rule");
    assert_eq!(status["instances"][0]["missing"][0], "room/t");
    assert!(status["problem"].as_str().unwrap().starts_with("room/t is unavailable"));
    site.read("room/t", &[(2, 18)]);
    assert!(site.status(2, "rule")["problem"].is_null());
}

#[test]
fn keeping_the_state_wins_over_a_safe_state_and_interrupts_a_pending_change() {
    let mut site = Site::with(&format!("safe = 'else'\nonUnknown = 'keep'\nfor = '5m'{HEATER}"));
    site.read("room/t", &[(0, 18)]);
    lose_probe(&mut site, 1, 1);
    site.expect(9, &[]);
    site.read("room/t", &[(10, 18)]);
    lose_probe(&mut site, 16, 16);
    site.expect(16, &["15 heater on"]);
    assert_eq!(site.status(16, "rule")["state"], "unknown");
}

#[test]
fn an_outage_that_is_older_than_the_reading_is_ignored() {
    let mut site = Site::with(&format!("safe = 'else'{HEATER}"));
    site.read("room/t", &[(5, 18)]);
    lose_probe(&mut site, 6, 4);
    site.expect(6, &["5 heater on"]);
}

#[test]
fn a_rule_without_a_state_sends_its_safe_commands_once_for_each_outage() {
    let mut site = Site::with(&format!("safe = 'else'\non = 't'{HEATER}"));
    site.read("room/t", &[(0, 18)]);
    lose_probe(&mut site, 1, 1);
    lose_probe(&mut site, 2, 2);
    site.read("room/t", &[(3, 18)]);
    lose_probe(&mut site, 4, 4);
    site.expect(4, &["0 heater on", "1 heater off", "3 heater on", "4 heater off"]);
}

#[test]
fn a_stale_value_calls_for_the_safe_state_until_it_is_good_again() {
    for fields in ["safe = 'else'\nminOn = '1h'", "onUnknown = 'else'"] {
        let mut site = Site::with(&format!("{fields}{HEATER}"));
        site.read("room/t", &[(0, 18)]);
        site.set_stale(3, "room/t", Some(1));
        site.set_stale(4, "room/t", Some(1));
        site.expect(4, &["0 heater on", "3 heater off"]);
        assert_eq!(site.status(4, "rule")["problem"], "room/t is stale, so the rule cannot decide; check the sensor");
        site.set_stale(5, "room/t", None);
        site.set_stale(8, "room/t", Some(6));
        site.read("room/t", &[(9, 18)]);
        site.expect(9, &["5 heater on", "8 heater off", "9 heater on"]);
        assert!(site.status(9, "rule")["problem"].is_null());
    }
}

#[test]
fn a_rules_own_max_age_replaces_the_staleness() {
    let mut site = Site::with(&format!("safe = 'else'\nmaxAge = '1h'{HEATER}"));
    site.read("room/t", &[(0, 18)]);
    site.set_stale(3, "room/t", Some(1));
    site.expect(61, &["0 heater on", "60 heater off"]);
    assert_eq!(site.status(61, "rule")["instances"][0]["tooOld"][0], "room/t");
}

#[test]
fn a_schedule_does_not_act_on_a_stale_value() {
    let mut site = Site::with(&format!("every = '10m'{HEATER}"));
    site.read("room/t", &[(1, 18)]);
    site.set_stale(15, "room/t", Some(13));
    site.expect(35, &["10 heater on"]);
}

const HEATER_WITH_WINDOW: &str = r#"
    values = { t = "room/t", open = "window/open" }
    when = "t < 20 && open < 1"
    then = [{ set = "heater/POWER", to = true }]
    else = [{ set = "heater/POWER", to = false }, { set = "fan/POWER", to = true }]
"#;

fn heating_with_stale_window(fields: &str) -> Site {
    let mut site = Site::with(&format!("{fields}{HEATER_WITH_WINDOW}"));
    site.read("window/open", &[(0, 0)]);
    site.read("room/t", &[(0, 18)]);
    site.set_stale(3, "window/open", Some(1));
    site.expect(3, &["0 heater on"]);
    site
}

#[test]
fn other_values_switch_off_but_not_on_while_one_is_stale() {
    let mut site = heating_with_stale_window("");
    site.read("room/t", &[(4, 19), (5, 22), (6, 18)]);
    site.expect(6, &["5 heater off"]);
    assert!(site.status(6, "rule")["problem"].as_str().unwrap().starts_with("window/open is stale"));
    site.read("room/t", &[(7, 22)]);
    site.read("window/open", &[(8, 0)]);
    site.read("room/t", &[(9, 18)]);
    site.expect(9, &["8 fan on", "9 heater on"]);
}

#[test]
fn other_values_switch_off_while_one_is_beyond_its_max_age() {
    let mut site = heating_with_stale_window("maxAge = '10m'");
    site.read("room/t", &[(9, 18), (15, 22), (16, 18)]);
    site.expect(16, &["15 heater off"]);
}

#[test]
fn switching_off_on_last_readings_respects_the_rules_timing() {
    let mut site = heating_with_stale_window("minOn = '10m'");
    site.read("room/t", &[(4, 22), (5, 18), (12, 22)]);
    site.expect(12, &["12 heater off"]);

    let mut site = heating_with_stale_window("minOn = '10m'");
    site.read("room/t", &[(4, 22)]);
    site.expect(12, &["10 heater off"]);

    let mut site = heating_with_stale_window("onUnknown = 'keep'");
    site.read("room/t", &[(4, 22)]);
    site.expect(12, &[]);
}

#[test]
fn the_clock_switches_off_while_the_only_value_is_stale() {
    let mut site = Site::with(&HEATER.replace("t < 20", "t < 20 && hour < 1"));
    site.read("room/t", &[(0, 18)]);
    site.set_stale(3, "room/t", Some(1));
    site.expect(DAY + 30, &["0 heater on", "60 heater off"]);
}

#[test]
fn a_rule_without_a_state_switches_off_but_not_on_while_a_value_is_stale() {
    for trigger in ["on = 't'", "every = '5m'"] {
        let mut site = Site::with(&format!("{trigger}{HEATER_WITH_WINDOW}"));
        site.read("window/open", &[(1, 0)]);
        site.set_stale(3, "window/open", Some(2));
        site.read("room/t", &[(4, 18), (9, 22)]);
        site.expect(10, if trigger.starts_with("on") { &["9 heater off"] } else { &["10 heater off"] });
    }
}

#[test]
fn a_schedule_sends_its_declared_safe_commands_while_a_value_is_beyond_its_max_age() {
    let mut site = Site::with(&format!("every = '10m'\nmaxAge = '15m'\nsafe = 'else'{HEATER}"));
    site.read("room/t", &[(1, 18)]);
    site.expect(25, &["10 heater on", "20 heater off"]);
}

#[test]
fn other_values_raise_an_alarm_while_one_is_stale() {
    let rule = "values = { a = 'one/t', b = 'two/t' }; when = 'a > 30 || b > 30'; for = '5m'
        then = [{ alarm = 'hot: {a}, {b}' }, { store = 'plant/hot', to = 1 }]";
    let mut site = Site::with(rule);
    site.read("one/t", &[(0, 20)]);
    site.set_stale(3, "one/t", Some(1));
    site.read("two/t", &[(4, 35), (10, 25)]);
    // Without the other value, the rule cannot know that the danger is over.
    site.expect(11, &["9 MAJOR hot: unknown, 35"]);
    site.read("one/t", &[(12, 20)]);
    site.expect(12, &["12 clear rule:rule"]);
}

#[test]
fn a_value_that_has_lapsed_by_its_max_age_raises_no_alarm() {
    let rule = "values = { motion = 'hall/motion', armed = 'panel/armed' }; maxAge = '5m'
        when = 'motion > 0 && armed > 0'; then = [{ alarm = 'intruder' }]";
    for trigger in ["", "on = 'armed'"] {
        let mut site = Site::with(&format!("{trigger}\n{rule}"));
        site.read("hall/motion", &[(0, 1)]);
        site.read("panel/armed", &[(1, 0), (20, 1)]);
        site.expect(21, &[]);
    }
}

#[test]
fn a_restored_rule_whose_sensor_is_dead_sends_its_safe_commands() {
    let mut site = Site::with(HEATER);
    site.start(2, Doubt::AnyValue);
    site.restart(10);
    site.expect(DAY, &["40 heater off"]);

    let mut site = Site::with(&format!("safe = 'then'{HEATER}"));
    site.start(2, Doubt::AnyValue);
    site.expect(DAY, &["32 heater on"]);

    let mut site = Site::with(HEATER);
    site.read("room/t", &[(0, 22)]);
    site.start(2, Doubt::AnyValue);
    site.set_stale(5, "room/t", Some(3));
    site.expect(DAY, &["5 heater off"]);
}

#[test]
fn a_rule_takes_its_declared_safe_state_once_its_sensor_is_deleted() {
    let mut site = Site::with(&format!("safe = 'else'{HEATER}"));
    site.read("room/t", &[(0, 18)]);
    site.expect(60, &["0 heater on"]);
    assert!(site.engine.remove_device("room", ms(61)).is_empty());
    site.expect(62, &["61 heater off"]);
}
