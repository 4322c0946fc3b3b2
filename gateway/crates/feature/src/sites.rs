//! The sites of a central gateway, as far as alarms and history depend on them.

use std::sync::Arc;

use jiff::tz::TimeZone;
use tidegate_base::message::Tenant;
use tidegate_base::problems::{Condition, Subject};

/// The state that a feature adds if it lets the gateway have sites.
pub trait SiteRegistry: Send + Sync {
    /// Whether no site is enrolled.
    fn is_empty(&self) -> bool;

    /// The site that a device belongs to.
    fn of_device(&self, device: u64) -> Option<SiteSummary>;

    /// The site of this name.
    fn named(&self, name: &str) -> Option<SiteSummary>;

    /// Each site that has a problem, with its condition.
    fn problems(&self) -> Vec<(Subject, Condition)>;

    /// The time zone in the last report of the site that a device belongs to.
    fn time_zone_of(&self, device: u64) -> Option<TimeZone>;
}

/// What identifies a site.
pub struct SiteSummary {
    /// Stays the same when the site gets a new key.
    pub id: u64,
    /// Unique among the sites.
    pub name: Arc<str>,
    /// The tenant of its devices.
    pub tenant: Tenant,
}
