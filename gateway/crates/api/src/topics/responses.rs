//! The responses of the routes for topics.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_engine::backlog::{
    CatchingUp, ConsumerStatistics, HeldStatistics, OnFull, TopicKey, TopicPolicy, TopicSettings, TopicStatistics,
};
use tidegate_feature::Gateway;
use tidegate_monitoring::status::needs_subscription;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::request::encode_path_segment;

use super::{TOPICS_PATH, round_to_hundredths, subscriptions_for};
use crate::topics::queue_policy::defaults_key;

/// Where a queue keeps its messages.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum Persistence {
    /// On disk.
    Persistent,
    /// In memory.
    NonPersistent,
}

impl Persistence {
    /// Converts the flag `nonPersistent` of a subscription or a consumer.
    pub fn from_flag(non_persistent: bool) -> OpenEnum<Self> {
        OpenEnum::Known(if non_persistent { Self::NonPersistent } else { Self::Persistent })
    }
}

/// A queue with its settings and statistics.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Topic {
    #[serde(rename = "self")]
    url: String,
    /// The name of the queue.
    pub name: String,
    /// Where the queue keeps its messages.
    pub persistence: OpenEnum<Persistence>,
    /// The number of subscriptions that feed the queue.
    pub subscriptions: usize,
    /// True if the queue gets no messages because it lacks a subscription, as after a mistake in its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfed: bool,
    #[serde(skip_deserializing)]
    settings: TopicSettings,
    /// The effective settings.
    pub policy: EffectiveSettings,
    /// The statistics.
    pub figures: TopicFigures,
    /// The name of the output whose own queue this is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// The URN of the subscription whose own queue this is. Requests accept it in place of `name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription: Option<String>,
}

impl Topic {
    /// The name under which users know the topic.
    #[must_use]
    pub fn display_name(&self) -> &str {
        self.subscription.as_deref().unwrap_or(&self.name)
    }

    /// Whether requests accept `name` for this topic.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        self.name == name || self.display_name() == name
    }

    pub(super) fn new(app: &Gateway, caller: &Caller, key: &Arc<TopicKey>, subscriptions: usize) -> Self {
        let persistence = Persistence::from_flag(key.non_persistent);
        let mut url = format!("{}{TOPICS_PATH}/{persistence}/{}", caller.base_url, encode_path_segment(&key.name));
        if key.tenant != caller.principal.tenant {
            url += &format!("?tenant={}", key.tenant);
        }
        Self {
            url,
            name: key.name.to_string(),
            persistence,
            subscriptions,
            unfed: subscriptions == 0 && needs_subscription(app, key),
            settings: app.topics.topic_settings(key),
            policy: app.topics.policy(key).into(),
            figures: app.topics.topic_statistics(key).as_ref().map(TopicFigures::new).unwrap_or_default(),
            output: key.owning_output().map(str::to_owned),
            subscription: app.routes.topic_owner(key).map(|owner| owner.name().to_owned()),
        }
    }
}

/// The effective settings. Queue settings override tenant settings, which override the defaults.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "TopicPolicy")]
pub struct EffectiveSettings {
    /// The maximum size of the backlog, in bytes. Absent if only its share of the store limits the queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// The time to live of a message in the backlog. Absent if messages do not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
    /// What happens when the backlog reaches its quota.
    pub on_full: OpenEnum<OnFull>,
    /// Whether consumers are notified of messages that they missed.
    pub gap_messages: bool,
}

impl From<TopicPolicy> for EffectiveSettings {
    fn from(TopicPolicy { quota_bytes, ttl_seconds, on_full, gap_messages, .. }: TopicPolicy) -> Self {
        Self { quota_bytes, ttl_seconds, on_full: on_full.into(), gap_messages }
    }
}

