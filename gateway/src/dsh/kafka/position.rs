//! The stored progress in one Kafka partition, and the decision whether a record that was read is new.

use std::ops::Range;

use prost::Message;

use super::client::FetchedRecord;
use crate::dsh::log::sqlite::replication::RecordId;

/// The number of other gateways' runs in a partition whose duplicates are recognized.
const MAX_WRITERS: usize = 64;
/// Marks a record that is sent after records with a higher `seq`, and so must not be taken for a duplicate.
const LATE_SUFFIX: &str = "-late";

/// The value of the header that identifies a record.
pub(super) fn format_id_header(RecordId { run, seq }: RecordId, is_late: bool) -> String {
    format!("{run:016x}-{seq}{}", if is_late { LATE_SUFFIX } else { "" })
}

fn parse_id_header(header: &[u8]) -> Option<(RecordId, bool)> {
    let text = str::from_utf8(header).ok()?;
    let (text, is_late) = text.strip_suffix(LATE_SUFFIX).map_or((text, false), |text| (text, true));
    let (run, seq) = text.split_once('-')?;
    Some((RecordId { run: u64::from_str_radix(run, 16).ok()?, seq: seq.parse().ok()? }, is_late))
}

/// Stored in `kafka_position`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PartitionPosition {
    /// `None` until the partition is first read.
    #[prost(int64, optional, tag = "1")]
    pub(super) next_offset: Option<i64>,
    /// Read again after each interruption. If it differs, the topic is no longer the one that we were reading.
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
    writers: Vec<WriterProgress>,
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
struct WriterProgress {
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
    Replaced,
}

impl PartitionPosition {
    /// Returns the offset at which to start reading, given the offsets that exist.
    pub(super) fn resume(&mut self, available: &Range<i64>) -> (i64, Option<Discontinuity>) {
        let discontinuity = match self.next_offset {
            Some(next) if next > available.end => Some(Discontinuity::Replaced),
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
        is_local: impl Fn(RecordId) -> bool,
    ) -> Result<bool, Discontinuity> {
        let stamp = RecordStamp { offset: record.offset, time_ms: record.time_ms };
        if self.next_offset.is_some_and(|next| record.offset < next) {
            let differs = self.last_record.is_some_and(|last| last != stamp && last.offset <= stamp.offset);
            return if differs { Err(Discontinuity::Replaced) } else { Ok(false) };
        }
        (self.next_offset, self.last_record) = (Some(record.offset + 1), Some(stamp));
        Ok(match record.id_header.as_deref().and_then(parse_id_header) {
            None => true,
            Some((id, _)) if is_local(id) => {
                self.echoed_seq = self.echoed_seq.max(id.seq);
                false
            }
            Some((id, is_late)) => self.note_writer(id) || is_late,
        })
    }

    /// Returns whether `id` follows all earlier records of its run.
    fn note_writer(&mut self, RecordId { run, seq }: RecordId) -> bool {
        let previous =
            self.writers.iter().rposition(|writer| writer.run == run).map(|index| self.writers.remove(index));
        if self.writers.len() == MAX_WRITERS {
            self.writers.remove(0);
        }
        self.writers.push(WriterProgress { run, seq: previous.map_or(seq, |previous| previous.seq.max(seq)) });
        previous.is_none_or(|previous| seq > previous.seq)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    const LOCAL_RUN: u64 = u64::MAX;

    fn read(position: &mut PartitionPosition, run: u64, seq: i64, is_late: bool) -> bool {
        let id_header = Some(format_id_header(RecordId { run, seq }, is_late).into());
        let record = FetchedRecord { offset: position.next_offset.unwrap_or(0), id_header, ..FetchedRecord::default() };
        position.advance(&record, |id| id.run == LOCAL_RUN).unwrap()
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
        assert!((0..=MAX_WRITERS as u64).all(|run| read(&mut position, run, 1, false)));
        assert!(!read(&mut position, 1, 1, false));
        assert!(read(&mut position, 0, 1, false));
        assert_eq!(position.writers.len(), MAX_WRITERS);
    }

    #[test]
    fn resuming_detects_gaps_and_replaced_topics() {
        let record = |offset, time_ms| FetchedRecord { offset, time_ms: Some(time_ms), ..FetchedRecord::default() };
        let mut position = PartitionPosition::default();
        assert_eq!(position.resume(&(7..20)), (7, None));
        assert_eq!(position.advance(&record(9, 100), |_| false), Ok(true));
        for (available, expected) in [
            (7..10, (9, None)),
            (10..10, (10, None)),
            (13..20, (13, Some(Discontinuity::Expired(3)))),
            (0..9, (0, Some(Discontinuity::Replaced))),
        ] {
            assert_eq!(position.clone().resume(&available), expected, "{available:?}");
        }
        assert_eq!(position.advance(&record(9, 100), |_| false), Ok(false));
        assert_eq!(position.advance(&record(9, 101), |_| false), Err(Discontinuity::Replaced));
    }

    proptest! {
        #[test]
        fn id_header_round_trips(run: u64, seq in 0..i64::MAX, is_late: bool, garbage: Vec<u8>) {
            let id = RecordId { run, seq };
            prop_assert_eq!(parse_id_header(format_id_header(id, is_late).as_bytes()), Some((id, is_late)));
            prop_assert_eq!(parse_id_header(&[b"x", &garbage[..]].concat()), None);
        }
    }
}
