//! `enforce`, `refresh` and `lease`, disabled limits, and devices that restart or refuse their value.

use tidegate_plugin::DeviceValue;

use super::faults::{CONFIRMED, unconfirmed};
use super::site::{DAY, LIMITS, Site, ms, report};
use crate::logic::{
    CommandFailure, CommandResult, Event, FinishedCommand, Freshness, InstanceKey, Limits, Report, TargetTraits,
    TimedEvent,
};
use crate::spec::tests::fields;

fn heater_rule(option: &str) -> String {
    format!(
        "values.t = 'room/t'; when = 't < 19'
         then = [{{ set = 'plug/POWER', to = true{option} }}]; else = [{{ set = 'plug/POWER', to = false }}]"
    )
}

/// A heater that the rule has switched on at minute 0.
fn heating(option: &str) -> Site {
    let mut site = Site::with(&heater_rule(option));
    site.read("room/t", &[(0, 18)]);
    site.read("plug/POWER", &[(0, true)]);
    site.expect(0, &["0 plug on"]);
    site
}

#[test]
fn a_manual_change_stands_also_after_the_device_restarts_unless_the_rule_enforces() {
    for (option, expected) in [("", &[][..]), (", enforce = true", &["1 plug on"][..])] {
        let mut site = heating(option);
        site.read("plug/POWER", &[(1, false)]);
        assert!(site.engine.desired_values("plug")[0].differs_since.is_some());
        site.restart(2);
        site.read("plug/online", &[(3, true)]);
        site.read("plug/POWER", &[(3, false)]);
        site.expect(9, expected);
    }
}

#[test]
fn a_device_that_keeps_refusing_gets_a_backoff_and_an_alarm() {
    let mut site = heating(", enforce = true");
    let mut seconds = Vec::new();
    let mut sent_ms = ms(1);
    for _ in 0..7 {
        let reports = [true, false].map(|is_on| Event::Report(report(0, "plug/POWER", is_on, Freshness::Live)));
        site.process(&reports.map(|event| TimedEvent { at_ms: sent_ms, event }), sent_ms + 200_000);
        sent_ms = site.firings.last().unwrap().time_ms;
        seconds.push((sent_ms - ms(1)) / 1000);
        // The test has run ahead of the command.
        site.engine.environment.now_ms = sent_ms;
    }
    assert_eq!(seconds, [0, 5, 15, 35, 75, 155, 315]);
    assert_eq!(site.status(7, "rule")["problem"], "could not set plug/POWER");
    site.firings.clear();
    site.read("plug/POWER", &[(7, true)]);
    site.expect(9, &["7 clear rule-command:rule"]);
}

#[test]
fn a_later_rule_stops_an_enforcing_one_and_that_is_shown() {
    let mut site = heating(", enforce = true");
    site.put(0, "other", &fields("at = '00:05'; then = [{ set = 'plug/POWER', to = false, enforce = true }]"));
    site.read("plug/POWER", &[(6, false), (7, true), (8, false)]);
    site.expect(9, &["5 plug off", "7 plug off"]);
    assert!(site.status(9, "rule")["problem"].as_str().unwrap().contains("the rule other has set it"));
}

#[test]
fn a_lease_is_renewed_armed_again_and_left_to_a_person() {
    let mut site = heating(", lease = '10m'");
    site.finish(6, "rule", "plug", true, CONFIRMED);
    site.read("plug/online", &[(7, false), (8, true)]);
    site.finish(8, "rule", "plug", true, CONFIRMED);
    site.read("plug/POWER", &[(8, true), (9, false)]);
    site.expect(DAY, &["5 plug on", "8 plug on"]);
}

#[test]
fn a_lease_waits_for_a_reading_after_a_restart_and_ends_with_the_state() {
    let mut site = heating(", lease = '10m'");
    site.restart(60);
    site.read("room/t", &[(70, 18)]);
    site.finish(70, "rule", "plug", true, CONFIRMED);
    site.read("room/t", &[(71, 22)]);
    site.expect(DAY, &["70 plug on", "71 plug off"]);
}

