//! Equipment that was switched off for a change of the set-up runs again, but no sooner than its minimum time allows.

use std::sync::Arc;

use super::faults::{CONFIRMED, unconfirmed};
use super::site::{DAY, Site, ms};
use crate::logic::{Doubt, Event};
use crate::spec::ValueRef;
use crate::spec::tests::fields;

const ON: &str = "[{ set = 'plug/POWER', to = true }]";
const OFF: &str = "[{ set = 'plug/POWER', to = false }]";

fn thermostat(more: &str) -> String {
    format!("values.t = 'room/t'; when = 't < 19'; then = {ON}; else = {OFF}; {more}")
}

fn heating(more: &str) -> Site {
    let mut site = Site::with(&thermostat(more));
    site.read("room/t", &[(0, 18)]);
    site.finish(0, "rule", "plug", true, CONFIRMED);
    site.expect(0, &["0 plug on"]);
    site
}

/// A change is refused, or has kept the route.
fn interrupt(site: &mut Site, minute: i64) {
    site.send(minute, Event::TargetsClosing(Arc::new([ValueRef::new("plug", "POWER")].into())));
    site.finish(minute, "rule", "plug", false, CONFIRMED);
    site.send(minute, Event::TargetsReopened);
}

#[test]
fn a_target_is_restored_without_a_reading_since_a_restart_or_an_edit() {
    let mut site = heating("");
    site.restart(1);
    interrupt(&mut site, 2);
    site.expect(2, &["2 plug off", "2 plug on"]);

    let with_fan = thermostat("").replace(ON, "[{ set = 'plug/POWER', to = true }, { set = 'fan/POWER', to = true }]");
    site.put(3, "rule", &fields(&with_fan));
    interrupt(&mut site, 4);
    site.read("room/t", &[(5, 18)]);
    site.expect(5, &["4 plug off", "4 plug on", "5 fan on"]);
}

#[test]
fn a_slow_rule_restores_its_target_from_its_queue_and_after_its_waiting_readings() {
    let mut site = heating("");
    site.restart(1);
    site.evaluator.slow_rules = vec!["rule"];
    let calls = site.evaluator.calls;
    interrupt(&mut site, 2);
    site.expect(2, &["2 plug off"]);
    assert_eq!(site.evaluator.calls, calls);
    site.finish_slow_calls(ms(2), usize::MAX);
    site.expect(2, &["2 plug on"]);

    site.finish(2, "rule", "plug", true, CONFIRMED);
    site.read("room/t", &[(3, 22)]);
    interrupt(&mut site, 3);
    site.finish_slow_calls(ms(3), usize::MAX);
    site.expect(3, &["3 plug off", "3 plug off"]);
}

#[test]
fn a_target_that_may_have_been_off_waits_for_a_reading() {
    let mut site = heating("");
    site.start(1, Doubt::AnyValue);
    interrupt(&mut site, 2);
    site.read("room/t", &[(5, 18)]);
    site.expect(5, &["2 plug off", "5 plug on"]);
}

#[test]
fn restoring_waits_for_min_off_also_across_readings_changes_and_a_restart() {
    let mut site = heating("minOff = '10m'; repeat = '4m'");
    interrupt(&mut site, 1);
    site.read("room/t", &[(2, 18)]);
    interrupt(&mut site, 3);
    site.restart(6);
    site.expect(11, &["1 plug off", "11 plug on"]);
}

#[test]
fn equipment_that_runs_in_else_waits_for_min_on() {
    let mut site =
        Site::with(&format!("values.t = 'room/t'; when = 't > 22'; then = {OFF}; else = {ON}; minOn = '5m'"));
    site.read("room/t", &[(0, 25), (5, 18)]);
    interrupt(&mut site, 6);
    site.expect(20, &["0 plug off", "5 plug on", "6 plug off", "11 plug on"]);
}

#[test]
fn nothing_is_restored_once_the_reason_has_gone() {
    let mut cleared = heating("minOff = '10m'");
    interrupt(&mut cleared, 1);
    cleared.read("room/t", &[(2, 22), (20, 18)]);
    cleared.expect(DAY, &["1 plug off", "2 plug off", "20 plug on"]);

    let mut clearing = heating("minOff = '10m'; minOn = '30m'");
    interrupt(&mut clearing, 1);
    clearing.read("room/t", &[(2, 22)]);
    clearing.expect(DAY, &["1 plug off", "30 plug off"]);

    let mut cut_out = heating("minOff = '10m'");
    cut_out.put(0, "cutout", &fields(&format!("values.x = 'a/x'; when = 'x'; then = {OFF}")));
    interrupt(&mut cut_out, 1);
    cut_out.read("a/x", &[(2, true)]);
    cut_out.expect(DAY, &["1 plug off", "2 plug off"]);
}

#[test]
fn a_stale_value_keeps_the_target_off_until_the_next_reading() {
    let mut site = heating("minOff = '10m'");
    interrupt(&mut site, 1);
    site.set_stale(2, "room/t", Some(2));
    site.expect(19, &["1 plug off"]);
    site.set_stale(20, "room/t", None);
    site.read("room/t", &[(20, 18)]);
    site.expect(20, &["20 plug on"]);
}

#[test]
fn a_late_report_of_the_interruption_is_no_manual_change() {
    let mut site = heating("");
    site.read("plug/POWER", &[(0, true)]);
    interrupt(&mut site, 1);
    site.finish(2, "rule", "plug", true, unconfirmed());
    site.read("plug/POWER", &[(3, false)]);
    site.expect(3, &["1 plug off", "1 plug on", "2 plug failed", "3 plug on"]);
}
