//! An input's held messages: those that failed, and those that wait behind one or for the decoder.
//!
//! A failed message is *overtaken* once a later message of its source has been decoded, which `set-aside` allows. It
//! then blocks nothing, whatever `onFault` becomes, and its release must not undo what the later message did.
//!
//! # Stored format
//!
//! `input_held.message` is the protobuf encoding of the raw message. [`HeldMarks`] may be appended to it, which a
//! reader of the message skips as an unknown field.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use futures_util::TryStreamExt;
use prost::Message as _;
use sqlx::SqlitePool;
use tidegate_base::raw_message::RawMessage;
use tidegate_store::StoreError;

use super::fair_share::{MessageSummary, Origin};
use super::rows::{MAX_BATCH_BYTES, quota_size};
use crate::worker::devices::UNKNOWN_DEVICE;

/// A list of held messages ends once it has this size.
const MAX_LISTED_BYTES: usize = 4 << 20;
/// The limit on messages that are examined for one batch, because the queue is locked in the meantime.
const MAX_SCANNED_MESSAGES: usize = 4_096;
/// How the errors start with which the decoder was not called.
const NOT_CALLED: [&str; 2] = ["the plugin is in quarantine", "the plugin is unavailable"];

/// A held message as users see it.
pub struct HeldMessage {
    /// The key that groups it with the other messages of its device; see `sourceKey`.
    pub source: String,
    /// `None` if the message only waits behind another.
    pub error: Option<String>,
    /// The topic and payload as they were received.
    pub message: RawMessage,
}

/// The tags must never change, and [`RawMessage`] must never use them. Of several appended marks, the last counts.
#[derive(prost::Message)]
struct HeldMarks {
    #[prost(bool, tag = "1000")]
    is_overtaken: bool,
    #[prost(int64, optional, tag = "1001")]
    failed_ms: Option<i64>,
}

/// What to append to a stored message that has been overtaken.
pub(crate) fn overtaken_mark() -> Vec<u8> {
    HeldMarks { is_overtaken: true, failed_ms: None }.encode_to_vec()
}

/// What to append to a stored message that has failed for the first time.
pub(crate) fn failed_mark(now_ms: i64) -> Vec<u8> {
    HeldMarks { is_overtaken: false, failed_ms: Some(now_ms) }.encode_to_vec()
}

/// When a stored message first failed, if that is recorded.
pub(crate) fn failure_time(encoded: &[u8]) -> Option<i64> {
    HeldMarks::decode(encoded).ok()?.failed_ms
}

/// Reads the oldest held messages of an input.
pub(crate) async fn read_oldest(store: &SqlitePool, input: u64, limit: u32) -> Result<Vec<HeldMessage>, StoreError> {
    let query = sqlx::query_as("SELECT source, error, message FROM input_held WHERE input = ? ORDER BY seq LIMIT ?");
    let mut rows = query.bind(input.cast_signed()).bind(limit).fetch(store);
    let (mut held, mut bytes) = (Vec::new(), 0);
    while bytes < MAX_LISTED_BYTES
        && let Some((source, error, encoded)) = rows.try_next().await?
    {
        let encoded: Vec<u8> = encoded;
        bytes += encoded.len();
        held.push(HeldMessage { source, error, message: RawMessage::decode(&*encoded).unwrap_or_default() });
    }
    Ok(held)
}

/// Why a message is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldCause {
    /// It waits behind another message, or for the decoder.
    NotTried,
    /// It can succeed once the inventory has changed.
    UnknownDevice,
    /// It would fail again with the same decoder and settings.
    Fault,
}

impl HoldCause {
    /// The error is all that is stored about the cause. A decoder's own texts always get another prefix.
    pub(crate) fn of(error: Option<&str>) -> Self {
        match error {
            None => Self::NotTried,
            Some(error) if NOT_CALLED.iter().any(|prefix| error.starts_with(prefix)) => Self::NotTried,
            Some(error) if error.starts_with(UNKNOWN_DEVICE) => Self::UnknownDevice,
            Some(_) => Self::Fault,
        }
    }
}

/// What is in memory of a held message.
#[derive(Clone, Copy)]
pub(crate) struct HeldEntry {
    pub(crate) origin: Origin,
    pub(crate) bytes: u32,
    pub(crate) cause: HoldCause,
    pub(crate) is_overtaken: bool,
    /// Lets a retry that fails in the same way skip its write.
    error_hash: u32,
}

