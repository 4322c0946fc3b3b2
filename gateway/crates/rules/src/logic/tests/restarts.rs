//! Restarts, clock changes, edits and deletions.

use super::site::{DAY, Site, ms};
use crate::logic::state::InstanceState;
use crate::spec::tests::{fields, guide_rules};

#[test]
fn a_duration_across_downtime_waits_for_a_reading_and_silence_for_a_full_interval() {
    let mut site = Site::from_guide(&["ventilate", "quiet"]);
    site.read("inside/temperature", &[(0, 31)]);
    site.restart(100);
    site.expect(170, &["160 MAJOR No reading for an hour"]);
    site.restart(180);
    site.read("inside/temperature", &[(190, 31)]);
    site.expect(190, &["190 clear rule:quiet:inside", "190 fan on", "190 MAJOR Too hot: 31 °C"]);
}

#[test]
fn an_overdue_off_runs_but_an_overdue_on_does_not() {
    let mut site = Site::from_guide(&["hall", "heat"]);
    let late_on = "values.m = 'hall/occupancy'; on = 'm'; then = [{ set = 'siren/on', to = true, after = '3m' }]";
    site.put(0, "siren", &fields(late_on));
    site.read("hall/occupancy", &[(0, true)]);
    site.read("inside/temperature", &[(0, 18), (1, 22)]);
    site.restart(25);
    site.expect(25, &["0 lamp on", "0 heater on", "25 lamp off", "25 heater off"]);
    assert_eq!(site.faults, ["missed_time"]);
}

#[test]
fn only_the_latest_missed_time_runs_and_only_within_the_limit() {
    let mut site = Site::with("at = '07:00'; then = [{ set = 'a/b', to = true }]");
    site.restart(2 * DAY + 430);
    site.restart(2 * DAY + 431);
    site.restart(3 * DAY + 440);
    site.expect(4 * DAY, &["3310 a on"]);
}

#[test]
fn schedules_wait_for_the_clock_and_durations_ignore_its_jumps() {
    let mut site = Site::from_guide(&["morning", "hall"]);
    site.engine.clock_changed(0, false, ms(0));
    site.read("hall/occupancy", &[(500, true)]);
    assert_eq!(site.status(500, "morning")["problem"], "waits until the clock is set");
    site.engine.clock_changed(ms(1861) - ms(501), true, ms(1861));
    site.expect(1862, &["500 lamp on", "1861 lights on", "1861 house/mode day"]);
    site.engine.clock_changed(ms(1800) - ms(1862), true, ms(1800));
    site.expect(1900, &["1803 lamp off"]);
}

#[test]
fn a_clock_that_starts_in_the_past_does_not_prolong_a_delay() {
    let mut site = Site::from_guide(&["hall"]);
    site.read("hall/occupancy", &[(9000, true)]);
    site.restart(10);
    site.expect(20, &["9000 lamp on", "15 lamp off"]);
}

#[test]
fn an_edit_keeps_the_state_and_the_pending_off() {
    let mut site = Site::from_guide(&["hall", "humid"]);
    site.read("hall/occupancy", &[(0, true)]);
    site.read("bath/humidity", &[(0, 80)]);
    site.put(1, "hall", &guide_rules()["dry"]);
    let mut edited = guide_rules()["humid"].clone();
    edited["then"].as_array_mut().unwrap().push(fields("set = 'window/open'; to = true"));
    site.put(1, "humid", &edited);
    site.read("bath/humidity", &[(2, 81), (3, 82)]);
    site.expect(9, &["0 lamp on", "0 extractor on", "2 window on", "5 lamp off"]);
}

#[test]
fn deletions_leave_no_alarm_timer_or_state_behind() {
    let mut site = Site::from_guide(&["hall", "battery"]);
    site.read("hall/occupancy", &[(0, true)]);
    site.read("a/battery", &[(0, 1)]);
    site.read("b/battery", &[(0, 1)]);
    site.firings = site.engine.remove_device("a", ms(1));
    site.firings.extend(site.engine.remove_rule("hall", ms(1)));
    site.firings.extend(site.engine.remove_rule("battery", ms(1)));
    site.expect(9, &["1 lamp off", "1 clear rule:battery:b"]);
    assert!(site.stored.is_empty());
    assert_eq!(site.engine.usage(), (0, 0));
    assert!(!site.engine.wants("lamp", "POWER") && !site.engine.wants("b", "battery"));
}

#[test]
fn a_controller_is_safe_when_its_sensor_is_deleted() {
    let mut site = Site::from_guide(&["heat"]);
    site.read("inside/temperature", &[(20, 18), (40, 18)]);
    site.engine.remove_device("inside", ms(41));
    site.expect(99, &["20 heater on", "41 heater off"]);
}

#[test]
fn a_damaged_state_is_replaced() {
    let mut site = Site::from_guide(&["battery"]);
    site.stored.insert(("battery".into(), "a".into()), "[1,".into());
    site.restart(1);
    assert!(site.stored.is_empty());
}

#[test]
fn the_stored_format_is_stable() {
    let stored: String = r#"[7,{"is_active":true,"since_ms":1,"true_since_ms":2,"true_count":3,"is_postponed":true,
        "fired_ms":4,"repeated_ms":5,"scheduled_ms":6,"overridden_ms":7,"must_resume":true,
        "delayed":[{"effect":{"action":"set","target":{"device":"a","value":"b"},"to":false,"timeoutMs":null},
            "branch":"then","action":1,"decided_ms":8,"after_ms":9,"ends_sequence":true}],
        "held":[{"target":{"device":"a","value":"b"},"to":1.5,"timeout_ms":1,"branch":"else",
            "validity":"UntilTransition","delivery":"AwaitsDevice"}],
        "alarms":[{"device":"a","severity":"major","branch":"then"}],"failed":[{"device":"a","value":"b"}],
        "totals":[{"address":{"device":"a","value":"c"},"last_ms":1,"last":2.5,"sum":3.5,"day_end_ms":4}],
        "plugin_state":"AQ","plugin_wake_ms":5}]"#
        .split_whitespace()
        .collect();
    let (fingerprint, state) = InstanceState::decode(stored.as_bytes()).unwrap();
    assert_eq!(state.encode(fingerprint), stored);
}
