//! The newest messages that an input has decoded, which users look at and try decoders on.
//!
//! On disk, the samples are the rows of `input_message` up to the input's position. Writing them and the position would
//! triple the pages of a small commit, so new samples stay in memory for a while. The position may lag for the same
//! time, because the messages in between have no rows. After a crash their numbers are used again.

use std::collections::VecDeque;
use std::sync::Arc;

use tidegate_base::raw_message::RawMessage;
use tidegate_store::Statement;

use crate::queue::rows::InputRows;

pub(crate) const MAX_SAMPLES: usize = 20;
/// The newest sample is kept whatever its size.
const MAX_SAMPLE_BYTES: u64 = 256 << 10;
/// How often a commit also saves the samples, if it has no other reason to.
const SAVE_INTERVAL_MS: i64 = 600_000;

#[derive(Clone)]
pub(crate) struct Sample {
    pub(crate) seq: u64,
    pub(crate) bytes: u32,
    /// `None` if it has to be read from its row.
    pub(crate) message: Option<Arc<RawMessage>>,
}

/// Oldest first.
#[derive(Clone, Default)]
pub(crate) struct Samples {
    list: VecDeque<Sample>,
    memory_bytes: u64,
    /// In monotonic time. `None` until the first save since startup.
    saved_ms: Option<i64>,
}

impl Samples {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Sample> {
        self.list.iter()
    }

    /// The size of those that are not saved.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// The samples that remain once these, oldest first, are added.
    pub(crate) fn with(&self, added: impl DoubleEndedIterator<Item = Sample>) -> Self {
        let mut kept = Self { saved_ms: self.saved_ms, ..Self::default() };
        let mut total = 0;
        for sample in self.list.iter().cloned().chain(added).rev().take(MAX_SAMPLES) {
            total += u64::from(sample.bytes);
            if total > MAX_SAMPLE_BYTES && !kept.list.is_empty() {
                break;
            }
            if sample.message.is_some() {
                kept.memory_bytes += u64::from(sample.bytes);
            }
            kept.list.push_front(sample);
        }
        kept
    }

    pub(crate) fn is_save_due(&self, now_ms: i64) -> bool {
        self.saved_ms.is_none_or(|saved_ms| now_ms - saved_ms >= SAVE_INTERVAL_MS)
    }

    /// Returns the statements that save the samples and move the position to the last one. Call this on a copy, which
    /// replaces the original after the commit.
    pub(crate) fn save(&mut self, rows: InputRows, now_ms: i64) -> Vec<Statement> {
        let Some((first, last)) = self.list.front().zip(self.list.back()) else { return Vec::new() };
        let mut statements = vec![
            rows.statement("UPDATE input SET position = ?2 WHERE id = ?1", [last.seq]),
            rows.statement("DELETE FROM input_message WHERE input = ? AND seq < ?", [first.seq]),
        ];
        for sample in &mut self.list {
            if let Some(message) = sample.message.take() {
                statements.push(rows.insert_statement(sample.seq, &message));
            }
        }
        self.memory_bytes = 0;
        self.saved_ms = Some(now_ms);
        statements
    }
}