impl HeldEntry {
    pub(crate) fn new(origin: Origin, bytes: u32, error: Option<&str>) -> Self {
        Self { origin, bytes, cause: HoldCause::of(error), is_overtaken: false, error_hash: hash_error(error) }
    }

    pub(crate) fn has_error(&self, error: &str) -> bool {
        self.error_hash == hash_error(Some(error))
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.cause != HoldCause::NotTried
    }
}

fn hash_error(error: Option<&str>) -> u32 {
    let mut hasher = DefaultHasher::new();
    error.hash(&mut hasher);
    hasher.finish() as u32
}

/// The next messages of a pass over the held messages.
pub(crate) struct HeldSelection {
    pub(crate) messages: Vec<(u64, HeldEntry)>,
    /// The last message that was examined, or `None` at the end of the pass.
    pub(crate) scanned_to: Option<u64>,
}

/// The held messages of an input.
#[derive(Default)]
pub(crate) struct HeldIndex {
    by_seq: BTreeMap<u64, HeldEntry>,
    /// The messages that are not overtaken: the source, whether the message has failed, and its `seq`.
    in_order: BTreeSet<(u64, bool, u64)>,
    /// By [`HoldCause`].
    counts: [usize; 3],
    bytes: u64,
    /// When the last of the loaded messages first failed, so that a restart does not end the warning in the status.
    pub(super) loaded_failure_ms: Option<i64>,
}

