//! The messages that an input decodes and commits together, and what their results change in its queue.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use prost::Message as _;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::SourceId;
use tidegate_base::raw_message::RawMessage;
use tidegate_store::{Statement, Value};

use crate::queue::budget::InputBudget;
use crate::queue::fair_share::Origin;
use crate::queue::held::{HeldEntry, HoldCause, failed_mark, overtaken_mark};
use crate::queue::rows::{DELETE_HELD, DELETE_WAITING, InputRows};
use crate::queue::state::{QueueState, Storage};
use crate::status::samples::{Sample, Samples};
use crate::status::statistics::InputFault;

static UNKNOWN_SOURCE: LazyLock<SourceId> = LazyLock::new(|| "".into());

/// Where the messages of a batch come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchKind {
    New,
    /// Held messages.
    Retry,
    /// Held messages, of which those that fail are dropped.
    Discard,
}

/// What happens to one message.
pub(crate) enum Disposition {
    /// Its objects are stored.
    Decoded,
    /// It was not tried, and is held or stays held as it is.
    Blocked,
    /// It failed for this reason, and is held.
    Held(String),
    /// It failed for this reason, and is deleted.
    Dropped(String),
}

/// A message that the worker has claimed.
#[derive(Clone)]
pub(crate) struct BatchMessage {
    pub(crate) seq: u64,
    pub(crate) origin: Origin,
    /// What it counts towards the quota.
    pub(crate) bytes: u32,
    /// `None` if it is damaged.
    pub(crate) message: Option<Arc<RawMessage>>,
    pub(crate) source: SourceId,
    /// Whether it is new, and must wait behind a held message.
    pub(crate) is_blocked: bool,
    /// Present if it is held.
    pub(crate) held: Option<HeldEntry>,
    /// When it first failed, if it is held and that is recorded.
    pub(crate) failed_ms: Option<i64>,
}

impl BatchMessage {
    pub(crate) fn new(seq: u64, origin: Origin, bytes: u32, message: Option<Arc<RawMessage>>) -> Self {
        Self {
            seq,
            origin,
            bytes,
            message,
            source: UNKNOWN_SOURCE.clone(),
            is_blocked: false,
            held: None,
            failed_ms: None,
        }
    }

    pub(crate) fn is_overtaken(&self) -> bool {
        self.held.is_some_and(|held| held.is_overtaken)
    }
}

/// The messages to decode. Those of one source are in order.
#[derive(Clone)]
pub(crate) struct Batch {
    pub(crate) kind: BatchKind,
    pub(crate) messages: Vec<BatchMessage>,
    /// Whether further messages may be waiting for the commit of this batch.
    pub(crate) is_cut_short: bool,
    /// Whether one of the messages had a row when it was claimed.
    pub(crate) has_stored_messages: bool,
}

impl Batch {
    pub(super) fn has_resent_message(&self) -> bool {
        self.messages.iter().filter_map(|claimed| claimed.message.as_ref()).any(|message| message.is_resent)
    }

    /// Leaves all but the first `count` messages to a later batch.
    pub(crate) fn truncate(&mut self, count: usize) {
        self.is_cut_short |= count < self.messages.len();
        self.messages.truncate(count);
    }

    /// Leaves this message and those after it to a later batch.
    pub(super) fn end_before(&mut self, message: &Arc<RawMessage>) {
        let is_other = |claimed: &&BatchMessage| claimed.message.as_ref().is_none_or(|own| !Arc::ptr_eq(own, message));
        self.truncate(self.messages.iter().take_while(is_other).count());
    }
}

/// What a batch changes in the queue.
pub(crate) struct BatchProgress<'a> {
    kind: BatchKind,
    results: Vec<(&'a BatchMessage, &'a Disposition)>,
    /// The new samples, if the oldest waiting messages are done.
    samples: Option<Samples>,
    /// Whether one of those messages has a row, which would otherwise be decoded again after a restart.
    must_move_position: bool,
    /// New messages that are done while an earlier one still waits. Their rows are deleted.
    ahead: Vec<u64>,
    /// Held messages that a later one of their source overtakes.
    overtaken: Vec<u64>,
}

