//! Reads an input's messages from memory or from the store: batches for the worker, and samples for users.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use prost::Message as _;
use tidegate_base::raw_message::RawMessage;
use tidegate_store::StoreError;

use super::InputQueue;
use super::fair_share::{describe_sender, source_hash};
use super::held::{HeldEntry, failure_time};
use super::rows::MAX_BATCH_BYTES;
use super::state::Storage;
use crate::status::samples::{MAX_SAMPLES, Sample};
use crate::worker::batch::{Batch, BatchKind, BatchMessage};

const DAMAGED_SAMPLE: &str = "a stored message is damaged, and is missing from the samples; check the gateway's disk";

const SELECT_WAITING: &str =
    "SELECT seq, NULL, message FROM input_message WHERE input = ? AND seq IN (SELECT value FROM json_each(?))";
const SELECT_HELD: &str =
    "SELECT seq, source, message FROM input_held WHERE input = ? AND seq IN (SELECT value FROM json_each(?))";

/// A row of `input_message` or `input_held`.
struct StoredMessage {
    message: RawMessage,
    /// Only a held message has these.
    source: Option<String>,
    failed_ms: Option<i64>,
}

impl InputQueue {
    /// Returns the `listed` waiting messages, or else the oldest. They are not evicted until the claim is released.
    pub(crate) async fn claim_waiting(
        &self,
        listed: Option<Vec<u64>>,
        max_messages: usize,
    ) -> Result<Batch, StoreError> {
        let mut batch = self.update(|state| {
            let seqs = listed.unwrap_or_else(|| state.claimable().take(max_messages).map(|(seq, _)| *seq).collect());
            let mut batch = Batch {
                kind: BatchKind::New,
                messages: Vec::with_capacity(seqs.len()),
                is_cut_short: seqs.len() == max_messages,
                has_stored_messages: false,
            };
            let mut bytes = 0;
            for (&seq, entry) in seqs.iter().filter_map(|seq| state.waiting().get_key_value(seq)) {
                bytes += u64::from(entry.bytes);
                if bytes > MAX_BATCH_BYTES && !batch.messages.is_empty() {
                    batch.is_cut_short = true;
                    break;
                }
                batch.has_stored_messages |= entry.storage == Storage::Stored;
                batch.messages.push(BatchMessage::new(seq, entry.origin, entry.bytes, entry.message.clone()));
            }
            state.claimed = batch.messages.iter().map(|claimed| claimed.seq).collect();
            state.claimed.sort_unstable();
            batch
        });
        let missing = batch.messages.iter().filter(|claimed| claimed.message.is_none());
        let mut stored = self.read(SELECT_WAITING, missing.map(|claimed| claimed.seq).collect()).await?;
        for claimed in &mut batch.messages {
            if let Some(StoredMessage { message, .. }) = stored.remove(&claimed.seq) {
                claimed.message = Some(Arc::new(message));
            }
            if let Some(message) = &claimed.message {
                claimed.source = self.source_of(message);
                claimed.origin.source = source_hash(&claimed.source);
            }
        }
        self.inspect(|state| {
            for claimed in &mut batch.messages {
                claimed.is_blocked = state.held().blocker(claimed.origin.source, u64::MAX, state.sets_aside).is_some();
            }
        });
        Ok(batch)
    }

    /// Claims and reads the next held messages after `after`. Also returns `HeldSelection::scanned_to`.
    pub(crate) async fn claim_held(
        &self,
        kind: BatchKind,
        after: u64,
        max_messages: usize,
        is_wanted: impl Fn(u64, &HeldEntry) -> bool,
    ) -> Result<(Batch, Option<u64>), StoreError> {
        let selection = self.update(|state| {
            let selection = state.held().select(after, max_messages, state.sets_aside, is_wanted);
            state.claimed = selection.messages.iter().map(|(seq, _)| *seq).collect();
            selection
        });
        let mut stored = self.read(SELECT_HELD, selection.messages.iter().map(|(seq, _)| *seq).collect()).await?;
        let mut batch = Batch { kind, messages: Vec::new(), is_cut_short: true, has_stored_messages: true };
        for (seq, entry) in selection.messages {
            let mut claimed = BatchMessage::new(seq, entry.origin, entry.bytes, None);
            claimed.held = Some(entry);
            if let Some(StoredMessage { message, source, failed_ms }) = stored.remove(&seq) {
                claimed.failed_ms = failed_ms;
                claimed.source = source.unwrap_or_default().as_str().into();
                claimed.message = Some(Arc::new(message));
            }
            batch.messages.push(claimed);
        }
        Ok((batch, selection.scanned_to))
    }

