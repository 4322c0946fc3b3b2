//! Renders the inputs, and the topics with their subscriptions and consumers: the nodes of the site's diagram.
//!
//! Each list is limited. It starts with the items that have a problem, continues with the busiest, and is otherwise
//! sorted by name.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::problems::Condition;
use tidegate_engine::backlog::{ConsumerStatistics, TopicKey, TopicStatistics};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_feature::Gateway;
use tidegate_input::sources;
use tidegate_monitoring::endpoint_health::{EndpointHealth, OutputHealth};
use tidegate_monitoring::status;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::open_enum::OpenEnum;

use super::counters::{CounterId, Series};
use super::history::Rates;
use super::readings::Readings;
use crate::topics::{Persistence, round_to_hundredths};

const MAX_LISTED_INPUTS: usize = 20;
const MAX_LISTED_TOPICS: usize = 20;
const MAX_CONSUMERS_PER_TOPIC: usize = 5;
const OK: &str = "ok";

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct InputList {
    total: usize,
    #[schemars(length(max = MAX_LISTED_INPUTS))]
    items: Vec<OverviewInput>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct OverviewInput {
    name: String,
    #[schemars(extend("enum" = source_names()))]
    source: &'static str,
    topic: String,
    decoder: String,
    /// `ok`, `disabled`, or the most severe problem as `tidegate status` names it.
    state: &'static str,
    received: u64,
    /// Of received messages.
    #[schemars(range(min = 0))]
    rate: f64,
    /// Of decoded objects.
    #[schemars(range(min = 0))]
    object_rate: f64,
    waiting_messages: usize,
    held_messages: usize,
}

/// The gateway's own broker is the default source, so no field selects it.
fn source_names() -> Vec<&'static str> {
    ["mqtt"].into_iter().chain(sources::field_names()).collect()
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct TopicList {
    total: usize,
    subscriptions: usize,
    /// Includes the outputs. Without a statistics role, it counts only those.
    consumers: usize,
    outputs: usize,
    #[schemars(length(max = MAX_LISTED_TOPICS))]
    items: Vec<OverviewTopic>,
}

/// `rate`, `messages` and `bytes` need a statistics role.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct OverviewTopic {
    name: String,
    persistence: OpenEnum<Persistence>,
    /// `ok`, or the most severe problem as `tidegate status` names it.
    state: &'static str,
    /// How many subscriptions feed the queue.
    subscriptions: usize,
    /// The oldest of them. Needs `ROLE_NOTIFICATION_2_ADMIN`.
    #[serde(skip_serializing_if = "Option::is_none")]
    first_subscription: Option<OverviewSubscription>,
    /// Of appended messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    rate: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    /// Those with problems first, then the busiest.
    consumers: ConsumerList,
    /// The name of the output whose own queue this is.
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct OverviewSubscription {
    id: String,
    /// Empty for all.
    apis: Vec<String>,
    /// The names of its filters and transforms.
    plugins: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ConsumerList {
    total: usize,
    #[schemars(length(max = MAX_CONSUMERS_PER_TOPIC))]
    items: Vec<OverviewConsumer>,
}

/// `clients`, `messages` and `rate` need a statistics role.
#[derive(Serialize, JsonSchema)]
struct OverviewConsumer {
    name: String,
    /// `ok`, or the most severe problem as `tidegate status` names it.
    state: &'static str,
    /// Whether it is an output.
    push: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    clients: Option<usize>,
    /// Its backlog.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<u64>,
    /// Of acknowledgements.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    rate: Option<f64>,
    /// Needs `ROLE_NOTIFICATION_2_ADMIN`.
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<OverviewOutput>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct OverviewOutput {
    id: String,
    /// Scheme, host and port.
    endpoint: String,
}

/// The sort key of a list. Rates are never negative, so their bit patterns sort like their values.
fn rank(has_problem: bool, rate: f64, count: u64) -> Reverse<(bool, u64, u64)> {
    Reverse((has_problem, rate.to_bits(), count))
}

pub(super) fn render_inputs(readings: &Readings, rates: &Rates, now_ms: i64) -> InputList {
    let mut inputs = Vec::new();
    for (input, statistics) in &readings.inputs {
        let rate = rates.of(CounterId::new(Series::Received, input.queue.id));
        inputs.push((input, statistics, status::input_state(statistics, now_ms), rate));
    }
    inputs.sort_by_key(|(_, statistics, state, rate)| rank(state.is_some(), *rate, statistics.received));
    let items = inputs.iter().take(MAX_LISTED_INPUTS).map(|(input, statistics, state, rate)| {
        let active = input.active();
        let spec = &active.spec;
        OverviewInput {
            name: input.queue.name.to_string(),
            source: spec.source.kind().name,
            topic: spec.topic.clone(),
            decoder: spec.decoder.plugin.clone(),
            state: state.map_or(if spec.enabled { OK } else { "disabled" }, Condition::as_str),
            received: statistics.received,
            rate: round_to_hundredths(*rate),
            object_rate: round_to_hundredths(rates.of(CounterId::new(Series::Decoded, input.queue.id))),
            waiting_messages: statistics.waiting_messages,
            held_messages: statistics.held_messages,
        }
    });
    InputList { total: inputs.len(), items: items.collect() }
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
    state: Option<Condition>,
    statistics: Option<&'a ConsumerStatistics>,
    rate: f64,
    output: Option<&'a OutputHealth>,
}

impl TopicNode<'_> {
    fn state(&self) -> Option<Condition> {
        self.statistics.and_then(status::topic_state)
    }

    fn rate(&self, rates: &Rates) -> f64 {
        self.statistics.map_or(0.0, |topic| rates.of(CounterId::new(Series::Appended, &topic.key)))
    }
}

/// Statistics need a statistics role. The details of subscriptions and outputs need the role that manages them.
pub(super) fn render_topics(
    app: &Gateway,
    user: &Principal,
    statistics: &[TopicStatistics],
    endpoints: &EndpointHealth,
    rates: &Rates,
) -> TopicList {
    let routes = app.routes.list(&user.tenant);
    let mut topics: Vec<_> =
        collect_topics(&routes, statistics, endpoints, rates, status::reads_statistics(user)).into_iter().collect();
    topics.sort_by_cached_key(|(_, topic)| {
        let has_problem = topic.state().is_some() || topic.consumers.iter().any(|consumer| consumer.state.is_some());
        rank(has_problem, topic.rate(rates), topic.statistics.map_or(0, |topic| topic.appended))
    });
    let items = topics.iter().take(MAX_LISTED_TOPICS).map(|(key, topic)| render_topic(app, user, key, topic, rates));
    TopicList {
        total: topics.len(),
        subscriptions: routes.iter().filter(|route| route.topic.owning_output().is_none()).count(),
        consumers: topics.iter().map(|(_, topic)| topic.consumers.len()).sum(),
        outputs: endpoints.outputs.len(),
        items: items.collect(),
    }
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
            let state = output
                .map_or(is_failing.then_some(Condition::Failing), |output| status::output_state(output, is_failing));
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
                let backlog = consumer.statistics.map_or(0, ConsumerStatistics::waiting_messages);
                rank(consumer.state.is_some(), consumer.rate, backlog)
            });
        }
    }
    topics
}

