//! Divides the store between the sites, and keeps track of what each one uses.
//!
//! Admission adds an estimate for new data. Sealing, retention and users free space without notice, so a site is
//! measured again every hour, and more often while it is nearly full.

use std::sync::atomic::Ordering;

use tidegate_base::time::timestamps::HOUR_MS;
use tidegate_store::StoreError;

use super::disk_usage::{DiskUsage, nearly_full_bytes};
use super::limits::SiteLimits;
use crate::sites::registry::Sites;
use crate::sites::site::{DiskCheck, Site};

/// Measuring takes at most a twentieth of the time.
const CHECK_INTERVAL_FACTOR: i64 = 20;
const MIN_CHECK_INTERVAL_MS: i64 = 10_000;

impl Sites {
    pub(in crate::sites) fn share_bytes(&self, limits: SiteLimits) -> u64 {
        let total_weight = self.total_disk_weight.load(Ordering::Relaxed).max(1);
        (self.pool_bytes / total_weight).saturating_mul(limits.disk_weight.into())
    }

    /// Measures a site's disk space if that is due. Returns how many bytes of its history to delete.
    /// Calls must not overlap.
    pub async fn check_disk(&self, site: &Site) -> Result<u64, StoreError> {
        let started_ms = self.app.clock.monotonic_ms();
        if !self.is_check_due(site, started_ms) {
            return Ok(0);
        }
        let estimate_before = site.record.lock().snapshot.stored_bytes;
        let usage = DiskUsage::measure(&self.app, &self.devices_of(site)).await;
        let ended_ms = self.app.clock.monotonic_ms();
        let mut record = site.record.lock();
        record.disk_check = Some(DiskCheck { ended_ms, duration_ms: ended_ms - started_ms });
        let usage = usage?;
        record.disk_usage = usage;
        let admitted_meanwhile = record.snapshot.stored_bytes - estimate_before;
        record.snapshot.stored_bytes = usage.total_bytes() + admitted_meanwhile;
        // A site that sends nothing needs no space.
        Ok(if record.state().is_reachable() { usage.excess_history_bytes(self.share_bytes(record.limits)) } else { 0 })
    }

    fn is_check_due(&self, site: &Site, now_ms: i64) -> bool {
        let record = site.record.lock();
        let Some(DiskCheck { ended_ms, duration_ms }) = record.disk_check else { return true };
        let is_nearly_full = record.snapshot.stored_bytes > nearly_full_bytes(self.share_bytes(record.limits));
        // All sites can be nearly full at once.
        let site_count = self.by_name.read().len() as i64;
        let busy_interval_ms = (duration_ms * site_count * CHECK_INTERVAL_FACTOR).clamp(MIN_CHECK_INTERVAL_MS, HOUR_MS);
        now_ms - ended_ms >= if is_nearly_full { busy_interval_ms } else { HOUR_MS }
    }
}
