//! Short forms of the nights on which the simulation has found a fault.

use tidegate_input::command::{CommandAction, CommandState, RuleResult};
use tidegate_plugin::DeviceValue;

use super::faults::{CONFIRMED, failure, unconfirmed};
use super::site::{DAY, Site, ms, report};
use crate::logic::{Doubt, Effect, Event, Freshness, Report, StoreCondition, TimedEvent};
use crate::runtime::results::finished_event;
use crate::spec::tests::fields;

const HEAT: &str = "values.t = 'room/t'; when = 't < 19'
    then = [{ set = 'plug/POWER', to = true }]; else = [{ set = 'plug/POWER', to = false }]";

fn heating(rule: &str) -> Site {
    let mut site = Site::with(rule);
    site.read("room/t", &[(0, 18)]);
    site.read("plug/POWER", &[(0, true)]);
    site.expect(0, &["0 plug on"]);
    site
}

fn switching_off() -> Site {
    let mut site = heating(HEAT);
    site.read("room/t", &[(1, 22)]);
    site.expect(1, &["1 plug off"]);
    site
}

fn switched_off() -> Site {
    let mut site = switching_off();
    site.read("plug/POWER", &[(1, false)]);
    site
}

fn leased() -> Site {
    heating(&HEAT.replace("to = true", "to = true, lease = '10m'"))
}

/// Shows a report to the rules without storing it.
fn read_unstored(site: &mut Site, minute: i64, address: &str, value: impl Into<serde_json::Value>) {
    site.send(minute, Event::Report(report(minute, address, value, Freshness::Live)));
}

fn read_backlog(site: &mut Site, minute: i64, temperature: i64) {
    site.deliver(minute, Report { max_delay_ms: i64::MAX, ..report(minute, "room/t", temperature, Freshness::Live) });
}

/// Lets the command for "off" fail eight times, so that its backoff is long. Returns a minute in which it is pending.
fn fail_often(site: &mut Site, was_received: bool) -> i64 {
    for hour in 1..=8 {
        site.finish(hour * 60, "rule", "plug", false, if was_received { unconfirmed() } else { failure(true) });
        site.process(&[], ms(hour * 60 + 1));
    }
    site.firings.clear();
    8 * 60 + 1
}

#[test]
fn a_manual_change_outlasts_a_restart_although_its_reading_was_not_stored() {
    let mut site = switched_off();
    read_unstored(&mut site, 2, "plug/POWER", true);
    site.start(3, Doubt::SafeValues);
    site.read("plug/POWER", &[(4, true)]);
    site.expect(9, &[]);
}

#[test]
fn a_stored_reading_from_a_clock_that_was_ahead_is_no_manual_change() {
    let mut site = heating(HEAT);
    site.deliver(0, report(DAY, "plug/POWER", true, Freshness::Live));
    site.read("room/t", &[(1, 22)]);
    read_unstored(&mut site, 1, "plug/POWER", false);
    site.start(2, Doubt::SafeValues);
    site.read("plug/POWER", &[(3, true)]);
    site.expect(3, &["1 plug off", "3 plug off"]);
}

#[test]
fn a_stored_reading_from_before_the_clock_went_back_hides_no_live_one() {
    let mut site = Site::with(HEAT);
    site.read("room/t", &[(10, 18)]);
    site.expect(10, &["10 plug on"]);
    site.restart(5);
    let reading = report(5, "room/t", 22, Freshness::Live);
    site.deliver(5, Report { time_ms: ms(5) - 10_000, ..reading });
    site.expect(5, &["5 plug off"]);
}

#[test]
fn a_second_restart_keeps_the_doubt_of_the_first() {
    let mut site = switched_off();
    site.start(2, Doubt::SafeValues);
    site.restart(3);
    site.read("plug/POWER", &[(4, true)]);
    site.expect(4, &["4 plug off"]);

    let mut site = Site::with(HEAT);
    site.start(2, Doubt::AnyValue);
    site.restart(3);
    read_backlog(&mut site, 4, 22);
    site.expect(5, &["4 plug off"]);
}