impl<'a> BatchProgress<'a> {
    pub(crate) fn new(batch: &'a Batch, dispositions: &'a [Disposition], state: &QueueState) -> Self {
        let results = batch.messages.iter().zip(dispositions).collect();
        let mut progress = Self {
            kind: batch.kind,
            results,
            samples: None,
            must_move_position: false,
            ahead: Vec::new(),
            overtaken: Vec::new(),
        };
        if batch.kind == BatchKind::New {
            progress.advance_position(state);
        }
        if state.sets_aside {
            progress.find_overtaken(state);
        }
        progress
    }

    fn advance_position(&mut self, state: &QueueState) {
        let mut done: Vec<_> = self.results.iter().map(|(message, _)| message.seq).collect();
        done.sort_unstable();
        let in_order = state.waiting().iter().zip(&done).take_while(|((waiting, _), done)| waiting == done);
        let oldest: Vec<_> = in_order.map(|(waiting, _)| waiting).collect();
        self.ahead = done.split_off(oldest.len());
        self.must_move_position = oldest.iter().any(|(_, entry)| entry.storage == Storage::Stored);
        if !oldest.is_empty() {
            self.samples = Some(state.samples.with(oldest.into_iter().map(|(&seq, entry)| {
                let message = entry.message.clone().filter(|_| entry.storage == Storage::Memory);
                Sample { seq, bytes: entry.bytes, message }
            })));
        }
    }

    /// The statements that save the samples and move the position, unless that can wait.
    pub(crate) fn save_samples(&mut self, rows: InputRows, budget: &InputBudget, monotonic_ms: i64) -> Vec<Statement> {
        let Some(samples) = &mut self.samples else { return Vec::new() };
        let must_save = self.must_move_position
            || samples.is_save_due(monotonic_ms)
            || !budget.can_cache_samples(samples.memory_bytes());
        if must_save { samples.save(rows, monotonic_ms) } else { Vec::new() }
    }

    fn find_overtaken(&mut self, state: &QueueState) {
        let is_held = |disposition: &Disposition| matches!(disposition, Disposition::Held(_));
        if state.held().len() == 0 && !self.results.iter().any(|(_, disposition)| is_held(disposition)) {
            return;
        }
        let mut newest_decoded = FastHashMap::<u64, u64>::default();
        // Held messages of this batch, which the index still lists as they were.
        let mut decided = HashSet::new();
        for (message, disposition) in self.results.iter().rev().filter(|(message, _)| !message.is_overtaken()) {
            match disposition {
                Disposition::Decoded => {
                    newest_decoded.entry(message.origin.source).or_insert(message.seq);
                }
                Disposition::Held(_) if newest_decoded.contains_key(&message.origin.source) => {
                    self.overtaken.push(message.seq);
                }
                _ => continue,
            }
            if message.held.is_some() {
                decided.insert(message.seq);
            }
        }
        for (source, seq) in newest_decoded {
            self.overtaken.extend(state.held().earlier(source, true, seq).filter(|seq| !decided.contains(seq)));
        }
    }

    /// The statements that delete messages ahead of the position, and add, update or delete held messages.
    pub(crate) fn statements(&self, rows: InputRows, now_ms: i64) -> Vec<Statement> {
        let mut statements = Vec::new();
        statements.extend(rows.list_statement(DELETE_WAITING, &self.ahead));
        let mut released = Vec::new();
        let mark = |reason: &str| {
            if HoldCause::of(Some(reason)) == HoldCause::NotTried { Vec::new() } else { failed_mark(now_ms) }
        };
        for (message, disposition) in &self.results {
            match (message.held, disposition) {
                (None, Disposition::Held(reason)) => {
                    statements.extend(insert_held(rows, message, Some(reason), &mark(reason)));
                }
                (None, Disposition::Blocked) => statements.extend(insert_held(rows, message, None, &[])),
                (Some(held), Disposition::Held(reason)) if !held.has_error(reason) => {
                    let sql = "UPDATE input_held SET error = ?3 WHERE input = ?1 AND seq = ?2";
                    statements.push_mut(rows.statement(sql, [message.seq])).values.push(Value::Text(reason.clone()));
                    if message.failed_ms.is_none() && HoldCause::of(Some(reason)) != HoldCause::NotTried {
                        statements.extend(append_mark(rows, &[message.seq], failed_mark(now_ms)));
                    }
                }
                (Some(_), Disposition::Decoded | Disposition::Dropped(_)) => released.push(message.seq),
                _ => {}
            }
        }
        statements.extend(rows.list_statement(DELETE_HELD, &released));
        statements.extend(append_mark(rows, &self.overtaken, overtaken_mark()));
        statements
    }

