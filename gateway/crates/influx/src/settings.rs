//! The section `influx` of the configuration.

use tidegate_base::config::{GIB, KIB, ListenAddr, MIB, SettingsSection};
use tidegate_base::settings;

/// This crate's section of the configuration.
pub(crate) const SETTINGS: &[SettingsSection] = &[SettingsSection::of::<InfluxConfig>()];

settings! {
    /// These keys apply to the [InfluxDB API](../compatibility/influxdb/api.md).
    pub struct InfluxConfig as "influx" {
        /// Listen address, usually with port 8086, that serves this API over plain HTTP without the prefix `/influx`. A
        /// non-loopback address needs `http.allow_plain`.
        pub addr: ListenAddr = ListenAddr::Off, Address;
        /// Like `influx.addr`, but over HTTPS, with the certificate of `http.https_addr`.
        pub https_addr: ListenAddr = ListenAddr::Off, Address;
        /// The database in which queries find the values of the gateway's own inputs and rules.
        pub own_database: String = "tidegate".to_owned(), Text;
        /// Maximum series of a tenant. A tenant other than `edge` can use a quarter.
        pub series_per_tenant: usize = 20_000, Number(4..=1_000_000),
            small(5_000, "20 MB → 5 MB (up to 1 KB each)", "Fewer series.");
        /// Maximum values of one tag in one measurement.
        pub values_per_tag: usize = 2_000, Number(1..=1_000_000);
        /// Maximum duration of a query.
        pub query_seconds: u64 = 120, Number(1..=86_400);
        /// Maximum memory of a query.
        pub query_bytes: usize = 32 * MIB as usize, Number(64 * KIB..=GIB),
            small(8 * MIB as usize, "A quarter for each running query", "Fewer buckets and series in one query.");
    }
}
