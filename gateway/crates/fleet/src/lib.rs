//! Many sites and one central gateway.
//!
//! # Exports
//!
//! - [`sites`]: the central gateway's registry of sites, with their keys, quotas and states.
//! - [`report`]: what a site says about its own health.
//! - [`link`]: both ends of the uplink between a site and the central gateway.

pub mod link;
pub mod report;
pub mod sites;
