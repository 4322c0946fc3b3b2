//! Alarms that a user clears while their condition holds.

use super::faults::failure;
use super::site::{DAY, Site};
use crate::logic::{ClearedAlarm, Event};

fn cleared_alarm(kind: &str, device: &str) -> Event {
    Event::AlarmCleared(ClearedAlarm { kind: kind.to_owned(), addresses: vec![device.into()] })
}

#[test]
fn a_cleared_alarm_returns_while_its_condition_holds() {
    let cleared_at = |device: &str| cleared_alarm("rule:freezer", device);
    let cleared = || cleared_at("freezer");
    let mut site = Site::from_guide(&["freezer"]);
    site.read("freezer/temperature", &[(0, -5), (1, -3)]);
    site.send(1, cleared());
    site.send(1, cleared());
    site.send(2, cleared_at("north:device:freezer"));
    site.expect(2, &["0 MAJOR Freezer at -5 °C", "1 MAJOR Freezer at -3 °C"]);
    site.expect(30, &["20 MAJOR Freezer at -3 °C", "30 CRITICAL Freezer still warm"]);

    // It keeps its severity, outlasts a restart, and is not acknowledged.
    site.send(31, Event::Acknowledged { rule: "freezer".into(), instance: "".into() });
    site.send(32, cleared());
    site.restart(33);
    site.expect(52, &["33 CRITICAL Freezer still warm", "52 CRITICAL Freezer at -3 °C"]);

    site.send(53, cleared());
    site.read("freezer/temperature", &[(53, -20)]);
    site.send(54, cleared());
    site.expect(DAY, &["53 clear rule:freezer"]);
}

#[test]
fn a_returning_alarm_neither_delays_nor_undoes_an_escalation() {
    // The return is due after 5 seconds. In the second case, the escalation comes before it.
    for (after, expected) in
        [("1m", &["0 MAJOR Warm", "0 MAJOR Warm", "1 CRITICAL Hot"][..]), ("3s", &["0 MAJOR Warm", "0 CRITICAL Hot"])]
    {
        let mut site = Site::with(&format!(
            "values.t = 'a/t'; when = 't > 8'; then = [{{ alarm = 'Warm' }}, {{ alarm = 'Hot', severity = 'critical', after = '{after}' }}]"
        ));
        site.read("a/t", &[(0, 15)]);
        site.send(0, cleared_alarm("rule:rule", "a"));
        site.expect(10, expected);
        site.send(10, cleared_alarm("rule:rule", "a"));
        site.expect(DAY, &["10 CRITICAL Hot"]);
    }
}

#[test]
fn the_alarm_of_a_failed_command_returns_until_the_device_obeys() {
    let cleared_at = |device: &str| cleared_alarm("rule-command:heat", device);
    let mut site = Site::from_guide(&["heat"]);
    site.read("inside/temperature", &[(0, 18)]);
    site.finish(1, "heat", "heater", true, failure(true));
    site.send(2, cleared_at("north:device:heater"));
    site.expect(3, &["0 heater on", "1 heater failed"]);
    site.send(3, cleared_at("heater"));
    site.send(3, cleared_at("heater"));
    site.expect(4, &["3 heater failed"]);
    site.send(4, cleared_at("heater"));
    site.read("heater/POWER", &[(4, 1)]);
    site.expect(9, &["4 clear rule-command:heat"]);
}
