//! The gateway's own values, under the names that the `influx` output writes.
//!
//! A series is a device, a type and a fragment, and no table lists those. So a tenant's first query reads the history
//! once to build an index (`index.rs`), and each later one adds what has arrived since (`indexer.rs`). Gateways that
//! are not queried pay nothing. The index is saved now and then, so that a restart does not repeat the work.
//!
//! If the index or a measurement exceeds its limit, the site with the largest share is left out (`sites.rs`), and each
//! result names it in a warning.

mod index;
mod indexer;
pub(super) mod registry;
mod sites;
pub(super) mod view;
