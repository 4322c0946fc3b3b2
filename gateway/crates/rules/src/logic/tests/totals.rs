//! `increase` and `integrate`.

use serde_json::json;
use tidegate_core::reported::OwnedReading;

use super::site::{DAY, Site, ms, report};
use crate::logic::{Event, Freshness, HardwareChange, HardwareSwap, Report};

const INTEGRAL: &str = "values.e = { value = 'a/w', integrate = 'day' }; on = 'e'; then = [{ event = '{e}' }]";

fn read_in(site: &mut Site, minute: i64, address: &str, number: f64, unit: &str) {
    let mut report = report(minute, address, number, Freshness::Live);
    report.readings[0].unit = Some(unit.into());
    site.deliver(minute, report);
}

fn notices(site: &Site, minute: i64) -> String {
    site.status(minute, "energy")["instances"][0]["notices"].to_string()
}

#[test]
fn a_rule_does_not_act_on_a_spike_and_says_that_it_waits() {
    let mut site = Site::from_guide(&["energy"]);
    let alarm = json!({"values": {"used": {"value": "meter/energy", "increase": "day"}}, "when": "used > 10",
        "then": [{"event": "too much"}]});
    site.put(0, "alarm", &alarm);
    site.read("meter/energy", &[(0, 2400.0), (1, 2400.5), (2, 4200.5)]);
    assert!(notices(&site, 2).contains("meter/energy: the jump from 2400.5 to 4200.5 is not counted"));
    site.restart(3);
    site.read("meter/energy", &[(3, 2401.0), (4, 7.0), (5, 2401.5)]);
    site.expect(5, &["0 today=0", "1 today=0.5", "2 today=0.5", "3 today=1", "4 today=1", "5 today=1.5"]);
    assert_eq!(notices(&site, 5), "null");
    site.read("meter/energy", &[(6, 2500.0), (7, 2500.0)]);
    site.restart(8);
    site.read("meter/energy", &[(8, 2402.0), (9, 2500.0), (10, 2500.0), (11, 2500.0)]);
    let waiting = ["6 today=1.5", "7 today=1.5", "8 today=2", "9 today=2", "10 today=2"];
    site.expect(11, &[&waiting[..], &["11 too much", "11 today=100"]].concat());
}

#[test]
fn a_jump_that_is_confirmed_after_midnight_is_not_added_to_the_new_day() {
    let mut site = Site::from_guide(&["energy"]);
    site.read("meter/energy", &[(DAY - 3, 500), (DAY - 2, 501), (DAY - 1, 900), (DAY + 1, 901)]);
    site.restart(DAY + 2);
    site.read("meter/energy", &[(DAY + 2, 902)]);
    assert_eq!(site.status(DAY + 2, "energy")["instances"][0]["values"]["used"], 2);
}

#[test]
fn a_replaced_meter_starts_a_new_baseline() {
    for baseline in [9000, 470, 0] {
        let mut site = Site::from_guide(&["energy"]);
        site.read("meter/energy", &[(0, 500), (1, 502), (2, 504)]);
        let swap = HardwareSwap { kept: &["meter".into()], new: &["spare".into()], retired: "id:2" };
        site.engine.replace_hardware(&swap, ms(3));
        site.process(&[], ms(3));
        site.restart(4);
        site.read("meter/energy", &[(5, baseline), (6, baseline + 2), (7, baseline + 4), (8, baseline + 5)]);
        assert_eq!(site.status(8, "energy")["instances"][0]["values"]["used"], 9, "{baseline}");
    }
}

#[test]
fn a_replacement_that_is_known_before_the_last_old_readings_starts_its_baseline_on_time() {
    let mut site = Site::from_guide(&["energy"]);
    site.read("meter/energy", &[(0, 500)]);
    site.engine.expect_new_hardware(&HardwareChange { addresses: vec!["meter".into()], time_ms: ms(2) + 1 });
    site.read("meter/energy", &[(1, 502), (2, 504), (5, 9000), (6, 9002), (7, 9004), (8, 9005)]);
    assert_eq!(site.status(8, "energy")["instances"][0]["values"]["used"], 9);
}

#[test]
fn a_jump_with_the_first_unit_is_not_counted() {
    for (first, used, has_notice) in [(4000.0, 3, true), (4.0, 4, false)] {
        let mut site = Site::from_guide(&["energy"]);
        site.read("meter/energy", &[(0, 1), (1, 2), (2, 3)]);
        site.restart(3);
        read_in(&mut site, 3, "meter/energy", first, "kWh");
        read_in(&mut site, 4, "meter/energy", first + 1.0, "kWh");
        assert_eq!(site.status(4, "energy")["instances"][0]["values"]["used"], used);
        assert_eq!(notices(&site, 4).contains("from 3 to 4000 is not counted"), has_notice);
    }
}

