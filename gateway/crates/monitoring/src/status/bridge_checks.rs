//! The `bridges` lines of the status. What a bridge has dropped is in the `losses` lines.

use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_base::text::{pluralize, shorten};
use tidegate_broker::bridge::BridgeSummary;
use tidegate_feature::status::{NEARLY_FULL_PERCENT, StatusProblem, percent, tenant_suffix};
use tidegate_server::access::{Principal, Role};

/// A reason can quote a topic that is longer than a screen.
const MAX_REASON_CHARS: usize = 400;

/// Returns the summary and the problems of the bridges, as `viewer` may see them.
pub(super) fn check_bridges(bridges: &[BridgeSummary], viewer: &Principal) -> (String, Vec<StatusProblem>) {
    if bridges.is_empty() {
        return Default::default();
    }
    let queued: usize = bridges.iter().map(|bridge| bridge.status.queued).sum();
    let summary = format!("{}, {}", pluralize(bridges.len(), "bridge"), pluralize(queued, "queued message"));
    (summary, bridges.iter().flat_map(|bridge| check_bridge(bridge, viewer)).collect())
}

fn check_bridge(
    BridgeSummary { tenant, definition, status }: &BridgeSummary,
    viewer: &Principal,
) -> Vec<StatusProblem> {
    let of_tenant = tenant_suffix(tenant, viewer);
    let name = format!("{}{of_tenant}", definition.name);
    // The metrics and statistics roles may not read addresses and topics.
    let reads_bridges = viewer.allows(Role::TidegateMqttAdmin) || viewer.allows(Role::TidegateConfigRead);
    let sees_reason = (*tenant == viewer.tenant && reads_bridges) || viewer.allows(Role::TidegateOperator);
    let mut problems = Vec::new();
    let mut report = |state, count: String, reason: &str| {
        let reason = shorten(if sees_reason { reason } else { "see `tidegate bridge show`" }, MAX_REASON_CHARS);
        let subject = Subject::item(ItemKind::Bridge, &definition.name);
        problems.push(StatusProblem::about(subject, &of_tenant, state, format!("{name} ({count}): {reason}")));
    };
    if let Some(error) = &status.error {
        report(Condition::Failing, pluralize(status.queued, "queued message"), error);
    }
    if let Some((reason, uri)) = status.primary_error.as_ref().zip(status.active_uri.as_ref()) {
        report(Condition::Fallback, "at a fallback address".to_owned(), &format!("it uses {uri} instead of {reason}"));
    }
    let used = percent(status.queued_bytes as u64, definition.queue_bytes as u64);
    if used >= NEARLY_FULL_PERCENT {
        report(
            Condition::Filling,
            format!("{used}% of queueBytes"),
            "a full queue drops its oldest messages; raise the limit",
        );
    }
    problems
}
