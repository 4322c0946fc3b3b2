//! The values of the electricity meter itself. Power is in W, like that of inverters, so that rules can add them.

use crate::telegram::{Quantity, Telegram, parse_scaled};

const W: Option<&str> = Some("W");
const KWH: Option<&str> = Some("kWh");

/// The name, the OBIS code and the unit of the values that are copied from one line.
const DIRECT: [(&str, &str, Option<&str>); 17] = [
    ("power_import", "1-0:1.7.0", W),
    ("power_export", "1-0:2.7.0", W),
    ("energy_import_t1", "1-0:1.8.1", KWH),
    ("energy_import_t2", "1-0:1.8.2", KWH),
    ("energy_export_t1", "1-0:2.8.1", KWH),
    ("energy_export_t2", "1-0:2.8.2", KWH),
    ("tariff", "0-0:96.14.0", None),
    ("voltage_l1", "1-0:32.7.0", Some("V")),
    ("voltage_l2", "1-0:52.7.0", Some("V")),
    ("voltage_l3", "1-0:72.7.0", Some("V")),
    ("current_l1", "1-0:31.7.0", Some("A")),
    ("current_l2", "1-0:51.7.0", Some("A")),
    ("current_l3", "1-0:71.7.0", Some("A")),
    ("demand", "1-0:1.4.0", W),
    ("demand_peak", "1-0:1.6.0", W),
    ("power_failures", "0-0:96.7.21", None),
    ("long_power_failures", "0-0:96.7.9", None),
];

/// The name of a net power, and the codes of its import and its export.
const NET_POWERS: [(&str, &str, &str); 4] = [
    ("power", "1-0:1.7.0", "1-0:2.7.0"),
    ("power_l1", "1-0:21.7.0", "1-0:22.7.0"),
    ("power_l2", "1-0:41.7.0", "1-0:42.7.0"),
    ("power_l3", "1-0:61.7.0", "1-0:62.7.0"),
];

/// The name of a total, its code, and the codes of the two tariffs, for meters that send only those.
const TOTALS: [(&str, &str, &str, &str); 2] = [
    ("energy_import", "1-0:1.8.0", "1-0:1.8.1", "1-0:1.8.2"),
    ("energy_export", "1-0:2.8.0", "1-0:2.8.1", "1-0:2.8.2"),
];

/// Whether a value of the electricity meter only rises.
pub(crate) fn is_counter(name: &str) -> bool {
    name.starts_with("energy_") || name.ends_with("power_failures")
}

/// The values of a telegram. One that lacks an operand is in neither list.
#[derive(Default)]
pub(crate) struct ElectricityValues {
    pub(crate) quantities: Vec<Quantity>,
    /// The names of those that depend on an unreadable line.
    pub(crate) unavailable: Vec<String>,
}

/// Adds the codes of unreadable lines to `unreadable`.
pub(crate) fn read(telegram: &Telegram, unreadable: &mut Vec<String>) -> ElectricityValues {
    let number = |code: &str, unit| parse_thousandths(telegram.value(code)?, unit);
    let mut values = ElectricityValues::default();
    let mut add = |name: &str, unit, codes: &[&str], result: Option<i64>| {
        let is_unreadable = |code: &&&str| telegram.value(code).is_some() && number(code, unit).is_none();
        let bad_codes: Vec<_> = codes.iter().filter(is_unreadable).map(ToString::to_string).collect();
        match result {
            Some(thousandths) => values.quantities.push(Quantity { name: name.to_owned(), thousandths, unit }),
            None if !bad_codes.is_empty() => values.unavailable.push(name.to_owned()),
            None => {}
        }
        unreadable.extend(bad_codes);
    };
    for (name, code, unit) in DIRECT {
        add(name, unit, &[code], number(code, unit));
    }
    for (name, import, export) in NET_POWERS {
        let operands = number(import, W).zip(number(export, W));
        add(name, W, &[import, export], operands.map(|(import, export)| import - export));
    }
    for (name, total, first, second) in TOTALS {
        let sum = number(total, KWH).or_else(|| Some(number(first, KWH)? + number(second, KWH)?));
        add(name, KWH, &[total, first, second], sum);
    }
    values
}

/// Converts a field such as `01.193*kW` to thousandths of `unit`.
fn parse_thousandths(field: &str, unit: Option<&str>) -> Option<i64> {
    let (number, written_unit) = field.split_once('*').unwrap_or((field, ""));
    match (written_unit, unit.unwrap_or_default()) {
        ("kW", "W") | ("kV", "V") | ("kA", "A") => parse_scaled(number, 6),
        ("Wh", "kWh") => parse_scaled(number, 0),
        (written, expected) if written == expected => parse_scaled(number, 3),
        _ => None,
    }
}
