//! The health of external destinations: the endpoints and brokers of push consumers and NGSI-LD subscriptions.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use serde_json::Map;

use super::App;
use crate::base::message::Tenant;
use crate::base::timestamps;
use crate::engine::backlog::{TopicKey, TopicStatistics};
use crate::engine::push::PushConsumer;
use crate::ngsi::subscriptions::{CONSUMER, NgsiSubscription};

/// A snapshot of the delivery state of external destinations.
pub(super) struct Endpoints {
    /// The number of push consumers.
    pub(super) pushes: usize,
    /// NGSI-LD subscriptions, by topic.
    pub(super) subscriptions: HashMap<Arc<TopicKey>, Arc<NgsiSubscription>>,
    /// The destinations whose last delivery attempt failed.
    pub(super) failing: Vec<Failing>,
}

/// A consumer whose endpoint or broker is not accepting messages.
pub(super) struct Failing {
    pub(super) topic: Arc<TopicKey>,
    pub(super) consumer: Box<str>,
    /// The address and the details of the failure. Contains no secrets.
    pub(super) about: String,
}

impl Endpoints {
    /// Collects the state for the tenants in `topics`, which lists all topics with consumers of one tenant or of all
    /// tenants.
    pub(super) fn of(app: &App, topics: &[TopicStatistics]) -> Self {
        let tenants: HashSet<&Tenant> = topics.iter().map(|topic| &topic.key.tenant).collect();
        let pushes: Vec<_> = tenants.iter().flat_map(|tenant| app.pushes.list(tenant)).collect();
        let subscriptions = tenants.iter().flat_map(|tenant| app.ngsi.subscriptions.list(tenant));
        let subscriptions: HashMap<_, _> = subscriptions.map(|one| (one.topic.clone(), one)).collect();
        let now_ms = app.clock.now_ms();
        let failing = pushes.iter().filter_map(|push| failing_push(push));
        let failing = failing.chain(subscriptions.values().filter_map(|one| failing_subscription(one, now_ms)));
        Self { failing: failing.collect(), pushes: pushes.len(), subscriptions }
    }

    /// Returns the topic and name of each failing consumer.
    pub(super) fn failing_consumers(&self) -> HashSet<(&TopicKey, &str)> {
        self.failing.iter().map(|failing| (&*failing.topic, &*failing.consumer)).collect()
    }
}

fn failing_push(push: &PushConsumer) -> Option<Failing> {
    let trouble = push.status.failures();
    let place = place(push.target.to_redacted_json()["uri"].as_str().unwrap_or_default());
    let about = format!(
        "{place} since {}: {}",
        timestamps::format_ms(trouble.since_ms?),
        trouble.last_error.unwrap_or_default()
    );
    Some(Failing { topic: push.topic.clone(), consumer: push.consumer.clone(), about })
}

/// Reduces a URI to its scheme, host and port, which contain no secrets: `mqtts://broker:8883`.
fn place(uri: &str) -> String {
    let (scheme, rest) = uri.split_once("://").unwrap_or(("", uri));
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{host}")
}

fn failing_subscription(subscription: &NgsiSubscription, now_ms: i64) -> Option<Failing> {
    let terms = subscription.settings();
    let mut told = Map::new();
    subscription.status().write_fields(&mut told);
    let fails = told.get("status").is_some_and(|status| status == "failed") && terms.spec.is_active_at(now_ms);
    let last = told.get("lastFailure").and_then(|time| time.as_str()).unwrap_or_default();
    let about = format!(
        "{}, last tried at {last}; the log says why, under {}",
        terms.spec.endpoint.push_endpoint(),
        subscription.topic.name
    );
    fails.then(|| Failing { topic: subscription.topic.clone(), consumer: CONSUMER.into(), about })
}

#[cfg(test)]
mod tests {
    use super::place;

    #[test]
    fn only_the_place_is_told_of_a_uri() {
        for (uri, wanted) in [
            ("https://hook.example/secret?key=1", "https://hook.example"),
            ("http://ann:pw@[::1]:8080", "http://[::1]:8080"),
            ("mqtts://ann:p@w@broker:8883/plant/1", "mqtts://broker:8883"),
            ("http://hook?key=a@b", "http://hook"),
        ] {
            assert_eq!(place(uri), wanted);
        }
    }
}
