//! What the centre keeps in memory about one site.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::tz::TimeZone;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_base::time::time_zones;
use tidegate_core::App;
use tidegate_core::devices::connections::UnreachableCause;
use tidegate_server::access::DEFAULT_TENANT;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::presence::{InstanceHistory, Presence, SiteState};
use super::quota::disk_usage::DiskUsage;
use super::quota::limits::SiteLimits;
use super::quota::values::KnownValues;
use crate::report::SiteHealth;

/// A link has up to seven requests at once, and some can be left over from a broken connection.
pub(super) const MAX_REQUESTS: usize = 12;
const MAX_DEVICE_NAME_CHARS: usize = 200;

/// An enrolled site.
pub struct Site {
    /// Stays the same when the site gets a new key.
    pub id: u64,
    /// Unique, and without a colon.
    pub name: Arc<str>,
    /// The tenant of its devices.
    pub tenant: Tenant,
    pub(super) requests: Arc<Semaphore>,
    /// Held while devices are added, and while the site is removed.
    pub(super) device_lock: tokio::sync::Mutex<()>,
    pub(super) values: tokio::sync::Mutex<KnownValues>,
    pub(super) record: Mutex<SiteRecord>,
}

#[derive(Default)]
pub(super) struct SiteRecord {
    pub(super) key_hash: Vec<u8>,
    /// Cancelled when the key stops being valid.
    pub(super) revoked: CancellationToken,
    pub(super) limits: SiteLimits,
    /// Can include devices that users have deleted.
    pub(super) devices: BTreeSet<u64>,
    /// The devices that the site has described, but no longer has.
    pub(super) withdrawn: BTreeMap<u64, UnreachableCause>,
    pub(super) snapshot: SiteSnapshot,
    /// Whether the snapshot has a change that should not wait for the hourly save.
    pub(super) needs_save: bool,
    /// Why data was last refused, and the monotonic time.
    pub(super) refusal: Option<(String, i64)>,
    /// `None` until the disk space has been measured in this run.
    pub(super) disk_check: Option<DiskCheck>,
    pub(super) disk_usage: DiskUsage,
    /// Whether its last data had to wait for disk space.
    pub(super) is_blocked: bool,
    /// The size of the alarms that it has stored since its share became full.
    pub(super) alarm_bytes_beyond_share: u64,
    pub(super) instances: InstanceHistory,
}

/// The column `site.snapshot`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SiteSnapshot {
    pub(super) presence: Presence,
    pub(super) report: Option<SiteHealth>,
    /// The last measurement of its disk space, plus the data that has arrived since.
    pub(super) stored_bytes: u64,
    /// Whether several gateways use its key.
    #[serde(default)]
    pub(super) is_key_shared: bool,
}

/// When a site's disk space was last measured, by the monotonic clock, and how long that took.
#[derive(Clone, Copy)]
pub(super) struct DiskCheck {
    pub(super) ended_ms: i64,
    pub(super) duration_ms: i64,
}

impl Site {
    pub(super) fn new(id: u64, name: &str, record: SiteRecord) -> Arc<Self> {
        Arc::new(Self {
            id,
            name: name.into(),
            tenant: DEFAULT_TENANT.into(),
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            device_lock: tokio::sync::Mutex::default(),
            values: tokio::sync::Mutex::default(),
            record: Mutex::new(record),
        })
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.record.lock().state() == SiteState::Revoked
    }

    /// The zone of its last report.
    pub fn time_zone(&self) -> Option<TimeZone> {
        time_zones::find(self.record.lock().snapshot.report.as_ref()?.time_zone.as_ref()?).ok()
    }

    /// The central name of one of its devices. The prefix keeps it from looking like another site's.
    pub fn device_name(&self, local_name: &str) -> String {
        format!("{}: {}", self.name, shorten(local_name, MAX_DEVICE_NAME_CHARS))
    }
}

impl SiteRecord {
    pub(super) fn state(&self) -> SiteState {
        self.snapshot.presence.state
    }

    /// Also makes the values of the site's devices stale, or current again.
    pub(super) fn set_state(&mut self, state: SiteState, app: &App) {
        if self.state() != state {
            self.snapshot.presence.state = state;
            self.needs_save = true;
            self.update_reachability(&self.devices, app);
        }
    }

    /// Has the same effect on values, because newer ones wait at the site.
    pub(super) fn set_blocked(&mut self, is_blocked: bool, app: &App) {
        if self.is_blocked != is_blocked {
            self.is_blocked = is_blocked;
            self.update_reachability(&self.devices, app);
        }
    }

    /// Marks devices as offline while the site delivers no current values, or after it has withdrawn them.
    pub(super) fn update_reachability<'a>(&self, devices: impl IntoIterator<Item = &'a u64>, app: &App) {
        for device in devices {
            let of_site = (!self.has_current_values()).then_some(UnreachableCause::SiteUnavailable);
            let cause = self.withdrawn.get(device).copied().or(of_site);
            app.device_connections.set_unreachable_cause(*device, cause);
        }
    }

    fn has_current_values(&self) -> bool {
        self.state().is_reachable() && !self.is_blocked && !self.is_store_failing()
    }

    /// A site whose store is failing makes its values stale too.
    pub(super) fn set_report(&mut self, report: SiteHealth, app: &App) {
        let has_changed = report.is_store_failing != self.is_store_failing();
        let differs = |known: &SiteHealth| known.revisions != report.revisions || known.time_zone != report.time_zone;
        self.needs_save |= has_changed || self.snapshot.report.as_ref().is_none_or(differs);
        self.snapshot.report = Some(report);
        if has_changed {
            self.update_reachability(&self.devices, app);
        }
    }

    fn is_store_failing(&self) -> bool {
        self.snapshot.report.as_ref().is_some_and(|report| report.is_store_failing)
    }
}
