//! Many sites and one central gateway.
//!
//! - [`sites`]: the central gateway's registry of sites, with their keys, quotas and states.
//! - [`report`]: what a site says about its own health. `site_report.rs` collects it.
//! - [`rollouts`]: the revisions of a central gateway, and which site is to run which.
//! - `revisions/`: how a site applies and tries them.
//! - [`link`]: both ends of the uplink between a site and the central gateway.
//! - [`api`]: the routes.

pub mod api;
mod disk_shares;
mod feature;
mod link;
mod metrics;
pub mod report;
mod revisions;
pub mod rollouts;
mod site_report;
pub mod sites;
mod status;

pub use self::feature::FleetFeature;
