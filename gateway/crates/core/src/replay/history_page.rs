//! Reads one page of a tenant's measurements, events and changes of states, in the order of time and id.

use std::ops::Range;

use bytes::Bytes;
use rusqlite::{Row, params};
use tidegate_base::message::Tenant;
use tidegate_base::reading::DiscreteValue;
use tidegate_store::chunk::Position;
use tidegate_store::{Snapshot, StoreError};

use crate::device_data::filter::ObjectFilter;
use crate::events::event::Event;
use crate::history::rows::position_at;
use crate::history::selection::Selection;
use crate::history::{counting, merge};
use crate::measurements::measurement::Measurement;

/// Limit on the bodies of each kind in a page. A single record may exceed it.
pub(super) const MAX_PAGE_BYTES: usize = 4 << 20;

/// The part of a tenant's history that some subscriptions may select.
#[derive(Clone)]
pub(super) struct HistorySelection {
    pub(super) tenant: Tenant,
    /// Set if they select only this device.
    pub(super) source: Option<u64>,
    pub(super) has_measurements: bool,
    pub(super) has_events: bool,
    pub(super) has_states: bool,
}

pub(super) struct Record {
    pub(super) position: Position,
    pub(super) source: u64,
    pub(super) data: RecordData,
}

impl Record {
    /// Whether `next` is a state that came in the same raw message; see `discrete/record_ids.rs`.
    pub(super) fn is_continued_by(&self, next: &Self) -> bool {
        let following = Position { id: self.position.id + 1, ..self.position };
        (next.position, next.source) == (following, self.source)
            && matches!(next.data, RecordData::State(_))
            && !matches!(self.data, RecordData::Event(_))
    }
}

pub(super) enum RecordData {
    Measurement(Measurement),
    Event(Box<Event>),
    State(Box<StateChange>),
}

pub(super) struct StateChange {
    pub(super) name: String,
    pub(super) value: DiscreteValue,
    /// The time in its message. History sorts the changes of a device with a wrong clock by their corrected times.
    pub(super) dated_ms: i64,
}

pub(super) struct Page {
    pub(super) records: Vec<Record>,
    /// The page has all records up to this position.
    pub(super) last: Position,
    /// The size of the bodies that were read.
    pub(super) bytes: usize,
}

/// A table with an index on tenant and time.
struct RowKind {
    table: &'static str,
    /// The columns that `parse` reads, from index 4 on.
    columns: &'static str,
    parse: fn(&Row<'_>, Position, u64) -> rusqlite::Result<ParsedRow>,
}

/// A record and its size, or `None` for a damaged row.
type ParsedRow = Option<(RecordData, usize)>;

const EVENTS: RowKind = RowKind { table: "event", columns: "type, created, updated, body", parse: parse_event };
const STATES: RowKind =
    RowKind { table: "value_change", columns: "name, json, ifnull(dated, time)", parse: parse_state };

fn parse_event(row: &Row<'_>, position: Position, source: u64) -> rusqlite::Result<ParsedRow> {
    let body = Bytes::from(row.get::<_, Vec<u8>>(7)?);
    let bytes = body.len();
    let event = Event {
        id: position.id,
        source,
        kind: row.get(4)?,
        time_ms: position.time_ms,
        created_ms: row.get(5)?,
        updated_ms: row.get(6)?,
        body,
    };
    Ok(Some((RecordData::Event(Box::new(event)), bytes)))
}

fn parse_state(row: &Row<'_>, _: Position, _: u64) -> rusqlite::Result<ParsedRow> {
    let name: String = row.get(4)?;
    let json = row.get_ref(5)?.as_str()?;
    let bytes = name.len() + json.len();
    let dated_ms = row.get(6)?;
    let Ok(value) = serde_json::from_str(json) else { return Ok(None) };
    Ok(Some((RecordData::State(Box::new(StateChange { name, value, dated_ms })), bytes)))
}

/// The position after all records that are older than `time_ms`.
pub(super) fn position_before(time_ms: i64) -> Position {
    Position { time_ms: time_ms - 1, ..Position::MAX }
}

impl HistorySelection {
    pub(super) fn has_measurements_of(&self, source: u64) -> bool {
        self.has_measurements && self.source.is_none_or(|selected| selected == source)
    }

    fn row_kinds(&self) -> impl Iterator<Item = RowKind> {
        self.has_events.then_some(EVENTS).into_iter().chain(self.has_states.then_some(STATES))
    }

