//! The running gateway, and the trait through which a feature becomes a part of it.
//!
//! The binary has the one list of features. Startup, the router, the site file, the status, the metrics and the removal of
//! a tenant all go through that list, so they know no feature by name.
//!
//! # Exports
//!
//! - [`Feature`] and [`Features`]: the trait, and the list.
//! - [`Gateway`]: what handlers and jobs work on. [`Startup`]: what a feature gets before that exists.
//! - [`routes`], [`site_file`] and [`status`]: the types in which a feature gives its routes, sections and problems.
//! - [`sites`]: what the gateway asks about the sites of a central gateway.
//! - [`lock_outs`]: takes access away while the store is failing.

mod feature;
mod gateway;
pub mod lock_outs;
pub mod routes;
pub mod site_file;
pub mod sites;
mod startup;
pub mod status;

pub use self::feature::{Declarations, Feature, Features};
pub use self::gateway::{Gateway, GatewayExtractor, GatewayRoute};
pub use self::startup::{BoundListeners, FeatureStates, Startup};
