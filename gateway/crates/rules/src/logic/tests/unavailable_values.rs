//! Values that are stale, or whose source has said that it has none.

use tidegate_core::reported::OwnedReading;

use super::site::{Site, ms};
use crate::logic::{Event, Freshness, Report};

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