    /// Updates memory once the statements are committed.
    pub(crate) fn apply(self, state: &mut QueueState, now_ms: i64) {
        self.count(state, now_ms);
        for (message, disposition) in self.results {
            let entry = |error| HeldEntry::new(message.origin, message.bytes, error);
            match (message.held, disposition) {
                (None, Disposition::Held(reason)) => state.insert_held(message.seq, entry(Some(reason.as_str()))),
                (None, Disposition::Blocked) => state.insert_held(message.seq, entry(None)),
                (Some(_), Disposition::Held(reason)) => state.set_held_error(message.seq, reason),
                (Some(_), Disposition::Decoded | Disposition::Dropped(_)) => {
                    state.remove_held(message.seq);
                }
                _ => {}
            }
            if message.held.is_none() {
                state.remove_waiting(message.seq);
            }
        }
        for seq in self.overtaken {
            state.mark_overtaken(seq);
        }
        if let Some(samples) = self.samples {
            state.samples = samples;
        }
    }

    fn count(&self, state: &mut QueueState, now_ms: i64) {
        let statistics = &mut state.statistics;
        let mut last_fault = None;
        for (message, disposition) in &self.results {
            match disposition {
                Disposition::Decoded => statistics.decoded += 1,
                Disposition::Dropped(_) if self.kind == BatchKind::Discard => statistics.discarded += 1,
                Disposition::Dropped(_) => statistics.dropped_on_fault += 1,
                Disposition::Held(_) if message.held.is_none_or(|held| !held.has_failed()) => {
                    statistics.last_held_ms = Some(now_ms);
                }
                Disposition::Held(_) | Disposition::Blocked => {}
            }
            if let Disposition::Held(reason) | Disposition::Dropped(reason) = disposition {
                statistics.faults += u64::from(self.kind == BatchKind::New);
                last_fault = Some((reason, message));
            }
        }
        if let Some((reason, failed)) = last_fault {
            let message = failed.message.clone().unwrap_or_default();
            statistics.last_fault = Some(InputFault { time_ms: now_ms, reason: reason.clone(), message });
        }
    }
}

fn append_mark(rows: InputRows, seqs: &[u64], mark: Vec<u8>) -> Option<Statement> {
    let sql = "UPDATE input_held SET message = CAST(message || ?3 AS BLOB)
               WHERE input = ?1 AND seq IN (SELECT value FROM json_each(?2))";
    let mut statement = rows.list_statement(sql, seqs)?;
    statement.values.push(Value::Blob(mark.into()));
    Some(statement)
}

fn insert_held(rows: InputRows, message: &BatchMessage, error: Option<&String>, mark: &[u8]) -> Option<Statement> {
    let sql =
        "INSERT INTO input_held(input, seq, error, source, message) SELECT ?1, ?2, ?3, ?4, ?5 FROM input WHERE id = ?1";
    let mut statement = rows.statement(sql, [message.seq]);
    statement.values.push(error.cloned().map_or(Value::Null, Value::Text));
    statement.values.push(Value::Text(message.source.to_string()));
    let mut encoded = message.message.as_ref()?.encode_to_vec();
    encoded.extend_from_slice(mark);
    statement.values.push(Value::Blob(encoded.into()));
    Some(statement)
}
