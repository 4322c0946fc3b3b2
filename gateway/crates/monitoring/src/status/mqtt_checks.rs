//! The `mqtt` lines of the status: the broker's clients, sessions and retained messages, and its limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::config::MqttConfig;
use tidegate_base::message::Tenant;
use tidegate_base::problems::Condition;
use tidegate_base::text::{format_bytes, pluralize};
use tidegate_base::time::timestamps::format_duration;
use tidegate_broker::{LimitSummary, TenantStatistics};
use tidegate_feature::status::{
    NEARLY_FULL_PERCENT, REFUSAL_WARNING_PERIOD, StatusProblems, abbreviate_list, percent, tenant_suffix,
};
use tidegate_server::access::{Authenticator, Principal, Role, split_login};

/// Returns the summary and the problems of `tenants`, as `viewer` may see them.
pub(super) fn check_broker(
    tenants: &[TenantStatistics],
    config: &MqttConfig,
    viewer: &Principal,
    now: Instant,
) -> (String, StatusProblems) {
    let sum = |count: fn(&TenantStatistics) -> usize| tenants.iter().map(count).fold(0, usize::saturating_add);
    let mut summary = format!(
        "{}, {}, {} ({}), {} ({})",
        pluralize(sum(|tenant| tenant.clients), "client"),
        pluralize(sum(|tenant| tenant.sessions), "persistent session"),
        pluralize(sum(|tenant| tenant.queued_messages), "queued message"),
        format_bytes(sum(|tenant| tenant.queued_bytes) as u64),
        pluralize(sum(|tenant| tenant.retained_messages), "retained message"),
        format_bytes(sum(|tenant| tenant.retained_bytes) as u64),
    );
    let mut totals = BTreeMap::<&str, u64>::new();
    for dropped in tenants.iter().flat_map(|tenant| &tenant.drops) {
        *totals.entry(dropped.reason.as_str()).or_default() += dropped.count;
    }
    if !totals.is_empty() {
        let counts: Vec<_> = totals.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        summary += &format!("; dropped since startup: {}", abbreviate_list(&counts));
    }
    let mut problems: StatusProblems =
        tenants.iter().flat_map(|tenant| check_enforcements(tenant, viewer, now)).collect();
    problems.extend(tenants.iter().flat_map(|tenant| check_limits(tenant, config, viewer)));
    (summary, problems)
}

/// Reports an `mqtt.anonymous_user` that does not exist. With `tenant_filter`, only a user of that tenant is reported.
pub(super) fn check_anonymous_user(
    config: &MqttConfig,
    auth: &Authenticator,
    tenant_filter: Option<&Tenant>,
) -> Option<(Condition, String)> {
    let login = config.anonymous_user.as_deref()?;
    let (tenant, user) = split_login(login);
    let tenant = Tenant::from(tenant);
    (tenant_filter.is_none_or(|own| *own == tenant) && auth.principal(&tenant, user).is_none()).then(|| {
        let description = format!(
            "the user {login} does not exist, so clients without a login are refused: add it with `tidegate user \
             create`, or change mqtt.anonymous_user"
        );
        (Condition::Missing, description)
    })
}

/// The metrics and statistics roles may not list clients or users.
fn sees_clients(tenant: &Tenant, viewer: &Principal) -> bool {
    (*tenant == viewer.tenant && viewer.allows(Role::TidegateMqttAdmin)) || viewer.allows(Role::TidegateOperator)
}

/// Names the user that uses the most of a limit, if `viewer` may know it.
fn largest_user_note(user: Option<&Arc<str>>, tenant: &Tenant, viewer: &Principal) -> String {
    let user = user.filter(|_| sees_clients(tenant, viewer));
    user.map(|user| format!(", mostly by user {user:?}")).unwrap_or_default()
}

/// Reports the shared limits that were recently enforced in a tenant.
fn check_enforcements(statistics: &TenantStatistics, viewer: &Principal, now: Instant) -> StatusProblems {
    let mut problems = Vec::new();
    for LimitSummary { limit, count, last_at, user } in &statistics.limits {
        let age = now.saturating_duration_since(*last_at);
        if age < REFUSAL_WARNING_PERIOD {
            let description = format!(
                "a shared limit ({}) was reached {}{}, most recently {} ago{}: {}",
                limit.as_str(),
                pluralize(*count as usize, "time"),
                tenant_suffix(&statistics.tenant, viewer),
                format_duration(age.as_secs()),
                largest_user_note(Some(user), &statistics.tenant, viewer),
                limit.description()
            );
            problems.push((Condition::Full, description));
        }
    }
    problems
}

/// Reports a tenant whose sessions or retained messages are near their limit.
fn check_limits(statistics: &TenantStatistics, config: &MqttConfig, viewer: &Principal) -> StatusProblems {
    let of_tenant = tenant_suffix(&statistics.tenant, viewer);
    let note = |user: &Option<Arc<str>>| largest_user_note(user.as_ref(), &statistics.tenant, viewer);
    let mut problems = Vec::new();
    let (sessions, limit) = (statistics.sessions, config.sessions_per_tenant);
    if percent(sessions as u64, limit as u64) >= NEARLY_FULL_PERCENT {
        let description = format!(
            "{sessions} of {limit} persistent sessions{of_tenant} are in use{}; at the limit, the user with the most \
             gets no more: remove some with `tidegate mqtt delete-session`, or raise mqtt.sessions_per_tenant",
            note(&statistics.user_with_most_sessions)
        );
        problems.push((Condition::Filling, description));
    }
    let used = percent(statistics.retained_bytes as u64, config.retained_bytes as u64);
    if used >= NEARLY_FULL_PERCENT {
        let description = format!(
            "the retained messages{of_tenant} use {used} % of their limit of {} ({}){}; new topics are refused at \
             the limit: delete some, or raise mqtt.retained_bytes",
            format_bytes(config.retained_bytes as u64),
            pluralize(statistics.retained_messages, "topic"),
            note(&statistics.user_with_most_retained)
        );
        problems.push((Condition::Filling, description));
    }
    problems
}
