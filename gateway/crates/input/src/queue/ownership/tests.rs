//! Runs the worker and the fallback in arbitrary interleavings against a model of the disk.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::queue::fair_share::Origin;
use crate::queue::handovers::reply_to_all;

#[derive(Clone, Debug)]
enum Step {
    Offer {
        client: u64,
        messages: usize,
        is_awaited: bool,
    },
    /// The worker takes some messages. It skips others if it reorders.
    Decode {
        skip: usize,
        take: usize,
    },
    Seal,
    EndCommit(bool),
    Wait(i64),
    EndRawWrite(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let offer = |(client, messages, is_awaited)| Step::Offer { client, messages, is_awaited };
    prop_oneof![
        (0..3_u64, 1..3_usize, any::<bool>()).prop_map(offer),
        (prop::bool::weighted(0.2), 1..8_usize).prop_map(|(skips, take)| Step::Decode { skip: skips.into(), take }),
        Just(Step::Seal),
        prop::bool::weighted(0.7).prop_map(Step::EndCommit),
        (0..60_i64).prop_map(Step::Wait),
        prop::bool::weighted(0.7).prop_map(Step::EndRawWrite),
    ]
}

#[derive(Default)]
struct Model {
    state: QueueState,
    now_ms: i64,
    batch: Vec<u64>,
    sealed: Option<Vec<PendingHandover>>,
    raw_write: Option<RawWrite>,
    /// Whether each message was acknowledged or refused.
    replies: Arc<Mutex<BTreeMap<u64, bool>>>,
    raw_rows: BTreeSet<u64>,
    results: BTreeSet<u64>,
    newest_durable: u64,
}

impl Model {
    fn run(&mut self, step: &Step) {
        match *step {
            Step::Offer { client, messages, is_awaited } => self.offer(client, messages, is_awaited),
            Step::Decode { skip, take } if self.batch.is_empty() => {
                self.batch = self.state.claimable().skip(skip).take(take).map(|(seq, _)| *seq).collect();
            }
            Step::Seal if self.sealed.is_none() && !self.batch.is_empty() => {
                match self.state.prepare_results(&self.batch) {
                    Readiness::Ready(count) => self.sealed = Some(self.state.handovers.take_for_results(count)),
                    Readiness::Failed(_) => self.batch.clear(),
                    Readiness::AfterFallback => {}
                }
            }
            Step::Decode { .. } | Step::Seal => {}
            Step::EndCommit(succeeds) => self.end_commit(succeeds),
            Step::Wait(ms) => {
                self.now_ms += ms;
                if let Some(write) = self.state.start_raw_write(self.now_ms) {
                    assert!(self.raw_write.replace(write).is_none(), "two raw writes at once");
                }
            }
            Step::EndRawWrite(succeeds) => self.end_raw_write(succeeds),
        }
        // The power could fail now.
        for seq in 1..=self.state.last_seq {
            let copies = u8::from(self.raw_rows.contains(&seq)) + u8::from(self.results.contains(&seq));
            assert_eq!(copies, u8::from(self.replies.lock().get(&seq) == Some(&true)), "message {seq}");
        }
    }

    fn offer(&mut self, client: u64, messages: usize, is_awaited: bool) {
        let seqs = (self.state.last_seq + 1..).take(messages);
        let replies = self.replies.clone();
        let on_done = Box::new(move |result: Result<(), WriteError>| {
            replies.lock().extend(seqs.map(|seq| (seq, result.is_ok())));
        });
        let entries = (0..messages).map(|_| WaitingEntry {
            origin: Origin { client, ..Origin::default() },
            bytes: 100,
            storage: Storage::Memory,
            since_ms: self.now_ms,
            message: Some(Arc::default()),
            reception: tidegate_broker::Reception::default(),
        });
        self.state.take_over(entries, Handover { statements: Vec::new(), is_awaited, on_done });
    }

    fn record_durable(&mut self, seq: u64) {
        assert!(seq > self.newest_durable, "message {seq} was overtaken");
        self.newest_durable = seq;
    }

    fn end_commit(&mut self, succeeds: bool) {
        let Some(handovers) = self.sealed.take() else { return };
        let batch = std::mem::take(&mut self.batch);
        if !succeeds {
            if !handovers.is_empty() {
                self.state.handovers.put_back(handovers);
            }
            return;
        }
        for seq in batch {
            assert!(self.results.insert(seq), "message {seq} has two results");
            if self.state.remove_waiting(seq).unwrap().storage == Storage::Stored {
                self.raw_rows.remove(&seq);
            } else {
                self.record_durable(seq);
            }
        }
        if !handovers.is_empty() {
            reply_to_all(handovers, &Ok(()));
            self.state.handovers.release();
        }
    }

