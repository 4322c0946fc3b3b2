//! Goes through a period of history page by page, and turns its records into the messages that they once were.

use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use tidegate_base::message::{Message, RecordRef};
use tidegate_base::process::background::give_way;
use tidegate_engine::pipeline::PastMessage;
use tidegate_server::http::caller::Caller;
use tidegate_store::StoreError;
use tidegate_store::chunk::Position;

use super::history_page::{HistorySelection, MAX_PAGE_BYTES, Record, RecordData, position_before};
use super::round::Round;
use crate::App;
use crate::device_data::object::stored_time;
use crate::device_data::object_kind::DeviceObject;
use crate::discrete::messages::state_message;
use crate::events::event::Event;
use crate::measurements::measurement::Measurement;

/// The first page is small, so that results come at once.
const FIRST_PAGE_RECORDS: usize = 256;
/// Each page decodes one chunk of every device, so small pages would be slow with many devices.
const MAX_PAGE_RECORDS: usize = 32_768;
/// The records of one time stay in one batch up to this number.
const MAX_RECORDS_OF_ONE_TIME: usize = 256;

/// Where a batch must end. It always has the records of at least one time.
pub(super) struct BatchLimits {
    pub(super) records: usize,
    /// Records from this time on are left out.
    pub(super) end_ms: i64,
    /// Whether a device may have records of only one time.
    pub(super) has_one_timestamp_per_device: bool,
}

pub(super) struct HistoryReader {
    pub(super) selection: HistorySelection,
    /// The rest of the current page.
    records: VecDeque<Record>,
    /// All records up to here have been taken.
    position: Position,
    page_end: Position,
    /// The periods that are left to read, in ascending order.
    spans: VecDeque<Range<i64>>,
    /// The start of the period that the current page is from.
    pub(super) span_start_ms: i64,
    page_size: usize,
    /// Set if a refill reads.
    pub(super) round: Option<Round>,
}

impl HistoryReader {
    pub(super) fn new(selection: HistorySelection, after: Position, spans: impl Iterator<Item = Range<i64>>) -> Self {
        Self {
            selection,
            records: VecDeque::new(),
            position: after,
            page_end: after,
            spans: spans.filter(|span| position_before(span.end) > after).collect(),
            span_start_ms: i64::MIN,
            page_size: FIRST_PAGE_RECORDS,
            round: None,
        }
    }

    pub(super) fn position(&self) -> Position {
        if self.records.is_empty() { self.page_end } else { self.position }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.records.is_empty() && self.spans.is_empty()
    }

    /// Returns the time of the next record. It reads at most one page, on this thread, and may find none there.
    pub(super) fn next_time_ms(&mut self, app: &App) -> Result<Option<i64>, StoreError> {
        if self.records.is_empty() && !self.is_at_end() {
            self.read_page(app)?;
        }
        Ok(self.records.front().map(|record| record.position.time_ms))
    }

    fn read_page(&mut self, app: &App) -> Result<(), StoreError> {
        let Self { selection, page_end, spans, page_size, round, .. } = self;
        let Some(span) = spans.front().cloned() else { return Ok(()) };
        let after = position_before(span.start).max(*page_end);
        let end = position_before(span.end);
        let page = app.long_reads.read_blocking(|snapshot| {
            let mut page = selection.read_page(snapshot, after, end, *page_size)?;
            if let Some((round, page)) = round.as_mut().zip(page.as_mut()) {
                round.select(snapshot, &mut page.records)?;
            }
            Ok(page)
        })?;
        let Some(page) = page else {
            self.page_size = self.page_size.div_ceil(4);
            return Ok(());
        };
        // Leave a margin, because a page that turns out too large is read again.
        let fitting = self.page_size * (MAX_PAGE_BYTES / 4 * 3) / page.bytes.max(1);
        self.page_size = fitting.clamp(1, MAX_PAGE_RECORDS.min(4 * self.page_size));
        self.position = std::mem::replace(&mut self.page_end, page.last);
        self.records = page.records.into();
        self.span_start_ms = span.start;
        if page.last >= end {
            self.spans.pop_front();
        }
        Ok(())
    }

    /// Takes the next records of the page.
    pub(super) fn take(&mut self, limits: &BatchLimits) -> Vec<Record> {
        let count = batch_len(self.records.make_contiguous(), limits);
        let batch: Vec<_> = self.records.drain(..count).collect();
        self.position = batch.last().map_or(self.position, |record| record.position);
        batch
    }
}

