//! The stored progress in one Kafka partition, and the decision whether a record that was read is new.
//!
//! Positions are not kept in a consumer group, because only a position in the gateway's own database can be committed
//! together with the records.

use std::hash::Hasher as _;
use std::ops::Range;

use prost::Message;
use siphasher::sip::SipHasher13;

use super::client::FetchedRecord;
use crate::log::sqlite::replication::{RecordId, SpooledRecord};

/// How many runs of other gateways are tracked per partition to detect duplicates.
const MAX_RUNS: usize = 64;
/// Marks a record that is sent after records with a higher `seq`, and so must not be taken for a duplicate.
const LATE_SUFFIX: &str = "-late";

/// The header that identifies a gateway's record: `RUN-SEQ-CHECKSUM`.
///
/// Stream processors copy headers to the records that they derive. Those must not be taken for the original, so the
/// checksum covers the partition and the contents.
pub(super) struct IdHeader(SipHasher13);

impl IdHeader {
    pub(super) fn for_partition(topic: &str, number: u32) -> Self {
        let mut hasher = SipHasher13::new();
        hasher.write(format!("{topic}/{number}/").as_bytes());
        Self(hasher)
    }

    fn checksum(&self, key: &[u8], value: &[u8]) -> u32 {
        let mut hasher = self.0;
        hasher.write(key);
        hasher.write(value);
        hasher.finish() as u32
    }

    pub(super) fn format(&self, record: &SpooledRecord, is_late: bool) -> String {
        let (SpooledRecord { run, seq, key, data, .. }, suffix) = (record, if is_late { LATE_SUFFIX } else { "" });
        format!("{run:016x}-{seq}-{:08x}{suffix}", self.checksum(key, data))
    }

    /// Returns the id of a gateway's record, and whether the record is late.
    pub(super) fn parse(&self, record: &FetchedRecord) -> Option<(RecordId, bool)> {
        let text = str::from_utf8(record.id_header.as_ref()?).ok()?;
        let (text, is_late) = text.strip_suffix(LATE_SUFFIX).map_or((text, false), |text| (text, true));
        let (run, (seq, checksum)) = text.split_once('-').and_then(|(run, rest)| Some((run, rest.split_once('-')?)))?;
        let id = RecordId { run: u64::from_str_radix(run, 16).ok()?, seq: seq.parse().ok()? };
        let is_original = u32::from_str_radix(checksum, 16) == Ok(self.checksum(&record.key, record.value.as_ref()?));
        is_original.then_some((id, is_late))
    }
}

/// Stored in `kafka_position`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PartitionPosition {
    /// `None` until the partition is first read.
    #[prost(int64, optional, tag = "1")]
    pub(super) next_offset: Option<i64>,
    /// This record is read again after each interruption. If it differs, the topic has been replaced.
    #[prost(message, optional, tag = "2")]
    last_record: Option<RecordStamp>,
    /// Local records up to this `seq` have been read back, or will never be.
    #[prost(int64, tag = "3")]
    pub(super) echoed_seq: i64,
    /// Kafka has confirmed the local records up to this `seq`.
    #[prost(int64, tag = "4")]
    pub(super) sent_seq: i64,
    /// The most recent writer is last.
    #[prost(message, repeated, tag = "5")]
    runs: Vec<RunProgress>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct RecordStamp {
    #[prost(int64, tag = "1")]
    offset: i64,
    #[prost(int64, optional, tag = "2")]
    time_ms: Option<i64>,
}

/// The highest `seq` that was read from another gateway's run.
#[derive(Clone, Copy, PartialEq, Message)]
struct RunProgress {
    #[prost(fixed64, tag = "1")]
    run: u64,
    #[prost(int64, tag = "2")]
    seq: i64,
}

/// Why reading cannot continue where it stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Discontinuity {
    /// Kafka has deleted this many records that were not read.
    Expired(u64),
    /// The topic was deleted and created again, or has lost its newest records.
    TopicReplaced,
}

impl PartitionPosition {
    /// Returns the offset at which to start reading, given the offsets that exist.
    pub(super) fn resume(&mut self, available: &Range<i64>) -> (i64, Option<Discontinuity>) {
        let discontinuity = match self.next_offset {
            Some(next) if next > available.end => Some(Discontinuity::TopicReplaced),
            Some(next) if next < available.start => Some(Discontinuity::Expired(available.start.abs_diff(next))),
            _ => None,
        };
        if discontinuity.is_some() {
            self.rewind();
        }
        let next = *self.next_offset.get_or_insert(available.start);
        (
            self.last_record.map(|last| last.offset).filter(|last| *last >= available.start).unwrap_or(next),
            discontinuity,
        )
    }

    /// Makes reading start at the oldest record.
    pub(super) fn rewind(&mut self) {
        (self.next_offset, self.last_record) = (None, None);
    }

