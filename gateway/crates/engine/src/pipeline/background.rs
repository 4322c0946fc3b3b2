//! Evaluates the messages of slow plugins outside the tenant's batches, so that they delay only their own topic.
//!
//! The sandbox stops calling a use in a batch once it turns out [slow](tidegate_plugin::PluginInstance::is_slow). The
//! rest of its messages are held, and so are all new ones for its topic. *Steps* then release them, each in a task of
//! its own. The plugins of a topic share keys and the order of each source, so a topic has one step at a time, and no
//! batch evaluates its messages until none waits.
//!
//! The tenant's task chooses the messages of each step, and applies its outcome. It thus remains the only one that
//! decides about the order of messages, timers and changes.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::process::fault_points;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::MAX_BATCH_MESSAGES;
use super::memory_queue::{MemoryQueue, WaitingMessage};
use super::release_batch::ReleasedQueues;
use crate::backlog::TopicKey;
use crate::routing_table::SubscriptionRoute;
use crate::writer::WriteError;

/// Steps are sized to take about this long. A step's results wait for its end, and so does a change of its plugins.
const STEP_TIME: Duration = Duration::from_millis(200);
/// A step has at most this many times the messages of the previous one.
const MAX_GROWTH: usize = 4;
/// See [`Background::backpressure`].
const MAX_BACKPRESSURE_PER_MESSAGE: Duration = Duration::from_millis(1);

/// A tenant's topics whose messages wait for slow plugins, and the running steps.
#[derive(Default)]
pub(super) struct Background {
    pub(super) topics: FastHashMap<Arc<TopicKey>, SlowTopic>,
    steps: JoinSet<StepResult>,
}

pub(super) struct SlowTopic {
    is_busy: bool,
    /// Set if timers were due during the running step. They are the next step, so that messages cannot starve them.
    pub(super) has_due_timers: bool,
    /// The number of messages for the next step.
    pub(super) step_size: usize,
    /// What the last step has needed for each message, including its commit.
    message_time: Option<Duration>,
    /// The waiting messages, if the topic is non-persistent.
    pub(super) in_memory: MemoryQueue,
}

impl Default for SlowTopic {
    fn default() -> Self {
        Self {
            is_busy: false,
            has_due_timers: false,
            step_size: 1,
            message_time: None,
            in_memory: MemoryQueue::default(),
        }
    }
}

pub(super) enum StepOutcome {
    /// The step has released held messages.
    Released(Result<ReleasedQueues, WriteError>),
    /// The step has evaluated messages from memory, except for these, for which a plugin could not be called.
    Blocked(Vec<WaitingMessage>),
    Timers,
}

pub(super) struct FinishedStep {
    pub(super) topic: Arc<TopicKey>,
    pub(super) released: Option<Result<ReleasedQueues, WriteError>>,
    pub(super) has_due_timers: bool,
}

/// What the task of a step returns.
struct StepResult {
    topic: Arc<TopicKey>,
    outcome: StepOutcome,
    messages: usize,
    elapsed: Duration,
}

impl Background {
    /// Whether the topic's new messages must wait behind earlier ones.
    pub(super) fn has_topic(&self, topic: &TopicKey) -> bool {
        !self.topics.is_empty() && self.topics.contains_key(topic)
    }