#[test]
fn a_refresh_outlasts_a_reverting_device_but_not_a_command_for_another_value() {
    let mut site = heating(", refresh = '2m'");
    site.read("plug/POWER", &[(1, false)]);
    site.finish(3, "rule", "plug", true, CONFIRMED);
    site.finish(5, "rule", "plug", true, CONFIRMED);
    site.send(5, Event::ManualSet(report(5, "plug/POWER", false, Freshness::Live)));
    site.expect(DAY, &["2 plug on", "4 plug on"]);
}

#[test]
fn a_disabled_limit_is_set_again_unless_a_person_has_lifted_it() {
    for (is_lifted, expected) in [(false, &["3 inverter 33.33"][..]), (true, &[][..])] {
        let mut site = Site::with("values.x = 'a/x'; when = 'x'; then = [{ set = 'inverter/limit', to = 33.33 }]");
        site.read("a/x", &[(0, true)]);
        let owner = InstanceKey { rule: "rule".into(), instance: "".into() };
        let command = site.firings.remove(0).effects.remove(0);
        let traits = Some(TargetTraits { step: Some(0.1), enabled_by: Some("enabled".into()) });
        site.send(0, Event::CommandFinished(Box::new(FinishedCommand { owner, command, result: CONFIRMED, traits })));
        let poll = |minute, is_enabled| {
            let values =
                vec![("limit".into(), DeviceValue::Number(33.3)), ("enabled".into(), DeviceValue::OnOff(is_enabled))];
            Report::new("inverter".into(), values, ms(minute), Freshness::Live)
        };
        site.deliver(1, poll(1, true));
        assert_eq!(site.engine.desired_values("inverter")[0].differs_since, None);
        if is_lifted {
            site.send(2, Event::ManualSet(report(2, "inverter/enabled", false, Freshness::Live)));
        }
        site.deliver(3, poll(3, false));
        site.expect(9, expected);
    }
}

#[test]
fn a_command_that_restarts_its_device_is_not_repeated() {
    let mut site = Site::with("values.x = 'a/x'; when = 'x'; then = [{ set = 'node/POWER', to = true }]");
    site.read("a/x", &[(0, true)]);
    site.read("node/online", &[(0, false), (0, true)]);
    site.finish(1, "rule", "node", true, unconfirmed());
    site.read("node/online", &[(2, true)]);
    site.read("node/POWER", &[(2, false)]);
    site.expect(DAY, &["0 node on", "1 node failed"]);
}

#[test]
fn acknowledging_an_alarm_does_not_stop_a_repeated_set() {
    let then = "then = [{ set = 'inverter/limit', to = 10 }, { alarm = 'limited' }]";
    let mut site = Site::with(&format!("values.x = 'a/x'; when = 'x'; repeat = '2m'; {then}"));
    site.read("a/x", &[(0, true)]);
    site.send(1, Event::Acknowledged { rule: "rule".into(), instance: "".into() });
    site.expect(4, &["0 inverter 10", "0 MAJOR limited", "2 inverter 10", "4 inverter 10"]);
}

#[test]
fn the_last_reading_of_a_backlog_runs_only_harmless_actions() {
    let then = "then = [{ set = 'gate/open', to = true }, { set = 'pump/POWER', to = false }, { alarm = '{x}' }]";
    for trigger in ["on = 'x'", "when = 'x'"] {
        let mut site = Site::with(&format!("values.x = 'a/x'; {trigger}; {then}"));
        for number in 1..=3 {
            site.deliver(5, Report { max_delay_ms: ms(180) - ms(0), ..report(5, "a/x", number, Freshness::Live) });
        }
        site.expect(8, &["5 pump off", "5 MAJOR 3"]);
        site.read("a/x", &[(9, 4)]);
        assert_eq!(site.firings[0].effects.len(), if trigger.starts_with("on") { 3 } else { 1 });
    }
}

#[test]
fn an_instance_with_many_rates_counts_as_several() {
    let values: Vec<_> = (0..16).map(|index| format!("v{index} = {{ value = '*/v{index}', rate = '1h' }}")).collect();
    let mut site =
        Site::with(&format!("values = {{ {} }}; when = 'v0'; then = [{{ event = 'x' }}]", values.join(", ")));
    site.engine.set_limits(Limits { instances: 25, ..LIMITS });
    for device in ["a", "b", "c"] {
        site.read(&format!("{device}/v0"), &[(0, 1)]);
    }
    assert_eq!((site.engine.usage().0, site.faults), (20, vec!["instance_limit"]));
}

