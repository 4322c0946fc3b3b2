//! How the status names topics and consumers.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::protocol_subscription::ProtocolSubscription;
use tidegate_feature::status::StatusProblem;

/// The subject of a topic's problems. An output and its own queue are one subject.
pub(crate) fn topic_subject(key: &TopicKey) -> Subject {
    match key.owning_output() {
        Some(output) => Subject::item(ItemKind::Output, output),
        None => Subject::item(ItemKind::Queue, &key.name),
    }
}

/// The subject of the problems of a consumer, which may be an output.
pub(crate) fn consumer_subject(key: &TopicKey, consumer: &str) -> Subject {
    if key.owning_output().is_some() {
        topic_subject(key)
    } else {
        Subject::item(ItemKind::Consumer, format!("{consumer} of {}", key.name))
    }
}

/// Formats the names of topics and consumers for the report.
pub(super) struct DisplayNames<'a> {
    /// The caller's tenant, which is omitted from names.
    pub(super) own_tenant: &'a Tenant,
    pub(super) subscriptions: &'a HashMap<Arc<TopicKey>, Arc<dyn ProtocolSubscription>>,
}

impl DisplayNames<'_> {
    pub(super) fn qualify(&self, tenant: &Tenant, name: &str) -> String {
        format!("{name}{}", self.of_tenant(tenant))
    }

    pub(super) fn of_tenant(&self, tenant: &Tenant) -> String {
        if tenant == self.own_tenant { String::new() } else { format!(" of tenant {tenant}") }
    }

    pub(super) fn topic(&self, key: &TopicKey) -> String {
        if let Some(subscription) = self.subscriptions.get(key) {
            return self.qualify(&key.tenant, subscription.name());
        }
        match key.owning_output() {
            Some(output) => self.qualify(&key.tenant, &format!("output {output}")),
            None => self.qualify(&key.tenant, &key.name),
        }
    }

    /// The only consumer of an item's own queue is named after that item.
    fn consumer(&self, key: &TopicKey, consumer: &str) -> String {
        if self.subscriptions.contains_key(key) || key.owning_output().is_some() {
            self.topic(key)
        } else {
            format!("{consumer} of {}", self.topic(key))
        }
    }

    pub(super) fn consumer_subject(&self, key: &TopicKey, consumer: &str) -> Subject {
        match self.subscriptions.get(key) {
            Some(subscription) => Subject::item(ItemKind::Subscription, subscription.name()),
            None => consumer_subject(key, consumer),
        }
    }

    pub(super) fn consumer_problem(
        &self,
        key: &TopicKey,
        consumer: &str,
        state: Condition,
        text: &str,
    ) -> StatusProblem {
        StatusProblem::about(
            self.consumer_subject(key, consumer),
            &self.of_tenant(&key.tenant),
            state,
            format!("{}: {text}", self.consumer(key, consumer)),
        )
    }
}

#[cfg(test)]
impl DisplayNames<'static> {
    /// As the tenant `edge` sees them, without subscriptions of protocol families.
    pub(super) fn for_tests() -> Self {
        use std::sync::LazyLock;

        static TENANT: LazyLock<Tenant> = LazyLock::new(|| "edge".into());
        static NONE: LazyLock<HashMap<Arc<TopicKey>, Arc<dyn ProtocolSubscription>>> = LazyLock::new(HashMap::new);
        Self { own_tenant: &TENANT, subscriptions: &NONE }
    }
}
