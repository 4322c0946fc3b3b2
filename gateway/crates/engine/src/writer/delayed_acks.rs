//! Delays consumers' acknowledgements, so that they share a commit with new messages and with each other.
//!
//! A separate commit would double the flash wear of a message, and a cursor page in every commit would add a quarter.
//! The cost is that a crash redelivers the messages that were acknowledged in the last second.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::AckBatch;

/// Without any commit to share, acknowledgements get their own after this time.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Acknowledgements join a commit once the oldest has waited this long. With more than half of [`MAX_DELAY`], some
/// steady rates would have no commit between the two times.
const JOIN_AFTER: Duration = Duration::from_millis(500);
/// Acknowledgements also join a commit once this many are waiting.
const JOIN_COUNT: usize = 8;
/// The size of the message bodies that fit into one database page, beside the other columns of [`JOIN_COUNT`] rows.
const PAGE_BODY_BYTES: usize = 3800;
/// This many acknowledgements get their own commit, as when a consumer catches up on a backlog.
const BUSY_COUNT: usize = 256;
/// The delay before the commit that [`BUSY_COUNT`] triggers.
const BUSY_DELAY: Duration = Duration::from_millis(10);

/// Uncommitted acknowledgements, oldest first.
#[derive(Default)]
pub(super) struct DelayedAcks {
    acks: Vec<AckBatch>,
    /// Total number of message ids in `acks`.
    count: usize,
    /// When the writer received the acknowledgement that reached [`BUSY_COUNT`]. Time in its queue does not count:
    /// after a slow flush, the next batch of messages must have a chance to arrive and share the commit.
    busy_since: Option<Instant>,
}

impl DelayedAcks {
    pub(super) fn push(&mut self, ack: AckBatch) {
        self.count += ack.ids.len();
        // Each batch updates the whole cursor, and many clients of a shared consumer send many small ones.
        if let Some(last) = self.acks.last_mut()
            && Arc::ptr_eq(&last.topic, &ack.topic)
            && last.consumer == ack.consumer
            && ack.status_statement.is_none()
        {
            last.ids.extend(ack.ids);
        } else {
            self.acks.push(ack);
        }
        if self.count.max(self.acks.len()) >= BUSY_COUNT {
            self.busy_since.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn take(&mut self) -> Vec<AckBatch> {
        std::mem::take(self).acks
    }

    /// When the acknowledgements need their own commit, or `None` if there are none. `commit_delay` is
    /// `store.max_commit_delay_ms`.
    pub(super) fn deadline(&self, commit_delay: Duration) -> Option<Instant> {
        let queued_at = self.acks.first()?.queued_at;
        let latest = queued_at + MAX_DELAY;
        let due = self.busy_since.map_or(latest, |since| latest.min(since + BUSY_DELAY));
        Some(due.max(queued_at + commit_delay))
    }

    /// Whether the acknowledgements should join a commit with `new_bytes` of messages.
    pub(super) fn should_join(&self, new_bytes: usize) -> bool {
        self.count >= JOIN_COUNT
            || self.have_waited(JOIN_AFTER)
            || self.would_overflow_page(new_bytes)
            || self.topic_needs_space(new_bytes)
    }

    /// Whether the acknowledgements must be committed before `new_bytes` of messages. They free their topic's quota
    /// only once they are committed, and the delay must not make a topic look full.
    pub(super) fn must_precede(&self, new_bytes: usize) -> bool {
        self.have_waited(BUSY_DELAY) && self.topic_needs_space(new_bytes)
    }

    fn have_waited(&self, duration: Duration) -> bool {
        self.acks.first().is_some_and(|ack| ack.queued_at.elapsed() >= duration)
    }

    /// Whether the new messages need a further page unless the acknowledged ones are deleted. Allocating and freeing
    /// that page writes more than the cursor does.
    fn would_overflow_page(&self, new_bytes: usize) -> bool {
        let acknowledged_bytes: usize = self.acks.iter().map(|ack| ack.topic.bytes_of(&ack.ids)).sum();
        acknowledged_bytes + new_bytes > PAGE_BODY_BYTES
    }

    fn topic_needs_space(&self, new_bytes: usize) -> bool {
        self.acks.iter().any(|ack| ack.topic.free_bytes() < new_bytes as u64)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::writer::tests::{TestWriter, change_with, key, message};

    #[tokio::test]
    async fn busy_delay_excludes_the_time_in_the_queue() {
        let dir = tempfile::tempdir().unwrap();
        let fixture = TestWriter::open(dir.path()).await;
        let connection = fixture.attach(&key("a"), "c").await.unwrap();
        let received_at = Instant::now();
        let mut acks = DelayedAcks::default();
        acks.push(AckBatch {
            topic: connection.topic().clone(),
            consumer: "c".into(),
            ids: vec![1; BUSY_COUNT],
            status_statement: None,
            queued_at: received_at - 3 * BUSY_DELAY,
        });
        let expected = received_at + BUSY_DELAY..=Instant::now() + BUSY_DELAY;
        assert!(expected.contains(&acks.deadline(Duration::ZERO).unwrap()));
        fixture.close().await;
    }

    #[tokio::test]
    async fn acknowledgements_join_a_commit_by_count_or_before_a_page_overflows() {
        let dir = tempfile::tempdir().unwrap();
        let fixture = TestWriter::open(dir.path()).await;
        for (name, bytes, joins_at) in [("small", 100, JOIN_COUNT), ("large", 800, 5)] {
            let topic = key(name);
            let connection = fixture.attach(&topic, "c").await.unwrap();
            fixture.writer.commit(change_with(vec![message(&topic, bytes)])).await.unwrap();
            let ids = connection.claim(1, usize::MAX);
            let mut acks = DelayedAcks::default();
            // The fixture's quota is less than a page, so one message stands for all.
            for count in 1..=joins_at {
                acks.push(AckBatch {
                    topic: connection.topic().clone(),
                    consumer: "c".into(),
                    ids: ids.clone(),
                    status_statement: None,
                    queued_at: Instant::now() + Duration::from_secs(3_600),
                });
                assert_eq!(acks.should_join(100), count == joins_at, "{count} {name} messages");
            }
            let batch_sizes = Vec::from_iter(acks.take().iter().map(|ack| ack.ids.len()));
            assert_eq!(batch_sizes, [joins_at], "a consumer's acknowledgements are merged");
        }
        fixture.close().await;
    }
}