/// The statistics of a queue. One without a consumer has no counters and rates.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicFigures {
    /// The number of messages in the backlog, including held messages.
    pub messages: u64,
    /// The number of bytes that count towards the quota.
    pub bytes: u64,
    /// The size at which the queue is full: its quota, or its current share of the store if that is less. Absent while
    /// the queue keeps no messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity_bytes: Option<u64>,
    /// Whether the queue keeps its messages for a first consumer that has not connected yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    awaits_first_consumer: bool,
    /// The number of messages that are held because a plugin failed on them or on earlier messages from the same
    /// source.
    pub held_messages: u64,
    /// The number of consumers.
    pub consumers: usize,
    /// The number of connected clients.
    pub clients: usize,
    /// The age of the oldest message. Absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_age_seconds: Option<u64>,
    /// The time until the oldest unacknowledged message expires. Absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in_seconds: Option<u64>,
    /// The number of messages appended since the process started.
    #[serde(skip_serializing_if = "Option::is_none")]
    appended: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivered: Option<u64>,
    /// Incoming messages per second, averaged over about a minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_in: Option<f64>,
    /// Outgoing messages per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_out: Option<f64>,
}

impl TopicFigures {
    fn new(statistics: &TopicStatistics) -> Self {
        Self {
            messages: statistics.messages,
            bytes: statistics.bytes,
            capacity_bytes: Some(statistics.quota_bytes),
            awaits_first_consumer: statistics.awaits_first_consumer,
            held_messages: statistics.held.values().map(|held| held.messages).sum(),
            consumers: statistics.consumers.len(),
            clients: statistics.consumers.iter().map(|consumer| consumer.clients).sum(),
            oldest_age_seconds: statistics.oldest_age_ms.map(to_seconds),
            expires_in_seconds: statistics.expires_in_ms.map(to_seconds),
            appended: Some(statistics.appended),
            delivered: Some(statistics.delivered),
            rate_in: Some(round_to_hundredths(statistics.rate_in)),
            rate_out: Some(round_to_hundredths(statistics.rate_out)),
        }
    }
}

/// A queue with its consumers and held messages.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TopicWithConsumers {
    /// The fields that the list of topics also has.
    #[serde(flatten)]
    pub topic: Topic,
    #[serde(default)]
    held: Vec<Held>,
    /// The consumers of the queue.
    pub consumers: Vec<TopicConsumer>,
}

pub(crate) fn render_with_consumers(app: &Gateway, caller: &Caller, key: &Arc<TopicKey>) -> TopicWithConsumers {
    let topic = Topic::new(app, caller, key, subscriptions_for(app, key).len());
    let (consumers, held) =
        app.topics.topic_statistics(key).map(|stats| (stats.consumers, stats.held)).unwrap_or_default();
    let is_output = |name: &str| app.outputs.of_consumer(key, name).is_some();
    let lists = app.dead_letters.non_empty();
    let render_consumer = |consumer: &ConsumerStatistics| {
        let list = lists.iter().find(|list| list.topic.key() == key && list.consumer == consumer.name);
        TopicConsumer::new(consumer, is_output(&consumer.name), list.map(|list| list.letters.totals().count))
    };
    TopicWithConsumers {
        topic,
        held: held.iter().map(|(subscription, held)| Held::new(*subscription, held)).collect(),
        consumers: consumers.iter().map(render_consumer).collect(),
    }
}

/// The messages that a subscription holds because a plugin failed on them or on earlier messages from the same source.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Held {
    /// The subscription ID.
    subscription: String,
    messages: u64,
    bytes: u64,
    /// The age of the oldest held message.
    #[serde(skip_serializing_if = "Option::is_none")]
    oldest_age_seconds: Option<u64>,
}

impl Held {
    fn new(subscription: u64, held: &HeldStatistics) -> Self {
        Self {
            subscription: subscription.to_string(),
            messages: held.messages,
            bytes: held.bytes,
            oldest_age_seconds: held.oldest_age_ms.map(to_seconds),
        }
    }
}