#[test]
fn a_rule_that_is_restored_without_a_reading_has_a_problem() {
    let problem = "room/t has no reading, so the rule cannot change its state; have the device report it";
    let alarm = "values.t = 'room/t'; when = 't < 19'; then = [{ alarm = 'cold' }]";
    for (rule, doubt, expected) in
        [(HEAT, Doubt::AnyValue, Some(problem)), (HEAT, Doubt::UnrecordedRun, None), (alarm, Doubt::AnyValue, None)]
    {
        let mut site = Site::with(rule);
        site.start(2, doubt);
        site.expect(3, &[]);
        assert_eq!(site.status(3, "rule")["problem"].as_str(), expected, "{rule} after {doubt:?}");
        site.read("room/t", &[(4, 22)]);
        site.expect(4, if rule == HEAT { &["4 plug off"] } else { &[] });
        assert!(site.status(4, "rule")["problem"].is_null());
    }
}

#[test]
fn a_persons_change_in_a_backup_does_not_keep_the_safe_state_away() {
    let mut site = switched_off();
    site.send(2, Event::ManualSet(report(2, "plug/POWER", true, Freshness::Live)));
    site.start(DAY, Doubt::AnyValue);
    site.expect(DAY, &["1440 plug off"]);
}

#[test]
fn times_that_daylight_saving_skips_run_in_their_nominal_order() {
    let mut site = Site::from_guide(&[]);
    let night = 83 * DAY;
    site.put(night, "a", &fields("at = '02:40'; then = [{ set = 'plug/POWER', to = false }]"));
    site.put(night, "b", &fields("at = '02:10'; then = [{ set = 'plug/POWER', to = true }]"));
    site.expect(night + 180, &["119640 plug on", "119640 plug off"]);
}

#[test]
fn an_overdue_off_runs_after_the_clock_went_back() {
    let then = "then = [{ set = 'lamp/POWER', to = true }, { set = 'lamp/POWER', to = false, after = '5m' }]";
    let mut site = Site::with(&format!("values.x = 'a/x'; on = 'x'; {then}"));
    site.read("a/x", &[(60, true)]);
    site.engine.clock_changed(ms(6) - ms(66), ms(6));
    site.expect(6, &["60 lamp on", "6 lamp off"]);
}

#[test]
fn a_clock_jump_does_not_end_the_last_publication_of_a_deleted_rule() {
    for is_deleted_first in [true, false] {
        let mut site = Site::with("at = '00:01'; then = [{ publish = 'heater', payload = 'OFF' }]");
        site.process(&[], ms(1));
        let command = site.firings.remove(0).effects.remove(0);
        if is_deleted_first {
            site.delete(1, "rule");
        }
        site.engine.clock_changed(ms(30 * DAY) - ms(1), ms(30 * DAY));
        if !is_deleted_first {
            site.delete(30 * DAY, "rule");
        }
        site.finish_command(30 * DAY, "rule", command, failure(true));
        site.expect(30 * DAY + 1, &["43200 heater OFF"]);
    }
}

#[test]
fn a_device_that_is_back_does_not_wait_for_the_backoff_of_its_absence() {
    for was_received in [false, true] {
        let mut site = switching_off();
        let minute = fail_often(&mut site, was_received);
        if was_received {
            site.read("plug/online", &[(minute, true)]);
        }
        site.finish(minute, "rule", "plug", false, unconfirmed());
        site.expect(minute + 1, &["481 plug off"]);
    }
}

#[test]
fn a_restarted_device_is_checked_although_delivery_has_confirmed_its_command() {
    let mut site = switching_off();
    site.read("plug/online", &[(2, true)]);
    site.finish(2, "rule", "plug", false, CONFIRMED);
    site.read("plug/POWER", &[(2, true)]);
    site.expect(2, &["2 plug off"]);

    let mut site = Site::with("at = '00:01'; then = [{ set = 'plug/POWER', to = false }]");
    site.finish(1, "rule", "plug", false, CONFIRMED);
    site.read("plug/online", &[(1, true)]);
    site.read("plug/POWER", &[(1, true)]);
    site.expect(1, &["1 plug off", "1 plug off"]);
}

