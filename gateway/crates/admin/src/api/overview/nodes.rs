//! Renders the inputs, and the topics with their subscriptions and consumers: the nodes of the site's diagram.
//!
//! Each list is limited. It starts with the items that have a problem, continues with the busiest, and is otherwise
//! sorted by name.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde_json::{Value, json};
use tidegate_engine::backlog::{ConsumerStatistics, TopicKey, TopicStatistics};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_server::access::{Principal, Role};

use super::counters::{CounterId, Series};
use super::history::Rates;
use super::readings::Readings;
use crate::AdminState;
use crate::api::topics::round_to_hundredths;
use crate::monitoring::endpoint_health::{EndpointHealth, OutputHealth};
use crate::monitoring::status;

const MAX_LISTED_INPUTS: usize = 20;
const MAX_LISTED_TOPICS: usize = 20;
const MAX_CONSUMERS_PER_TOPIC: usize = 5;
const OK: &str = "ok";

/// The sort key of a list. Rates are never negative, so their bit patterns sort like their values.
fn rank(has_problem: bool, rate: f64, count: u64) -> Reverse<(bool, u64, u64)> {
    Reverse((has_problem, rate.to_bits(), count))
}

pub(super) fn render_inputs(readings: &Readings, rates: &Rates, now_ms: i64) -> Value {
    let mut inputs = Vec::new();
    for (input, statistics) in &readings.inputs {
        let rate = rates.of(CounterId::new(Series::Received, input.queue.id));
        inputs.push((input, statistics, status::input_state(statistics, now_ms), rate));
    }
    inputs.sort_by_key(|(_, statistics, state, rate)| rank(state.is_some(), *rate, statistics.received));
    let items = inputs.iter().take(MAX_LISTED_INPUTS).map(|(input, statistics, state, rate)| {
        let active = input.active();
        let spec = &active.spec;
        json!({
            "name": *input.queue.name,
            "source": spec.source.kind().name,
            "topic": spec.topic,
            "decoder": spec.decoder.plugin,
            "state": state.unwrap_or(OK),
            "received": statistics.received,
            "rate": round_to_hundredths(*rate),
            "objectRate": round_to_hundredths(rates.of(CounterId::new(Series::Decoded, input.queue.id))),
            "waitingMessages": statistics.waiting_messages,
            "heldMessages": statistics.held_messages,
        })
    });
    json!({"total": inputs.len(), "items": items.collect::<Value>()})
}

/// A topic that has subscriptions or consumers.
#[derive(Default)]
struct TopicNode<'a> {
    /// `None` if it has no consumer, or if the user may not read statistics.
    statistics: Option<&'a TopicStatistics>,
    subscription_count: usize,
    first_subscription: Option<&'a SubscriptionRoute>,
    consumers: Vec<ConsumerNode<'a>>,
}

struct ConsumerNode<'a> {
    name: &'a str,
    state: Option<&'static str>,
    statistics: Option<&'a ConsumerStatistics>,
    rate: f64,
    output: Option<&'a OutputHealth>,
}

impl TopicNode<'_> {
    fn state(&self) -> Option<&'static str> {
        self.statistics.and_then(status::topic_state)
    }

    fn rate(&self, rates: &Rates) -> f64 {
        self.statistics.map_or(0.0, |topic| rates.of(CounterId::new(Series::Appended, &topic.key)))
    }
}

/// Statistics need a statistics role. The details of subscriptions and outputs need the role that manages them.
pub(super) fn render_topics(
    app: &AdminState,
    user: &Principal,
    statistics: &[TopicStatistics],
    endpoints: &EndpointHealth,
    rates: &Rates,
) -> Value {
    let routes = app.routes.list(&user.tenant);
    let mut topics: Vec<_> =
        collect_topics(&routes, statistics, endpoints, rates, status::reads_statistics(user)).into_iter().collect();
    topics.sort_by_cached_key(|(_, topic)| {
        let has_problem = topic.state().is_some() || topic.consumers.iter().any(|consumer| consumer.state.is_some());
        rank(has_problem, topic.rate(rates), topic.statistics.map_or(0, |topic| topic.appended))
    });
    let items = topics.iter().take(MAX_LISTED_TOPICS).map(|(key, topic)| render_topic(app, user, key, topic, rates));
    json!({
        "total": topics.len(),
        "subscriptions": routes.iter().filter(|route| route.topic.owning_output().is_none()).count(),
        "consumers": topics.iter().map(|(_, topic)| topic.consumers.len()).sum::<usize>(),
        "outputs": endpoints.outputs.len(),
        "items": items.collect::<Value>(),
    })
}

