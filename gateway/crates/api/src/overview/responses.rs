//! The responses of the overview. The items of its lists are in the modules that build them.

use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::config::FullStorePolicy;
use tidegate_monitoring::status::Status;

use super::counters::Series;
use super::history::MAX_SAMPLES;
use super::losses::LossList;
use super::nodes::{InputList, TopicList};
use crate::storage::retention::Retention;

/// A *metrics role* is `ROLE_TIDEGATE_METRICS_READ` or `ROLE_TIDEGATE_OPERATOR`. A *statistics role* is one of those,
/// or `ROLE_TENANT_STATISTICS_READ`. Counts begin when the gateway starts. Rates are per second, over the last 10 to 20
/// seconds. `devices`, `alarms` and `disk` can be 10 seconds old, and are missing if the database does not respond.
#[derive(Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Overview {
    #[schemars(extend("format" = "date-time"))]
    pub(super) time: String,
    /// As from `/tidegate/v1/status`. Needs a statistics role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) health: Option<Status>,
    /// Needs a metrics role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<&'static str>,
    /// Needs a metrics role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) uptime_seconds: Option<u64>,
    /// Managed objects with `c8y_IsDevice`. Needs `ROLE_INVENTORY_READ`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) devices: Option<u64>,
    /// Alarms that are not cleared. Needs `ROLE_ALARM_READ`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) alarms: Option<OpenAlarms>,
    /// Needs a metrics role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) disk: Option<DiskOverview>,
    /// Needs a statistics role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) traffic: Option<BySeries<OverviewCounter>>,
    /// Messages in queues, in inputs and in MQTT sessions. Needs a statistics role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) backlog: Option<u64>,
    /// The broker for ordinary topics. Needs a statistics role or `ROLE_TIDEGATE_MQTT_ADMIN`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) mqtt: Option<BrokerOverview>,
    /// Those with problems first, then the busiest. Needs `ROLE_TIDEGATE_INPUT_ADMIN`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) inputs: Option<InputList>,
    /// Those with problems first, then the busiest. Needs a statistics role or `ROLE_NOTIFICATION_2_ADMIN`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topics: Option<TopicList>,
    /// Held messages first, then growing counts, then the largest. Losses of inputs need `ROLE_TIDEGATE_INPUT_ADMIN` or
    /// a metrics role, those of outputs `ROLE_NOTIFICATION_2_ADMIN` or a statistics role, those of the whole gateway a
    /// metrics role, and all others a statistics role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) losses: Option<LossList>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct OpenAlarms {
    pub(super) critical: u64,
    pub(super) major: u64,
    pub(super) minor: u64,
    pub(super) warning: u64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub(super) struct DiskOverview {
    pub(super) used_bytes: u64,
    /// Limited by `store.max_bytes` and by the free disk space.
    pub(super) capacity_bytes: u64,
    /// Free space on the file system.
    pub(super) available_bytes: Option<u64>,
    /// A forecast needs six hours of history, and `whenFull` must be `refuse`.
    pub(super) has_forecast: bool,
    /// Null without a forecast, or if the store is not expected to become full.
    pub(super) full_in_seconds: Option<u64>,
    #[schemars(with = "String", extend("enum" = [FullStorePolicy::Refuse, FullStorePolicy::DeleteOldest]))]
    pub(super) when_full: FullStorePolicy,
    pub(super) retention: Retention,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub(super) struct BrokerOverview {
    pub(super) clients: usize,
    /// Persistent sessions.
    pub(super) sessions: usize,
    pub(super) retained_messages: usize,
    pub(super) published: u64,
    /// Of publications.
    #[schemars(range(min = 0))]
    pub(super) rate: f64,
    /// The plain listener, unless the one with TLS reaches further. Null if MQTT is off. Needs a metrics role or
    /// `ROLE_TIDEGATE_MQTT_ADMIN`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true))]
    pub(super) listener: Option<Option<BrokerListener>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct BrokerListener {
    pub(super) port: u16,
    pub(super) tls: bool,
    /// Whether only the gateway's own machine can connect.
    pub(super) loopback: bool,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct BySeries<T> {
    /// Publications on ordinary MQTT topics.
    published: T,
    /// Messages that inputs stored, either decoded or raw.
    received: T,
    /// Objects that inputs made of them.
    decoded: T,
    /// Measurements and events that the whole gateway stored. Needs a metrics role.
    #[serde(skip_serializing_if = "Option::is_none")]
    stored: Option<T>,
    /// Messages that were added to queues.
    appended: T,
    /// Messages that consumers and outputs acknowledged, counted once for each.
    acknowledged: T,
    /// The losses of the kind `dropped`. With a metrics role, this includes those of the whole gateway.
    dropped: T,
    /// The losses of the kind `refused`. With a metrics role, this includes those of the whole gateway.
    refused: T,
}

impl<T> BySeries<T> {
    pub(super) fn new(sees_all_tenants: bool, value_of: impl Fn(Series) -> T) -> Self {
        Self {
            published: value_of(Series::Published),
            received: value_of(Series::Received),
            decoded: value_of(Series::Decoded),
            // The gateway does not count stored objects by tenant.
            stored: sees_all_tenants.then(|| value_of(Series::Stored)),
            appended: value_of(Series::Appended),
            acknowledged: value_of(Series::Acknowledged),
            dropped: value_of(Series::Dropped),
            refused: value_of(Series::Refused),
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct OverviewCounter {
    pub(super) count: u64,
    #[schemars(range(min = 0))]
    pub(super) rate: f64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct OverviewHistory {
    /// When the first interval began.
    #[schemars(extend("format" = "date-time"))]
    pub(super) start: String,
    pub(super) interval_seconds: u64,
    /// One count for each interval, oldest first. The last interval is still running.
    pub(super) series: HistorySeries,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct HistorySeries {
    #[serde(flatten)]
    pub(super) traffic: BySeries<IntervalCounts>,
    /// Messages in queues, in inputs and in MQTT sessions. The number at the end of each interval.
    pub(super) backlog: IntervalCounts,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct IntervalCounts(#[schemars(length(max = MAX_SAMPLES + 1))] pub(super) Vec<u32>);
