//! Restarts, clock changes, edits and deletions.

use super::site::{DAY, Site, ms};
use crate::logic::state::InstanceState;
use crate::logic::{CommandResult, Doubt};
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
fn schedules_follow_the_jumps_of_the_clock_and_durations_ignore_them() {
    let mut site = Site::from_guide(&["morning", "hall"]);
    site.read("hall/occupancy", &[(500, true)]);
    site.expect(500, &["420 lights on", "420 house/mode day", "500 lamp on"]);
    site.engine.clock_changed(ms(1861) - ms(501), ms(1861));
    site.expect(1862, &["1861 lights on", "1861 house/mode day"]);
    site.engine.clock_changed(ms(1800) - ms(1862), ms(1800));
    site.expect(1900, &["1803 lamp off"]);
}

#[test]
fn a_time_does_not_run_again_when_a_clock_that_was_far_behind_is_corrected() {
    let mut site = Site::with("at = '07:00'; then = [{ set = 'gate/POWER', to = true }]");
    site.expect(421, &["420 gate on"]);
    site.engine.clock_changed(ms(100) - ms(421), ms(100));
    site.expect(101, &[]);
    site.engine.clock_changed(ms(422) - ms(101), ms(422));
    site.expect(1861, &["1860 gate on"]);
}

#[test]
fn a_duration_ends_after_downtime_without_a_reading_if_its_actions_are_harmless() {
    for (then, expected) in [
        ("{ alarm = 'open' }", &["9 MAJOR open"][..]),
        ("{ set = 'pump/POWER', to = false }", &["9 pump off"][..]),
        ("{ alarm = 'open' }, { set = 'siren/POWER', to = true }", &[][..]),
    ] {
        let mut site = Site::with(&format!("values.open = 'door/open'; when = 'open'; for = '5m'; then = [{then}]"));
        site.read("door/open", &[(0, true)]);
        site.restart(9);
        site.expect(99, expected);
    }
}

fn daily_heater(on_max_late: &str) -> Site {
    let mut site = Site::from_guide(&[]);
    let on = format!("at = '06:00'; maxLate = '{on_max_late}'; then = [{{ publish = 'heater', payload = 'ON' }}]");
    site.put(0, "on", &fields(&on));
    site.put(0, "off", &fields("at = '07:00'; then = [{ publish = 'heater', payload = 'OFF' }]"));
    site
}

#[test]
fn of_the_missed_times_for_a_target_the_latest_wins_and_only_a_safe_one_runs_late() {
    for (on_max_late, minute, expected) in [
        ("15m", 9 * 60, "540 heater OFF"),
        ("1d", 9 * 60, "540 heater OFF"),
        ("15m", DAY + 6 * 60 + 5, "1805 heater ON"),
        ("15m", DAY + 6 * 60 + 30, "1830 heater OFF"),
    ] {
        let mut site = daily_heater(on_max_late);
        site.restart(minute);
        site.restart(minute + 1);
        site.expect(minute + 2, &[expected]);
    }
}

#[test]
fn a_restore_sets_the_targets_again_and_repeats_no_time() {
    let mut site = Site::from_guide(&["heat", "humid"]);
    site.put(0, "gate", &fields("at = '00:30'; then = [{ set = 'gate/open', to = true }]"));
    site.read("inside/temperature", &[(20, 18)]);
    site.read("heater/POWER", &[(21, true)]);
    site.expect(21, &["20 heater on"]);
    site.start(31, Doubt::AnyValue);
    site.expect(32, &[]);
    site.read("inside/temperature", &[(33, 18)]);
    site.read("bath/humidity", &[(34, 50), (35, 50)]);
    site.expect(35, &["33 heater on", "34 extractor off"]);
}

#[test]
fn an_unclean_stop_checks_only_safe_values_and_keeps_a_manual_change() {
    for (doubt, before, expected) in [
        (Doubt::SafeValues, false, &["6 heater off"][..]),
        (Doubt::SafeValues, true, &[][..]),
        (Doubt::None, false, &[][..]),
    ] {
        let mut site = Site::from_guide(&["heat"]);
        site.read("inside/temperature", &[(0, 22)]);
        site.read("heater/POWER", &[(1, false), (2, before)]);
        site.expect(2, &["0 heater off"]);
        site.start(5, doubt);
        site.read("heater/POWER", &[(6, true)]);
        site.expect(6, expected);
    }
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
    site.finish(9, "hall", "lamp", false, super::faults::CONFIRMED);
    assert!(site.stored.is_empty() && site.desired.is_empty());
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
        "alarms":[{"device":"a","severity":"major","branch":"then"}],
        "totals":[{"address":{"device":"a","value":"c"},"last_ms":1,"last":2.5,"sum":3.5,"day_end_ms":4}],
        "plugin_state":"AQ","plugin_wake_ms":5}]"#
        .split_whitespace()
        .collect();
    let (fingerprint, state) = InstanceState::decode(stored.as_bytes()).unwrap();
    assert_eq!(state.encode(fingerprint), stored);
}