/// A consumer of a queue, with its backlog and counters.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[schemars(rename = "Consumer")]
pub struct TopicConsumer {
    /// The name of the consumer.
    pub name: String,
    /// The number of connected clients.
    pub clients: usize,
    /// The number of unacknowledged messages, whether or not they have been delivered.
    pub messages: u64,
    /// Their total size.
    pub bytes: u64,
    /// The age of the consumer's oldest unacknowledged message. Absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_age_seconds: Option<u64>,
    /// The time until the oldest unacknowledged message expires. Absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in_seconds: Option<u64>,
    /// The number of delivered messages. Like all counters, it counts from the start of the process.
    delivered: u64,
    redelivered: u64,
    acknowledged: u64,
    /// Acknowledgements per second. Like all rates, it is averaged over about a minute.
    pub ack_rate: f64,
    /// The time of the last acknowledgement. Absent until the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub last_acknowledged: Option<String>,
    /// Whether the consumer was parked for falling behind. No messages are kept for a parked consumer until it
    /// reconnects.
    pub parked: bool,
    /// Present if the client closes the connection because a message is too large (close code 1009). The size of the
    /// largest message, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_bytes: Option<u64>,
    /// Whether this is an output. See `/tidegate/v1/consumers`.
    pub push: bool,
    /// The number of messages that its clients have given up. An output's are not counted here. Absent if 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<u64>,
    /// Present while the consumer has to get messages from history, because its queue was full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catching_up: Option<CatchingUpMessages>,
}

/// The messages that a receiver has yet to get from history.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct CatchingUpMessages {
    /// Their number. The backlog does not include them.
    pub messages: u64,
    /// When the first message of the gap arrived.
    #[schemars(extend("format" = "date-time"))]
    pub from: String,
    /// When the last one arrived.
    #[schemars(extend("format" = "date-time"))]
    pub to: String,
}

impl From<CatchingUp> for CatchingUpMessages {
    fn from(CatchingUp { messages, arrivals }: CatchingUp) -> Self {
        Self { messages, from: timestamps::format_ms(*arrivals.start()), to: timestamps::format_ms(*arrivals.end()) }
    }
}

impl TopicConsumer {
    /// The number of messages that it has yet to get, from its queue and from history.
    #[must_use]
    pub fn waiting_messages(&self) -> u64 {
        self.messages + self.catching_up.as_ref().map_or(0, |gap| gap.messages)
    }

    fn new(consumer: &ConsumerStatistics, is_output: bool, dead_letters: Option<u64>) -> Self {
        Self {
            name: consumer.name.to_string(),
            clients: consumer.clients,
            messages: consumer.backlog_messages,
            bytes: consumer.backlog_bytes,
            oldest_age_seconds: consumer.oldest_age_ms.map(to_seconds),
            expires_in_seconds: consumer.expires_in_ms.map(to_seconds),
            delivered: consumer.delivered,
            redelivered: consumer.redelivered,
            acknowledged: consumer.acknowledged,
            ack_rate: round_to_hundredths(consumer.ack_rate),
            last_acknowledged: consumer.last_ack_ms.map(timestamps::format_ms),
            parked: consumer.parked,
            refused_bytes: consumer.oversized_bytes,
            push: is_output,
            catching_up: consumer.catching_up.clone().map(Into::into),
            dead_letters,
        }
    }
}

/// A tenant's default queue settings.
#[derive(Serialize, JsonSchema)]
pub(super) struct BacklogDefaults {
    #[serde(rename = "self")]
    url: String,
    settings: TopicSettings,
    policy: EffectiveSettings,
}

impl BacklogDefaults {
    pub(super) fn new(app: &Gateway, caller: &Caller, tenant: &Tenant) -> Self {
        Self {
            url: format!("{}/tidegate/v1/tenants/{tenant}/backlog", caller.base_url),
            settings: app.topics.tenant_settings(tenant),
            policy: app.topics.policy(&defaults_key(tenant)).into(),
        }
    }
}

fn to_seconds(ms: u64) -> u64 {
    ms / 1000
}
