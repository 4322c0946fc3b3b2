//! Proves that a recording has both messages that were never written to a queue, and messages that fell back to one.
//!
//! Timing decides which path a message takes, and a client cannot see it. So one workload runs alone, a round at a
//! time, until the gateway's counters have shown both paths.

use std::collections::BTreeMap;
use std::slice;
use std::time::Instant;

use super::history::{PathCounts, Phase};
use super::promises::{DECODING, LIVE, Promise, decoding, numbers_of};
use super::recorder::Recorder;
use crate::harness::TEST_TIMEOUT;

/// Enough rounds for each workload to perform all its operations twice.
const MIN_ROUNDS: u64 = 10;

/// Returns the counts for each kind of message.
pub(super) async fn take_all(recorder: &mut Recorder<'_>) -> BTreeMap<String, PathCounts> {
    let message = |_| "messages for connected sessions".to_owned();
    let reading = |round| format!("readings with QoS {}", decoding::qos_of(round));
    let mut counts = take_both(recorder, &DECODING, "tidegate_input_messages_queued_total", reading).await;
    counts.extend(take_both(recorder, &LIVE, "tidegate_mqtt_messages_stored_total", message).await);
    counts
}

/// `metric` counts the messages that were written to the queue. `kind_of` names the messages of a round.
async fn take_both(
    recorder: &mut Recorder<'_>,
    promise: &Promise,
    metric: &str,
    kind_of: fn(u64) -> String,
) -> BTreeMap<String, PathCounts> {
    recorder.begin(Phase::Load);
    let gateway = recorder.client().gateway;
    let deadline = Instant::now() + TEST_TIMEOUT;
    let mut counts: BTreeMap<String, PathCounts> = BTreeMap::new();
    let mut queued_before = gateway.metric(metric).await as usize;
    let mut rounds = 0;
    while rounds < MIN_ROUNDS || counts.values().any(|paths| paths.fast == 0 || paths.queued == 0) {
        assert!(Instant::now() < deadline, "a path was never taken: {counts:?}");
        let round = recorder.next_round();
        recorder.try_load(slice::from_ref(promise), 1).await.unwrap();
        let queued = gateway.metric(metric).await as usize - queued_before;
        let fast = numbers_of(round).len().saturating_sub(queued);
        counts.entry(kind_of(round)).or_default().add(PathCounts { fast, queued });
        queued_before += queued;
        rounds += 1;
    }
    counts
}