#[test]
fn a_total_of_unconverted_readings_keeps_its_unit_or_says_that_it_cannot() {
    let mut site = Site::from_guide(&[]);
    let rule = json!({"values": {"used": {"value": "*/energy", "increase": "day"}}, "units": {"*": "reported"},
        "then": [{"store": "*/today", "compute": "used"}]});
    site.put(0, "energy", &rule);
    read_in(&mut site, 0, "meter/energy", 122.0, "kWh");
    read_in(&mut site, 1, "meter/energy", 123.0, "kWh");
    site.restart(2);
    read_in(&mut site, 2, "meter/energy", 124_000.0, "Wh");
    assert!(notices(&site, 2).contains("in Wh are converted to kWh"));
    read_in(&mut site, 3, "meter/energy", 9000.0, "m³");
    read_in(&mut site, 4, "meter/energy", 9001.0, "m³");
    site.expect(4, &["0 today=0", "1 today=1", "2 today=2", "3 today=2", "4 today=3"]);
    assert!(notices(&site, 4).contains("in m³ cannot be converted to kWh"));
    assert_eq!(notices(&site, DAY), "null");
}

#[test]
fn a_counter_that_keeps_falling_is_a_problem_until_it_rises() {
    let mut site = Site::from_guide(&["energy"]);
    site.read("meter/energy", &[(0, 100), (1, 99), (2, 98), (3, 97)]);
    assert_eq!(site.status(3, "energy")["problem"], "meter/energy: it keeps falling, so it is probably not a counter");
    site.read("meter/energy", &[(4, 98)]);
    assert!(site.status(4, "energy")["problem"].is_null());
}

#[test]
fn the_totals_of_earlier_releases_go_on() {
    let mut site = Site::from_guide(&["energy"]);
    let total =
        json!({"address": {"device": "meter", "value": "energy"}, "last": 100, "sum": 5, "day_end_ms": ms(DAY)});
    site.stored.insert(("energy".into(), "".into()), json!([7, {"totals": [total]}]).to_string().into());
    site.restart(1);
    site.read("meter/energy", &[(2, 102), (3, 4000), (4, 103)]);
    site.expect(4, &["2 today=7", "3 today=7", "4 today=8"]);
}

#[test]
fn a_load_that_is_reported_only_when_it_changes_is_integrated() {
    let mut site = Site::with(INTEGRAL);
    site.read("a/w", &[(60, 0), (120, 2000)]);
    site.expect(150, &["60 0", "120 0"]);
    assert_eq!(site.status(150, "rule")["instances"][0]["values"]["e"], 1000);
    site.restart(151);
    site.read("a/w", &[(180, 0), (DAY - 60, 60), (3 * DAY + 30, 0)]);
    site.expect(4 * DAY, &["180 2000", "1380 2000", "4350 30"]);
}

#[test]
fn a_condition_on_an_integral_needs_no_further_reading() {
    let mut site =
        Site::with("values.e = { value = 'a/w', integrate = 'day' }; when = 'e > 100'; then = [{ event = 'x' }]");
    site.read("a/w", &[(0, 600)]);
    site.expect(60, &["11 x"]);
}

#[test]
fn an_integral_stops_while_its_value_is_stale_or_unavailable() {
    let mut site = Site::with(INTEGRAL);
    site.read("a/w", &[(0, 60)]);
    site.set_stale(12, "a/w", Some(10));
    site.restart(15);
    site.set_stale(100, "a/w", None);
    let empty = Report::new("a".into(), Vec::new(), ms(105), Freshness::Live);
    site.send(105, Event::Report(Report { readings: vec![OwnedReading::unavailable("w".into())], ..empty }));
    site.set_stale(112, "a/w", Some(110));
    site.set_stale(120, "a/w", None);
    site.read("a/w", &[(200, 60), (201, 0)]);
    site.expect(300, &["0 0", "200 15", "201 16"]);
}

#[test]
fn an_integral_leaves_out_downtime_and_what_is_beyond_the_maximum_age() {
    let mut site = Site::with(INTEGRAL);
    site.read("a/w", &[(0, 60)]);
    site.expect(60, &["0 0"]);
    site.restart(600);
    site.read("a/w", &[(605, 0)]);
    site.expect(605, &["605 65"]);

    let mut site = Site::with(&format!("maxAge = '20m'; {INTEGRAL}"));
    site.read("a/w", &[(0, 60), (100, 0)]);
    site.expect(100, &["0 0", "100 20"]);
}