#[test]
fn the_last_commands_of_the_released_format_switch_nothing_and_their_offs_still_run() {
    let mut site = Site::from_guide(&["humid", "hall"]);
    let humid = r#"[7,{"is_active":true,"since_ms":1,"held":[{"target":{"device":"extractor","value":"POWER"},
        "to":true,"branch":"then","validity":"UntilTransition"}]}]"#;
    let hall = r#"[7,{"held":[{"target":{"device":"porch","value":"POWER"},"to":false,"branch":"then",
        "validity":"UntilReplaced","delivery":"AwaitsDevice"}],"failed":[{"device":"porch","value":"POWER"}],
        "delayed":[{"effect":{"action":"set","target":{"device":"lamp","value":"POWER"},"to":false,"timeoutMs":null},
        "branch":"then","decided_ms":8,"after_ms":9,"ends_sequence":true}]}]"#;
    site.stored.insert(("humid".into(), "".into()), humid.into());
    site.stored.insert(("hall".into(), "".into()), hall.into());
    site.restart(1);
    site.read("bath/humidity", &[(2, 80)]);
    site.read("porch/POWER", &[(3, false)]);
    site.expect(9, &["1 lamp off", "1 porch off", "3 clear rule-command:hall"]);
    assert_eq!(site.desired.len(), 3);
}

#[test]
fn a_command_from_before_a_restart_is_no_manual_change() {
    let mut site = Site::from_guide(&["humid"]);
    site.read("bath/humidity", &[(0, 80)]);
    site.read("extractor/POWER", &[(0, 1)]);
    site.read("bath/humidity", &[(1, 60)]);
    site.restart(1);
    site.read("bath/humidity", &[(1, 80)]);
    // The plug obeys the "off" that was pending, and then the "on".
    site.read("extractor/POWER", &[(1, 0), (1, 1)]);
    assert_eq!(site.status(2, "humid")["state"], "active");
    site.read("extractor/POWER", &[(3, 0)]);
    assert_eq!(site.status(3, "humid")["state"], "overridden");
}

/// The plug connects and obeys an "on" from before the interruption, while the rule decides on "off".
#[test]
fn no_order_of_reports_and_results_makes_a_pending_command_a_manual_change() {
    const CONFIRMED: CommandResult = CommandResult::Confirmed { is_repeatable: true };
    let edit = |site: &mut Site| {
        let mut rule = guide_rules()["humid"].clone();
        rule["when"] = "h > 71".into();
        site.put(0, "humid", &rule);
    };
    let interruptions: [fn(&mut Site); 2] = [|site| site.restart(0), edit];
    // The reading and the result each precede one of the plug's three messages, or follow them all.
    for (interrupt, order) in interruptions.into_iter().flat_map(|it| (0..16).map(move |order| (it, order))) {
        let mut site = Site::from_guide(&["humid"]);
        site.read("extractor/POWER", &[(0, 0)]);
        site.read("bath/humidity", &[(0, 80)]);
        interrupt(&mut site);
        let messages =
            [Some(("extractor/online", true)), Some(("extractor/POWER", false)), Some(("extractor/POWER", true)), None];
        for (index, message) in messages.into_iter().enumerate() {
            if index == order % 4 {
                site.finish(0, "humid", "extractor", true, CONFIRMED);
            }
            if index == order / 4 {
                site.read("bath/humidity", &[(0, 50)]);
            }
            if let Some((address, value)) = message {
                site.read(address, &[(0, value)]);
            }
        }
        site.read("extractor/POWER", &[(0, false)]);
        assert_ne!(site.status(0, "humid")["state"], "overridden", "order {order}");
        site.read("extractor/POWER", &[(2, true)]);
        assert_eq!(site.status(2, "humid")["state"], "overridden", "order {order}");
    }
}

#[test]
fn the_state_in_which_a_plug_returns_during_a_command_is_no_manual_change() {
    let mut site = Site::from_guide(&["humid"]);
    site.read("extractor/POWER", &[(0, 1)]);
    site.read("bath/humidity", &[(0, 80)]);
    site.read("extractor/online", &[(0, false), (0, true)]);
    site.read("extractor/POWER", &[(0, 0)]);
    assert_eq!(site.status(0, "humid")["state"], "active");
}
