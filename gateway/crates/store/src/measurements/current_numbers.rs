//! The table `current_number`, and the rule that decides which of two numbers is current.

use bytes::Bytes;
use serde_json::Number;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::reading::{MAX_AHEAD_MS, MAX_BEHIND_MS, NamedValue, for_each_value};

use crate::chunk::Position;
use crate::{Statement, Value};

/// Longer units are cut off, to limit the memory of a value.
const MAX_UNIT_CHARS: usize = 100;
/// A number outlasts its history, so a device that keeps inventing names loses those that it has reported longest ago.
const MAX_ROWS_PER_DEVICE: i64 = 4000;

/// The first two terms of the condition are [`NumberSource::supersedes`]. The third is the horizon of a skipped number.
const SAVE: &str =
    "INSERT INTO current_number(device, fragment, name, json, unit, time, dated, measurement, since, doubts)
    SELECT id, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?8, ?9 FROM managed_object WHERE id = ?1
    ON CONFLICT DO UPDATE SET json = ?4, unit = ?5, time = ?6, dated = ?7, measurement = ?8, since = ?8,
      doubts = iif(?9, doubts + 1, 0)
    WHERE (?6, ?8) >= (time, measurement) OR time > ?10 AND since < ?8 OR time > ?11 AND since < ?12";
const MARK_CURRENT: &str = "UPDATE current_number SET since = max(since, ifnull((SELECT max(id) FROM measurement), 0))
    WHERE device = ? AND measurement = ?";
/// A search that has started earlier may have missed the new measurements.
const RENEW_DOUBTS: &str = "UPDATE current_number INDEXED BY current_number_doubtful SET doubts = doubts + 1
    WHERE doubts > 0 AND device IN (SELECT value FROM json_each(?))";
const TRIM: &str = "DELETE FROM current_number WHERE (device, fragment, name) IN (
    SELECT device, fragment, name FROM (
      SELECT device, fragment, name, row_number() OVER (PARTITION BY device ORDER BY time DESC, fragment, name) AS rank
      FROM current_number WHERE device IN (
        SELECT value FROM json_each(?1) WHERE (SELECT count(*) FROM current_number WHERE device = value) > ?2))
    WHERE rank > ?2)";

/// A measurement whose numbers may be current.
#[derive(Clone, Debug)]
pub struct NumberSource {
    /// The id of its device.
    pub device: u64,
    /// Its own time and id.
    pub position: Position,
    /// Its time by the gateway's clock.
    pub time_ms: i64,
    /// When the measurement has reached the gateway. After a crash, this is only an upper bound.
    pub arrival_ms: i64,
    /// See [`is_on_time`].
    pub is_on_time: bool,
    /// See [`crate::ObjectRow::body`].
    pub body: Bytes,
    /// Whether it may have been deleted.
    pub is_doubtful: bool,
}

impl NumberSource {
    /// Whether its numbers replace those of the measurement `id` from `time_ms`, which have been current since the
    /// measurement `since_id`. A time that was current but still in the future when this one arrived comes from a wrong
    /// clock, and must not freeze a value.
    #[must_use]
    pub fn supersedes(&self, time_ms: i64, id: u64, since_id: u64) -> bool {
        let is_newer = (self.time_ms, self.position.id) >= (time_ms, id);
        is_newer || (time_ms > self.horizon_ms() && since_id < self.position.id)
    }

    /// A measurement that is on time also replaces one that is only slightly ahead, as it does for rules. Its horizon
    /// does not depend on its exact arrival, which a start after a crash does not know.
    fn horizon_ms(&self) -> i64 {
        if self.is_on_time {
            self.time_ms.saturating_add(MAX_BEHIND_MS)
        } else {
            self.arrival_ms.saturating_add(MAX_AHEAD_MS)
        }
    }

    fn horizon(&self) -> Horizon {
        Horizon { time_ms: self.horizon_ms(), measurement: self.position.id }
    }

