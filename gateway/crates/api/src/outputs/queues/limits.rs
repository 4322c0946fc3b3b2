//! Decides how large an output's queue may be, and whether a tenant may have another one.

use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::backlog::{TopicKey, TopicSettings};
use tidegate_feature::Gateway;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::{Problem, ProblemKind};

use super::spec::OutputQueueSpec;

/// Returns the settings to store for a queue. Only an operator can exceed a limit that the tenant's settings have. Other
/// users may keep what an operator has granted.
pub fn queue_settings(
    app: &Gateway,
    caller: &Caller,
    queue: &TopicKey,
    spec: &OutputQueueSpec,
) -> Result<TopicSettings, ApiError> {
    let is_operator = caller.principal.allows(Role::TidegateOperator);
    let stored = app.topics.topic_settings(queue);
    let usual = app.topics.tenant_settings(&queue.tenant);
    let choose = |field: &str, requested: Option<u64>, stored: Option<u64>, usual: Option<u64>| {
        if let Some(max) = usual.and(usual.max(stored))
            && requested > Some(max)
            && !is_operator
        {
            let message =
                format!("Access is denied. Raising {field} above {max} needs the role {}.", Role::TidegateOperator);
            return Err(ApiError::from(Problem::new(ProblemKind::Forbidden, message)));
        }
        // If a client sends back the effective value, do not pin it, so that later changes of the default still apply.
        Ok(if requested == stored.or(usual) { stored } else { requested })
    };
    Ok(TopicSettings {
        quota_bytes: choose("quotaBytes", spec.quota_bytes, stored.quota_bytes, usual.quota_bytes)?,
        ttl_seconds: choose("ttlSeconds", spec.ttl_seconds, stored.ttl_seconds, usual.ttl_seconds)?,
        // An output has no fields for the other settings, but an upgrade can leave them on its queue.
        ..stored
    })
}

/// Checks the tenant's limits on topics and subscriptions early, so that the error message refers to outputs.
pub(super) fn check_counts(app: &Gateway, tenant: &Tenant) -> Result<(), ApiError> {
    let limits = &app.config.limits;
    let topics = app.topics.keys(tenant).len().max(app.topics.keys_with_settings(tenant).len());
    for (count, limit, setting) in [
        (topics, limits.topics_per_tenant, "limits.topics_per_tenant"),
        (app.subscription_index.count(tenant), limits.subscriptions_per_tenant, "limits.subscriptions_per_tenant"),
    ] {
        if count >= limit {
            let message = format!(
                "Another output would exceed the limit of {limit} ({setting}). Delete one, or raise the limit."
            );
            return Err(ApiError::unprocessable(message));
        }
    }
    Ok(())
}