fn render_topic(
    app: &Gateway,
    user: &Principal,
    key: &TopicKey,
    topic: &TopicNode<'_>,
    rates: &Rates,
) -> OverviewTopic {
    let listed_consumers = topic.consumers.iter().take(MAX_CONSUMERS_PER_TOPIC);
    let items = listed_consumers.map(|consumer| render_consumer(app, user, consumer)).collect();
    let route = topic.first_subscription.filter(|_| user.allows(Role::Notification2Admin));
    let reads_statistics = status::reads_statistics(user);
    OverviewTopic {
        name: key.name.to_string(),
        persistence: Persistence::from_flag(key.non_persistent),
        state: topic.state().map_or(OK, Condition::as_str),
        subscriptions: topic.subscription_count,
        first_subscription: route.and_then(|route| render_subscription(app, route)),
        rate: reads_statistics.then(|| round_to_hundredths(topic.rate(rates))),
        messages: reads_statistics.then(|| topic.statistics.map_or(0, |topic| topic.messages)),
        bytes: reads_statistics.then(|| topic.statistics.map_or(0, |topic| topic.bytes)),
        consumers: ConsumerList { total: topic.consumers.len(), items },
        output: key.owning_output().map(str::to_owned),
    }
}

/// `None` for NGSI-LD subscriptions, which are not in the index.
fn render_subscription(app: &Gateway, route: &SubscriptionRoute) -> Option<OverviewSubscription> {
    let subscription = app.subscription_index.get(&route.topic.tenant, route.id)?;
    let plugins = route.extension.filters.iter().chain(&route.extension.transforms);
    Some(OverviewSubscription {
        id: route.id.to_string(),
        apis: subscription.apis.clone().unwrap_or_default(),
        plugins: plugins.map(|named| named.plugin.clone()).collect(),
    })
}

fn render_consumer(app: &Gateway, user: &Principal, consumer: &ConsumerNode<'_>) -> OverviewConsumer {
    let visible_output = consumer.output.filter(|_| user.allows(Role::Notification2Admin));
    let output = visible_output.and_then(|output| app.outputs.get(&user.tenant, output.id));
    OverviewConsumer {
        name: consumer.name.to_owned(),
        state: consumer.state.map_or(OK, Condition::as_str),
        push: consumer.output.is_some(),
        clients: consumer.statistics.map(|statistics| statistics.clients),
        messages: consumer.statistics.map(ConsumerStatistics::waiting_messages),
        rate: consumer.statistics.map(|_| round_to_hundredths(consumer.rate)),
        output: output.map(|output| OverviewOutput {
            id: output.id.to_string(),
            endpoint: output.settings().target.endpoint().to_string(),
        }),
    }
}