    /// Visits each number with its name and unit.
    pub fn for_each_number(&self, mut visit: impl FnMut(&NamedValue<'_>, Number, String)) {
        self.visit_values(|value| {
            if let Some((number, unit)) = number_and_unit(value) {
                visit(value, number, unit);
            }
        });
    }

    fn visit_values(&self, mut visit: impl FnMut(&NamedValue<'_>)) {
        let json = ["{", &String::from_utf8_lossy(&self.body), "}"].concat();
        // A damaged body has no further numbers.
        let _ = for_each_value(&json, |value| {
            visit(&value);
            Ok(())
        });
    }

    fn prepare_save(&self, value: &NamedValue<'_>) -> Option<PendingSave> {
        let (number, unit) = number_and_unit(value)?;
        let values = [
            Value::Int(self.device.cast_signed()),
            Value::Text(value.name.fragment.to_owned()),
            Value::Text(value.name.series.to_owned()),
            Value::Text(number.to_string()),
            Value::Text(unit),
            Value::Int(self.time_ms),
            Value::Int(self.position.time_ms),
            Value::Int(self.position.id.cast_signed()),
            Value::Int(self.is_doubtful.into()),
        ];
        let horizon = self.horizon();
        Some(PendingSave { values, own: horizon, earliest: horizon })
    }
}

/// Whether a measurement is dated within a few seconds of its arrival.
#[must_use]
pub fn is_on_time(time_ms: i64, arrival_ms: i64) -> bool {
    time_ms.abs_diff(arrival_ms) <= MAX_BEHIND_MS.unsigned_abs()
}

/// The `measurement` with this id replaces a number that is dated after `time_ms`, and was current before it arrived.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Horizon {
    time_ms: i64,
    measurement: u64,
}

/// The parameters of [`SAVE`] for one number.
struct PendingSave {
    values: [Value; 9],
    /// The horizon of the number's measurement.
    own: Horizon,
    /// The earliest horizon of this number and of the skipped numbers that it supersedes.
    earliest: Horizon,
}

impl PendingSave {
    fn into_statement(self) -> Statement {
        let horizons = [self.own.time_ms, self.earliest.time_ms, self.earliest.measurement.cast_signed()];
        Statement { sql: SAVE, values: self.values.into_iter().chain(horizons.map(Value::Int)).collect() }
    }
}

/// The form in which a number is current. An integer that fits into an `i64` keeps all its digits.
#[must_use]
pub fn number_and_unit(value: &NamedValue<'_>) -> Option<(Number, String)> {
    let number = match value.text.parse::<i64>() {
        Ok(integer) => Number::from(integer),
        Err(_) => Number::from_f64(value.number)?,
    };
    Some((number, value.unit.chars().take(MAX_UNIT_CHARS).collect()))
}

/// Returns the statements that make the numbers of forecasts or imported measurements current, where they are newer.
#[must_use]
pub fn save_statements(sources: &[NumberSource]) -> Vec<Statement> {
    let mut statements = Vec::new();
    for source in sources {
        source.visit_values(|value| statements.extend(source.prepare_save(value).map(PendingSave::into_statement)));
        let values = [source.device, source.position.id].map(|id| Value::Int(id.cast_signed())).to_vec();
        statements.push(Statement { sql: MARK_CURRENT, values });
    }
    finish_statements(sources, &mut statements);
    statements
}

/// Returns the statements for measurements that are sorted by device and id. A number is left out if the next one with
/// its name is newer. That saves most statements for equipment that reports only its changes, as over OPC UA, because
/// each of its measurements has another combination of series.
pub(super) fn save_newest_statements(sources: &[NumberSource]) -> Vec<Statement> {
    let mut saves: Vec<PendingSave> = Vec::new();
    // Maps a name to the time of its next number, and to the index of the save that covers that number.
    let mut next_numbers: FastHashMap<String, (i64, usize)> = FastHashMap::default();
    let mut name = String::new();
    for of_device in sources.chunk_by(|a, b| a.device == b.device) {
        next_numbers.clear();
        let first_save = saves.len();
        for (index, source) in of_device.iter().enumerate().rev() {
            source.visit_values(|value| {
                name.clear();
                name.extend([value.name.fragment, "\0", value.name.series]);
                // A measurement can repeat a name, and its last number then counts.
                if let Some((next_ms, save)) = next_numbers.get_mut(&name)
                    && *next_ms >= source.time_ms
                    && saves[*save].own.measurement != source.position.id
                {
                    *next_ms = source.time_ms;
                    // The save must also replace a stored number from the future that this one would have replaced.
                    saves[*save].earliest = saves[*save].earliest.min(source.horizon());
                } else if let Some(save) = source.prepare_save(value) {
                    // Nothing looks up the names of a device's first measurement, which is often its only one.
                    if index > 0 {
                        next_numbers.insert(name.clone(), (source.time_ms, saves.len()));
                    }
                    saves.push(save);
                }
            });
        }
        saves[first_save..].sort_by_key(|save| save.own.measurement);
    }
    let mut statements = saves.into_iter().map(PendingSave::into_statement).collect();
    finish_statements(sources, &mut statements);
    statements
}

fn finish_statements(sources: &[NumberSource], statements: &mut Vec<Statement>) {
    if sources.is_empty() {
        return;
    }
    let devices = Value::Text(sources.iter().map(|source| source.device).collect::<serde_json::Value>().to_string());
    statements.push(Statement { sql: RENEW_DOUBTS, values: vec![devices.clone()] });
    statements.push(Statement { sql: TRIM, values: vec![devices, Value::Int(MAX_ROWS_PER_DEVICE)] });
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;
    use rusqlite::{Connection, params_from_iter};

    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];
    const FIRST_ID: u64 = 10;