    /// Moves past a record, and returns whether it is new to this gateway.
    ///
    /// # Errors
    /// Fails if the record differs from the one that was read at its offset.
    pub(super) fn advance(
        &mut self,
        record: &FetchedRecord,
        header: &IdHeader,
        is_local: impl Fn(RecordId) -> bool,
    ) -> Result<bool, Discontinuity> {
        let stamp = RecordStamp { offset: record.offset, time_ms: record.time_ms };
        if self.next_offset.is_some_and(|next| record.offset < next) {
            let differs = self.last_record.is_some_and(|last| last != stamp && last.offset <= stamp.offset);
            return if differs { Err(Discontinuity::TopicReplaced) } else { Ok(false) };
        }
        (self.next_offset, self.last_record) = (Some(record.offset + 1), Some(stamp));
        Ok(match header.parse(record) {
            None => true,
            Some((id, _)) if is_local(id) => {
                self.echoed_seq = self.echoed_seq.max(id.seq);
                false
            }
            Some((id, is_late)) => self.advance_run(id) || is_late,
        })
    }

    /// Returns whether `id` follows all earlier records of its run.
    fn advance_run(&mut self, RecordId { run, seq }: RecordId) -> bool {
        let previous = self.runs.iter().rposition(|known| known.run == run).map(|index| self.runs.remove(index));
        if self.runs.len() == MAX_RUNS {
            self.runs.remove(0);
        }
        self.runs.push(RunProgress { run, seq: previous.map_or(seq, |previous| previous.seq.max(seq)) });
        previous.is_none_or(|previous| seq > previous.seq)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    const LOCAL_RUN: u64 = u64::MAX;

    fn header() -> IdHeader {
        IdHeader::for_partition("stream.a.dsh", 1)
    }

    fn gateway_record(run: u64, seq: i64, is_late: bool) -> FetchedRecord {
        let spooled = SpooledRecord { run, seq, time_ms: 0, key: "key".into(), data: "value".into() };
        let id_header = Some(header().format(&spooled, is_late).into());
        FetchedRecord { key: spooled.key, value: Some(spooled.data), id_header, ..FetchedRecord::default() }
    }

    fn read(position: &mut PartitionPosition, run: u64, seq: i64, is_late: bool) -> bool {
        let record = FetchedRecord { offset: position.next_offset.unwrap_or(0), ..gateway_record(run, seq, is_late) };
        position.advance(&record, &header(), |id| id.run == LOCAL_RUN).unwrap()
    }

    #[test]
    fn copied_header_does_not_identify_a_derived_record() {
        let original = gateway_record(1, 1, false);
        assert!(header().parse(&original).is_some());
        assert_eq!(IdHeader::for_partition("stream.a.edge", 1).parse(&original), None);
        assert_eq!(IdHeader::for_partition("stream.a.dsh", 2).parse(&original), None);
        assert_eq!(header().parse(&FetchedRecord { key: "other".into(), ..original.clone() }), None);
        assert_eq!(header().parse(&FetchedRecord { value: Some("other".into()), ..original }), None);
    }

    #[test]
    fn echoes_and_duplicates_are_not_new() {
        let mut position = PartitionPosition::default();
        for (run, seq, is_late, is_new) in [
            (1, 5, false, true),
            (2, 3, false, true),
            (LOCAL_RUN, 9, false, false),
            (1, 5, false, false),
            (1, 4, false, false),
            (1, 2, true, true),
            (1, 5, false, false),
            (1, 6, false, true),
        ] {
            assert_eq!(read(&mut position, run, seq, is_late), is_new, "{run}-{seq}");
        }
        assert_eq!((position.echoed_seq, position.next_offset), (9, Some(8)));
    }

    #[test]
    fn least_recent_writer_is_forgotten() {
        let mut position = PartitionPosition::default();
        assert!((0..=MAX_RUNS as u64).all(|run| read(&mut position, run, 1, false)));
        assert!(!read(&mut position, 1, 1, false));
        assert!(read(&mut position, 0, 1, false));
        assert_eq!(position.runs.len(), MAX_RUNS);
    }

    #[test]
    fn resuming_detects_gaps_and_replaced_topics() {
        let record = |offset, time_ms| FetchedRecord { offset, time_ms: Some(time_ms), ..FetchedRecord::default() };
        let mut position = PartitionPosition::default();
        assert_eq!(position.resume(&(7..20)), (7, None));
        assert_eq!(position.advance(&record(9, 100), &header(), |_| false), Ok(true));
        for (available, expected) in [
            (7..10, (9, None)),
            (10..10, (10, None)),
            (13..20, (13, Some(Discontinuity::Expired(3)))),
            (0..9, (0, Some(Discontinuity::TopicReplaced))),
        ] {
            assert_eq!(position.clone().resume(&available), expected, "{available:?}");
        }
        assert_eq!(position.advance(&record(9, 100), &header(), |_| false), Ok(false));
        assert_eq!(position.advance(&record(9, 101), &header(), |_| false), Err(Discontinuity::TopicReplaced));
    }

    proptest! {
        #[test]
        fn id_header_round_trips(run: u64, seq in 0..i64::MAX, is_late: bool, garbage: Vec<u8>) {
            let record = gateway_record(run, seq, is_late);
            prop_assert_eq!(header().parse(&record), Some((RecordId { run, seq }, is_late)));
            prop_assert_eq!(header().parse(&FetchedRecord { id_header: Some(garbage.into()), ..record }), None);
        }
    }
}
