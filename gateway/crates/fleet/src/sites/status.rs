//! A site as the API, the status and the metrics show it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::problems::Condition;
use tidegate_base::telemetry::{Gauge, Metric};
use tidegate_base::time::timestamps;

use super::presence::SiteState;
use super::quota::limits::SiteLimits;
use super::registry::Sites;
use super::site::Site;
use crate::metrics;
use crate::report::SiteHealth;
use crate::rollouts::SiteRevision;

/// As long as the status reports other refusals.
const PROBLEM_SHOWN_MS: i64 = 15 * 60_000;

/// A site of this central gateway.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteStatus {
    /// The ids of its devices begin with this name.
    pub name: String,
    /// The state of its link.
    pub state: SiteState,
    /// The time of its last request. Absent if it has never connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub last_seen: Option<String>,
    /// Its last report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<SiteHealth>,
    /// Why the central gateway has refused data of this site in the last 15 minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// Whether several gateways have used its key in the last 15 minutes.
    pub has_conflict: bool,
    /// Whether they still do.
    #[serde(default)]
    pub is_key_shared: bool,
    /// The number of open alarms of its devices.
    #[serde(default)]
    pub open_alarms: u32,
    /// Which revision it runs, and why it is behind. Absent if no roll-out concerns it and it accepts none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<SiteRevision>,
    /// The number of its devices.
    pub devices: usize,
    /// An estimate of what its data takes in the central gateway's database.
    pub stored_bytes: u64,
    /// Its share of that database.
    pub max_bytes: u64,
    /// Whether data that the retention settings keep takes more than 80 % of the share.
    pub is_filling: bool,
    /// What it may use.
    pub limits: SiteLimits,
}

impl SiteStatus {
    /// The state that the status and the alarms report, if the site needs attention at the centre.
    pub fn problem(&self) -> Option<Condition> {
        if self.state == SiteState::Silent {
            Some(Condition::Silent)
        } else if self.has_conflict {
            Some(Condition::Conflict)
        } else if self.state == SiteState::Connected && self.report.as_ref().is_some_and(|it| it.is_store_failing) {
            Some(Condition::Failing)
        } else if self.refusal.is_some() {
            Some(Condition::Full)
        } else {
            self.is_filling.then_some(Condition::Filling)
        }
    }
}

impl Sites {
    /// Reads only memory, and leaves `open_alarms` and `revision` to the caller.
    pub fn status(&self, site: &Site) -> SiteStatus {
        let devices = self.devices_of(site).len();
        let now_ms = self.app.clock.monotonic_ms();
        let record = site.record.lock();
        let refusal = record.refusal.as_ref().filter(|(_, time_ms)| now_ms - time_ms < PROBLEM_SHOWN_MS);
        let max_bytes = self.share_bytes(record.limits);
        SiteStatus {
            name: site.name.to_string(),
            state: record.state(),
            last_seen: record.snapshot.presence.last_seen_ms.map(timestamps::format_ms),
            report: record.snapshot.report.clone(),
            refusal: refusal.map(|(reason, _)| reason.clone()),
            has_conflict: record.instances.conflict_ms.is_some_and(|time_ms| now_ms - time_ms < PROBLEM_SHOWN_MS),
            is_key_shared: record.instances.gateway_count(now_ms) > 1,
            open_alarms: 0,
            revision: None,
            devices,
            stored_bytes: record.snapshot.stored_bytes,
            max_bytes,
            is_filling: record.state().is_reachable() && record.disk_usage.is_filling(max_bytes),
            limits: record.limits,
        }
    }

    /// The status of each site, sorted by name.
    pub fn statuses(&self) -> Vec<SiteStatus> {
        self.list().iter().map(|site| self.status(site)).collect()
    }

    /// Sets the gauges of the sites that are not revoked.
    pub fn observe_metrics(&self) {
        for site in self.statuses().into_iter().filter(|site| site.state != SiteState::Revoked) {
            let set = |metric: &Metric<Gauge>, value: f64| metric.of(&site.name).set(value);
            set(&metrics::SITE_CONNECTED, f64::from(site.state == SiteState::Connected));
            set(&metrics::SITE_REFUSED, f64::from(site.refusal.is_some()));
            set(&metrics::SITE_STORED_BYTES, site.stored_bytes as f64);
            set(&metrics::SITE_LIMIT_BYTES, site.max_bytes as f64);
            let Some(report) = &site.report else { continue };
            set(&metrics::SITE_PROBLEMS, f64::from(report.problem_count));
            set(&metrics::SITE_BACKLOG_MESSAGES, report.backlog_messages as f64);
            if let Some(percent) = report.disk_percent {
                set(&metrics::SITE_DISK_RATIO, f64::from(percent) / 100.0);
            }
        }
    }
}
