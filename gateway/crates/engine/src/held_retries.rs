//! Retries held messages with exponential backoff, and deletes those of deleted subscriptions.
//!
//! Messages that are set aside are only retried once their subscription has other plugins. The job also limits how many
//! held messages a topic keeps.
//!
//! The queues of held messages are scanned once a second.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::message::Tenant;
use tidegate_base::net::backoff::{ExponentialBackoff, equal_jitter};
use tidegate_base::process::fault_points;
use tidegate_base::process::supervisor::supervised;
use tidegate_base::random::random_fraction;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::backlog::{
    BodyCache, ExcessHeld, HeldGap, HeldMetadata, HeldRelease, HoldingSubscription, Topic, TopicRegistry,
};
use super::losses::LossReason;
use super::pipeline::Pipeline;
use super::routing_table::RoutingTable;
use super::writer::{WriteError, Writer};
use crate::metrics;

const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the first attempt. It doubles after each attempt that releases nothing.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// Messages deleted per transaction, and the delay after each transaction.
const DELETE_BATCH_SIZE: usize = 1000;
const DELETE_INTERVAL: Duration = Duration::from_millis(20);
/// Limit on the commits per topic and scan that remove excess messages.
const MAX_EXCESS_BATCHES: usize = 100;
/// The subscription of held messages whose metadata was unreadable at startup.
const UNREADABLE_SUBSCRIPTION: u64 = 0;

/// The background job that retries held messages.
pub struct HeldRetrier {
    /// The active subscriptions.
    pub routes: Arc<RoutingTable>,
    /// The topics to scan.
    pub topics: TopicRegistry,
    /// Reads held messages.
    pub bodies: BodyCache,
    /// Releases held messages.
    pub pipeline: Pipeline,
    /// Deletes held messages.
    pub writer: Writer,
    /// Upper bound on the delay between attempts.
    pub max_backoff: Duration,
}

impl HeldRetrier {
    /// Runs until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let mut retry_tasks = HashMap::new();
        while stop.run_until_cancelled(tokio::time::sleep(SCAN_INTERVAL)).await.is_some() {
            self.scan(&mut retry_tasks).await;
            fault_points::async_point("held-scan").await;
        }
    }

    /// `retry_tasks` has a task for each subscription whose message is at the head of a queue or is due for a retry, by
    /// subscription id.
    async fn scan(&self, retry_tasks: &mut HashMap<u64, AbortOnDropHandle<()>>) {
        let mut queue_leaders = BTreeMap::new();
        for (topic, subscriptions) in self.topics.with_held_messages() {
            let tenant = &topic.key().tenant;
            let (existing, deleted): (Vec<_>, Vec<_>) =
                subscriptions.into_iter().partition(|holder| self.routes.get(tenant, holder.subscription).is_some());
            let has_retry = |id| {
                self.routes.get(tenant, id).is_some_and(|route| topic.has_retry_for(id, route.plugins_fingerprint()))
            };
            queue_leaders.extend(
                existing
                    .iter()
                    .filter(|holder| holder.leads_a_queue || has_retry(holder.subscription))
                    .map(|holder| (holder.subscription, tenant.clone())),
            );
            let (corrupt, deleted): (Vec<_>, Vec<_>) =
                deleted.iter().map(|holder| holder.subscription).partition(|id| *id == UNREADABLE_SUBSCRIPTION);
            if !corrupt.is_empty() {
                tracing::error!(%tenant, topic = %topic.key().name, "dropping corrupt held messages; check the disk");
                let count = drop_held(&self.writer, &topic, &corrupt, metrics::CORRUPT_REASON).await.unwrap_or(0);
                self.topics.record_queue_loss(topic.key(), LossReason::Unreadable, count);
            }
            // The writer has logged any error. The next scan tries again.
            let _ = self.drop_deleted(&topic, &deleted).await;
            let has_failure = |holder: &HoldingSubscription| {
                topic.has_set_aside(holder.subscription)
                    || self.routes.get(tenant, holder.subscription).is_some_and(|route| route.has_failed())
            };
            let _ = self.remove_excess(&topic, existing.iter().any(has_failure)).await;
        }
        // Abort the other tasks, so that a subscription's backoff starts over if it fails again.
        retry_tasks.retain(|subscription, _| queue_leaders.contains_key(subscription));
        for (subscription, tenant) in queue_leaders {
            retry_tasks.entry(subscription).or_insert_with(|| {
                let task = retry(self.pipeline.clone(), tenant, subscription, self.max_backoff);
                AbortOnDropHandle::new(tokio::spawn(supervised("held messages", task)))
            });
        }
    }

    /// Drops the held messages of deleted subscriptions. Those that only waited for a plugin are a loss.
    async fn drop_deleted(&self, topic: &Arc<Topic>, subscriptions: &[u64]) -> Result<(), WriteError> {
        if subscriptions.is_empty() {
            return Ok(());
        }
        let oldest = subscriptions.iter().flat_map(|id| topic.oldest_held_by_subscription(*id, 1, usize::MAX));
        let oldest = self.bodies.read_held(&Vec::from_iter(oldest)).await.map_err(|_| WriteError::Failed)?;
        let metadata = oldest.into_iter().filter_map(|(.., metadata)| metadata);
        let waiting = Vec::from_iter(metadata.filter(HeldMetadata::only_waits).map(|held| held.subscription));
        let lost = drop_held(&self.writer, topic, &waiting, "subscription_deleted").await?;
        if lost > 0 && topic.active_consumer_count() > 0 {
            self.topics.record_queue_loss(topic.key(), LossReason::SubscriptionDeleted, lost);
        }
        drop_held(&self.writer, topic, subscriptions, "subscription_deleted").await.map(drop)
    }

    /// Moves the held messages that a topic has too many of into history, or else drops them.
    async fn remove_excess(&self, topic: &Arc<Topic>, has_failure: bool) -> Result<(), WriteError> {
        // With an end, so that a flood of one topic does not stop the retries of the others.
        for _ in 0..MAX_EXCESS_BATCHES {
            match topic.excess_held(has_failure) {
                None => break,
                Some(ExcessHeld::Refillable { subscription, ids }) => {
                    let read = self.bodies.read_held(&ids).await.map_err(|_| WriteError::Failed)?;
                    let messages =
                        Vec::from_iter(read.into_iter().filter_map(|(_, body, held)| Some((body.len(), held?))));
                    let statements = topic.held_gap_statements(subscription, &messages);
                    self.writer.replace_held(topic.clone(), &ids, statements).await?;
                    topic.count_held_in_history(subscription, messages.len().cast_signed() as i64);
                }
                Some(ExcessHeld::Lost(ids)) => {
                    self.writer.replace_held(topic.clone(), &ids, Vec::new()).await?;
                    metrics::MESSAGES_DROPPED
                        .of("plugin_fault")
                        .increment((ids.len() * topic.active_consumer_count()) as u64);
                    self.topics.record_queue_loss(topic.key(), LossReason::PluginFault, ids.len() as u64);
                }
            }
        }
        Ok(())
    }
}