impl HeldIndex {
    pub(crate) async fn load(store: &SqlitePool, input: u64) -> Result<Self, StoreError> {
        let query = sqlx::query_as("SELECT seq, source, error, message FROM input_held WHERE input = ?");
        let mut rows = query.bind(input.cast_signed()).fetch(store);
        let mut index = Self::default();
        while let Some(row) = rows.try_next().await? {
            let (seq, source, error, encoded): (u64, String, Option<String>, Vec<u8>) = row;
            let message = RawMessage::decode(&*encoded).unwrap_or_default();
            let origin = Origin::new(&message, &source.as_str().into());
            let mut entry = HeldEntry::new(origin, quota_size(message.encoded_len()), error.as_deref());
            let marks = HeldMarks::decode(&*encoded).unwrap_or_default();
            entry.is_overtaken = marks.is_overtaken;
            index.loaded_failure_ms = index.loaded_failure_ms.max(marks.failed_ms);
            index.insert(seq, entry);
        }
        Ok(index)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_seq.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn last_seq(&self) -> u64 {
        self.by_seq.last_key_value().map_or(0, |(seq, _)| *seq)
    }

    pub(crate) fn count(&self, cause: HoldCause) -> usize {
        self.counts[cause as usize]
    }

    /// How many messages have failed and block nothing. `sets_aside` tells whether `onFault` is `set-aside`.
    pub(crate) fn count_set_aside(&self, sets_aside: bool) -> usize {
        self.len() - if sets_aside { self.count(HoldCause::NotTried) } else { self.in_order.len() }
    }

    pub(crate) fn summaries(&self) -> impl Iterator<Item = MessageSummary> {
        self.by_seq.iter().map(|(&seq, entry)| MessageSummary {
            seq,
            origin: entry.origin,
            bytes: entry.bytes,
            has_failed: entry.has_failed(),
        })
    }

    pub(crate) fn insert(&mut self, seq: u64, entry: HeldEntry) {
        if !entry.is_overtaken {
            self.in_order.insert((entry.origin.source, entry.has_failed(), seq));
        }
        self.counts[entry.cause as usize] += 1;
        self.bytes += u64::from(entry.bytes);
        self.by_seq.insert(seq, entry);
    }

    pub(crate) fn remove(&mut self, seq: u64) -> Option<HeldEntry> {
        let entry = self.by_seq.remove(&seq)?;
        self.in_order.remove(&(entry.origin.source, entry.has_failed(), seq));
        self.counts[entry.cause as usize] -= 1;
        self.bytes -= u64::from(entry.bytes);
        Some(entry)
    }

    pub(crate) fn set_error(&mut self, seq: u64, error: &str) {
        if let Some(entry) = self.remove(seq) {
            let changed = HeldEntry::new(entry.origin, entry.bytes, Some(error));
            self.insert(seq, HeldEntry { is_overtaken: entry.is_overtaken, ..changed });
        }
    }

    pub(crate) fn mark_overtaken(&mut self, seq: u64) {
        if let Some(entry) = self.remove(seq) {
            self.insert(seq, HeldEntry { is_overtaken: true, ..entry });
        }
    }

    /// The failed or the untried messages of a source before `seq` that are not overtaken.
    pub(crate) fn earlier(&self, source: u64, has_failed: bool, seq: u64) -> impl DoubleEndedIterator<Item = u64> {
        self.in_order.range((source, has_failed, 0)..(source, has_failed, seq)).map(|(_, _, seq)| *seq)
    }

    /// The last message that must be decoded before this source's message `seq`.
    pub(crate) fn blocker(&self, source: u64, seq: u64, sets_aside: bool) -> Option<u64> {
        let untried = self.earlier(source, false, seq).next_back();
        if sets_aside { untried } else { untried.max(self.earlier(source, true, seq).next_back()) }
    }

    /// The next wanted messages after `after`. One that is blocked is only selected together with its blockers.
    pub(crate) fn select(
        &self,
        after: u64,
        max_messages: usize,
        sets_aside: bool,
        is_wanted: impl Fn(u64, &HeldEntry) -> bool,
    ) -> HeldSelection {
        let mut selection = HeldSelection { messages: Vec::new(), scanned_to: None };
        let mut last_selected = HashMap::new();
        let mut bytes = 0;
        for (&seq, entry) in self.by_seq.range(after + 1..).take(MAX_SCANNED_MESSAGES) {
            let source = entry.origin.source;
            let is_next = || self.blocker(source, seq, sets_aside) <= last_selected.get(&source).copied();
            if is_wanted(seq, entry) && (entry.is_overtaken || is_next()) {
                bytes += u64::from(entry.bytes);
                if selection.messages.len() == max_messages
                    || (bytes > MAX_BATCH_BYTES && !selection.messages.is_empty())
                {
                    break;
                }
                if !entry.is_overtaken {
                    last_selected.insert(source, seq);
                }
                selection.messages.push((seq, *entry));
            }
            selection.scanned_to = Some(seq);
        }
        selection
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_plugin::PluginFault;

    use super::*;

    #[test]
    fn a_decoder_cannot_make_its_errors_look_like_an_outage() {
        let cause = |fault: PluginFault| HoldCause::of(Some(&fault.to_string()));
        assert_eq!(cause(PluginFault::Quarantined("x".into())), HoldCause::NotTried);
        assert_eq!(cause(PluginFault::Unavailable("x".into())), HoldCause::NotTried);
        assert_eq!(cause(PluginFault::Refused(NOT_CALLED[0].into())), HoldCause::Fault);
    }

    #[test]
    fn a_marked_message_is_still_readable() {
        let message = RawMessage { topic: "t".into(), payload: vec![0, 255], ..RawMessage::default() };
        assert!(!HeldMarks::decode(&*message.encode_to_vec()).unwrap().is_overtaken);
        let marked = [message.encode_to_vec(), overtaken_mark(), failed_mark(7)].concat();
        assert_eq!(failure_time(&marked), Some(7));
        assert!(HeldMarks::decode(&*marked).unwrap().is_overtaken);
        assert_eq!(RawMessage::decode(&*marked).unwrap(), message);
    }

    #[test]
    fn a_message_is_not_selected_without_those_that_block_it() {
        let mut index = HeldIndex::default();
        for (seq, source, error) in [(1, "a", Some("bad")), (2, "a", None), (3, "b", Some("bad")), (4, "a", None)] {
            index.insert(seq, HeldEntry::new(Origin::example("u", "c", source), 100, error));
        }
        let select = |index: &HeldIndex, after, sets_aside| -> Vec<u64> {
            index.select(after, 9, sets_aside, |_, _| true).messages.iter().map(|(seq, _)| *seq).collect()
        };
        assert_eq!(select(&index, 0, false), [1, 2, 3, 4]);
        assert_eq!(select(&index, 1, false), [3]);
        assert_eq!(select(&index, 1, true), [2, 3, 4]);
        assert_eq!(select(&index, 2, true), [3]);
        index.mark_overtaken(1);
        assert_eq!(select(&index, 1, false), [2, 3, 4]);
    }
}