fn batch_len(records: &[Record], limits: &BatchLimits) -> usize {
    let mut sources = HashSet::new();
    let mut count = 0;
    while let Some(first) = records.get(count) {
        let time_ms = first.position.time_ms;
        let rest = records[count..].iter().take(MAX_RECORDS_OF_ONE_TIME);
        let of_time = rest.take_while(|record| record.position.time_ms == time_ms);
        let length = of_time.clone().count();
        let repeats_source = || of_time.clone().any(|record| sources.contains(&record.source));
        if count > 0 && (count + length > limits.records || time_ms >= limits.end_ms || repeats_source()) {
            break;
        }
        if limits.has_one_timestamp_per_device {
            sources.extend(of_time.map(|record| record.source));
        }
        count += length;
    }
    count
}

/// Builds the messages of a batch. As when they arrived, the states of one raw message are one message, which follows
/// the measurement that came with them.
pub(super) fn to_messages(app: &App, caller: &Caller, records: &[Record]) -> Vec<PastMessage> {
    let mut messages = Vec::with_capacity(records.len());
    for together in records.chunk_by(Record::is_continued_by) {
        give_way();
        let Record { position: Position { time_ms, .. }, source, .. } = together[0];
        let is_separate = matches!(together[0].data, RecordData::State(_));
        let mut push = |message| messages.push(PastMessage { time_ms, message, is_separate });
        let mut states = Vec::new();
        for Record { position, data, .. } in together {
            let record = Some(RecordRef { id: position.id, time_ms });
            match data {
                RecordData::Event(event) => push(event_message(app, caller, event, record)),
                RecordData::Measurement(measurement) => push(measurement_message(app, caller, measurement, record)),
                RecordData::State(state) => states.push((&**state, record)),
            }
        }
        // In the history of version 0.5.0, two changes of one value can follow each other.
        let mut values = Vec::new();
        for (index, (state, record)) in states.iter().copied().enumerate() {
            values.push((state.name.as_str(), &state.value));
            if states.get(index + 1).is_none_or(|(next, _)| values.iter().any(|(name, _)| *name == next.name)) {
                let values = std::mem::take(&mut values);
                push(state_message(&caller.principal.tenant, source, state.dated_ms, &values, record));
            }
        }
    }
    messages
}

fn measurement_message(
    app: &App,
    caller: &Caller,
    measurement: &Measurement,
    record: Option<RecordRef>,
) -> Arc<Message> {
    let Measurement { source, kind, body, .. } = measurement;
    let json = app.device_settings.label_numbers(&caller.principal.tenant, *source, measurement.to_json(app, caller));
    Measurement::KIND.creation_message(&caller.principal.tenant, *source, kind.clone(), stored_time(body), json, record)
}

fn event_message(app: &App, caller: &Caller, event: &Event, record: Option<RecordRef>) -> Arc<Message> {
    let json = event.to_json(app, caller);
    Event::KIND.creation_message(&caller.principal.tenant, event.source, event.kind.clone(), event.time(), json, record)
}

#[cfg(test)]
mod tests {
    use tidegate_base::reading::DiscreteValue;

    use super::*;
    use crate::replay::history_page::StateChange;

    /// `records` has pairs of time and source.
    fn length(records: &[(i64, u64)], limits: &BatchLimits) -> usize {
        let to_record = |&(time_ms, source): &(i64, u64)| {
            let change = StateChange { name: String::new(), value: DiscreteValue::Unavailable, dated_ms: time_ms };
            let data = RecordData::State(Box::new(change));
            Record { position: Position { time_ms, id: 0 }, source, data }
        };
        batch_len(&records.iter().map(to_record).collect::<Vec<_>>(), limits)
    }

    #[test]
    fn batch_ends_between_two_times_at_its_first_limit() {
        let records = [(1, 1), (1, 2), (2, 3), (2, 4), (3, 1), (4, 5)];
        let unlimited = || BatchLimits { records: 100, end_ms: 100, has_one_timestamp_per_device: false };
        assert_eq!(length(&records, &unlimited()), 6);
        assert_eq!(length(&records, &BatchLimits { records: 1, ..unlimited() }), 2);
        assert_eq!(length(&records, &BatchLimits { records: 3, ..unlimited() }), 2);
        assert_eq!(length(&records, &BatchLimits { end_ms: 4, ..unlimited() }), 5);
        assert_eq!(length(&records, &BatchLimits { has_one_timestamp_per_device: true, ..unlimited() }), 4);
        assert_eq!(length(&[(1, 1); 1000], &unlimited()), MAX_RECORDS_OF_ONE_TIME);
    }
}
