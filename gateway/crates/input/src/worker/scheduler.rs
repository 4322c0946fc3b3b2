//! Chooses which waiting messages an input decodes next.
//!
//! Normally that is the order of arrival. While the input is behind, senders with few waiting messages go first. After
//! a crash of the decoder, the suspects go last and must pause, so that crashes take at most a quarter of the time.
//! The messages of one source are never reordered.

use std::collections::HashSet;
use std::time::Duration;

use tidegate_base::fast_hash::FastHashMap;
use tokio::time::Instant;

use crate::queue::InputQueue;
use crate::queue::fair_share::{MessageSummary, Origin, ShareTable, size_class};

/// Messages are reordered once the oldest has waited this long, plus the commit delay.
const REORDER_AFTER: Duration = Duration::from_secs(2);
/// Without crashes, batches in between are in order of arrival, so that no sender starves.
const MIN_REORDER_INTERVAL: Duration = Duration::from_millis(250);
/// Senders with fewer waiting bytes than this count as equal.
const MIN_RANKED_BYTES: u64 = 1 << 10;
/// How long after the last crash all suspicion ends.
const SUSPICION_PERIOD: Duration = Duration::from_secs(60);
/// Suspects pause this many times as long as their crashes took.
/// `WINDOW_PER_TIMEOUT` in tidegate-plugin must exceed this factor plus one, or long timeouts never cause a quarantine.
const PAUSE_FACTOR: u32 = 3;
/// The limit on each set of [`RecentCrashes`].
const MAX_TRACKED_SENDERS: usize = 20_000;

/// What to decode next.
pub(crate) enum Selection {
    Oldest,
    /// These messages, in this order.
    Listed(Vec<u64>),
    /// Nothing before this time, unless another message arrives.
    WaitUntil(Instant),
}

struct RecentCrashes {
    /// The users, clients and sources whose messages have crashed the decoder.
    suspects: HashSet<u64>,
    /// The sources that have had a message decoded since.
    working_sources: HashSet<u64>,
    paused_until: Instant,
    expires_at: Instant,
}

impl RecentCrashes {
    /// 0 for a sender that is not suspected. A new source is suspected along with its client and user, because
    /// sources can be invented.
    fn suspicion(&self, origin: &Origin) -> u8 {
        let [user, client, source] = origin.keys().map(|key| self.suspects.contains(&key));
        if source {
            3
        } else if self.working_sources.contains(&origin.source) {
            0
        } else if client {
            2
        } else {
            u8::from(user)
        }
    }
}

pub(crate) struct Scheduler {
    reorder_after: Duration,
    next_reorder_at: Instant,
    crashes: Option<RecentCrashes>,
}

impl Scheduler {
    pub(crate) fn new(commit_delay: Duration) -> Self {
        Self { reorder_after: REORDER_AFTER + commit_delay, next_reorder_at: Instant::now(), crashes: None }
    }

    pub(crate) fn select(&mut self, queue: &InputQueue, max_messages: usize) -> Selection {
        let now = Instant::now();
        self.crashes.take_if(|crashes| now >= crashes.expires_at);
        let is_due = now >= self.next_reorder_at;
        if self.crashes.is_none() && (!is_due || queue.longest_wait() < self.reorder_after) {
            return Selection::Oldest;
        }
        if !is_due {
            return Selection::WaitUntil(self.next_reorder_at);
        }
        let waiting = queue.summarize_waiting();
        let selected = self.rank(&waiting, max_messages, now);
        // Ranking looks at every waiting message, so it must be rare in a long queue.
        let ranking_time = now.elapsed();
        self.next_reorder_at = match &self.crashes {
            Some(_) => now + 4 * ranking_time,
            None => now + MIN_REORDER_INTERVAL.max(25 * ranking_time),
        };
        match &self.crashes {
            Some(crashes) if selected.is_empty() && !waiting.is_empty() => Selection::WaitUntil(crashes.paused_until),
            _ => Selection::Listed(selected),
        }
    }