/// Deletes all held messages of these subscriptions, counts them under `reason`, and returns their number.
pub async fn drop_held(
    writer: &Writer,
    topic: &Arc<Topic>,
    subscriptions: &[u64],
    reason: &'static str,
) -> Result<u64, WriteError> {
    let mut total = 0;
    let mut count_dropped = |count: u64| {
        metrics::MESSAGES_DROPPED.of(reason).increment(count * topic.active_consumer_count() as u64);
        total += count;
    };
    for &subscription in subscriptions {
        let in_history = topic.held_in_history(subscription);
        if in_history > 0 {
            writer.delete_rows(vec![HeldGap::delete_all_statement(subscription)]).await?;
            topic.count_held_in_history(subscription, i64::MIN);
            count_dropped(in_history);
        }
    }
    loop {
        let oldest = |id: &u64| topic.oldest_held_by_subscription(*id, DELETE_BATCH_SIZE, usize::MAX);
        let ids = subscriptions.iter().flat_map(oldest).take(DELETE_BATCH_SIZE);
        let releases: Vec<_> = ids.map(HeldRelease::without_result).collect();
        let count = releases.len();
        if count > 0 {
            writer.release(topic.clone(), releases).await?;
            count_dropped(count as u64);
        }
        // Waiting for an empty batch might never end while new messages are being held.
        if count < DELETE_BATCH_SIZE {
            return Ok(total);
        }
        tokio::time::sleep(DELETE_INTERVAL).await;
    }
}

async fn retry(pipeline: Pipeline, tenant: Tenant, subscription: u64, max_backoff: Duration) {
    let mut backoff = ExponentialBackoff::new(INITIAL_BACKOFF, max_backoff);
    loop {
        // Add jitter, so that the subscriptions of one plugin do not all retry at once.
        tokio::time::sleep(equal_jitter(backoff.delay(), random_fraction())).await;
        fault_points::async_point("held-retry").await;
        let released = pipeline.release_due(&tenant, subscription).await;
        tracing::debug!(%tenant, subscription, ?released, "retried held messages");
        if released.passed + released.dropped + released.set_aside == 0 {
            backoff.grow();
        } else {
            backoff.reset();
        }
    }
}
