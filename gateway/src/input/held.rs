//! An input's held messages: those that failed, and the later ones of their sources.

use std::collections::{BTreeMap, HashMap, HashSet};

use futures_util::TryStreamExt;
use prost::Message as _;
use sqlx::SqlitePool;

use super::queue::{MAX_BATCH_BYTES, MESSAGE_OVERHEAD_BYTES, QueuedMessage};
use crate::base::message::SourceId;
use crate::base::raw_message::RawMessage;
use crate::store::StoreError;

/// A list of held messages ends once it has this size.
const MAX_LISTED_BYTES: usize = 4 << 20;

/// A held message as users see it.
pub(crate) struct HeldMessage {
    pub(crate) source: String,
    /// `None` if the message only waits behind another.
    pub(crate) error: Option<String>,
    pub(crate) message: RawMessage,
}

/// Reads the oldest held messages of an input.
pub(super) async fn read_oldest(store: &SqlitePool, input: u64, limit: u32) -> Result<Vec<HeldMessage>, StoreError> {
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

/// The source and size of each held message.
#[derive(Default)]
pub(super) struct HeldIndex {
    by_seq: BTreeMap<u64, (SourceId, u64)>,
    counts: HashMap<SourceId, usize>,
    bytes: u64,
}

impl HeldIndex {
    pub(super) async fn load(store: &SqlitePool, input: u64) -> Result<Self, StoreError> {
        let query = sqlx::query_as("SELECT seq, source, length(message) FROM input_held WHERE input = ?");
        let (mut rows, mut index) = (query.bind(input.cast_signed()).fetch(store), Self::default());
        while let Some(row) = rows.try_next().await? {
            let (seq, source, length): (u64, String, u64) = row;
            index.insert(seq, &source.as_str().into(), length + MESSAGE_OVERHEAD_BYTES);
        }
        Ok(index)
    }

    pub(super) fn len(&self) -> usize {
        self.by_seq.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn has_source(&self, source: &SourceId) -> bool {
        self.counts.contains_key(source)
    }

    pub(super) fn insert(&mut self, seq: u64, source: &SourceId, bytes: u64) {
        // The messages of a source share one copy of its name.
        let source = self.counts.get_key_value(source).map_or(source, |(known, _)| known).clone();
        *self.counts.entry(source.clone()).or_default() += 1;
        self.by_seq.insert(seq, (source, bytes));
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, seq: u64) {
        let Some((source, bytes)) = self.by_seq.remove(&seq) else { return };
        self.bytes -= bytes;
        match self.counts.get_mut(&source) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.counts.remove(&source)),
        }
    }

    /// The oldest messages that together have at least `bytes`, up to `max_messages`.
    pub(super) fn oldest(&self, mut bytes: u64, max_messages: usize) -> Vec<u64> {
        let is_needed = |(_, (_, size)): &(&u64, &(SourceId, u64))| {
            let missing = bytes;
            bytes = bytes.saturating_sub(*size);
            missing > 0
        };
        self.by_seq.iter().take(max_messages).take_while(is_needed).map(|(seq, _)| *seq).collect()
    }

    /// The next batch after `after`, without the `skipped` sources. The messages still have to be read.
    pub(super) fn next_batch(
        &self,
        after: u64,
        skipped: &HashSet<SourceId>,
        max_messages: usize,
    ) -> (Vec<QueuedMessage>, Vec<SourceId>) {
        let mut total = 0;
        let candidates = self.by_seq.range(after + 1..).filter(|(_, (source, _))| !skipped.contains(source));
        let fitting = candidates.take(max_messages).take_while(|(_, (_, bytes))| {
            total += bytes;
            total <= MAX_BATCH_BYTES || total == *bytes
        });
        fitting
            .map(|(&seq, (source, bytes))| (QueuedMessage { seq, bytes: *bytes, message: None }, source.clone()))
            .unzip()
    }
}
