//! Formats the counts, sizes and lists in the descriptions of the status.

use tidegate_base::message::Tenant;
use tidegate_server::access::Principal;

use super::section::MAX_LISTED_ITEMS;

/// Names the tenant, unless it is the viewer's.
pub fn tenant_suffix(tenant: &Tenant, viewer: &Principal) -> String {
    if *tenant == viewer.tenant { String::new() } else { format!(" of tenant {tenant}") }
}

/// The share of `part` in `whole`, rounded down.
pub fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100) / whole.max(1)
}

/// Joins the first few items and counts the rest.
pub fn abbreviate_list(items: &[String]) -> String {
    match items.split_at_checked(MAX_LISTED_ITEMS) {
        Some((first, more)) if !more.is_empty() => format!("{} and {} more", first.join(", "), more.len()),
        _ => items.join(", "),
    }
}
