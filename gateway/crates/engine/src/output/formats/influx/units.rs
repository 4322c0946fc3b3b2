//! Keeps each series that an output writes to InfluxDB in one unit, because line protocol has no place for units.
//!
//! A series gets its unit with its first reading: the one that the device's page shows. Later readings are converted to
//! it, whatever the sender or the page changes to. Where the receiver may expect another unit, the first reading keeps
//! its own: after a transform, and in an output with `shownUnits = false`.

use std::collections::BTreeSet;
use std::hash::Hasher as _;
use std::sync::Arc;

use parking_lot::Mutex;
use siphasher::sip::SipHasher13;
use sqlx::SqlitePool;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_base::reading::ValueName;
use tidegate_base::units::Conversion;
use tidegate_store::{Statement, StoreError, Value};

use crate::writer::Writer;

/// For each output. Further series follow the device's page.
const MAX_SERIES: usize = 100_000;
const MAX_UNIT_BYTES: usize = 64;

/// Finds what users have set about the units of a device.
pub trait UnitDirectory: Send + Sync {
    /// Returns `None` for a device without settings.
    fn of_source(&self, tenant: &Tenant, source: &str) -> Option<Arc<dyn UnitSettings>>;
}

/// What a user has set about the units of a device's values. An empty unit is unknown.
pub trait UnitSettings {
    /// The unit that a reading with the unit `declared` is in.
    fn unit_of<'a>(&'a self, name: &str, declared: &'a str) -> &'a str;

    /// The unit in which such a reading is shown.
    fn shown_unit<'a>(&'a self, name: &str, declared: &'a str) -> &'a str;
}

/// The unit of one series.
struct SeriesUnit {
    unit: Box<str>,
    /// Whether the first reading was converted to it. Otherwise the series has the device's own numbers, and `unit` is
    /// what its readings declare. It then follows a correction in the device's settings, which changes no number.
    is_converted: bool,
}

#[derive(Default)]
struct UnitIndex {
    /// By the hash of a device and a value.
    units: FastHashMap<i64, SeriesUnit>,
    unsaved: BTreeSet<i64>,
}

/// The units of one output's series, in the table `influx_unit`.
pub struct InfluxUnits {
    output_id: u64,
    index: Mutex<UnitIndex>,
}

/// The device of one message.
pub(super) struct DeviceSeries<'a> {
    pub(super) units: &'a InfluxUnits,
    pub(super) device: &'a str,
    pub(super) settings: Option<&'a dyn UnitSettings>,
    /// Whether a new series gets the unit that the page shows.
    pub(super) follows_page: &'a dyn Fn() -> bool,
}

impl InfluxUnits {
    pub(crate) fn new(output_id: u64) -> Self {
        Self { output_id, index: Mutex::default() }
    }

    pub(crate) async fn load(readers: &SqlitePool, output_id: u64) -> Result<Self, StoreError> {
        let sql = "SELECT series, unit, converted FROM influx_unit WHERE push = ?";
        let rows: Vec<(i64, String, bool)> =
            sqlx::query_as(sql).bind(output_id.cast_signed()).fetch_all(readers).await?;
        let units = rows
            .into_iter()
            .map(|(series, unit, is_converted)| (series, SeriesUnit { unit: unit.into(), is_converted }))
            .collect();
        Ok(Self { output_id, index: Mutex::new(UnitIndex { units, unsaved: BTreeSet::new() }) })
    }

    /// Stores the units of new series. Call it before their messages are acknowledged.
    pub(crate) async fn save(&self, writer: &Writer) {
        let Some((series, statement)) = self.take_unsaved() else { return };
        if writer.commit_bookkeeping(vec![statement]).await.is_err() {
            self.index.lock().unsaved.extend(series);
        }
    }

    fn take_unsaved(&self) -> Option<(BTreeSet<i64>, Statement)> {
        let mut index = self.index.lock();
        if index.unsaved.is_empty() {
            return None;
        }
        let series = std::mem::take(&mut index.unsaved);
        let to_row = |key: &i64| {
            let SeriesUnit { unit, is_converted } = &index.units[key];
            serde_json::json!([key, unit, is_converted])
        };
        let rows: serde_json::Value = series.iter().map(to_row).collect();
        let sql = "INSERT OR REPLACE INTO influx_unit(push, series, unit, converted)
                   SELECT push.id, value ->> 0, value ->> 1, value ->> 2 FROM push, json_each(?2) WHERE push.id = ?1";
        let values = vec![Value::Int(self.output_id.cast_signed()), Value::Text(rows.to_string())];
        Some((series, Statement { sql, values }))
    }
}

