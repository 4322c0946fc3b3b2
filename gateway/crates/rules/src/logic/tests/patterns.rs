//! The patterns of the guide.

use serde_json::json;
use tidegate_core::reported::OwnedReading;
use tidegate_plugin::DeviceValue;

use super::site::{DAY, Site, report};
use crate::logic::{Event, Freshness, alarm_owner};
use crate::spec::tests::fields;

#[test]
fn a_threshold_acts_only_on_transitions_and_separately_for_each_device() {
    let mut site = Site::from_guide(&["battery"]);
    site.read("a/battery", &[(0, 10), (1, 9), (2, 20)]);
    site.read("b/battery", &[(3, 20), (4, 90)]);
    site.read("a/battery", &[(5, 31), (6, 20)]);
    site.expect(9, &["0 MINOR Battery at 10 %", "5 clear rule:battery:a"]);
    assert_eq!(site.writes, 2);
    assert_eq!(alarm_owner("rule:battery:id:7"), Some(("battery", "id:7")));
}

#[test]
fn a_duration_ends_without_a_message_and_false_resets_it() {
    let mut site = Site::from_guide(&["ventilate"]);
    site.read("inside/temperature", &[(0, 31), (1, 29), (2, 31), (3, 32)]);
    assert_eq!(site.status(3, "ventilate")["nextTimer"], json!({"time": "2027-01-03T23:04:00.000Z", "reason": "for"}));
    site.expect(9, &["4 fan on", "4 MAJOR Too hot: 32 °C"]);
    site.read("inside/temperature", &[(10, 28), (11, 26)]);
    site.expect(20, &["11 clear rule:ventilate", "11 fan off"]);
}

#[test]
fn repetitions_must_be_in_a_row() {
    let mut site = Site::from_guide(&["dry"]);
    site.read("bed/moisture", &[(0, 9), (1, 9), (2, 50), (3, 9), (4, 9), (5, 9), (6, 9)]);
    site.expect(9, &["5 The bed is dry"]);
}

#[test]
fn silence_is_raised_once_and_only_a_live_reading_ends_it() {
    let mut site = Site::from_guide(&["quiet"]);
    site.read("a/temperature", &[(0, 20), (50, 20)]);
    assert_eq!(site.writes, 0);
    site.deliver(100, report(100, "a/temperature", 21, Freshness::Retained));
    site.deliver(200, report(200, "a/temperature", 22, Freshness::Retained));
    site.read("a/temperature", &[(300, 20)]);
    site.expect(310, &["110 MAJOR No reading for an hour", "300 clear rule:quiet:a"]);
}

#[test]
fn a_schedule_keeps_to_its_days() {
    let mut site = Site::from_guide(&["morning"]);
    site.restart(4 * DAY);
    site.expect(8 * DAY, &["6180 lights on", "6180 house/mode day", "10500 lights on", "10500 house/mode day"]);
}

#[test]
fn a_schedule_runs_once_on_both_daylight_saving_days() {
    let mut site = Site::with("at = '02:30'; then = [{ set = 'a/b', to = true }]");
    // 28 March at 03:00 and 31 October at 02:30, both in summer time.
    for (day, minute) in [(83, 120), (300, 90)] {
        site.restart(day * DAY);
        site.expect((day + 1) * DAY, &[&format!("{} a on", day * DAY + minute)]);
    }
}

#[test]
fn the_sun_is_followed_within_its_bounds() {
    let mut site = Site::from_guide(&["evening"]);
    site.expect(DAY, &["1020 porch on"]);
    // On 20 March, the sun sets at about 18:19.
    site.restart(75 * DAY);
    site.expect(75 * DAY + 17 * 60 + 44, &[]);
    site.read("other/value", &[(75 * DAY + 17 * 60 + 54, 0)]);
    assert_eq!(site.firings.len(), 1);
}

