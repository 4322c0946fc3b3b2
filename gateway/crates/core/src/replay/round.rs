//! Which records one round of a refill reads, and which of their results the receiver gets.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use tidegate_base::message::RecordRef;
use tidegate_base::reading::for_each_value;
use tidegate_engine::backlog::{GapKind, GapRecords, HistoryGap, RangeSet, ReplayReceiver};
use tidegate_store::{Snapshot, StoreError};

use super::history_page::{Record, RecordData};
use super::plan::ReplaySubject;

/// How far the time of an ordinary reading can lie from its arrival.
pub(super) const ARRIVAL_MARGIN_MS: i64 = 60_000;
/// Later rounds look back less, because they must become short for a busy receiver to catch up.
const LATER_MARGIN_MS: i64 = 1_000;
/// A live plugin sets its timers by the arrivals of the readings, which can be a moment after their times.
const TIMER_DELAY_MS: i64 = 900;
/// Limit on the values whose latest record a round collects.
const MAX_LATEST_RECORDS: usize = 100_000;

/// What the plugins have seen before a round. It is stored.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RoundStart {
    /// Stateful plugins have seen the records up to this id, and continue with those from this time on.
    pub(super) after_id: u64,
    pub(super) from_ms: i64,
    /// See [`GapRecords::first_timer_ms`].
    pub(super) first_timer_ms: Option<i64>,
}

pub(super) struct Round {
    /// The consumer's row, and the last part of its gap that the round covers.
    consumer: u64,
    last_queue_part: Option<u32>,
    /// Whether its topic had held messages when the round began.
    has_held: bool,
    /// The records whose results the receiver lacks.
    ids: RangeSet<u64>,
    /// Further records, which the plugins get only for the sake of their state.
    warming_ids: Range<u64>,
    first_timer_ms: Option<i64>,
    joins_states: bool,
    /// The times to read.
    pub(super) spans: RangeSet<i64>,
    /// No timer after this time fires.
    pub(super) end_ms: i64,
    /// Of the current page: the records that only warm the plugins up.
    warming: HashSet<u64>,
    /// Pairs of subscription and record. The topic holds those messages, and will pass them on itself.
    held: HashSet<(u64, u64)>,
}

impl RoundStart {
    /// The start of the round that follows the one for `gap`.
    pub(super) fn after(self, gap: &HistoryGap) -> Self {
        Self {
            after_id: self.after_id.max(gap.records.newest_id),
            from_ms: *gap.arrivals.end(),
            first_timer_ms: self.first_timer_ms.or(gap.records.first_timer_ms),
        }
    }
}

impl Round {
    /// Times before `oldest_ms` are left out.
    pub(super) fn new(
        subject: &ReplaySubject,
        (receiver, kind, last_part): (&ReplayReceiver, GapKind, u32),
        gap: &HistoryGap,
        start: RoundStart,
        oldest_ms: i64,
    ) -> Self {
        let GapRecords { ids, times, newest_id, first_timer_ms } = &gap.records;
        let end_ms = gap.arrivals.end() + 1;
        let mut spans = times.clone();
        let mut warming_ids = 0..0;
        if subject.may_have_state() {
            let margin_ms = if start.after_id == 0 { ARRIVAL_MARGIN_MS } else { LATER_MARGIN_MS };
            spans.insert(start.from_ms - margin_ms..end_ms + ARRIVAL_MARGIN_MS);
            warming_ids = start.after_id + 1..newest_id.saturating_add(1);
        }
        Self {
            consumer: receiver.id,
            has_held: receiver.topic_holds_messages(),
            last_queue_part: (kind == GapKind::Queue).then_some(last_part),
            ids: ids.clone(),
            warming_ids,
            first_timer_ms: start.first_timer_ms.or(*first_timer_ms),
            joins_states: subject.routes.iter().any(|route| route.extension.joins_states),
            spans: spans.iter().map(|span| span.start.max(oldest_ms)..span.end).collect(),
            end_ms,
            warming: HashSet::new(),
            held: HashSet::new(),
        }
    }

    /// Leaves the records of a page that the plugins must get. The page must be from the same snapshot.
    pub(super) fn select(&mut self, snapshot: &Snapshot, records: &mut Vec<Record>) -> Result<(), StoreError> {
        let later_ids = self.read_later_ids(snapshot)?;
        if self.has_held {
            self.read_held(snapshot, records)?;
        }
        records.retain(|record| !later_ids.contains(record.position.id));
        // A message names only the last of the records that it was made from.
        let mut named_by_later = HashSet::new();
        for together in records.chunk_by(Record::is_continued_by) {
            if let [earlier @ .., last] = together
                && self.ids.contains(last.position.id)
            {
                let is_part = |record: &&Record| self.joins_states || matches!(record.data, RecordData::State(_));
                named_by_later.extend(earlier.iter().filter(is_part).map(|record| record.position.id));
            }
        }
        self.warming.clear();
        records.retain(|Record { position, .. }| {
            if self.ids.contains(position.id) || named_by_later.contains(&position.id) {
                return true;
            }
            let is_warming = self.warming_ids.contains(&position.id);
            if is_warming {
                self.warming.insert(position.id);
            }
            is_warming
        });
        Ok(())
    }

