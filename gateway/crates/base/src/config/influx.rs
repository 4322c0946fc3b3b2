//! The section `influx`.

use serde::{Deserialize, Serialize};

use super::ListenAddr;

/// The `influx` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct InfluxConfig {
    /// Listen address, usually with port 8086, that serves this API over plain HTTP without the prefix `/influx`. A
    /// non-loopback address needs `http.allow_plain`.
    pub addr: ListenAddr,
    /// Like `influx.addr`, but over HTTPS, with the certificate of `http.https_addr`.
    pub https_addr: ListenAddr,
    /// The database in which queries find the values of the gateway's own inputs and rules.
    pub own_database: String,
    /// Maximum series of a tenant. A tenant other than `edge` can use a quarter.
    pub series_per_tenant: usize,
    /// Maximum values of one tag in one measurement.
    pub values_per_tag: usize,
    /// Maximum duration of a query.
    pub query_seconds: u64,
    /// Maximum memory of a query.
    pub query_bytes: usize,
}