    /// The seconds since the previous arrival, the seconds by which it is dated ahead, and the indices of its names.
    type Report = (i64, i64, Vec<usize>);

    fn reports() -> impl Strategy<Value = Vec<Report>> {
        let ahead = prop_oneof![3 => -5..=5i64, 1 => -200..=200i64];
        prop::collection::vec((0..60i64, ahead, prop::collection::vec(0..NAMES.len(), 1..4)), 1..8)
    }

    fn to_sources(reports: &[Report]) -> Vec<NumberSource> {
        let mut arrival_ms = 0;
        let to_source = |(id, (interval, ahead, names)): (u64, &Report)| {
            arrival_ms += interval * 1000;
            let time_ms = arrival_ms + ahead * 1000;
            let field =
                |(index, name): (usize, &usize)| format!(r#""{}":{{"v":{{"value":{id}{index}}}}}"#, NAMES[*name]);
            let body = Vec::from_iter(names.iter().enumerate().map(field)).join(",").into();
            NumberSource {
                device: 1,
                position: Position { time_ms, id },
                time_ms,
                arrival_ms,
                is_on_time: is_on_time(time_ms, arrival_ms),
                body,
                is_doubtful: false,
            }
        };
        (FIRST_ID..).zip(reports).map(to_source).collect()
    }

    /// Returns the numbers by name. Before the statements, each is 0, has `time_ms`, and is current since `since`.
    fn numbers_after(statements: &[Statement], time_ms: i64, since: u64) -> Vec<String> {
        let connection = Connection::open_in_memory().unwrap();
        let migration = include_str!("../../migrations/0059_current_values.sql");
        let (table, _) = migration.split_once("INSERT INTO current_number").unwrap();
        connection.execute_batch(&format!("{table} CREATE TABLE managed_object AS SELECT 1 AS id;")).unwrap();
        for name in NAMES {
            let sql = "INSERT INTO current_number VALUES (1, ?1, 'v', '0', '', ?2, ?2, 1, ?3, 0)";
            connection.execute(sql, (name, time_ms, since.cast_signed())).unwrap();
        }
        for statement in statements {
            connection.execute(statement.sql, params_from_iter(&statement.values)).unwrap();
        }
        let mut query = connection.prepare("SELECT json FROM current_number ORDER BY fragment").unwrap();
        query.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    }

    fn save_every_number(sources: &[NumberSource]) -> Vec<Statement> {
        sources.chunks(1).flat_map(save_newest_statements).collect()
    }

    proptest! {
        #[test]
        fn saving_the_newest_numbers_equals_saving_all(reports in reports(), stored_seconds in -10..500i64) {
            let sources = to_sources(&reports);
            let numbers = |statements: Vec<Statement>| numbers_after(&statements, stored_seconds * 1000, 1);
            prop_assert_eq!(numbers(save_newest_statements(&sources)), numbers(save_every_number(&sources)));
        }

        #[test]
        fn a_number_that_was_imported_meanwhile_yields_only_to_newer_ones(
            reports in reports(),
            last_before_import in any::<prop::sample::Index>(),
            age_seconds in -60..60i64,
        ) {
            let sources = to_sources(&reports);
            let index = last_before_import.index(sources.len());
            // The import precedes the next measurement, and is not dated ahead.
            let imported_ms = sources.get(index + 1).map_or(i64::MAX, |next| next.arrival_ms);
            let time_ms = imported_ms.min(sources[index].arrival_ms - age_seconds * 1000);
            let numbers = |statements: Vec<Statement>| numbers_after(&statements, time_ms, sources[index].position.id);
            prop_assert_eq!(numbers(save_newest_statements(&sources)), numbers(save_every_number(&sources)));
        }
    }
}