    /// Returns the first messages in the order in which they should be decoded. `waiting` is oldest first.
    fn rank(&self, waiting: &[MessageSummary], max_messages: usize, now: Instant) -> Vec<u64> {
        let mut shares = ShareTable::default();
        for message in waiting {
            shares.add(&message.origin, message.bytes.into());
        }
        let is_paused = self.crashes.as_ref().is_some_and(|crashes| now < crashes.paused_until);
        let class = |bytes: u64| size_class(bytes.max(MIN_RANKED_BYTES));
        let mut rank_by_source = FastHashMap::<u64, [u8; 4]>::default();
        let mut ranked = Vec::new();
        for message in waiting {
            let suspicion = self.crashes.as_ref().map_or(0, |crashes| crashes.suspicion(&message.origin));
            let [user, client, source] = shares.totals(&message.origin);
            // Several clients can publish for one source, whose messages must still keep their order.
            let rank = rank_by_source.entry(message.origin.source).or_default();
            *rank = (*rank).max([suspicion, class(user), class(client.max(source)), class(source)]);
            if !is_paused || rank[0] == 0 {
                ranked.push((*rank, message.seq));
            }
        }
        if ranked.len() > max_messages {
            ranked.select_nth_unstable(max_messages);
            ranked.truncate(max_messages);
        }
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, seq)| seq).collect()
    }

    /// Records that messages of these senders have crashed the decoder, which took `time` in all.
    pub(crate) fn record_crashes(&mut self, origins: &[Origin], time: Duration, now: Instant) {
        if origins.is_empty() {
            return;
        }
        let crashes = self.crashes.get_or_insert_with(|| RecentCrashes {
            suspects: HashSet::new(),
            working_sources: HashSet::new(),
            paused_until: now,
            expires_at: now,
        });
        if crashes.suspects.len() >= MAX_TRACKED_SENDERS {
            crashes.suspects.clear();
        }
        crashes.suspects.extend(origins.iter().flat_map(Origin::keys));
        crashes.paused_until = now + PAUSE_FACTOR * time;
        crashes.expires_at = now + SUSPICION_PERIOD;
        self.next_reorder_at = self.next_reorder_at.min(now);
    }

    /// Records that messages of these senders were decoded.
    pub(crate) fn record_successes(&mut self, origins: impl Iterator<Item = Origin>) {
        if let Some(crashes) = &mut self.crashes
            && crashes.working_sources.len() < MAX_TRACKED_SENDERS
        {
            crashes.working_sources.extend(origins.map(|origin| origin.source));
        }
    }

    /// Call this when the decoder may have changed.
    pub(crate) fn forget_crashes(&mut self) {
        self.crashes = None;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn queue_of(origins: impl IntoIterator<Item = Origin>) -> Vec<MessageSummary> {
        let summary = |(seq, origin)| MessageSummary { seq, origin, bytes: 1_000, has_failed: false };
        (0..).zip(origins).map(summary).collect()
    }

    #[test]
    fn a_quiet_device_goes_before_a_flood_on_many_topics() {
        let flood = (0..100).map(|topic| Origin::example("site", "flood", &topic.to_string()));
        let waiting = queue_of(flood.chain([Origin::example("site", "quiet", "quiet")]));
        assert_eq!(Scheduler::new(Duration::ZERO).rank(&waiting, 3, Instant::now()), [100, 0, 1]);
    }

    #[test]
    fn suspects_pause_and_then_go_last() {
        let origins = [
            Origin::example("site", "bad", "crashed"),
            Origin::example("site", "bad", "invented"),
            Origin::example("site", "new", "new"),
            Origin::example("site", "bad", "working"),
            Origin::example("other", "other", "other"),
        ];
        let (mut scheduler, now) = (Scheduler::new(Duration::ZERO), Instant::now());
        scheduler.record_crashes(&origins[..1], Duration::from_millis(100), now);
        scheduler.record_successes([origins[3]].into_iter());
        let rank_after = |ms| scheduler.rank(&queue_of(origins), 9, now + Duration::from_millis(ms));
        assert_eq!(rank_after(299), [4, 3]);
        assert_eq!(rank_after(300), [4, 3, 2, 1, 0]);
    }

    proptest! {
        #[test]
        fn each_source_keeps_its_order(
            senders in prop::collection::vec(("[ab]", "[abc]", "[abcd]"), 1..60),
            max_messages in 1..60_usize,
            pause_ms in 0..2_u64,
        ) {
            let waiting = queue_of(senders.iter().map(|(user, client, source)| Origin::example(user, client, source)));
            let (mut scheduler, now) = (Scheduler::new(Duration::ZERO), Instant::now());
            scheduler.record_crashes(&[Origin::example("a", "a", "a")], Duration::from_millis(pause_ms), now);
            let selected = scheduler.rank(&waiting, max_messages, now);
            for source in ["a", "b", "c", "d"] {
                let is_of_source = |seq: &u64| senders[*seq as usize].2 == source;
                let all: Vec<_> = (0..senders.len() as u64).filter(is_of_source).collect();
                let taken: Vec<_> = selected.iter().copied().filter(is_of_source).collect();
                prop_assert!(all.starts_with(&taken));
            }
        }
    }
}
