//! The key that identifies a topic.

use crate::base::message::Tenant;

/// Identifies a topic. Subscriptions with the same name and persistence feed the same topic.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TopicKey {
    /// The tenant that owns the topic.
    pub tenant: Tenant,
    /// The subscription name.
    pub name: Box<str>,
    /// Whether messages are kept only in memory, for connected consumers.
    pub non_persistent: bool,
}

impl TopicKey {
    /// Whether the topic belongs to a single subscription of a protocol family, and is named like `ngsi-ld:1234`. Such
    /// a topic never rejects a message, because the change that the message reports has already happened. The topic's
    /// consumer gets gap messages instead.
    #[must_use]
    pub fn is_subscription_owned(&self) -> bool {
        self.name.contains(':')
    }
}