/// Without `reads_statistics`, the only consumers are the outputs.
fn collect_topics<'a>(
    routes: &'a [Arc<SubscriptionRoute>],
    statistics: &'a [TopicStatistics],
    endpoints: &'a EndpointHealth,
    rates: &Rates,
    reads_statistics: bool,
) -> BTreeMap<&'a TopicKey, TopicNode<'a>> {
    let mut topics = BTreeMap::<&TopicKey, TopicNode<'_>>::new();
    for route in routes {
        let topic = topics.entry(&route.topic).or_default();
        topic.subscription_count += 1;
        topic.first_subscription.get_or_insert(route);
    }
    let failing = endpoints.failing_consumers();
    let outputs: HashMap<_, _> =
        endpoints.outputs.iter().map(|output| ((&*output.topic, &*output.consumer), output)).collect();
    for topic in statistics {
        for consumer in &topic.consumers {
            let key = (&*topic.key, &*consumer.name);
            let (output, is_failing) = (outputs.get(&key).copied(), failing.contains(&key));
            let state =
                output.map_or(is_failing.then_some("failing"), |output| status::output_state(output, is_failing));
            let mut node = ConsumerNode { name: &consumer.name, state, statistics: None, rate: 0.0, output };
            if reads_statistics {
                node.state = state.or(status::consumer_state(topic, consumer));
                node.statistics = Some(consumer);
                node.rate = rates.of(CounterId::new(Series::Acknowledged, (&topic.key, &consumer.name)));
            } else if output.is_none() {
                continue;
            }
            topics.entry(&topic.key).or_default().consumers.push(node);
        }
        if let Some(node) = topics.get_mut(&*topic.key) {
            node.statistics = reads_statistics.then_some(topic);
            node.consumers.sort_by_key(|consumer| {
                let backlog = consumer.statistics.map_or(0, |consumer| consumer.backlog_messages);
                rank(consumer.state.is_some(), consumer.rate, backlog)
            });
        }
    }
    topics
}

fn render_topic(app: &AdminState, user: &Principal, key: &TopicKey, topic: &TopicNode<'_>, rates: &Rates) -> Value {
    let listed_consumers = topic.consumers.iter().take(MAX_CONSUMERS_PER_TOPIC);
    let consumers: Value = listed_consumers.map(|consumer| render_consumer(app, user, consumer)).collect();
    let mut item = json!({
        "name": key.name,
        "persistence": if key.non_persistent { "non-persistent" } else { "persistent" },
        "state": topic.state().unwrap_or(OK),
        "subscriptions": topic.subscription_count,
        "consumers": {"total": topic.consumers.len(), "items": consumers},
    });
    if let Some(output) = key.owning_output() {
        item["output"] = output.into();
    }
    if status::reads_statistics(user) {
        item["rate"] = round_to_hundredths(topic.rate(rates)).into();
        item["messages"] = topic.statistics.map_or(0, |topic| topic.messages).into();
        item["bytes"] = topic.statistics.map_or(0, |topic| topic.bytes).into();
    }
    let route = topic.first_subscription.filter(|_| user.allows(Role::Notification2Admin));
    // NGSI-LD subscriptions are not in the index.
    if let Some(route) = route
        && let Some(subscription) = app.subscription_index.get(&key.tenant, route.id)
    {
        let plugins = route.extension.filters.iter().chain(&route.extension.transforms);
        item["firstSubscription"] = json!({
            "id": route.id.to_string(),
            "apis": subscription.apis.as_deref().unwrap_or_default(),
            "plugins": plugins.map(|named| named.plugin.as_str()).collect::<Value>(),
        });
    }
    item
}

fn render_consumer(app: &AdminState, user: &Principal, consumer: &ConsumerNode<'_>) -> Value {
    let mut item =
        json!({"name": consumer.name, "state": consumer.state.unwrap_or(OK), "push": consumer.output.is_some()});
    if let Some(statistics) = consumer.statistics {
        item["clients"] = statistics.clients.into();
        item["messages"] = statistics.backlog_messages.into();
        item["rate"] = round_to_hundredths(consumer.rate).into();
    }
    let output = consumer.output.filter(|_| user.allows(Role::Notification2Admin));
    if let Some(output) = output.and_then(|output| app.push_manager.get(&user.tenant, output.id)) {
        let endpoint = output.settings().target.endpoint().to_string();
        item["output"] = json!({"id": output.id.to_string(), "endpoint": endpoint});
    }
    item
}
