//! The `streams` line of the status.

use std::cmp::Reverse;
use std::sync::Arc;

use tidegate_base::problems::Condition;
use tidegate_base::text::{format_bytes, pluralize};
use tidegate_feature::status::{NEARLY_FULL_PERCENT, StatusProblems, abbreviate_list, percent};

use crate::DshState;
use crate::live::LatestUsage;

/// Reports the memory used by each stream's latest values.
pub(super) fn check_streams(mut usages: Vec<(Arc<str>, LatestUsage)>, limit: u64) -> (String, StatusProblems) {
    if usages.is_empty() {
        return (String::new(), Vec::new());
    }
    usages.sort_by_key(|(_, usage)| Reverse(usage.bytes));
    let used_percent = |usage: &LatestUsage| percent(usage.bytes as u64, limit);
    let to_problem = |(name, usage): &(Arc<str>, LatestUsage)| {
        let description = format!(
            "stream {name} uses {} % of its latest-value limit of {} ({}); new topics are refused at the limit: \
             clear some values, or raise dsh.latest_bytes",
            used_percent(usage),
            format_bytes(limit),
            pluralize(usage.values, "topic")
        );
        (Condition::Filling, description)
    };
    let percentages: Vec<_> = usages.iter().map(|(name, usage)| format!("{name} {} %", used_percent(usage))).collect();
    let summary =
        format!("latest-value memory (limit {} per stream): {}", format_bytes(limit), abbreviate_list(&percentages));
    (summary, usages.iter().filter(|(_, usage)| used_percent(usage) >= NEARLY_FULL_PERCENT).map(to_problem).collect())
}

/// Reports streams without a list of tenants. Once there are several tenants, each tenant's services can use those
/// streams.
pub(super) fn check_open_streams(app: &DshState) -> Option<(Condition, String)> {
    let open_streams: Vec<_> = app.streams.open_to_all_tenants().iter().map(ToString::to_string).collect();
    (!open_streams.is_empty() && app.auth.has_several_tenants()).then(|| {
        (
            Condition::Open,
            format!(
                "services of all tenants can read and write {}: set `tenants` in each stream",
                abbreviate_list(&open_streams)
            ),
        )
    })
}