#[test]
fn settled_publications_make_way_and_undelivered_ones_are_limited() {
    let payload = "x".repeat(8_000);
    let rule =
        format!("values.x = 'a/x'; on = 'x'; then = [{{ publish = 'x/{{x}}', payload = '{payload}', safe = true }}]");
    let mut site = Site::with(&rule);
    for number in 0..250 {
        site.read("a/x", &[(0, number)]);
    }
    assert_eq!((site.firings.len(), site.desired.len()), (250, 246));
    let first = site.firings[0].effects[0].clone();
    site.finish_command(1, "rule", first, CONFIRMED);
    site.faults.clear();
    site.read("a/x", &[(1, 999)]);
    assert!(site.faults.is_empty() && site.desired.contains_key("x/999"));
}

#[test]
fn a_safe_command_that_fails_is_repeated_although_a_report_seemed_to_confirm_it() {
    let mut site = heating("");
    site.read("room/t", &[(1, 22)]);
    site.read("plug/POWER", &[(1, false), (1, true)]);
    site.finish(2, "rule", "plug", false, unconfirmed());
    site.expect(3, &["1 plug off", "2 plug failed", "2 plug off"]);
}

#[test]
fn a_device_that_never_takes_an_enforced_value_gets_an_alarm_however_rarely_it_reports() {
    let mut site = heating(", enforce = true");
    for minute in [2, 4, 6] {
        site.read("plug/POWER", &[(minute, false)]);
        site.finish(minute, "rule", "plug", true, CONFIRMED);
    }
    site.expect(99, &["2 plug on", "4 plug on", "6 plug failed", "6 plug on"]);
}

#[test]
fn an_edit_of_a_lease_reaches_the_device_at_once() {
    for option in [", lease = '1h'", ""] {
        let mut site = heating(", lease = '10m'");
        site.put(1, "rule", &fields(&heater_rule(option)));
        site.expect(2, &["1 plug on"]);
    }
}

#[test]
fn the_expiry_of_a_removed_lease_does_not_end_a_safe_state() {
    for (restart, off, expected) in [
        (None, 10, &["1 plug on", "10 plug on"][..]),
        (Some((2, 60)), 61, &["1 plug on", "61 plug on"][..]),
        // After the lease, only a person can have switched off.
        (None, 13, &["1 plug on"][..]),
        (Some((13, 60)), 61, &["1 plug on"][..]),
    ] {
        let mut site = heating(", lease = '10m'");
        site.put(1, "rule", &fields(&heater_rule(", safe = true")));
        site.finish(1, "rule", "plug", true, CONFIRMED);
        if let Some((stop, start)) = restart {
            site.process(&[], ms(stop));
            site.restart(start);
        }
        site.read("plug/POWER", &[(off, false)]);
        site.expect(DAY, expected);
    }
}

#[test]
fn the_last_off_of_a_deleted_rule_outlasts_a_refusal_but_not_its_device() {
    let failure =
        CommandFailure { reason: "no".to_owned(), is_repeatable: true, was_received: false, needs_read_back: false };
    for (result, expected) in [
        (CommandResult::Refused(failure.clone()), &["1 plug off", "2 plug failed", "2 plug off"][..]),
        (CommandResult::NoDevice(failure), &["1 plug off"][..]),
    ] {
        let mut site = heating("");
        site.delete(1, "rule");
        site.finish(2, "rule", "plug", false, result);
        site.expect(3, expected);
    }
}

#[test]
fn a_frost_guard_whose_heater_is_offline_has_a_problem() {
    let mut site = heating(", safe = true");
    site.read("plug/online", &[(1, false)]);
    assert!(site.status(1, "rule")["problem"].as_str().unwrap().contains("the device is offline"));
    site.read("plug/online", &[(2, true)]);
    assert!(site.status(2, "rule")["problem"].is_null());
}
