//! Recognizes the messages that a site sends again, after a lost response or a crash.
//!
//! The highest id would not do: dead letters and held messages arrive out of order, and a site with a restored or a new
//! database uses its ids again. So the centre keeps the exact ids of recent batches, with a checksum of each message and
//! the times that they span, and commits them with the data. Beyond the limits, a message is stored twice rather than
//! not at all.

use std::collections::VecDeque;

use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::link::wire::{Checkpoint, DataItem};

/// A crash makes a site repeat the batches of about one second, and each of them has waited for a flush.
const MAX_BATCHES: usize = 32;
const MAX_IDS: usize = 8000;
/// Small batches are merged up to this many ids, so that the rows of many sites share a database page.
const MAX_MERGED_IDS: usize = 16;

/// A checksum is short, because each request rewrites all checksums. Two bytes would be too few: after a site's restore,
/// [`MAX_IDS`] new messages can have a known id and time, and the chance of dropping one as a duplicate would be 11 %.
type Checksum = [u8; 4];

#[derive(Clone, Copy)]
pub(super) struct MessageKey {
    id: u64,
    pub(super) time_ms: i64,
    /// Tells apart messages with the same id and a similar time: a cleared alarm keeps the time of its last occurrence,
    /// and a late reading has an old time.
    checksum: Checksum,
}

impl MessageKey {
    /// A repeated message gets another key if the site has changed its units meanwhile. `remove_stored` recognizes it.
    pub(super) fn new(item: &DataItem, time_ms: i64) -> Self {
        let mut digest = Context::new(&SHA256);
        digest.update(item.device.as_bytes());
        digest.update(item.body.get().as_bytes());
        let checksum = *digest.finish().as_ref().first_chunk().expect("invariant: a digest is longer");
        Self { id: item.id, time_ms, checksum }
    }
}

#[derive(Serialize, Deserialize)]
struct DeliveredBatch {
    output: u64,
    /// The earliest and the latest.
    times: (i64, i64),
    /// The differences between the sorted ids, starting from 0. They are short, and each request writes all of them.
    steps: Vec<u64>,
    /// In Base64.
    #[serde(default)]
    checksums: String,
    /// How many further batches this entry includes.
    #[serde(default)]
    merged: usize,
}

impl DeliveredBatch {
    fn new(output: u64, times: (i64, i64), mut messages: Vec<(u64, Checksum)>, merged: usize) -> Self {
        messages.sort_unstable();
        let (mut steps, checksums): (Vec<u64>, Vec<Checksum>) = messages.into_iter().unzip();
        for index in (1..steps.len()).rev() {
            steps[index] -= steps[index - 1];
        }
        Self { output, times, steps, checksums: BASE64_STANDARD_NO_PAD.encode(checksums.as_flattened()), merged }
    }

    fn ids(&self) -> Vec<u64> {
        let mut ids = self.steps.clone();
        for index in 1..ids.len() {
            ids[index] = ids[index].saturating_add(ids[index - 1]);
        }
        ids
    }

    /// In the order of the ids. Empty if an earlier version has stored the batch.
    fn checksums(&self) -> Vec<Checksum> {
        let bytes = BASE64_STANDARD_NO_PAD.decode(&self.checksums).unwrap_or_default();
        bytes.as_chunks().0.to_vec()
    }
}

/// The column `site.delivered`, oldest first.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct DeliveredBatches(VecDeque<DeliveredBatch>);

impl DeliveredBatches {
    /// For each of the messages, whether it is stored already.
    pub(super) fn find_repeats(&self, output: u64, keys: &[MessageKey]) -> Vec<bool> {
        let mut repeats = vec![false; keys.len()];
        for batch in self.0.iter().filter(|batch| batch.output == output) {
            let (earliest_ms, latest_ms) = batch.times;
            let ids = batch.ids();
            let checksums = batch.checksums();
            for (key, is_repeat) in keys.iter().zip(&mut repeats) {
                // A batch has an id twice if it was merged across a restore of the site.
                let mut same_id = ids.partition_point(|id| *id < key.id)..ids.partition_point(|id| *id <= key.id);
                let is_listed = same_id.any(|index| checksums.get(index).is_none_or(|known| *known == key.checksum));
                *is_repeat |= is_listed && (earliest_ms..=latest_ms).contains(&key.time_ms);
            }
        }
        repeats
    }