#[test]
fn an_interval_chooses_its_branch_and_waits_for_its_values() {
    let mut site = Site::with("values.x = 'a/x'; every = '10m'; when = 'x'; then = [{ alarm = 'up' }]");
    site.read("a/x", &[(15, 1), (25, 0)]);
    site.expect(50, &["20 MAJOR up", "30 clear rule:rule"]);
}

#[test]
fn a_condition_can_read_the_local_time() {
    let mut site = Site::with("when = 'hour > 21.99'; then = [{ set = 'a/b', to = 1 }]; else = [{ event = 'day' }]");
    site.expect(DAY, &["1320 a 1", "1440 day"]);
}

#[test]
fn an_off_delay_counts_from_the_last_trigger() {
    let mut site = Site::from_guide(&["hall"]);
    site.read("hall/occupancy", &[(0, true), (3, true), (4, false)]);
    site.expect(20, &["0 lamp on", "3 lamp on", "8 lamp off"]);
}

#[test]
fn clearing_cancels_delayed_actions_but_not_the_off_of_a_pulse() {
    let mut site = Site::with(
        "values.x = 'a/x'; when = 'x'
         then = [{ set = 'valve/v', to = 'open' }, { set = 'valve/v', to = 'shut', after = '5m' },
                 { set = 'siren/v', to = true, after = '3m' }]",
    );
    site.read("a/x", &[(0, true), (1, false)]);
    site.expect(20, &["0 valve open", "5 valve shut"]);
}

#[test]
fn a_stale_value_is_unknown_and_named() {
    let mut site = Site::from_guide(&["difference"]);
    site.put(0, "chained", &fields("values.d = 'greenhouse/difference'; when = 'd > 5'; then = [{ event = 'warm' }]"));
    site.read("inside/temperature", &[(0, 21.3)]);
    assert_eq!(site.status(0, "difference")["instances"][0]["missing"], json!(["outside/temperature"]));
    site.read("outside/temperature", &[(1, 17), (30, 16)]);
    site.set_stale(31, "inside/temperature", Some(30));
    site.read("outside/temperature", &[(31, 15)]);
    site.expect(31, &["1 difference=4.3", "30 difference=5.3", "30 warm"]);
    assert_eq!(site.status(31, "difference")["instances"][0]["tooOld"], json!(["inside/temperature"]));
}

#[test]
fn instances_share_named_values_and_a_message_changes_its_values_together() {
    let mut site = Site::with("values = { a = '*/a', b = 'id:7/b' }; when = 'a > b'; then = [{ event = '{device}' }]");
    for (minute, a, b) in [(0, 1, 2.0), (1, 3, 4.0)] {
        let mut message = report(minute, "hub/a", a, Freshness::Live);
        message.readings.push(OwnedReading::new("b".into(), DeviceValue::Number(b)));
        message.other_addresses.push("id:7".into());
        site.deliver(minute, message);
    }
    site.read("new/a", &[(2, 5)]);
    site.read("id:7/b", &[(3, 0)]);
    site.expect(3, &["2 new", "3 hub"]);
}

#[test]
fn a_rate_needs_two_readings_in_order_within_its_window() {
    let mut site = Site::from_guide(&["window"]);
    site.read("inside/temperature", &[(0, 30.0), (20, 21.0), (25, 20.5)]);
    site.deliver(25, report(24, "inside/temperature", 0, Freshness::Live));
    assert_eq!(site.status(25, "window")["instances"][0]["values"]["change"], -1);
    site.read("inside/temperature", &[(30, 18), (35, 18), (40, 18)]);
    site.expect(60, &["30 MAJOR A window seems to be open", "40 clear rule:window"]);
}

#[test]
fn consumption_survives_noise_resets_and_restarts_and_ends_at_local_midnight() {
    let mut site = Site::from_guide(&["energy"]);
    site.read("meter/energy", &[(0, 100), (1, 103), (2, 102)]);
    site.restart(3);
    site.read("meter/energy", &[(3, 104), (DAY - 1, 2), (DAY, 3), (3 * DAY, 50)]);
    let totals = ["0 today=0", "1 today=3", "2 today=2", "3 today=4", "1439 today=4", "1440 today=1", "4320 today=0"];
    site.expect(3 * DAY, &totals);
}

