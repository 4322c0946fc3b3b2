//! The `publications` line of the status.

use std::cmp::Reverse;
use std::time::Instant;

use tidegate_base::problems::{Condition, Subject};
use tidegate_base::telemetry::{RefusalReason, RefusalSummary};
use tidegate_base::time::timestamps::format_duration;
use tidegate_feature::status::{REFUSAL_WARNING_PERIOD, StatusProblem, abbreviate_list};
use tidegate_server::access::{Principal, Role};

use super::display_names::DisplayNames;

/// Anyone can send a request without a login. A client that lacks its login keeps trying.
const MIN_ANONYMOUS_REFUSALS: u64 = 3;

/// Reports refused MQTT publications. Recent refusals are problems, and older ones appear only in the summary.
pub(super) fn check_publications(
    mut refusals: Vec<RefusalSummary>,
    principal: &Principal,
    names: &DisplayNames<'_>,
    now: Instant,
) -> (String, Vec<StatusProblem>) {
    refusals.sort_by_key(|summary| Reverse(summary.latest_at));
    let age = |summary: &RefusalSummary| now.saturating_duration_since(summary.latest_at);
    let label = |RefusalSummary { tenant, reason, count, .. }: &RefusalSummary| {
        names.qualify(tenant.as_ref().unwrap_or(names.own_tenant), &format!("{count} {}", reason.as_str()))
    };
    let describe_latest = |summary: &RefusalSummary| {
        // The example contains message data, which the metrics and statistics roles may not read.
        let reads_messages =
            summary.tenant.as_ref() == Some(names.own_tenant) && principal.allows(Role::Notification2Admin);
        let age_text = format!("most recently {} ago", format_duration(age(summary).as_secs()));
        if reads_messages || principal.allows(Role::TidegateOperator) {
            format!("{age_text}: {}", summary.example)
        } else {
            age_text
        }
    };
    // A warning is not a problem, because its row was stored.
    let is_problem = |summary: &&RefusalSummary| {
        let is_stray = summary.count == summary.anonymous_count && summary.count < MIN_ANONYMOUS_REFUSALS;
        !is_stray && age(summary) < REFUSAL_WARNING_PERIOD && summary.reason != RefusalReason::RowWarning
    };
    let to_problem = |summary: &RefusalSummary| {
        let subject = (summary.reason == RefusalReason::TopicFull).then_some(Subject::MissedPublications);
        let description = format!("{} since startup, {}", label(summary), describe_latest(summary));
        let of_tenant = names.of_tenant(summary.tenant.as_ref().unwrap_or(names.own_tenant));
        let protocol = if summary.reason == RefusalReason::InfluxLine { "InfluxDB" } else { "MQTT" };
        let sentence = format!("An {protocol} client{of_tenant} {}", refusal_phrase(summary.reason));
        StatusProblem { subject, ..StatusProblem::saying(sentence, Condition::Refused, description) }
    };
    let summary = refusals.first().map(|newest| {
        let counts: Vec<_> = refusals.iter().map(label).collect();
        format!("{} since startup, {}", abbreviate_list(&counts), describe_latest(newest))
    });
    (summary.unwrap_or_default(), refusals.iter().filter(is_problem).map(to_problem).collect())
}

fn refusal_phrase(reason: RefusalReason) -> &'static str {
    match reason {
        RefusalReason::InvalidRow | RefusalReason::RowWarning => "sent an invalid SmartREST row",
        RefusalReason::InvalidJson => "sent an invalid JSON message",
        RefusalReason::TooLarge => "sent a message that is too large",
        RefusalReason::UnknownTopic => "published to an invalid topic",
        RefusalReason::Forbidden => "published without permission",
        RefusalReason::TopicFull => "sent data that a full queue has missed",
        RefusalReason::LatestFull => "sent a message for which there is no space to retain it",
        RefusalReason::IgnoredCommand => "sent a command that the output to Home Assistant has ignored",
        RefusalReason::InfluxLine => "sent a point that cannot be stored",
        RefusalReason::Interrupted => "sent a message that may be lost",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidegate_base::message::Tenant;
    use tidegate_server::access::Roles;
    use tidegate_server::http::caller::Caller;

    use super::*;

    #[test]
    fn old_refusals_move_to_the_summary() {
        let (start, tenant) = (Instant::now(), Tenant::from("edge"));
        let principal = Principal { roles: Roles::all_for_tenant(&tenant), ..Caller::internal(&tenant, "").principal };
        let status_after = |reason, after| {
            let (tenant, example) = (Some(tenant.clone()), "example".to_owned());
            let summary = RefusalSummary { tenant, reason, count: 3, anonymous_count: 0, latest_at: start, example };
            check_publications(vec![summary], &principal, &DisplayNames::for_tests(), start + after)
        };
        let description = "3 invalid_row since startup, most recently 5 s ago: example".to_owned();
        let expected = StatusProblem::saying(
            "An MQTT client sent an invalid SmartREST row".to_owned(),
            Condition::Refused,
            description,
        );
        assert_eq!(status_after(RefusalReason::InvalidRow, Duration::from_secs(5)).1, [expected]);
        let (summary, problems) = status_after(RefusalReason::InvalidRow, REFUSAL_WARNING_PERIOD);
        assert!(
            problems.is_empty() && summary.starts_with("3 invalid_row") && summary.ends_with("example"),
            "{summary}"
        );
        assert_eq!(status_after(RefusalReason::RowWarning, Duration::ZERO).1, []);
    }
}