    /// Whether a step of the topic is running.
    pub(super) fn is_busy(&self, topic: &TopicKey) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.is_busy)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.steps.is_empty()
    }

    pub(super) fn add_topic(&mut self, topic: &Arc<TopicKey>) -> &mut SlowTopic {
        self.topics.entry(topic.clone()).or_default()
    }

    /// Starts a step of this many messages. The topic must not be busy.
    pub(super) fn start(
        &mut self,
        topic: Arc<TopicKey>,
        messages: usize,
        step: impl Future<Output = StepOutcome> + Send + 'static,
    ) {
        self.add_topic(&topic).is_busy = true;
        self.steps.spawn(async move {
            fault_points::async_point("slow-step").await;
            let started = Instant::now();
            let outcome = step.await;
            StepResult { topic, outcome, messages, elapsed: started.elapsed() }
        });
    }

    /// Waits for the end of a step. Returns `None` at once if none is running.
    pub(super) async fn finish_next(&mut self) -> Option<FinishedStep> {
        let StepResult { topic: key, outcome, messages, elapsed } = match self.steps.join_next().await? {
            Ok(result) => result,
            // The tenant's task is supervised. A step is only cancelled when the runtime ends.
            Err(error) => resume_unwind(error.try_into_panic().ok()?),
        };
        let topic = self.add_topic(&key);
        topic.is_busy = false;
        // After a step of timers, messages are next.
        let has_due_timers = std::mem::take(&mut topic.has_due_timers) && messages > 0;
        if messages > 0 {
            topic.step_size = next_step_size(messages, elapsed);
            topic.message_time = Some(elapsed.div_f64(messages as f64));
        }
        let released = match outcome {
            StepOutcome::Released(released) => Some(released),
            StepOutcome::Blocked(blocked) => {
                for message in blocked {
                    topic.in_memory.block(message);
                }
                None
            }
            StepOutcome::Timers => None,
        };
        Some(FinishedStep { topic: key, released, has_due_timers })
    }

    /// Whether a topic without a running step has messages in memory to evaluate, or nothing left to wait for.
    pub(super) fn is_ready(&self) -> bool {
        self.topics.values().any(|topic| !topic.is_busy && (topic.in_memory.is_ready() || topic.in_memory.is_empty()))
    }

    /// When the next blocked messages in memory are tried again.
    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.topics.values().filter(|topic| !topic.is_busy).filter_map(|topic| topic.in_memory.retry_at()).min()
    }

    /// How long the tenant's requests pause after one of them has added these messages to a topic that is far behind.
    ///
    /// The held messages that a topic has too many of return late, and change no state. A pause lets a plugin that is
    /// only a little slow keep up with a bulk load instead. A slower one would hold up the whole tenant for good.
    pub(super) fn backpressure(&self, topic: &TopicKey, messages: u32) -> Duration {
        let message_time = self.topics.get(topic).and_then(|topic| topic.message_time);
        message_time.filter(|time| *time <= MAX_BACKPRESSURE_PER_MESSAGE).unwrap_or_default() * messages
    }

    /// Forgets the topics that have no waiting messages, so that the tenant's batches evaluate their new ones again.
    pub(super) fn remove_finished_topics(&mut self, has_held_messages: impl Fn(&TopicKey) -> bool) {
        self.topics.retain(|key, topic| topic.is_busy || !topic.in_memory.is_empty() || has_held_messages(key));
    }
}

/// How many of a route's timers fit in a step, by the average cost of its plugins.
pub(super) fn timers_per_step(route: &SubscriptionRoute) -> usize {
    let cost: Duration = route.evaluating_uses().map(|plugin_use| plugin_use.usage().cpu_time_per_message()).sum();
    usize::try_from(STEP_TIME.as_micros() / cost.as_micros().max(1) + 1).unwrap_or(usize::MAX)
}

fn next_step_size(messages: usize, elapsed: Duration) -> usize {
    let fitting = STEP_TIME.as_micros() * messages as u128 / elapsed.as_micros().max(1);
    let limit = MAX_BATCH_MESSAGES.min(MAX_GROWTH * messages);
    // On a slow disk, a small step takes its time for the commit. A larger one then costs hardly more.
    usize::try_from(fitting + 1).map_or(limit, |size| size.min(limit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing_table::tests::route;

    #[tokio::test(start_paused = true)]
    async fn only_a_plugin_that_can_keep_up_slows_down_requests() {
        let topic = route(1, "a").topic;
        let mut background = Background::default();
        for (step_ms, expected_ms) in [(50, 500), (1_300, 0)] {
            background.start(topic.clone(), 100, async move {
                tokio::time::sleep(Duration::from_millis(step_ms)).await;
                StepOutcome::Blocked(Vec::new())
            });
            assert!(background.finish_next().await.is_some());
            assert_eq!(background.backpressure(&topic, 1_000).as_millis() / 50, expected_ms / 50);
        }
    }

    #[test]
    fn steps_settle_at_their_time() {
        let settled = |message_ms: u64, commit_ms: u64| {
            let elapsed = |size| Duration::from_millis(commit_ms + message_ms * size as u64);
            (0..20).fold(1, |size, _| next_step_size(size, elapsed(size)))
        };
        assert_eq!(settled(13, 0), 16);
        assert_eq!(settled(13, 30), 14);
        assert_eq!(settled(300, 30), 1);
        assert_eq!(settled(0, 30), MAX_BATCH_MESSAGES);
    }
}