#[test]
fn consumption_skips_readings_of_zero() {
    let mut site = Site::from_guide(&["energy"]);
    site.read("meter/energy", &[(0, 100), (1, 0), (2, 102), (3 * DAY, 0), (3 * DAY + 1, 150)]);
    site.expect(3 * DAY + 1, &["0 today=0", "1 today=0", "2 today=2", "4320 today=0", "4321 today=0"]);
}

#[test]
fn power_is_not_integrated_across_midnight() {
    let mut site = Site::with("values.e = { value = 'a/w', integrate = 'day' }; on = 'e'; then = [{ event = '{e}' }]");
    site.read("a/w", &[(0, 600), (10, 60), (DAY - 5, 120), (DAY + 5, 0)]);
    site.expect(2 * DAY, &["0 0", "10 100", "1435 1525", "1445 10"]);
}

#[test]
fn an_alarm_escalates_until_it_is_acknowledged_and_the_cooldown_spares_the_clearing() {
    let mut site = Site::from_guide(&["freezer"]);
    site.read("freezer/temperature", &[(0, -5)]);
    site.expect(29, &["0 MAJOR Freezer at -5 °C", "20 MAJOR Freezer at -5 °C"]);
    site.expect(40, &["30 CRITICAL Freezer still warm", "40 CRITICAL Freezer at -5 °C"]);
    site.read("freezer/temperature", &[(41, -20), (42, -6)]);
    site.send(65, Event::Acknowledged { rule: "freezer".into(), instance: "".into() });
    assert!(site.status(65, "freezer")["nextTimer"].is_null(), "nothing is left to repeat");
    site.expect(DAY, &["41 clear rule:freezer", "60 MAJOR Freezer at -6 °C"]);
}

#[test]
fn a_cooldown_skips_arrivals() {
    let mut site = Site::with("values.x = 'a/x'; on = 'x'; cooldown = '5m'; then = [{ event = '{x}' }]");
    site.read("a/x", &[(0, "a"), (4, "b"), (5, "c")]);
    site.expect(20, &["0 a", "5 c"]);
}

#[test]
fn two_point_control_postpones_changes_and_is_safe_without_its_sensor() {
    let mut site = Site::from_guide(&["heat"]);
    site.read("inside/temperature", &[(0, 18), (1, 22), (6, 18)]);
    site.expect(99, &["0 heater on", "5 heater off", "15 heater on", "36 heater off"]);
    Site::from_guide(&["heat"]).expect(99, &["30 heater off"]);
}

#[test]
fn a_manual_change_suspends_the_rule_but_a_confirmation_does_not() {
    let mut site = Site::from_guide(&["humid"]);
    site.read("extractor/POWER", &[(0, 0)]);
    site.read("bath/humidity", &[(1, 80), (1, 60), (1, 80)]);
    site.read("extractor/POWER", &[(1, 0), (1, 1), (1, 0), (1, 1)]);
    site.expect(2, &["1 extractor on", "1 extractor off", "1 extractor on"]);
    assert_eq!(site.status(2, "humid")["state"], "active");
    site.read("extractor/POWER", &[(10, 0)]);
    site.read("bath/humidity", &[(11, 60), (12, 80)]);
    site.restart(20);
    assert_eq!(site.status(20, "humid")["state"], "overridden");
    site.expect(99, &["70 extractor on"]);
}

#[test]
fn a_placeholder_can_round() {
    let mut site = Site::from_guide(&["republish"]);
    site.read("a/temperature", &[(0, 21.46)]);
    site.expect(0, &[r#"0 clean/a {"temperature":21.5}"#]);
}
