//! Subscribers inside the gateway, which make each message durable before its publisher is acknowledged.
//!
//! Inputs are such subscribers. A message is usually *offered*: the input commits it on its own, together with its
//! results if it can. It is *staged* in the broker's commit if that has rows which one input cannot take along
//! (`commit/planning.rs`), and while the store fails. One client's messages reach a subscriber in order: the broker
//! changes between the two ways only when the earlier messages are done.

use std::sync::Arc;

use tidegate_engine::writer::WriteError;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_store::Statement;

/// A retained message does not keep a longer client id, because ids do not count towards `mqtt.retained_bytes`.
const MAX_RETAINED_ID_BYTES: usize = 128;

/// How a message has reached the gateway over MQTT.
#[derive(Clone, Copy, Default)]
pub struct Reception {
    /// 0 if the message needs no acknowledgement. A redelivery has the same id.
    pub packet_id: u16,
    /// Whether the message may have been received before.
    pub is_duplicate: bool,
    /// How long it may have waited at another broker. 0 for a live message, and `u32::MAX` if that is unknown.
    pub max_delay_ms: u32,
}

/// The client that published a message.
pub struct Publisher {
    /// The user that it logged in as.
    pub user: Arc<str>,
    /// The id that it chose.
    pub client_id: Arc<str>,
    /// The wall time at which its message arrived, which can be several commits before a subscriber gets it. The clock
    /// is read only if the message has a durable subscriber.
    pub arrival_ms: i64,
    /// Whether it is a bridge that has just connected, and the message is a retained one of unknown age.
    pub is_replaying: bool,
    /// Whether it passes on the messages of another broker, whose real publishers are unknown.
    pub is_bridge: bool,
    /// Whether a permission names the first level of the topic, or the client may use all topics by its role. This is
    /// checked only if the message has a durable subscriber.
    pub is_allowed_by_name: bool,
    /// How its message has arrived.
    pub reception: Reception,
}

impl Publisher {
    /// The client id to keep with a retained message. Without one, the message's publisher counts as unknown.
    pub(super) fn retained_client_id(&self) -> Option<&Arc<str>> {
        (!self.is_bridge && self.client_id.len() <= MAX_RETAINED_ID_BYTES).then_some(&self.client_id)
    }
}

/// What a subscriber takes on with an offered message.
pub struct Handover {
    /// Must be committed together with the message: its QoS 2 packet id, retained row, and row for sessions.
    pub statements: Vec<Statement>,
    /// Whether the publisher waits, for an acknowledgement or under backpressure.
    pub is_awaited: bool,
    /// Reports whether the message is durable. It takes the broker's lock, so it must not be called inside
    /// [`DurableSubscriber::offer`], or under a lock of the subscriber.
    pub on_done: Box<dyn FnOnce(Result<(), WriteError>) + Send>,
}

/// Receives the messages that match a filter, at any QoS, before they are acknowledged.
pub trait DurableSubscriber: Send + Sync {
    /// Whether it takes a message that matches its filter. Called under the broker's lock.
    fn wants(&self, message: &ApplicationMessage, publisher: &Publisher) -> bool;

    /// Like [`DurableSubscriber::wants`], for a retained message that a client only repeats after reconnecting.
    fn wants_repetition(&self, _topic: &str) -> bool {
        false
    }

    /// Reports that retained messages were imported, or that a user's rights changed. Called under the broker's lock.
    fn on_broker_changed(&self);

    /// Returns the reason why a message must be refused, if it must. Called under the broker's lock.
    fn refusal(&self, message: &ApplicationMessage, publisher: &Publisher) -> Option<String>;

    /// Shows a message that is neither offered nor staged, and is not acknowledged. While the store fails, the
    /// subscriber can still use it for control. Called under the broker's lock.
    fn show_refused(&self, message: &ApplicationMessage, publisher: &Publisher);

    /// Takes over a message, and calls [`Handover::on_done`] exactly once. May be called under the broker's lock.
    fn offer(&self, message: &ApplicationMessage, publisher: &Publisher, handover: Handover);

    /// Asks to commit the offered messages now, because somebody waits for them. May be called under the broker's lock.
    fn expedite(&self);

    /// Adds the statements that store a message. Returns the ticket for [`DurableSubscriber::finish`].
    fn stage(&self, message: &ApplicationMessage, publisher: &Publisher, statements: &mut Vec<Statement>) -> u64;

    /// Reports whether the statements were committed.
    fn finish(&self, ticket: u64, is_stored: bool);
}
