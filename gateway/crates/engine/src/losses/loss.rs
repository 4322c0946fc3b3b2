//! What describes a loss: who has lost messages, why, how many, and when.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;

use crate::backlog::{FIRST_CONSUMER, TopicKey};

/// Clients choose their ids, which can be longer than a screen.
const MAX_CLIENT_ID_CHARS: usize = 64;

/// Messages that a receiver will never get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The owner of the subject.
    pub tenant: Tenant,
    /// Who lacks the messages.
    pub subject: LossSubject,
    /// Why they are lost.
    pub reason: LossReason,
    /// How many are lost. A loss of 0 messages is ignored.
    pub count: u64,
    /// In ms since the epoch: when the messages arrived, or, if that is not known, when they were dropped.
    pub period: RangeInclusive<i64>,
}

impl Loss {
    /// A loss of one consumer, which may be an output.
    #[must_use]
    pub fn of_consumer(
        queue: &TopicKey,
        consumer: &str,
        reason: LossReason,
        count: u64,
        period: RangeInclusive<i64>,
    ) -> Self {
        Self { tenant: queue.tenant.clone(), subject: LossSubject::consumer(queue, consumer), reason, count, period }
    }

    /// A loss of all consumers of a queue, because the messages never became deliverable.
    #[must_use]
    pub fn of_queue(queue: &TopicKey, reason: LossReason, count: u64, period: RangeInclusive<i64>) -> Self {
        let subject = LossSubject::Queue { queue: queue.name.clone() };
        Self { tenant: queue.tenant.clone(), subject, reason, count, period }
    }
}

/// Who has lost messages. The JSON form is stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum LossSubject {
    /// One consumer or output.
    Consumer {
        /// The name of its queue.
        queue: Box<str>,
        /// Its own name.
        name: Box<str>,
    },
    /// All consumers of the queue of a subscription or an output.
    Queue {
        /// The name of the queue.
        queue: Box<str>,
    },
    /// A bridge, in either direction.
    Bridge {
        /// The name of the bridge.
        name: Box<str>,
    },
    /// An MQTT session.
    Session {
        /// The client id, which may be shortened.
        client: Box<str>,
        /// The user that the client has logged in as.
        user: Box<str>,
    },
    /// All subjects for which the record has no space.
    Others,
}

impl LossSubject {
    /// The MQTT session of a client.
    #[must_use]
    pub fn session(client_id: &str, user: &str) -> Self {
        Self::Session { client: shorten(client_id, MAX_CLIENT_ID_CHARS).into(), user: user.into() }
    }

    /// What a queue loses before it has a consumer counts for the queue.
    pub(super) fn consumer(queue: &TopicKey, name: &str) -> Self {
        if name == FIRST_CONSUMER {
            return Self::Queue { queue: queue.name.clone() };
        }
        Self::Consumer { queue: queue.name.clone(), name: name.into() }
    }
}

/// Why messages are lost. The names are stored, and appear in the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum LossReason {
    /// They outlived their time to live.
    Expired,
    /// A full queue dropped its oldest messages.
    Evicted,
    /// A full queue parked the consumer.
    Parked,
    /// A full queue did not take them.
    Full,
    /// The client read too slowly, and its messages are kept only in memory.
    Lag,
    /// A full list of dead letters dropped its oldest entries.
    DeadLettersFull,
    /// They had to come from history, which no longer has them, or the plugins now give other results.
    NotInHistory,
    /// A full queue dropped them, and the output got the present state instead.
    Superseded,
    /// A plugin failed on them, and they were not kept.
    PluginFault,
    /// They were still waiting for a plugin when their subscription was deleted.
    SubscriptionDeleted,
    /// An output's format could not use what a transform had returned.
    Skipped,
    /// They exceeded a limit on the size of a message.
    TooLarge,
    /// The receiver refused them, and they were not kept.
    Refused,
    /// The queue of an MQTT session exceeded `mqtt.queue_bytes`.
    SessionQueueFull,
    /// They waited in the queue of an MQTT session for `mqtt.queue_seconds`.
    SessionQueueAge,
    /// The queue of a bridge exceeded its `queueBytes`.
    BridgeQueueFull,
    /// The queues of all MQTT sessions and bridges exceeded their part of `store.max_bytes`.
    AllQueuesFull,
    /// The broker's messages in memory exceeded their part of `mqtt.memory_bytes`.
    BrokerMemoryFull,
    /// The other broker of a bridge refused them.
    RemoteRefused,
    /// The gateway's broker refused them from a bridge.
    LocalRefused,
    /// A bridge could not forward them, because they are invalid or too large, or match none of its filters.
    NotForwarded,
    /// The other broker lost a bridge's session. The number of messages is unknown, so the count is that of sessions.
    RemoteSessionLost,
    /// A bridge was disconnected, and does not queue messages with QoS 0.
    Disconnected,
    /// The MQTT session expired or was removed.
    SessionEnded,
    /// Their stored form is missing or damaged.
    Unreadable,
}

impl LossReason {
    /// Completes "lost 3 messages because". A remedy may follow after a semicolon.
    #[must_use]
    pub fn cause(self) -> &'static str {
        match self {
            Self::Expired => "the time to live ended",
            Self::Evicted => "the queue was full and dropped its oldest messages",
            Self::Parked => "the queue was full and parked the consumer",
            Self::Full => "the queue was full and took no new messages",
            Self::Lag => "the client read too slowly for a queue in memory",
            Self::DeadLettersFull => "the list of dead letters was full",
            Self::NotInHistory => "history no longer had them for a refill, or the subscription was changed or deleted",
            Self::Superseded => "the queue was full, and the output got the present state instead",
            Self::PluginFault => "a plugin failed, and such messages are dropped",
            Self::SubscriptionDeleted => "their subscription was deleted while they waited for its plugin",
            Self::Skipped => "the output's format could not use the result of a transform",
            Self::TooLarge => "a limit on the size of a message was exceeded",
            Self::Refused => "the receiver refused the data",
            Self::SessionQueueFull => {
                "the session's queue was full; raise mqtt.queue_bytes, or remove an unused session"
            }
            Self::SessionQueueAge => "they waited too long; raise mqtt.queue_seconds, or remove an unused session",
            Self::BridgeQueueFull => "the bridge's queue was full; raise its queueBytes",
            Self::AllQueuesFull => {
                "all MQTT queues together were too large; raise store.max_bytes, or remove unused sessions"
            }
            Self::BrokerMemoryFull => "the broker's memory for messages was used up; raise mqtt.memory_bytes",
            Self::RemoteRefused => "the other broker refused them; see `tidegate bridge show`",
            Self::LocalRefused => "the gateway refused them from the other broker; see `tidegate bridge show`",
            Self::NotForwarded => "they were invalid, too large, or matched no filter; see `tidegate bridge show`",
            Self::RemoteSessionLost => {
                "the other broker lost the bridge's session (the true number is unknown, and each lost session counts \
                 as 1); turn on that broker's persistence"
            }
            Self::Disconnected => "the bridge was disconnected, and does not queue them with QoS 0; set its queueQos0",
            Self::SessionEnded => "the session expired or was removed; see mqtt.session_seconds",
            Self::Unreadable => "the stored data is damaged; run `tidegate check`",
        }
    }
}
