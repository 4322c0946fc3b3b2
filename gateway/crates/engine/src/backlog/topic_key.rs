//! The key that identifies a topic.

use tidegate_base::message::Tenant;

/// The names that users give to topics have no dot.
const OUTPUT_PREFIX: &str = "output.";

/// The name of the output that owns the topic of this name, if one does.
pub fn owning_output(topic: &str) -> Option<&str> {
    topic.strip_prefix(OUTPUT_PREFIX)
}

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
    /// The key of an output's own queue.
    pub fn for_output(tenant: &Tenant, output: &str) -> Self {
        Self { tenant: tenant.clone(), name: format!("{OUTPUT_PREFIX}{output}").into(), non_persistent: false }
    }

    /// The name of the output whose own queue this is.
    pub fn owning_output(&self) -> Option<&str> {
        owning_output(&self.name).filter(|_| !self.non_persistent)
    }

    /// Whether the topic belongs to a protocol family, usually to one of its subscriptions. The names that users give
    /// to topics have no colon. Such a topic never rejects a message, because the change that the message reports has
    /// already happened. The topic's consumer gets gap messages instead.
    #[must_use]
    pub fn is_subscription_owned(&self) -> bool {
        self.name.contains(':')
    }
}
