//! The health of external destinations: the endpoints and brokers of outputs and NGSI-LD subscriptions.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Map;
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_base::secret::text::split_origin;
use tidegate_base::time::timestamps;
use tidegate_engine::backlog::{TopicKey, TopicStatistics};
use tidegate_engine::dead_letters::DeadLetterTotals;
use tidegate_engine::output::Output;
use tidegate_engine::output::loop_detection::FeedbackLoop;
use tidegate_engine::output::skips::SkipCount;
use tidegate_ngsi::subscriptions::{CONSUMER, NgsiSubscription};

use crate::AdminState;
use crate::api::outputs::skips::problem_age;

/// A snapshot of the delivery state of external destinations.
pub(crate) struct EndpointHealth {
    /// The outputs, oldest first.
    pub(crate) outputs: Vec<OutputHealth>,
    /// NGSI-LD subscriptions, by topic.
    pub(crate) subscriptions: HashMap<Arc<TopicKey>, Arc<NgsiSubscription>>,
    /// The destinations whose last delivery attempt failed.
    pub(crate) failing: Vec<FailingEndpoint>,
}

/// The state of an output, apart from failed deliveries.
pub(crate) struct OutputHealth {
    pub(crate) id: u64,
    pub(crate) topic: Arc<TopicKey>,
    pub(crate) consumer: Box<str>,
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
    fn new(app: &AdminState, output: &Output) -> Self {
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
    pub(crate) fn collect(app: &AdminState, topics: &[TopicStatistics]) -> Self {
        let tenants: HashSet<&Tenant> = topics.iter().map(|topic| &topic.key.tenant).collect();
        let mut outputs: Vec<_> = tenants.iter().flat_map(|tenant| app.outputs.list(tenant)).collect();
        outputs.sort_by_key(|output| output.id);
        let subscriptions = tenants.iter().flat_map(|tenant| app.ngsi.subscriptions.list(tenant));
        let subscriptions: HashMap<_, _> =
            subscriptions.map(|subscription| (subscription.topic.clone(), subscription)).collect();
        let failing = outputs.iter().filter_map(|output| failing_output(output));
        let failing = failing
            .chain(subscriptions.values().filter_map(|subscription| failing_subscription(subscription, &app.clock)));
        let outputs = outputs.iter().map(|output| OutputHealth::new(app, output)).collect();
        Self { failing: failing.collect(), outputs, subscriptions }
    }

    /// Returns the topic and name of each failing consumer.
    pub(crate) fn failing_consumers(&self) -> HashSet<(&TopicKey, &str)> {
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

fn failing_subscription(subscription: &NgsiSubscription, clock: &Clock) -> Option<FailingEndpoint> {
    let settings = subscription.settings();
    let mut status_fields = Map::new();
    subscription.status().write_fields(&mut status_fields);
    let is_failing =
        status_fields.get("status").is_some_and(|status| status == "failed") && settings.spec.is_running(clock);
    let last_failure = status_fields.get("lastFailure").and_then(|time| time.as_str()).unwrap_or_default();
    let description = format!(
        "{}, last failed at {last_failure}; search the log for {} to see the cause",
        settings.spec.endpoint.remote_endpoint(),
        subscription.topic.name
    );
    is_failing.then(|| FailingEndpoint { topic: subscription.topic.clone(), consumer: CONSUMER.into(), description })
}
