//! Subscribers inside the gateway, which store each message in the broker's commit.

use crate::mqtt::message::ApplicationMessage;
use crate::store::Statement;

/// Receives the messages that match a filter, at any QoS, before they are acknowledged.
pub trait DurableSubscriber: Send + Sync {
    /// Returns the reason why a message of this size must be refused, if it must. Called under the broker's lock.
    fn refusal(&self, message_bytes: usize) -> Option<String>;

    /// Adds the statements that store a message. Returns the ticket for [`DurableSubscriber::finish`].
    fn stage(&self, message: &ApplicationMessage, client_id: &str, statements: &mut Vec<Statement>) -> u64;

    /// Reports whether the statements were committed.
    fn finish(&self, ticket: u64, is_stored: bool);
}
