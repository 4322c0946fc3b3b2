//! Reads the changes of an on/off or text value, and the gaps of any value.

use std::ops::Range;
use std::time::Instant;

use rusqlite::Row;
use tidegate_base::reading::DiscreteValue;
use tidegate_store::chunk::Position;
use tidegate_store::{Snapshot, StoreError};

use super::average::GapEvent;
use super::page::{EntryData, HistoryPage};
use crate::current_values::presence::{LAST_REPORTS, Presence};
use crate::discrete::history_sql::{CHANGES_FROM, PREVIOUS_CHANGE};

/// What the changes mean for the value that they are read for.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ChangeRole {
    /// They are its states.
    States,
    /// They have the name of a number, and say when it has none.
    Outages,
    /// They say whether its device is online.
    Availability,
}

/// Yields the last change before the period, and then those within it. If a state has become unavailable before the
/// period, the change before that comes first.
pub(super) struct ChangeCursor {
    device: i64,
    name: String,
    value: usize,
    role: ChangeRole,
    next: Position,
    end_ms: i64,
    has_started: bool,
    /// For [`ChangeRole::Availability`].
    presence: Presence,
}

impl ChangeCursor {
    pub(super) fn new(device: u64, name: String, value: usize, role: ChangeRole, period: &Range<i64>) -> Self {
        let next = Position { time_ms: period.start, id: 0 };
        Self {
            device: device.cast_signed(),
            name,
            value,
            role,
            next,
            end_ms: period.end,
            has_started: false,
            presence: Presence::default(),
        }
    }

    /// Returns whether this was the last page.
    pub(super) fn read(
        &mut self,
        snapshot: &Snapshot,
        page: &mut HistoryPage,
        deadline: Instant,
    ) -> Result<bool, StoreError> {
        let Position { time_ms, id } = self.next;
        if !self.has_started {
            if self.role == ChangeRole::Availability {
                let mut statement = snapshot.prepare_cached(LAST_REPORTS)?;
                let reports = statement.query_map((self.device, time_ms), |row| <(i64, bool)>::try_from(row))?;
                self.presence = reports.collect::<rusqlite::Result<_>>()?;
            }
            let last = self.load_previous(snapshot, true)?;
            if self.role == ChangeRole::States && matches!(last, Some((_, Some(DiscreteValue::Unavailable)))) {
                let before_outage = self.load_previous(snapshot, false)?;
                self.add(before_outage, page);
            }
            self.add(last, page);
            self.has_started = true;
        }
        let mut statement = snapshot.prepare_cached(CHANGES_FROM)?;
        let mut rows = statement.query((self.device, &self.name, time_ms, id.cast_signed(), self.end_ms))?;
        while let Some(row) = rows.next()? {
            let (position, state) = parse_row(row)?;
            self.add(Some((position, state)), page);
            self.next = Position { id: position.id + 1, ..position };
            if !page.can_grow(deadline) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn load_previous(&self, snapshot: &Snapshot, accepts_outage: bool) -> Result<Option<StoredChange>, StoreError> {
        let mut statement = snapshot.prepare_cached(PREVIOUS_CHANGE)?;
        let mut rows = statement.query((self.device, &self.name, self.next.time_ms, accepts_outage))?;
        Ok(rows.next()?.map(parse_row).transpose()?)
    }

    fn add(&mut self, change: Option<StoredChange>, page: &mut HistoryPage) {
        let Some((position, Some(state))) = change else { return };
        let data = match (self.role, state) {
            (ChangeRole::States, state) => EntryData::Change(state),
            // An on/off value can come with its number.
            (ChangeRole::Outages, DiscreteValue::OnOff(_)) => return,
            (ChangeRole::Outages, _) => EntryData::Gap(GapEvent::Unavailable),
            (ChangeRole::Availability, state) => {
                let is_online = state != DiscreteValue::OnOff(false);
                self.presence.add(position.time_ms, is_online);
                EntryData::Gap(match self.presence.max_sleep_ms() {
                    Some(sleep_ms) => GapEvent::Asleep { until_ms: position.time_ms + sleep_ms },
                    None if is_online => GapEvent::Online,
                    None => GapEvent::Offline,
                })
            }
        };
        page.push(position, self.value, data);
    }
}

/// A damaged row has no state.
type StoredChange = (Position, Option<DiscreteValue>);

fn parse_row(row: &Row<'_>) -> rusqlite::Result<StoredChange> {
    let position = Position { time_ms: row.get(0)?, id: row.get::<_, i64>(1)?.cast_unsigned() };
    Ok((position, serde_json::from_str(row.get_ref(2)?.as_str().unwrap_or_default()).ok()))
}
