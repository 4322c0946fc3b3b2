//! Readings and commands in other units than the rule's.

use serde_json::json;
use tidegate_plugin::DeviceValue;

use super::site::{Site, report};
use crate::logic::{CommandResult, Event, FinishedCommand, Freshness, InstanceKey, TargetTraits};
use crate::spec::RuleSpec;
use crate::spec::tests::{fields, parse};

const HEATER: &str = "values.t = 'hall/t'; when = 't < 60'; until = 't > 65'
    then = [{ set = 'heater/POWER', to = true }, { event = 'at {t}' }]; else = [{ set = 'heater/POWER', to = false }]";
const HOT: &str = "values.t = '*/t'; when = 't > 30'; then = [{ event = '{device} {t}' }]";

impl Site {
    fn read_in(&mut self, minute: i64, address: &str, number: f64, unit: &str) {
        self.deliver(minute, report(minute, address, number, Freshness::Live).with_unit(Some(unit)));
    }
}

#[test]
fn readings_are_compared_and_printed_in_the_unit_of_the_rule() {
    let mut site = Site::with(&format!("{HEATER}; units.'hall/t' = '°F'"));
    site.read_in(1, "hall/t", 20.0, "°C");
    site.read_in(2, "hall/t", 15.0, "°C");
    site.read_in(3, "hall/t", 64.0, "°F");
    site.read_in(4, "hall/t", 293.15, "K");
    site.expect(4, &["2 heater on", "2 at 59", "4 heater off"]);
}

#[test]
fn rates_totals_and_stored_values_use_the_converted_readings() {
    let mut site = Site::with(
        "values.used = { value = 'meter/e', increase = 'day' }; units.'meter/e' = 'kWh'
         then = [{ store = 'meter/today', compute = 'used', unit = 'kWh' }]",
    );
    let reader =
        "values.e = 'meter/today'; units.'meter/today' = 'Wh'; when = 'e > 700'; then = [{ event = '{e} Wh' }]";
    site.put(0, "reader", &fields(reader));
    let rate = "values.r = { value = 'meter/e', rate = '2m' }; units.'meter/e' = 'kWh'; when = 'r > 0.6'";
    site.put(0, "rate", &fields(&format!("{rate}; then = [{{ event = 'rate {{r}}' }}]")));
    site.read_in(1, "meter/e", 100_000.0, "Wh");
    site.read_in(2, "meter/e", 100.25, "kWh");
    site.read_in(3, "meter/e", 100_750.0, "Wh");
    site.expect(3, &["1 today=0", "2 today=0.25", "3 rate 0.75", "3 today=0.75", "3 750 Wh"]);
}

#[test]
fn devices_with_different_units_share_one_threshold_unless_the_rule_takes_them_as_reported() {
    for (units, expected) in [("'*/t' = '°C'", ["3 oven 35"]), ("'*' = 'reported'", ["2 office 68"])] {
        let mut site = Site::with(&format!("{HOT}; units.{units}"));
        site.read_in(1, "hall/t", 20.0, "°C");
        site.read_in(2, "office/t", 68.0, "°F");
        if !units.contains("reported") {
            site.read_in(3, "oven/t", 95.0, "°F");
        }
        site.expect(3, &expected);
    }
}

#[test]
fn an_open_unit_is_that_of_the_first_reading_through_edits_and_restarts() {
    let mut site = Site::with(HOT);
    site.read_in(1, "hall/t", 20.0, "°C");
    site.read_in(2, "hall/t", 68.0, "°F");
    site.read_in(2, "office/t", 70.0, "°F");
    site.put(3, "rule", &fields(&format!("{HOT}; cooldown = '1s'")));
    let writes = site.writes;
    site.read_in(4, "hall/t", 69.0, "°F");
    assert_eq!(site.writes, writes);
    // A start parses the definition again, so only the stored state knows the unit.
    site.define("rule", &fields(&format!("{HOT}; cooldown = '1s'")));
    site.restart(5);
    site.read_in(6, "office/t", 80.0, "°F");
    site.read_in(7, "office/t", 95.0, "°F");
    site.expect(7, &["7 office 35"]);
}