impl DeviceSeries<'_> {
    /// How to convert a reading to the unit of its series.
    pub(super) fn conversion(&self, name: ValueName<'_>, unit: &str) -> Conversion {
        let unit = &unit[..unit.floor_char_boundary(MAX_UNIT_BYTES)];
        let key = self.key(name);
        let mut index = self.units.index.lock();
        let known = index.units.get(&key);
        if let Some(known) = known {
            let target = if known.is_converted { &known.unit } else { self.unit_of(name, &known.unit) };
            // A series of numbers without a unit is taken to be in the first unit that appears.
            if !target.is_empty() || unit.is_empty() {
                return Conversion::between(unit, target);
            }
        }
        let is_new = known.is_none();
        let settings = self.settings.filter(|_| is_new && (self.follows_page)());
        let target = settings.map_or(unit, |settings| settings.shown_unit(&name.displayed(), unit));
        let conversion = Conversion::between(unit, target);
        if !is_new || index.units.len() < MAX_SERIES {
            let is_converted = conversion != Conversion::Identity;
            let is_assumed = !is_converted && self.unit_of(name, "") == unit;
            index.units.insert(key, SeriesUnit { unit: if is_assumed { "" } else { target }.into(), is_converted });
            index.unsaved.insert(key);
        }
        conversion
    }

    fn unit_of<'u>(&'u self, name: ValueName<'_>, declared: &'u str) -> &'u str {
        self.settings.map_or(declared, |settings| settings.unit_of(&name.displayed(), declared))
    }

    fn key(&self, name: ValueName<'_>) -> i64 {
        let mut hasher = SipHasher13::new();
        for part in [self.device, name.fragment, name.series] {
            hasher.write(part.as_bytes());
            // No text contains this byte.
            hasher.write(&[u8::MAX]);
        }
        hasher.finish().cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The assumed and the shown unit of all values.
    struct Settings(&'static str, &'static str);

    impl UnitSettings for Settings {
        fn unit_of<'a>(&'a self, _name: &str, declared: &'a str) -> &'a str {
            if declared.is_empty() { self.0 } else { declared }
        }

        fn shown_unit<'a>(&'a self, _name: &str, _declared: &'a str) -> &'a str {
            self.1
        }
    }

    /// What an output writes for readings of 2 in these units.
    fn write(follows_page: bool, readings: &[(&str, Option<Settings>)]) -> Vec<Option<f64>> {
        let units = InfluxUnits::new(1);
        let write = |(unit, settings): &(&str, Option<Settings>)| {
            let settings = settings.as_ref().map(|settings| settings as &dyn UnitSettings);
            let series = DeviceSeries { units: &units, device: "d", settings, follows_page: &|| follows_page };
            let conversion = series.conversion(ValueName { fragment: "p", series: "p" }, unit);
            (conversion != Conversion::Impossible).then(|| conversion.apply(2.0))
        };
        readings.iter().map(write).collect()
    }

    #[test]
    fn a_series_keeps_its_first_unit() {
        let readings = [("", None), ("kW", None), ("W", None), ("W", Some(Settings("W", "MW"))), ("kWh", None)];
        assert_eq!(write(true, &readings), [Some(2.0), Some(2.0), Some(0.002), Some(0.002), None]);
    }

    #[test]
    fn only_a_new_series_follows_the_page() {
        let readings = [("W", Some(Settings("W", "kW"))), ("W", Some(Settings("W", "W")))];
        assert_eq!(write(true, &readings), [Some(0.002); 2]);
        assert_eq!(write(false, &readings), [Some(2.0); 2]);
    }

    #[test]
    fn a_series_can_have_the_unit_that_its_readings_declare_by_mistake() {
        struct Corrected;

        impl UnitSettings for Corrected {
            fn unit_of<'a>(&'a self, _name: &str, _declared: &'a str) -> &'a str {
                "W"
            }

            fn shown_unit<'a>(&'a self, _name: &str, _declared: &'a str) -> &'a str {
                "kW"
            }
        }

        let units = InfluxUnits::new(1);
        let series = DeviceSeries { units: &units, device: "d", settings: Some(&Corrected), follows_page: &|| true };
        let write = || series.conversion(ValueName { fragment: "p", series: "p" }, "W").apply(2.0);
        assert_eq!([write(), write()], [0.002; 2]);
    }

    #[test]
    fn declaring_and_correcting_a_unit_changes_no_number() {
        let readings = [
            ("", None),
            ("°C", Some(Settings("°C", "°C"))),
            ("°C", Some(Settings("°C", "°F"))),
            ("°F", Some(Settings("°F", "°F"))),
            ("%", Some(Settings("%", "%"))),
        ];
        assert_eq!(write(true, &readings), [Some(2.0); 5]);
        assert_eq!(write(true, &readings[1..]), [Some(2.0); 4]);
    }
}
