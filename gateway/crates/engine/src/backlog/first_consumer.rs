//! The placeholder that makes a topic keep messages from the creation of its subscription.
//!
//! The placeholder is a stored consumer that no client can name, so cursors, gaps and quotas work for it as for any
//! other. The first durable consumer or output takes over its row. Statistics do not list it.

use std::sync::Arc;

use super::topic_key::TopicKey;
use super::topic_log::TopicLog;
use super::topic_registry::TopicRegistry;

/// The name of the placeholder. The names of real consumers have no spaces or parentheses.
pub const FIRST_CONSUMER: &str = "(first consumer)";
/// Marks the name of a consumer that ends with its connection. Such a consumer leaves the placeholder alone, because
/// the kept messages would be deleted when it disconnects.
pub const TEMPORARY_MARKER: char = '~';

impl TopicLog {
    pub(super) fn awaits_first_consumer(&self) -> bool {
        self.consumers.contains_key(FIRST_CONSUMER)
    }
}

impl TopicRegistry {
    /// The topics that have a placeholder.
    #[must_use]
    pub fn awaiting_first_consumer(&self) -> Vec<Arc<TopicKey>> {
        let awaiting = self.all().into_iter().filter(|topic| topic.log().awaits_first_consumer());
        awaiting.map(|topic| topic.key().clone()).collect()
    }
}