#[test]
fn a_number_that_cannot_be_converted_is_not_compared_and_is_a_problem() {
    let mut site = Site::with(&format!("{HEATER}; units.'hall/t' = '°F'"));
    site.read_in(1, "hall/t", 20.0, "°C");
    site.read_in(2, "hall/t", 40.0, "%");
    site.expect(2, &[]);
    let problem = "hall/t is in %, which cannot be converted to the rule's °F; check the device, or the rule's `units`";
    assert_eq!(site.status(2, "rule")["problem"], problem);
    site.restart(3);
    assert_eq!(site.status(3, "rule")["problem"], problem);
    site.read_in(4, "hall/t", 10.0, "°C");
    site.expect(4, &["4 heater on", "4 at 50"]);
    assert_eq!(site.status(4, "rule")["problem"], json!(null));
}

#[test]
fn a_reading_in_any_unit_ends_a_silence() {
    let mut site = Site::with("values.b = '*/battery'; silent = '10m'; then = [{ event = '{device} is silent' }]");
    site.read_in(0, "door/battery", 80.0, "%");
    site.read_in(1, "gate/battery", 3.1, "V");
    site.read_in(8, "door/battery", 2.9, "V");
    site.expect(12, &["11 gate is silent"]);
}

#[test]
fn a_setpoint_is_enforced_in_the_unit_of_the_rule() {
    let mut site = Site::with(
        "values.home = 'hall/home'; when = 'home'; units.'valve/target' = '°F'
         then = [{ set = 'valve/target', to = 70, enforce = true }]",
    );
    site.read("hall/home", &[(1, true)]);
    let command = site.firings[0].effects[0].clone();
    assert_eq!((command.value(), command.unit()), (Some(DeviceValue::Number(70.0)), Some("°F")));
    let finished = FinishedCommand {
        owner: InstanceKey { rule: "rule".into(), instance: "".into() },
        command,
        result: CommandResult::Confirmed { is_repeatable: true },
        traits: Some(TargetTraits { step: Some(0.9), enabled_by: None }),
    };
    site.send(1, Event::CommandFinished(Box::new(finished)));
    site.read_in(2, "valve/target", 21.0, "°C");
    site.expect(5, &["1 valve 70"]);
    site.read_in(6, "valve/target", 21.5, "°C");
    site.expect(6, &["6 valve 70"]);
}

#[test]
fn a_definition_keeps_the_stored_units_that_it_omits() {
    let base = "values.a = 'hall/t'; values.b = 'yard/t'; when = 'a > b'; then = [{ event = 'x' }]";
    let keep = |stored: &str, written: &str| {
        let spec = |text: &str| serde_json::from_value::<RuleSpec>(fields(text)).unwrap();
        let mut completed = spec(written);
        let new = completed.keep_units(&parse("rule", &fields(written)).unwrap(), Some(&spec(stored)));
        new.map(|new| json!([completed.units, Vec::from_iter(new.iter().map(ToString::to_string))]))
    };
    let with = |units: &str| format!("{base}; units = {{ {units} }}");
    let moved = base.replace("yard", "roof");
    for (stored, written, expected) in [
        (with("'hall/t' = '°F'"), base.to_owned(), json!([{"hall/t": "°F"}, []])),
        (with("'hall/t' = '°F', 'yard/t' = 'K'"), moved.clone(), json!([{"hall/t": "°F"}, ["roof/t"]])),
        (with("'yard/t' = 'K'"), format!("{moved}; units.'yard/t' = 'K'"), json!([{}, ["roof/t"]])),
        (with("'*' = 'reported'"), moved, json!([{"*": "reported"}, []])),
        (with("'*' = 'reported'"), with("'hall/t' = 'K'"), json!([{"*": "reported", "hall/t": "K"}, []])),
        (with("'*' = 'reported'"), with("'hall/t' = 'K', 'yard/t' = 'K'"), json!([{"hall/t": "K", "yard/t": "K"}, []])),
        (with("'hall/t' = '°F'"), with("'*' = ''"), json!([{}, []])),
    ] {
        assert_eq!(keep(&stored, &written).unwrap(), expected, "{written}");
    }
    let error = keep(base, &with("a = '°F'")).unwrap_err().to_string();
    assert!(error.contains(r#"has 'a', which the rule neither reads nor sets; use "hall/t" or "yard/t""#), "{error}");
}