#[test]
fn an_unconfirmed_command_gives_way_when_the_device_leaves_its_value() {
    let mut site = switched_off();
    site.read("plug/POWER", &[(2, true)]);
    site.read("room/t", &[(3, 18)]);
    site.finish(4, "rule", "plug", true, unconfirmed());
    site.read("plug/POWER", &[(5, false)]);
    site.process(&[], ms(DAY));
    let commands = site.firings.iter().flat_map(|firing| &firing.effects);
    assert_eq!(commands.filter(|effect| matches!(effect, Effect::Set { .. })).count(), 1);
}

#[test]
fn a_lease_gives_way_although_its_renewal_fails_or_its_rule_is_loaded_again() {
    let mut site = leased();
    site.read("plug/POWER", &[(5, false)]);
    site.finish(6, "rule", "plug", true, unconfirmed());
    site.expect(DAY, &["5 plug on"]);

    let mut site = leased();
    site.engine.restore_desired(site.desired.values(), ms(1));
    let event = Event::Report(report(1, "plug/POWER", false, Freshness::Live));
    site.process(&[TimedEvent { at_ms: ms(1), event }], ms(1));
    site.expect(DAY, &[]);
}

#[test]
fn an_edit_drops_no_postponed_safe_state() {
    let frost = format!("{HEAT}; safe = 'then'; minOff = '10m'");
    for (edited, minute) in [(frost.replace("plug", "other"), 3), (frost.replace("19", "20"), 11)] {
        let mut site = heating(&frost);
        site.read("room/t", &[(1, 22)]);
        read_unstored(&mut site, 2, "room/t", 18);
        site.put(3, "rule", &fields(&edited));
        site.expect(minute, &["1 plug off", &format!("{minute} plug on")]);
    }
}

#[test]
fn an_edit_that_takes_a_target_back_desires_its_value_again() {
    let mut site = switching_off();
    site.put(2, "rule", &fields(&HEAT.replace("plug", "other")));
    site.put(3, "rule", &fields(HEAT));
    read_backlog(&mut site, 4, 22);
    site.expect(5, &["4 plug off"]);
}

#[test]
fn a_declared_off_stays_desired_although_its_rule_was_edited_during_its_delay() {
    let off = "{ set = 'plug/POWER', to = false, after = '5m', safe = true }";
    let rule = format!("values.x = 'a/x'; on = 'x'; then = [{{ set = 'plug/POWER', to = true }}, {off}]");
    let mut site = Site::with(&rule);
    site.read("a/x", &[(0, true)]);
    site.put(1, "rule", &fields(&rule.replace("5m", "6m")));
    site.read("plug/POWER", &[(5, false)]);
    site.read("plug/online", &[(7, false), (7, true)]);
    site.read("plug/POWER", &[(7, true)]);
    site.expect(7, &["0 plug on", "5 plug off", "7 plug off"]);
}

#[test]
fn a_device_that_leaves_its_unconfirmed_safe_value_gets_it_back_soon() {
    let mut site = switched_off();
    site.read("room/t", &[(2, 18), (2, 22)]);
    let minute = fail_often(&mut site, true);
    site.read("plug/POWER", &[(minute, true)]);
    site.finish(minute, "rule", "plug", false, unconfirmed());
    site.expect(minute + 1, &["481 plug off"]);
}

#[test]
fn a_persons_equal_command_ends_the_backoff_of_an_orphan() {
    let mut site = switching_off();
    site.delete(1, "rule");
    let minute = fail_often(&mut site, false);
    site.send(minute, Event::ManualSet(report(minute, "plug/POWER", false, Freshness::Live)));
    site.expect(minute + 1, &["481 plug off"]);
}

#[test]
fn a_restored_rule_takes_over_the_last_command_of_its_predecessor() {
    let mut site = switching_off();
    site.delete(1, "rule");
    site.put(2, "rule", &fields(HEAT));
    site.start(3, Doubt::AnyValue);
    site.read("room/t", &[(4, 22)]);
    site.expect(4, &["4 plug off"]);
}

#[test]
fn a_rule_without_readings_takes_its_first_state_while_the_store_fails() {
    let mut site = Site::with(&format!("{HEAT}; maxAge = '5m'; onUnknown = 'else'"));
    site.engine.set_store_condition(StoreCondition::LongFailing);
    site.expect(9, &["5 plug off"]);
}

