//! Retries held messages with exponential backoff, and deletes those of deleted subscriptions.
//!
//! The queues of held messages are scanned once a second.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::backlog::{Release, Topic, Topics};
use super::pipeline::Pipeline;
use super::routes_in_force::Routes;
use super::writer::Writer;
use crate::base::message::Tenant;
use crate::base::random::random_fraction;
use crate::base::supervisor::supervised;
use crate::base::telemetry::messages_dropped;

const PERIOD: Duration = Duration::from_secs(1);
/// Delay before the first attempt. It doubles after each attempt that releases nothing.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Messages deleted per transaction, and the delay after each transaction.
const CHUNK: usize = 1000;
const PAUSE: Duration = Duration::from_millis(20);

/// The background job that retries held messages.
pub struct Retries {
    /// The active subscriptions.
    pub routes: Arc<Routes>,
    /// The topics to scan.
    pub topics: Topics,
    /// Releases held messages.
    pub pipeline: Pipeline,
    /// Deletes held messages.
    pub writer: Writer,
    /// Upper bound on the delay between attempts.
    pub longest_pause: Duration,
}

impl Retries {
    /// Runs until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let mut attempts = HashMap::new();
        while stop.run_until_cancelled(tokio::time::sleep(PERIOD)).await.is_some() {
            self.look(&mut attempts).await;
        }
    }

    /// `retry_tasks` has a task for each subscription whose message is at the head of a queue, by subscription id.
    async fn look(&self, attempts: &mut HashMap<u64, AbortOnDropHandle<()>>) {
        let mut leading = BTreeMap::new();
        for (topic, subscriptions) in self.topics.holding() {
            let tenant = &topic.key().tenant;
            let (kept, deleted): (Vec<_>, Vec<_>) =
                subscriptions.into_iter().partition(|one| self.routes.get(tenant, one.subscription).is_some());
            leading.extend(kept.iter().filter(|one| one.leads).map(|one| (one.subscription, tenant.clone())));
            self.forget(&topic, deleted.iter().map(|one| one.subscription).collect()).await;
        }
        // Abort the other tasks, so that a subscription's backoff starts over if it fails again.
        attempts.retain(|subscription, _| leading.contains_key(subscription));
        for (subscription, tenant) in leading {
            attempts.entry(subscription).or_insert_with(|| {
                let task = retry(self.pipeline.clone(), tenant, subscription, self.longest_pause);
                AbortOnDropHandle::new(tokio::spawn(supervised("held messages", task)))
            });
        }
    }

    /// Deletes the held messages of deleted subscriptions.
    async fn forget(&self, topic: &Arc<Topic>, deleted: Vec<u64>) {
        loop {
            let ids: Vec<u64> = deleted.iter().flat_map(|id| topic.held_by(*id, CHUNK)).take(CHUNK).collect();
            let missed = ids.len() * topic.hearers();
            if ids.is_empty() {
                return;
            }
            let releases = ids.into_iter().map(|id| Release { id, body: None }).collect();
            if self.writer.release(topic.clone(), releases).await.is_err() {
                // The writer has logged the error. The next scan tries again.
                return;
            }
            messages_dropped("subscription_deleted").increment(missed as u64);
            tokio::time::sleep(PAUSE).await;
        }
    }
}

async fn retry(pipeline: Pipeline, tenant: Tenant, subscription: u64, longest: Duration) {
    let mut pause = FIRST_PAUSE.min(longest);
    loop {
        // Add jitter, so that the subscriptions of one plugin do not all retry at once.
        tokio::time::sleep(pause.mul_f64(0.5 + random_fraction() / 2.0)).await;
        let released = pipeline.release(&tenant, [subscription]).await;
        tracing::debug!(%tenant, subscription, ?released, "retried held messages");
        let idle = released.passed + released.dropped == 0;
        pause = if idle { (2 * pause).min(longest) } else { FIRST_PAUSE.min(longest) };
    }
}