    pub(crate) fn release_claim(&self) {
        self.update(|state| state.claimed.clear());
    }

    /// Reads messages, and the sources of held ones. Damaged messages are left out.
    async fn read(&self, sql: &'static str, seqs: Vec<u64>) -> Result<HashMap<u64, StoredMessage>, StoreError> {
        if seqs.is_empty() {
            return Ok(HashMap::new());
        }
        let query = sqlx::query_as(sql).bind(self.id.cast_signed()).bind(serde_json::Value::from(seqs).to_string());
        let rows: Vec<(u64, Option<String>, Vec<u8>)> = query.fetch_all(&self.store).await?;
        let decode = |(seq, source, encoded): (u64, Option<String>, Vec<u8>)| {
            let failed_ms = source.as_ref().and_then(|_| failure_time(&encoded));
            Some((seq, StoredMessage { message: RawMessage::decode(&*encoded).ok()?, source, failed_ms }))
        };
        Ok(rows.into_iter().filter_map(decode).collect())
    }

    /// Names the sender of a waiting or held message for the status, if the message can be read.
    pub(crate) async fn describe_sender_of(&self, seq: u64, is_held: bool) -> Option<String> {
        let sql = if is_held { SELECT_HELD } else { SELECT_WAITING };
        let message = self.read(sql, vec![seq]).await.ok()?.remove(&seq)?.message;
        Some(describe_sender(&message, &self.source_of(&message)))
    }

    /// The newest messages, oldest first, whether or not they have been decoded.
    pub async fn samples(&self) -> Result<Vec<RawMessage>, StoreError> {
        let newest = self.inspect(|state| {
            let waiting = state.waiting().iter();
            state.samples.with(waiting.map(|(&seq, entry)| Sample {
                seq,
                bytes: entry.bytes,
                message: entry.message.clone(),
            }))
        });
        let mut samples: BTreeMap<u64, RawMessage> =
            newest.iter().filter_map(|sample| Some((sample.seq, sample.message.as_deref()?.clone()))).collect();
        // A busy input may replace the rows in the meantime, so read the newest ones instead of those in the list.
        let oldest = newest.iter().next().map_or(0, |sample| sample.seq);
        let sql = "SELECT seq, message FROM input_message WHERE input = ? AND seq >= ? ORDER BY seq DESC LIMIT ?";
        let query = sqlx::query_as(sql).bind(self.id.cast_signed()).bind(oldest.cast_signed()).bind(MAX_SAMPLES as i64);
        let rows: Vec<(u64, Vec<u8>)> = query.fetch_all(&self.store).await?;
        for (seq, encoded) in rows {
            if let Ok(message) = RawMessage::decode(&*encoded) {
                samples.insert(seq, message);
            } else {
                self.notices.report("damaged sample", DAMAGED_SAMPLE, self.clock.now_ms());
            }
        }
        let surplus = samples.len().saturating_sub(MAX_SAMPLES);
        Ok(samples.into_values().skip(surplus).collect())
    }

    /// Saves the samples that are only in memory. No batch of new messages may be committing.
    pub(crate) async fn save_samples(&self) {
        let mut samples = self.inspect(|state| state.samples.clone());
        if samples.memory_bytes() == 0 {
            return;
        }
        let statements = samples.save(self.rows(), self.clock.monotonic_ms());
        // After a failure, which the writer logs, the older samples remain.
        if self.writer.commit_rows(statements).await.is_ok() {
            self.update(|state| state.samples = samples);
        }
    }
}