#[test]
fn a_first_reading_from_a_backlog_does_not_postpone_the_safe_state() {
    let mut site = Site::with(&format!("{HEAT}; maxAge = '5m'; onUnknown = 'else'"));
    read_backlog(&mut site, 4, 18);
    site.expect(20, &["4 plug off"]);
}

#[test]
fn a_failed_lease_is_renewed_soon_after_a_persons_command_for_the_same_value() {
    let mut site = leased();
    site.expect(5, &["5 plug on"]);
    site.finish(5, "rule", "plug", true, unconfirmed());
    for hour in 1..=8 {
        site.process(&[], ms(hour * 60 - 1));
        site.finish(hour * 60, "rule", "plug", true, unconfirmed());
    }
    site.process(&[], ms(8 * 60 + 1));
    site.finish(8 * 60 + 2, "rule", "plug", true, unconfirmed());
    site.firings.clear();
    site.send(8 * 60 + 3, Event::ManualSet(report(8 * 60 + 3, "plug/POWER", true, Freshness::Live)));
    site.expect(8 * 60 + 4, &["483 plug on"]);
}

#[test]
fn a_disabled_limit_is_noticed_although_a_persons_command_has_replaced_the_rules() {
    let mut site = Site::with("values.x = 'a/x'; when = 'x'; then = [{ set = 'inverter/limit', to = 60 }]");
    site.read("a/x", &[(0, true)]);
    let limit = DeviceValue::Number(60.0);
    let replaced = RuleResult {
        tenant: "site".into(),
        id: 1,
        rule: "rule".to_owned(),
        tag: r#"["", "inverter", "2"]"#.to_owned(),
        action: CommandAction::Set { device: 1, name: "limit".to_owned(), value: limit.clone() },
        at_most_once: false,
        is_safe: false,
        is_stored: true,
        was_received: false,
        was_overridden: false,
        needs_read_back: false,
        has_lost_link: false,
        step: None,
        enabled_by: Some("enabled".to_owned()),
        state: CommandState::Replaced,
        reason: None,
    };
    site.send(0, finished_event(&replaced).unwrap());
    site.send(0, Event::ManualSet(report(0, "inverter/limit", 60, Freshness::Live)));
    for (minute, is_enabled) in [(1, true), (2, false)] {
        let values = vec![("limit".into(), limit.clone()), ("enabled".into(), DeviceValue::OnOff(is_enabled))];
        site.deliver(minute, Report::new("inverter".into(), values, ms(minute), Freshness::Live));
    }
    site.expect(2, &["0 inverter 60", "2 inverter 60"]);
}

#[test]
fn neither_a_contrary_report_nor_a_new_rule_postpones_the_problem_of_an_overdue_safe_value() {
    let mut site = switching_off();
    site.read("plug/POWER", &[(2, true)]);
    assert_eq!(site.status(2, "rule")["problem"], "could not set plug/POWER");
    site.delete(2, "rule");
    site.put(2, "rule", &fields(&format!("{HEAT}; maxAge = '5m'; onUnknown = 'else'")));
    site.read("room/t", &[(2, 22)]);
    site.expect(2, &["2 plug off"]);
    assert_eq!(site.status(2, "rule")["problem"], "could not set plug/POWER");
}

#[test]
fn a_device_that_has_never_reported_gets_its_safe_value_soon_after_it_leaves_it() {
    let mut site = Site::with(HEAT);
    site.read("room/t", &[(0, 18), (1, 22)]);
    let minute = fail_often(&mut site, true);
    site.read("plug/POWER", &[(minute, true)]);
    site.finish(minute, "rule", "plug", false, unconfirmed());
    site.expect(minute + 1, &["481 plug off"]);
}

#[test]
fn corrections_that_were_never_sent_do_not_prolong_the_backoff() {
    let mut site = heating(&HEAT.replace("to = true", "to = true, enforce = true"));
    for _ in 0..8 {
        site.read("plug/POWER", &[(1, false), (1, true)]);
    }
    site.read("plug/POWER", &[(3, false)]);
    site.expect(3, &["1 plug on", "1 plug failed", "1 clear rule-command:rule", "3 plug on"]);
}
