//! The health of external destinations: the endpoints and brokers of outputs and of protocol families' subscriptions.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_base::secret::text::split_origin;
use tidegate_base::time::timestamps;
use tidegate_engine::backlog::{TopicKey, TopicStatistics};
use tidegate_engine::dead_letters::DeadLetterTotals;
use tidegate_engine::output::Output;
use tidegate_engine::output::loop_detection::FeedbackLoop;
use tidegate_engine::output::skips::SkipCount;
use tidegate_engine::protocol_subscription::ProtocolSubscription;
use tidegate_feature::Gateway;
use tidegate_feature::status::REFUSAL_WARNING_PERIOD;

/// A snapshot of the delivery state of external destinations.
pub struct EndpointHealth {
    /// The outputs, oldest first.
    pub outputs: Vec<OutputHealth>,
    /// The subscriptions that notify an endpoint themselves, by topic.
    pub(crate) subscriptions: HashMap<Arc<TopicKey>, Arc<dyn ProtocolSubscription>>,
    /// The destinations whose last delivery attempt failed.
    pub(crate) failing: Vec<FailingEndpoint>,
}

/// The state of an output, apart from failed deliveries.
pub struct OutputHealth {
    /// The id of the output.
    pub id: u64,
    /// The queue that it reads.
    pub topic: Arc<TopicKey>,
    /// Its name.
    pub consumer: Box<str>,
    pub(crate) paused: bool,
    pub(crate) dead_letters: DeadLetterTotals,
    /// Messages that the output's format could not express, since startup.
    pub(crate) skipped: u64,
    /// The skips that need attention, each with the time since the last one.
    pub(crate) unexpected_skips: Vec<(SkipCount, Duration)>,
    /// Why an uplink cannot exchange operations.
    pub(crate) operations_error: Option<String>,
    pub(crate) feedback_loop: Option<FeedbackLoop>,
}

impl OutputHealth {
    fn new(app: &Gateway, output: &Output) -> Self {
        let with_age = |skips: SkipCount| Some((skips, problem_age(app, output, &skips)?));
        let paused = output.settings().paused;
        Self {
            id: output.id,
            topic: output.topic.clone(),
            consumer: output.consumer.clone(),
            paused,
            dead_letters: output.dead_letters.totals(),
            skipped: output.skipped(),
            unexpected_skips: output.skips().into_iter().filter_map(with_age).collect(),
            operations_error: output.operations_error().filter(|_| !paused),
            feedback_loop: output.feedback_loop(),
        }
    }
}

/// A consumer whose endpoint or broker is not accepting messages.
pub(crate) struct FailingEndpoint {
    pub(crate) topic: Arc<TopicKey>,
    pub(crate) consumer: Box<str>,
    /// The address and the details of the failure. Contains no secrets.
    pub(crate) description: String,
}

impl EndpointHealth {
    /// Collects the state of each tenant that appears in `topics`.
    pub fn collect(app: &Gateway, topics: &[TopicStatistics]) -> Self {
        let tenants: HashSet<&Tenant> = topics.iter().map(|topic| &topic.key.tenant).collect();
        let mut outputs: Vec<_> = tenants.iter().flat_map(|tenant| app.outputs.list(tenant)).collect();
        outputs.sort_by_key(|output| output.id);
        let with_owner = |topic: &TopicStatistics| Some((topic.key.clone(), app.routes.topic_owner(&topic.key)?));
        let subscriptions: HashMap<_, _> = topics.iter().filter_map(with_owner).collect();
        let mut failing: Vec<_> = outputs.iter().filter_map(|output| failing_output(output)).collect();
        for (topic, subscription) in &subscriptions {
            failing.extend(failing_subscription(topic, &**subscription, &app.clock));
        }
        let outputs = outputs.iter().map(|output| OutputHealth::new(app, output)).collect();
        Self { failing, outputs, subscriptions }
    }

    /// Returns the topic and name of each failing consumer.
    pub fn failing_consumers(&self) -> HashSet<(&TopicKey, &str)> {
        self.failing.iter().map(|failing| (&*failing.topic, &*failing.consumer)).collect()
    }

    /// Returns the topic and name of each paused consumer.
    pub(crate) fn paused_consumers(&self) -> impl Iterator<Item = (&TopicKey, &str)> {
        self.outputs.iter().filter(|output| output.paused).map(|output| (&*output.topic, &*output.consumer))
    }
}

fn failing_output(output: &Output) -> Option<FailingEndpoint> {
    // A paused output makes no attempts, so its last error may be outdated.
    let settings = Some(output.settings()).filter(|settings| !settings.paused)?;
    let failures = output.status.failures();
    let (address, _) = split_origin(settings.target.to_redacted_json()["uri"].as_str().unwrap_or_default());
    let description = format!(
        "{address} since {}: {}",
        timestamps::format_ms(failures.since_ms?),
        failures.last_error.unwrap_or_default()
    );
    Some(FailingEndpoint { topic: output.topic.clone(), consumer: output.consumer.clone(), description })
}

fn failing_subscription(
    topic: &Arc<TopicKey>,
    subscription: &dyn ProtocolSubscription,
    clock: &Clock,
) -> Option<FailingEndpoint> {
    let description = subscription.endpoint_failure(clock)?;
    Some(FailingEndpoint { topic: topic.clone(), consumer: subscription.consumer().into(), description })
}

/// Returns the time since the last of these skips, if they need attention.
///
/// A format is expected to skip deletions, other kinds of message, and a device's measurement without numbers. But
/// nobody writes a transform in order to have its results discarded.
pub fn problem_age(app: &Gateway, output: &Output, skips: &SkipCount) -> Option<Duration> {
    let age = skips.last_at?.elapsed();
    (skips.reason.concerns_body() && age < REFUSAL_WARNING_PERIOD && app.routes.has_uploaded_transforms(&output.topic))
        .then_some(age)
}
