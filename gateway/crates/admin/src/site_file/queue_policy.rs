//! The default settings of the topics that a site file or an output creates, and the protection of their backlog.

use tidegate_base::message::Tenant;
use tidegate_engine::backlog::{OnFull, TopicKey, TopicPolicy, TopicSettings};

use crate::AdminState;

/// The default quota of a topic with an output, which has to outlast an outage of the network.
const OUTPUT_QUOTA_BYTES: u64 = 256 << 20;

/// The settings of a topic for which the site file gives none. What an operator has set for the tenant takes precedence.
pub(crate) fn site_file_defaults(app: &AdminState, tenant: &Tenant, has_output: bool) -> TopicSettings {
    let of_tenant = app.topics.tenant_settings(tenant);
    let quota_bytes = OUTPUT_QUOTA_BYTES.min(app.config.store.max_bytes / 4);
    let raises_quota = has_output && of_tenant.quota_bytes.is_none() && quota_bytes > app.config.backlog.quota_bytes;
    TopicSettings {
        quota_bytes: raises_quota.then_some(quota_bytes),
        ttl_seconds: None,
        on_full: of_tenant.on_full.or(Some(OnFull::EvictOldest)),
        gap_messages: of_tenant.gap_messages.or(Some(true)),
    }
}

/// A topic key that can have no settings of its own, so its policy is the tenant's default.
pub(crate) fn defaults_key(tenant: &Tenant) -> TopicKey {
    TopicKey { tenant: tenant.clone(), name: "".into(), non_persistent: false }
}

/// The policy of a topic that has these settings.
pub(crate) fn policy_of(app: &AdminState, tenant: &Tenant, settings: TopicSettings) -> TopicPolicy {
    settings.apply_to(app.topics.policy(&defaults_key(tenant)))
}

/// Keeps the current quota and time to live in `settings` where lower ones would drop waiting messages. Returns the
/// names of the fields that it kept.
pub(crate) fn protect_backlog(app: &AdminState, key: &TopicKey, settings: &mut TopicSettings) -> Vec<&'static str> {
    let Some(stats) = app.topics.topic_statistics(key) else { return Vec::new() };
    let (current, desired) = (stats.policy, policy_of(app, &key.tenant, *settings));
    let mut kept = Vec::new();
    if desired.quota_bytes < current.quota_bytes.min(stats.bytes) {
        settings.quota_bytes = Some(current.quota_bytes);
        kept.push("quotaBytes");
    }
    if desired.ttl_ms() < current.ttl_ms().min(stats.oldest_age_ms.unwrap_or_default()) {
        settings.ttl_seconds = Some(current.ttl_seconds);
        kept.push("ttlSeconds");
    }
    kept
}
