//! Many sites and one central gateway.
//!
//! # Exports
//!
//! - [`sites`]: the central gateway's registry of sites, with their keys, quotas and states.
//! - [`report`]: what a site says about its own health.
//! - [`rollouts`]: the revisions of a central gateway, and which site is to run which.
//! - [`link`]: both ends of the uplink between a site and the central gateway.

pub mod link;
pub mod report;
pub mod rollouts;
pub mod sites;
