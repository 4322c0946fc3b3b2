//! Recognizes the messages that a site sends again, after a lost response or a crash.
//!
//! The highest id would not do: dead letters and held messages arrive out of order, and a site with a new database
//! counts from the start. So the centre keeps the exact ids of recent batches with the times that they span, and
//! commits them with the data. Beyond the limits, a message is stored twice rather than not at all.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::link::wire::Checkpoint;

/// A crash makes a site repeat the batches of about one second, and each of them has waited for a flush.
const MAX_BATCHES: usize = 32;
const MAX_IDS: usize = 8000;
/// Small batches are merged up to this many ids, so that the rows of many sites share a database page.
const MAX_MERGED_IDS: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct MessageKey {
    pub(super) id: u64,
    pub(super) time_ms: i64,
}

#[derive(Serialize, Deserialize)]
struct DeliveredBatch {
    output: u64,
    /// The earliest and the latest.
    times: (i64, i64),
    /// The differences between the sorted ids, starting from 0. They are short, and each request writes all of them.
    steps: Vec<u64>,
    /// How many further batches this entry includes.
    #[serde(default)]
    merged: usize,
}

impl DeliveredBatch {
    fn ids(&self) -> Vec<u64> {
        let mut ids = self.steps.clone();
        for index in 1..ids.len() {
            ids[index] = ids[index].saturating_add(ids[index - 1]);
        }
        ids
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
            for (key, is_repeat) in keys.iter().zip(&mut repeats) {
                *is_repeat |= (earliest_ms..=latest_ms).contains(&key.time_ms) && ids.binary_search(&key.id).is_ok();
            }
        }
        repeats
    }

    pub(super) fn add(&mut self, output: u64, keys: &[MessageKey]) {
        let times = || keys.iter().map(|key| key.time_ms);
        let Some(mut times) = times().min().zip(times().max()) else { return };
        let mut steps: Vec<u64> = keys.iter().map(|key| key.id).collect();
        let mut merged = 0;
        let fits = |last: &mut DeliveredBatch| last.output == output && last.steps.len() + keys.len() <= MAX_MERGED_IDS;
        if let Some(last) = self.0.pop_back_if(fits) {
            steps.extend(last.ids());
            times = (times.0.min(last.times.0), times.1.max(last.times.1));
            merged = last.merged + 1;
        }
        steps.sort_unstable();
        for index in (1..steps.len()).rev() {
            steps[index] -= steps[index - 1];
        }
        self.0.push_back(DeliveredBatch { output, times, steps, merged });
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
    use super::*;

    fn key(id: u64, time_ms: i64) -> MessageKey {
        MessageKey { id, time_ms }
    }

    #[test]
    fn only_a_message_that_was_stored_is_a_repeat() {
        let mut delivered = DeliveredBatches::default();
        let batch = [key(14, 110), key(10, 105), key(12, 100)];
        delivered.add(1, &batch);
        assert_eq!(delivered.find_repeats(1, &batch), [true; 3]);
        assert_eq!(delivered.find_repeats(1, &[key(11, 105)]), [false], "a dead letter or a held message");
        assert_eq!(delivered.find_repeats(1, &[key(12, 900)]), [false], "a new database");
        assert_eq!(delivered.find_repeats(2, &[key(12, 100)]), [false], "another output");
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