    pub(super) fn add(&mut self, output: u64, keys: &[MessageKey]) {
        let times = || keys.iter().map(|key| key.time_ms);
        let Some(mut times) = times().min().zip(times().max()) else { return };
        let mut messages: Vec<_> = keys.iter().map(|key| (key.id, key.checksum)).collect();
        let mut merged = 0;
        let can_merge = |last: &mut DeliveredBatch| {
            last.output == output && !last.checksums.is_empty() && last.steps.len() + keys.len() <= MAX_MERGED_IDS
        };
        if let Some(last) = self.0.pop_back_if(can_merge) {
            messages.extend(last.ids().into_iter().zip(last.checksums()));
            times = (times.0.min(last.times.0), times.1.max(last.times.1));
            merged = last.merged + 1;
        }
        self.0.push_back(DeliveredBatch::new(output, times, messages, merged));
        while self.can_forget_oldest() {
            self.0.pop_front();
        }
    }

    /// Whether no site has ever delivered to this row.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn checkpoint(&self, output: u64) -> Option<Checkpoint> {
        let batches = || self.0.iter().filter(|batch| batch.output == output);
        let message = batches().filter_map(|batch| batch.ids().pop()).max()?;
        Some(Checkpoint { message, record: 0, time: batches().next_back()?.times.0 })
    }

    fn can_forget_oldest(&self) -> bool {
        let later_batches: usize = self.0.iter().skip(1).map(|batch| 1 + batch.merged).sum();
        let ids: usize = self.0.iter().map(|batch| batch.steps.len()).sum();
        later_batches >= MAX_BATCHES || ids > MAX_IDS
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn key(id: u64, time_ms: i64) -> MessageKey {
        MessageKey { id, time_ms, checksum: [id.to_be_bytes()[7], 0, 0, 1] }
    }

    #[test]
    fn only_a_message_that_was_stored_is_a_repeat() {
        let mut delivered = DeliveredBatches::default();
        let batch = [key(14, 110), key(10, 105), key(12, 100)];
        delivered.add(1, &batch);
        assert_eq!(delivered.find_repeats(1, &batch), [true; 3]);
        assert_eq!(delivered.find_repeats(1, &[key(11, 105)]), [false], "a dead letter or a held message");
        assert_eq!(delivered.find_repeats(1, &[key(12, 900)]), [false], "a new database");
        let other_content = MessageKey { checksum: [12, 0, 0, 2], ..key(12, 100) };
        assert_eq!(delivered.find_repeats(1, &[other_content]), [false], "a restored database");
        assert_eq!(delivered.find_repeats(2, &[key(12, 100)]), [false], "another output");
    }

    #[test]
    fn different_messages_with_one_id_and_time_have_different_checksums() {
        let checksum = |count: usize| {
            let item =
                format!(r#"{{"id":1,"device":"fan","api":"events","waitedSeconds":0,"body":{{"count":{count}}}}}"#);
            MessageKey::new(&serde_json::from_str(&item).expect("a valid item"), 0).checksum
        };
        assert_eq!((0..MAX_IDS).map(checksum).collect::<HashSet<_>>().len(), MAX_IDS);
    }

    #[test]
    fn small_batches_are_remembered_as_long_in_a_short_row() {
        let released = r#"[{"output":1,"times":[0,0],"steps":[0]}]"#;
        let mut delivered: DeliveredBatches = serde_json::from_str(released).expect("the released format");
        let keys = Vec::from_iter((0..100).map(|index| key(2 * index, index.cast_signed())));
        for count in 2..=keys.len() {
            delivered.add(1, &keys[count - 1..count]);
            assert!(!delivered.find_repeats(1, &keys[count.saturating_sub(MAX_BATCHES)..count]).contains(&false));
            assert!(delivered.0.len() <= 3);
        }
        assert_eq!(delivered.find_repeats(1, &[key(195, 98)]), [false]);
    }

    #[test]
    fn the_oldest_batch_is_forgotten_at_either_limit() {
        for (size, kept) in [(MAX_MERGED_IDS as u64, MAX_BATCHES), (1000, MAX_IDS / 1000)] {
            let mut delivered = DeliveredBatches::default();
            for batch in 0..=kept as u64 {
                delivered.add(1, &Vec::from_iter((0..size).map(|index| key(batch * size + index, 0))));
            }
            assert_eq!(delivered.find_repeats(1, &[key(size - 1, 0), key(size, 0)]), [false, true]);
        }
    }
}
