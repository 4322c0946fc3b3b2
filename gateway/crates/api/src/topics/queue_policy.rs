//! The first settings of the topics that a site file or Tidegate's own API creates, and the protection of a backlog
//! against lower limits.

use tidegate_base::message::Tenant;
use tidegate_engine::backlog::{QueueOrigin, TopicKey, TopicSettings};
use tidegate_feature::Gateway;

/// The settings that a topic needs for a new subscription that does not come from Cumulocity's API. `None` if the topic
/// has its origin already, either stored or through an earlier subscription.
pub fn settings_with_origin(app: &Gateway, key: &TopicKey) -> Option<TopicSettings> {
    let settings = app.topics.topic_settings(key);
    let is_undecided = !key.non_persistent && settings.origin.is_none() && !app.routes.has_route_to(key);
    is_undecided.then_some(TopicSettings { origin: Some(QueueOrigin::Tidegate), ..settings })
}

/// A topic key that can have no settings of its own, so its policy is the tenant's default for Cumulocity's topics.
pub fn defaults_key(tenant: &Tenant) -> TopicKey {
    TopicKey { tenant: tenant.clone(), name: "".into(), non_persistent: false }
}

/// Keeps the current quota and time to live in `settings` where lower ones would drop waiting messages. Returns the
/// names of the fields that it kept.
pub fn protect_backlog(app: &Gateway, key: &TopicKey, settings: &mut TopicSettings) -> Vec<&'static str> {
    let Some(stats) = app.topics.topic_statistics(key) else { return Vec::new() };
    let current = app.topics.resolve_settings(key, app.topics.topic_settings(key));
    let desired = app.topics.resolve_settings(key, *settings);
    let mut kept = Vec::new();
    if desired.max_bytes() < current.max_bytes().min(stats.bytes) {
        settings.quota_bytes = current.quota_bytes;
        kept.push("quotaBytes");
    }
    if desired.ttl_ms() < current.ttl_ms().min(stats.oldest_age_ms.unwrap_or_default()) {
        settings.ttl_seconds = current.ttl_seconds;
        kept.push("ttlSeconds");
    }
    // Only the origin can express that there is no limit.
    if !kept.is_empty() && current.origin == QueueOrigin::Tidegate && desired.origin != current.origin {
        settings.origin = Some(current.origin);
        kept.push("origin");
    }
    kept
}