    /// The records that have entered the gap since the round began. One of them can have an id within the round, if it
    /// was held, or if concurrent requests have overtaken it.
    fn read_later_ids(&self, snapshot: &Snapshot) -> Result<RangeSet<u64>, StoreError> {
        let mut ids = RangeSet::default();
        let Some(last_part) = self.last_queue_part else { return Ok(ids) };
        let mut statement = snapshot.prepare_cached(
            "SELECT records FROM history_gap WHERE consumer = ? AND kind = 'queue' AND part NOT BETWEEN 1 AND ?",
        )?;
        let mut rows = statement.query((self.consumer.cast_signed(), last_part))?;
        while let Some(row) = rows.next()? {
            ids.insert_all(&GapRecords::from_json(&row.get::<_, String>(0)?).ids);
        }
        Ok(ids)
    }

    fn read_held(&mut self, snapshot: &Snapshot, records: &[Record]) -> Result<(), StoreError> {
        let mut statement = snapshot.prepare_cached(
            "SELECT held ->> '$.subscription', held ->> '$.record.id' FROM msg INDEXED BY msg_held
             WHERE held IS NOT NULL AND topic = (SELECT topic FROM consumer WHERE id = ?) AND json_valid(held)",
        )?;
        let mut rows = statement.query([self.consumer.cast_signed()])?;
        self.held.clear();
        while let Some(row) = rows.next()? {
            if let (Ok(subscription), Ok(record)) = (row.get::<_, i64>(0), row.get::<_, i64>(1)) {
                self.held.insert((subscription.cast_unsigned(), record.cast_unsigned()));
            }
        }
        let ids = || records.iter().map(|record| record.position.id.cast_signed());
        let mut statement = snapshot.prepare_cached(
            "SELECT subscription, records FROM held_gap
             WHERE topic = (SELECT topic FROM consumer WHERE id = ?) AND last_record >= ? AND first_record <= ?",
        )?;
        let mut rows = statement.query((self.consumer.cast_signed(), ids().min(), ids().max()))?;
        while let Some(row) = rows.next()? {
            let subscription = row.get::<_, i64>(0)?.cast_unsigned();
            let held = GapRecords::from_json(&row.get::<_, String>(1)?).ids;
            self.held.extend(held.iter().flatten().map(|id| (subscription, id)));
        }
        Ok(())
    }

    /// Whether the receiver lacks the results of a record of the current page.
    pub(super) fn lacks_record(&self, id: u64) -> bool {
        !self.warming.contains(&id)
    }

    /// Whether the receiver lacks a result of the current page, or of a timer.
    pub(super) fn lacks(&self, subscription: u64, record: Option<RecordRef>) -> bool {
        record.is_some_and(|RecordRef { id, time_ms }| match id {
            RecordRef::TIMER_ID => self.first_timer_ms.is_some_and(|first_ms| time_ms >= first_ms - TIMER_DELAY_MS),
            _ => self.lacks_record(id) && !self.held.contains(&(subscription, id)),
        })
    }
}

/// The latest record of each value, for a receiver that gets the present state instead of old readings.
#[derive(Default)]
pub(super) struct LatestRecords(HashMap<(u64, u64), Record>);

impl LatestRecords {
    /// Records must be added in the order of their times. The type of an event counts as a value.
    pub(super) fn add(&mut self, record: Record) {
        let mut names = DefaultHasher::new();
        match &record.data {
            RecordData::Event(event) => ("event", &event.kind).hash(&mut names),
            RecordData::State(state) => state.name.hash(&mut names),
            RecordData::Measurement(measurement) => {
                measurement.kind.hash(&mut names);
                // The body was validated when it was stored.
                let _ = for_each_value(&String::from_utf8_lossy(&measurement.body), |value| {
                    (value.name.fragment, value.name.series).hash(&mut names);
                    Ok(())
                });
            }
        }
        let key = (record.source, names.finish());
        if self.0.len() < MAX_LATEST_RECORDS || self.0.contains_key(&key) {
            self.0.insert(key, record);
        }
    }

    /// Oldest first.
    pub(super) fn into_sorted(self) -> Vec<Record> {
        let mut records: Vec<_> = self.0.into_values().collect();
        records.sort_by_key(|record| record.position);
        records
    }
}
