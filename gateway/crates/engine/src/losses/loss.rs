//! What describes a loss: who has lost messages, why, how many, and when.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;

use crate::backlog::{FIRST_CONSUMER, TopicKey};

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
        /// The client id. Clients choose it, so shorten it first.
        client: Box<str>,
        /// The user that the client has logged in as.
        user: Box<str>,
    },
    /// All subjects for which the record has no space.
    Others,
}

impl LossSubject {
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
    /// They exceeded a limit on the size of a message.
    TooLarge,
    /// The receiver refused them, and they were not kept.
    Refused,
    /// A bridge was disconnected, and does not queue messages with QoS 0.
    Disconnected,
    /// The MQTT session expired or was removed.
    SessionEnded,
    /// Their stored form is missing or damaged.
    Unreadable,
}

impl LossReason {
    /// Completes "lost 3 messages because".
    #[must_use]
    pub fn cause(self) -> &'static str {
        match self {
            Self::Expired => "the time to live ended",
            Self::Evicted => "the queue was full and dropped its oldest messages",
            Self::Parked => "the queue was full and parked the consumer",
            Self::Full => "the queue was full and took no new messages",
            Self::Lag => "the client read too slowly for a queue in memory",
            Self::DeadLettersFull => "the list of dead letters was full",
            Self::NotInHistory => "history no longer had them for a refill, or the plugins have changed",
            Self::Superseded => "the queue was full, and the output got the present state instead",
            Self::PluginFault => "a plugin failed, and such messages are dropped",
            Self::TooLarge => "a limit on the size of a message was exceeded",
            Self::Refused => "the receiver refused the data",
            Self::Disconnected => "the connection was down, and messages with QoS 0 are not queued",
            Self::SessionEnded => "the session expired or was removed",
            Self::Unreadable => "the stored data is damaged",
        }
    }
}