    fn end_raw_write(&mut self, succeeds: bool) {
        let Some(RawWrite { mut handovers, messages, .. }) = self.raw_write.take() else { return };
        let seqs = messages.into_iter().map(|(seq, _)| seq);
        if succeeds {
            for seq in seqs {
                self.record_durable(seq);
                self.raw_rows.insert(seq);
                self.state.mark_stored(seq, self.now_ms, false);
            }
            reply_to_all(handovers, &Ok(()));
        } else {
            let clients = handovers.iter().map(|pending| pending.client).collect();
            handovers.extend(self.state.fail_raw_write(seqs, &clients, WriteError::Failed));
            reply_to_all(handovers, &Err(WriteError::Failed));
            let mut unstored = self.state.waiting().values().filter(|entry| entry.storage != Storage::Stored);
            assert!(unstored.all(|entry| !clients.contains(&entry.origin.client)), "a later message survives");
        }
        self.state.handovers.release();
    }
}

proptest! {
    #[test]
    fn only_acknowledged_messages_are_on_disk_and_each_once(steps in prop::collection::vec(step(), 0..120)) {
        let mut model = Model::default();
        steps.iter().for_each(|step| model.run(step));
        // Each sender gets its reply even if the worker never continues.
        for step in [Step::EndCommit(true), Step::EndRawWrite(true), Step::Wait(1_000), Step::EndRawWrite(true)] {
            model.run(&step);
        }
        prop_assert_eq!(model.replies.lock().len() as u64, model.state.last_seq);
        let drain = [Step::Decode { skip: 0, take: usize::MAX }, Step::Seal, Step::EndCommit(true)];
        drain.iter().chain(&drain).for_each(|step| model.run(step));
        prop_assert!(model.raw_rows.is_empty() && model.state.waiting().is_empty() && model.state.handovers.is_idle());
    }
}

#[test]
fn the_fallback_is_due_for_slow_plugins_but_not_for_a_slow_disk() {
    let mut model = Model::default();
    model.offer(0, 1, false);
    assert_eq!(model.state.fallback_due_ms(), Some(900), "nobody waits");
    model.offer(0, 1, true);
    assert_eq!(model.state.fallback_due_ms(), Some(50), "the decoder");
    model.state.decoded_to = 2;
    assert_eq!(model.state.fallback_due_ms(), None, "the previous flush");
    model.state.in_pipeline_since_ms = Some(500);
    assert_eq!(model.state.fallback_due_ms(), Some(580), "a filter");
}

#[test]
fn an_input_that_is_behind_falls_back_at_once() {
    let mut model = Model::default();
    model.offer(0, 1, true);
    for step in [Step::Wait(50), Step::EndRawWrite(true), Step::Wait(50)] {
        model.run(&step);
    }
    model.offer(0, 1, true);
    assert_eq!(model.state.fallback_due_ms(), Some(model.now_ms));
}

#[test]
fn deferred_messages_are_limited_in_number_and_size() {
    for (offers, messages) in [(1_024, 1), (3, 1_000)] {
        let mut model = Model::default();
        for _ in 0..offers {
            assert_eq!(model.state.handovers.urgency(), Urgency::Deferred);
            model.offer(0, messages, false);
        }
        assert_eq!(model.state.handovers.urgency(), Urgency::Immediate);
    }
}

#[test]
fn a_decoder_that_makes_progress_postpones_the_fallback_up_to_a_limit() {
    let mut model = Model::default();
    model.offer(0, 1, true);
    for (last_decoded_ms, due_ms) in [(-10, 50), (30, 80), (140, 150)] {
        model.state.last_decoded_ms = last_decoded_ms;
        assert_eq!(model.state.fallback_due_ms(), Some(due_ms));
    }
}

#[test]
fn a_slice_splits_no_handover_and_does_not_limit_stored_messages() {
    let mut model = Model::default();
    for messages in [1, 3, 1] {
        model.offer(0, messages, true);
    }
    assert_eq!(model.state.next_slice(1, 10), [1]);
    assert_eq!(model.state.next_slice(2, 10), [1, 2, 3, 4]);
    assert_eq!(model.state.next_slice(2, 3), [1, 2, 3], "the batch is full");
    for step in [Step::Wait(50), Step::EndRawWrite(true)] {
        model.run(&step);
    }
    assert_eq!(model.state.next_slice(1, 10), [1, 2, 3, 4, 5]);
}
