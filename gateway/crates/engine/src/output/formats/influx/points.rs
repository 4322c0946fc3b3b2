//! Remembers the latest events, alarms and aggregates that an output has written to InfluxDB.
//!
//! InfluxDB identifies a point by its measurement, tags and time, so a second event in the same millisecond, or a late
//! aggregate, would overwrite the first. The first point keeps its tags, and each further one gets a part number. A
//! message that is sent again gets the same number, because the numbers are committed with the acknowledgements, and
//! unacknowledged messages are repeated in order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_store::{Statement, StoreError, Value};

/// How many points an output remembers.
const MAX_POINTS: usize = 10_000;
/// The part number of the first point, which is not written.
pub(super) const FIRST_PART: i64 = 1;

/// Identifies what a point stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PointKey {
    /// A hash of the API and the tags.
    pub(crate) series: i64,
    /// Rounded down to the output's precision.
    pub(crate) time_ms: i64,
    /// The id of the event or alarm, or else the negated message id.
    pub(crate) owner: i64,
}

impl PointKey {
    fn with_any_owner(self) -> RangeInclusive<Self> {
        Self { owner: i64::MIN, ..self }..=Self { owner: i64::MAX, ..self }
    }
}

#[derive(Clone, Copy)]
struct Point {
    part: i64,
    /// The message that first wrote the point.
    message_id: i64,
    /// The newest message that has written it. After a restart, that is unknown, and may be any.
    last_message_id: i64,
}

#[derive(Default)]
struct PointIndex {
    points: BTreeMap<PointKey, Point>,
    oldest_first: VecDeque<PointKey>,
    /// The number of points that were ever added.
    added: i64,
    /// How many of the newest points are not stored yet.
    unsaved: usize,
}

impl PointIndex {
    fn of_owner(&self, key: PointKey) -> impl Iterator<Item = (&PointKey, &Point)> {
        let at = |time_ms| PointKey { time_ms, ..key };
        self.points.range(at(i64::MIN)..=at(i64::MAX)).filter(move |(other, _)| other.owner == key.owner)
    }

    fn insert(&mut self, key: PointKey, point: Point) {
        if self.points.insert(key, point).is_none() {
            self.oldest_first.push_back(key);
        }
        if self.oldest_first.len() > MAX_POINTS
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.points.remove(&oldest);
        }
    }
}

/// The points of one output, in the table `influx_point`.
pub(crate) struct InfluxPoints {
    output_id: u64,
    index: Mutex<PointIndex>,
}

impl InfluxPoints {
    pub(crate) fn new(output_id: u64) -> Self {
        Self { output_id, index: Mutex::default() }
    }

    pub(crate) async fn load(readers: &SqlitePool, output_id: u64) -> Result<Self, StoreError> {
        let sql = "SELECT seq, series, time, owner, part, message FROM influx_point WHERE push = ? ORDER BY seq";
        let rows: Vec<(i64, i64, i64, i64, i64, i64)> =
            sqlx::query_as(sql).bind(output_id.cast_signed()).fetch_all(readers).await?;
        let mut index = PointIndex::default();
        for (seq, series, time_ms, owner, part, message_id) in rows {
            index.insert(PointKey { series, time_ms, owner }, Point { part, message_id, last_message_id: i64::MAX });
            index.added = seq + 1;
        }
        Ok(Self { output_id, index: Mutex::new(index) })
    }

    /// Returns the part number of a point, and remembers it. `is_late` says that another point came first.
    pub(super) fn assign_part(&self, key: PointKey, message_id: i64, is_late: bool) -> i64 {
        let mut index = self.index.lock();
        if let Some(point) = index.points.get_mut(&key) {
            point.last_message_id = point.last_message_id.max(message_id);
            return point.part;
        }
        let part = match index.points.range(key.with_any_owner()).map(|(_, point)| point.part).max() {
            Some(highest) => highest + 1,
            // The earlier parts are forgotten, but none of them can have reached this number.
            None if is_late => FIRST_PART + message_id,
            None => FIRST_PART,
        };
        index.insert(key, Point { part, message_id, last_message_id: message_id });
        index.added += 1;
        index.unsaved = (index.unsaved + 1).min(index.oldest_first.len());
        part
    }

    pub(super) fn is_empty(&self) -> bool {
        self.index.lock().points.is_empty()
    }

    /// Whether a message before `message_id` has written a point with the series and time of `key`.
    pub(super) fn is_taken(&self, key: PointKey, message_id: i64) -> bool {
        self.index.lock().points.range(key.with_any_owner()).any(|(_, point)| point.message_id < message_id)
    }

    /// Whether `message_id` is the message that added this point.
    pub(super) fn is_added_by(&self, key: PointKey, message_id: i64) -> bool {
        self.index.lock().points.get(&key).is_some_and(|point| point.message_id == message_id)
    }

    /// The times and part numbers of the points that earlier messages have written for the owner of `key`.
    pub(super) fn earlier_points(&self, key: PointKey, message_id: i64) -> BTreeMap<i64, i64> {
        let index = self.index.lock();
        let earlier = index.of_owner(key).filter(|(_, point)| point.message_id < message_id);
        earlier.map(|(other, point)| (other.time_ms, point.part)).collect()
    }

    /// Whether a message after `message_id` has written a point for the owner of `key`.
    pub(super) fn has_later_message(&self, key: PointKey, message_id: i64) -> bool {
        self.index.lock().of_owner(key).any(|(_, point)| point.last_message_id > message_id)
    }

    /// The statement that stores the points added since the last call. Each one replaces the oldest row.
    pub(crate) fn save_statement(&self) -> Option<Statement> {
        let mut index = self.index.lock();
        let unsaved = std::mem::take(&mut index.unsaved);
        if unsaved == 0 {
            return None;
        }
        let keys = index.oldest_first.range(index.oldest_first.len() - unsaved..);
        let to_row = |(seq, key): (i64, &PointKey)| {
            let Point { part, message_id, .. } = index.points[key];
            serde_json::json!([seq % MAX_POINTS as i64, seq, key.series, key.time_ms, key.owner, part, message_id])
        };
        let rows: serde_json::Value = (index.added - unsaved as i64..).zip(keys).map(to_row).collect();
        Some(Statement {
            sql: "INSERT OR REPLACE INTO influx_point(push, slot, seq, series, time, owner, part, message)
                  SELECT push.id, value ->> 0, value ->> 1, value ->> 2, value ->> 3, value ->> 4, value ->> 5, value ->> 6
                  FROM push, json_each(?2) WHERE push.id = ?1",
            values: vec![Value::Int(self.output_id.cast_signed()), Value::Text(rows.to_string())],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_point_stays_apart_when_the_first_is_forgotten() {
        let points = InfluxPoints::new(1);
        let assign = |time_ms, message_id: i64, is_late| {
            points.assign_part(PointKey { series: 1, time_ms, owner: -message_id }, message_id, is_late)
        };
        assert_eq!([assign(0, 1, false), assign(0, 2, true), assign(0, 2, true), assign(0, 1, false)], [1, 2, 2, 1]);
        let last = MAX_POINTS as i64 + 2;
        assert!((3..=last).all(|id| assign(id, id, false) == FIRST_PART));
        assert_eq!(points.index.lock().points.len(), MAX_POINTS);
        assert_eq!([assign(0, last + 1, true), assign(0, last + 2, true)], [last + 2, last + 3]);
        assert!(points.save_statement().is_some() && points.save_statement().is_none());
    }
}
