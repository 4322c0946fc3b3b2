//! The HTTP API of InfluxDB 1, over the gateway's own devices and history.
//!
//! A series is a device, and a point is one of its measurements. So charts, rules, outputs, retention and backups need
//! to know nothing of this API.
//!
//! - [`line_protocol`]: the parser of what clients write.
//! - `access.rs`: the roles, and who owns a new series.
//! - `catalog/`: the databases, measurements, series and field types of each tenant.
//! - [`import`]: past points, which go straight into chunks.
//! - `point.rs`: the stored form of a point.
//! - `query/`: `/query`, over written series and the gateway's own values.
//! - `write/`: `/write`, and the merging of points with the same series and time.

mod access;
mod catalog;
mod error;
mod feature;
pub mod import;
pub mod line_protocol;
mod login;
mod point;
mod query;
pub mod routes;
mod settings;
mod state;
mod write;

/// For the import, which reads and sends InfluxQL.
pub use tidegate_influxql as influxql;

pub use self::feature::InfluxFeature;
use self::state::InfluxApp;