    fn measurements(&self, after: Position, last: Position) -> Selection {
        let filter = ObjectFilter { source: self.source, revert: true, after: Some(after), ..ObjectFilter::default() };
        Selection { last, ..Selection::from_filter(self.tenant.as_str(), &filter) }
    }

    /// Reads up to `size` records of each kind. Returns `None` if that many measurements are too large.
    pub(super) fn read_page(
        &self,
        snapshot: &Snapshot,
        after: Position,
        last: Position,
        size: usize,
    ) -> Result<Option<Page>, StoreError> {
        let mut page = Page { records: Vec::new(), last, bytes: 0 };
        if self.has_measurements {
            let end = merge::read_page(snapshot, &self.measurements(after, last), 0, size, &mut |found| {
                let body = Bytes::copy_from_slice(found.body);
                page.bytes += body.len();
                let measurement =
                    Measurement { id: found.position.id, source: found.source, kind: found.kind.into(), body };
                let data = RecordData::Measurement(measurement);
                page.records.push(Record { position: found.position, source: found.source, data });
                Ok(size == 1 || page.bytes <= MAX_PAGE_BYTES)
            })?;
            if size > 1 && page.bytes > MAX_PAGE_BYTES {
                return Ok(None);
            }
            page.last = end.unwrap_or(last);
        }
        for kind in self.row_kinds() {
            self.add_rows(snapshot, &kind, after, size, &mut page)?;
        }
        // The records of one time belong together, unless they fill the page.
        if page.last < last && position_before(page.last.time_ms) > after {
            page.last = position_before(page.last.time_ms);
        }
        page.records.retain(|record| record.position <= page.last);
        page.records.sort_by_key(|record| record.position);
        Ok(Some(page))
    }

    /// Adds the rows up to the end of the page, or else moves that end back. Rows of other devices count towards
    /// `size`, so that a page never takes long.
    fn add_rows(
        &self,
        snapshot: &Snapshot,
        RowKind { table, columns, parse }: &RowKind,
        after: Position,
        size: usize,
        page: &mut Page,
    ) -> Result<(), StoreError> {
        let mut statement = snapshot.prepare_cached(&format!(
            "SELECT time, id, source, source NOT IN (SELECT source FROM gone), {columns} FROM {table}
             WHERE tenant = ?1 AND time BETWEEN ?2 AND ?4 AND (time <> ?2 OR id > ?3) AND (time <> ?4 OR id <= ?5)
             ORDER BY time, id"
        ))?;
        let Position { time_ms, id } = page.last;
        let tenant = self.tenant.as_str();
        let mut rows =
            statement.query(params![tenant, after.time_ms, after.id.cast_signed(), time_ms, id.cast_signed()])?;
        let bytes_before = page.bytes;
        let mut count = 0;
        while let Some(row) = rows.next()? {
            snapshot.check_time()?;
            let position = position_at(row, 0)?;
            let source = row.get::<_, i64>(2)?.cast_unsigned();
            let is_selected = row.get(3)? && self.source.is_none_or(|selected| selected == source);
            if is_selected && let Some((data, bytes)) = parse(row, position, source)? {
                page.bytes += bytes;
                page.records.push(Record { position, source, data });
            }
            count += 1;
            if count >= size || page.bytes - bytes_before > MAX_PAGE_BYTES {
                page.last = position;
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of records in a period, and the time of the oldest.
    pub(super) fn count(&self, snapshot: &Snapshot, period: &Range<i64>) -> Result<(u64, Option<i64>), StoreError> {
        let mut total = 0;
        let mut oldest = Vec::new();
        if self.has_measurements {
            let selection = self.measurements(position_before(period.start), position_before(period.end));
            total += counting::count(snapshot, &selection)?;
            merge::read_page(snapshot, &selection, 0, 1, &mut |found| {
                oldest.push(found.position.time_ms);
                Ok(false)
            })?;
        }
        for RowKind { table, .. } in self.row_kinds() {
            let sql = format!(
                "SELECT count(*), min(time) FROM {table} WHERE tenant = ?1 AND time >= ?2 AND time < ?3
                   AND (?4 IS NULL OR source = ?4) AND source NOT IN (SELECT source FROM gone)"
            );
            let values = params![self.tenant.as_str(), period.start, period.end, self.source.map(u64::cast_signed)];
            let (count, first): (i64, Option<i64>) = snapshot.query_row(&sql, values, |row| row.try_into())?;
            total += count.cast_unsigned();
            oldest.extend(first);
        }
        Ok((total, oldest.into_iter().min()))
    }
}
