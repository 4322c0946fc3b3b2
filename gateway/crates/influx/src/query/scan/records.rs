//! Reads a device's events, alarms and changes of state, which are never sealed.

use std::rc::Rc;
use std::time::Instant;

use rusqlite::types::ValueRef;
use tidegate_base::json;
use tidegate_core::discrete::history_sql;
use tidegate_core::history::slices::ScanPeriod;
use tidegate_engine::output::formats::influx::names::{ALARM_FIELDS, EVENT_FIELDS, state_field};
use tidegate_influxql::{Block, BlockCursor, FieldKey, QueryError, ScanRequest};
use tidegate_store::Snapshot;
use tidegate_store::chunk::StoredValue;

use super::points::{PointBuffer, scan_period};
use crate::query::reader::{QueryReader, STEP_TIME, StepError};

/// The number says which of the records with one type and time to read. The first is 1.
#[derive(Clone, Copy)]
pub(super) enum RecordTable {
    Events(u32),
    Alarms(u32),
    States,
}

impl RecordTable {
    /// Records of another type have no JSON. Filtering them out in SQL could take any time.
    fn sql(self) -> &'static str {
        match self {
            Self::Events(_) => {
                "SELECT time, id, iif(type = ?2, body, NULL) FROM event WHERE source = ?1 AND time BETWEEN ?3 AND ?4"
            }
            Self::Alarms(_) => {
                "SELECT time, id, iif(type = ?2, body, NULL) FROM alarm WHERE source = ?1 AND time BETWEEN ?3 AND ?4"
            }
            Self::States => history_sql::CHANGES_BETWEEN,
        }
    }
}

pub(super) struct RecordCursor<'a> {
    reader: &'a QueryReader<'a>,
    device: u64,
    table: RecordTable,
    /// The type, or the name of the value.
    name: String,
    fields: Vec<FieldKey>,
    remaining: ScanPeriod,
    max_points: usize,
    _open: Rc<()>,
}

impl<'a> RecordCursor<'a> {
    pub(super) fn new(
        reader: &'a QueryReader<'a>,
        device: u64,
        table: RecordTable,
        name: &str,
        request: &ScanRequest<'_>,
    ) -> Self {
        Self {
            reader,
            device,
            table,
            name: name.to_owned(),
            fields: request.fields.to_vec(),
            remaining: scan_period(request, false),
            max_points: request.size_hint,
            _open: reader.open_cursors.clone(),
        }
    }

    fn read(&self, snapshot: &Snapshot) -> Result<(ScanPeriod, PointBuffer), StepError> {
        let mut period = self.remaining;
        let order = if period.newest_first { "DESC" } else { "" };
        let mut query = snapshot.prepare_cached(&format!("{} ORDER BY 1 {order}, 2", self.table.sql()))?;
        let mut rows = query.query((self.device.cast_signed(), &self.name, period.first_ms, period.last_ms))?;
        let mut points = PointBuffer::new(&self.fields);
        let started = Instant::now();
        let mut bytes = 0;
        let mut previous_ms = None;
        let mut part = 0;
        while let Some(row) = rows.next()? {
            snapshot.check_time()?;
            let time_ms = row.get(0)?;
            if !period.contains(time_ms) {
                break;
            }
            if let ValueRef::Text(stored) | ValueRef::Blob(stored) = row.get_ref(2)? {
                if previous_ms != Some(time_ms) {
                    points.add_times(&[time_ms]);
                    previous_ms = Some(time_ms);
                    part = 0;
                }
                part += 1;
                bytes += stored.len();
                self.set_fields(&String::from_utf8_lossy(stored), part, &mut points);
            }
            if points.0.times.len() >= self.max_points
                || bytes > self.reader.block_bytes()
                || started.elapsed() > STEP_TIME
            {
                period.stop_after(time_ms);
            }
        }
        Ok((period, points))
    }

    /// Sets the fields of the last point.
    fn set_fields(&self, stored: &str, part: u32, points: &mut PointBuffer) {
        let mut set = |name: &str, raw: &str| {
            if let Some(field) = self.fields.iter().position(|field| field.name == name) {
                points.set(points.0.times.len() - 1, field, StoredValue::from_json(raw));
            }
        };
        let names: &[&str] = match self.table {
            RecordTable::Events(wanted) if wanted == part => &EVENT_FIELDS,
            RecordTable::Alarms(wanted) if wanted == part => &ALARM_FIELDS,
            RecordTable::Events(_) | RecordTable::Alarms(_) => return,
            RecordTable::States => {
                let (name, boolean) = state_field(stored);
                return set(name, boolean.unwrap_or(stored));
            }
        };
        // Stored bodies are valid.
        let _ = json::for_each_field(&["{", stored, "}"].concat(), |name, raw| {
            if names.contains(&&*name) {
                set(&name, raw);
            }
            Ok(())
        });
    }
}

impl BlockCursor for RecordCursor<'_> {
    fn next_block(&mut self, _: Option<&dyn Fn(i64, i64) -> bool>) -> Result<Option<Block>, QueryError> {
        /// The executor may have asked for a single point, and found that it is not the one that it needs.
        const MIN_LATER_POINTS: usize = 64;
        if self.remaining.is_empty() {
            return Ok(None);
        }
        let (period, points) = self.reader.step(|snapshot| self.read(snapshot))?;
        self.remaining.skip(period);
        self.max_points = self.max_points.max(MIN_LATER_POINTS);
        Ok(Some(Block::Points(points.0)))
    }
}
