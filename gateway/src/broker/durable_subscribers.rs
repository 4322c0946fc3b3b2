//! Subscribers inside the gateway, which store each message in the broker's commit.
//!
//! Inputs are such subscribers. Their rows are committed together with the packet id of a QoS 2 publication, and
//! decoded later, so a slow decoder delays neither the publisher nor other subscribers.

use std::sync::Arc;

use crate::mqtt::message::ApplicationMessage;
use crate::store::Statement;

/// The client that published a message.
pub struct Publisher {
    /// The user that it logged in as.
    pub user: Arc<str>,
    /// The id that it chose.
    pub client_id: Arc<str>,
}

/// Receives the messages that match a filter, at any QoS, before they are acknowledged.
pub trait DurableSubscriber: Send + Sync {
    /// Returns the reason why a message must be refused, if it must. Called under the broker's lock.
    fn refusal(&self, message: &ApplicationMessage, publisher: &Publisher) -> Option<String>;

    /// Adds the statements that store a message. Returns the ticket for [`DurableSubscriber::finish`].
    fn stage(&self, message: &ApplicationMessage, publisher: &Publisher, statements: &mut Vec<Statement>) -> u64;

    /// Reports whether the statements were committed.
    fn finish(&self, ticket: u64, is_stored: bool);
}
