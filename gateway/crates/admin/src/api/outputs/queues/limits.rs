//! Decides how large an output's queue may be, and whether a tenant may have another one.

use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::backlog::{TopicKey, TopicSettings};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::{Problem, ProblemKind};

use super::spec::OutputQueueSpec;
use crate::AdminState;
use crate::site_file::queue_policy::{defaults_key, site_file_defaults};

/// Returns the settings to store for a queue. All tenants share the disk, so only an operator gets more than the
/// tenant's default. Other users may keep what an operator has granted.
pub(crate) fn queue_settings(
    app: &AdminState,
    caller: &Caller,
    queue: &TopicKey,
    spec: &OutputQueueSpec,
) -> Result<TopicSettings, ApiError> {
    let is_operator = caller.principal.allows(Role::TidegateOperator);
    let usual = app.topics.policy(&defaults_key(&queue.tenant));
    let active = app.topics.policy(queue);
    for (field, requested, max) in [
        ("quotaBytes", spec.quota_bytes, usual.quota_bytes.max(active.quota_bytes)),
        ("ttlSeconds", spec.ttl_seconds, usual.ttl_seconds.max(active.ttl_seconds)),
    ] {
        if requested > Some(max) && !is_operator {
            let message =
                format!("Access is denied. Raising {field} above {max} needs the role {}.", Role::TidegateOperator);
            return Err(Problem::new(ProblemKind::Forbidden, message).into());
        }
    }
    let stored = app.topics.topic_settings(queue);
    let defaults = site_file_defaults(app, &queue.tenant, true);
    let default_quota = defaults.quota_bytes.filter(|bytes| is_operator || *bytes <= active.quota_bytes);
    // If a client sends back the effective value, do not pin it, so that later changes of the default still apply.
    let keeps_quota = spec.quota_bytes == Some(active.quota_bytes);
    let keeps_ttl = spec.ttl_seconds == Some(active.ttl_seconds);
    Ok(TopicSettings {
        quota_bytes: if keeps_quota { stored.quota_bytes } else { spec.quota_bytes.or(default_quota) },
        ttl_seconds: if keeps_ttl { stored.ttl_seconds } else { spec.ttl_seconds },
        ..defaults
    })
}

/// Checks the tenant's limits on topics and subscriptions early, so that the error message refers to outputs.
pub(super) fn check_counts(app: &AdminState, tenant: &Tenant) -> Result<(), ApiError> {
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
