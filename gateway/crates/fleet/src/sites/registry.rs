//! Loads the sites, and finds them by name and by device.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::devices::connections::UnreachableCause;
use tidegate_core::error::ApiError;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, StoreError, Value};
use tokio::sync::{Mutex, SetOnce};

use super::presence::InstanceHistory;
use super::quota::limits::pool_bytes;
use super::site::{Site, SiteRecord, SiteSnapshot};
use crate::report::{SiteHealth, SiteReporter};

/// The sites of this gateway. Most gateways have none.
pub struct Sites {
    /// The devices and their data.
    pub app: Arc<App>,
    /// The gateway itself, which owns the sites' devices.
    pub caller: Caller,
    /// For a gateway that is itself a site. Set once the site file has been applied.
    pub reporter: SetOnce<Box<dyn SiteReporter>>,
    pub(super) by_name: RwLock<BTreeMap<Arc<str>, Arc<Site>>>,
    /// Set by the first site that is loaded or enrolled.
    has_had_site: SetOnce<()>,
    /// Take a site's `record` before this lock.
    pub(super) by_device: RwLock<HashMap<u64, Arc<Site>>>,
    /// Held while a site is added, changed or removed.
    pub(super) change_lock: Mutex<()>,
    pub(super) total_disk_weight: AtomicU64,
    /// The part of the store for all sites.
    pub(super) pool_bytes: u64,
}

impl Sites {
    /// `base_url` is the prefix of links in the messages about the sites' devices.
    pub fn load<'a>(app: &'a Arc<App>, base_url: &str) -> BoxFuture<'a, Result<Arc<Self>, StoreError>> {
        let sites = Arc::new(Self {
            app: app.clone(),
            caller: Caller::internal(&DEFAULT_TENANT.into(), base_url),
            reporter: SetOnce::new(),
            by_name: RwLock::default(),
            has_had_site: SetOnce::new(),
            by_device: RwLock::default(),
            change_lock: Mutex::default(),
            total_disk_weight: AtomicU64::new(0),
            pool_bytes: pool_bytes(app),
        });
        Box::pin(async move {
            sites.load_rows().await?;
            sites.update_disk_weight();
            Ok(sites)
        })
    }

    async fn load_rows(&self) -> sqlx::Result<()> {
        let query = sqlx::query_as("SELECT id, name, key_hash, revoked, limits, snapshot FROM site");
        let rows: Vec<(u64, String, Vec<u8>, bool, String, String)> = query.fetch_all(&self.app.store).await?;
        let mut by_id = HashMap::new();
        for (id, name, key_hash, is_revoked, limits, snapshot) in rows {
            // A new site has no snapshot, and a damaged row must not keep the centre from starting.
            let mut snapshot: SiteSnapshot = serde_json::from_str(&snapshot).unwrap_or_default();
            snapshot.presence.resume(is_revoked);
            let limits = serde_json::from_str(&limits).unwrap_or_default();
            let mut record = SiteRecord { key_hash, limits, snapshot, ..SiteRecord::default() };
            if record.snapshot.is_key_shared {
                record.instances = InstanceHistory::shared_since(self.app.clock.monotonic_ms());
            }
            let site = Site::new(id, &name, record);
            self.insert(site.clone());
            by_id.insert(id, site);
        }
        // The first profile sets `address`, and `body` is replaced when the site no longer has the device.
        let query = sqlx::query_as("SELECT device, site, address != '' AND body = '', body = 'lost' FROM site_device");
        let devices: Vec<(u64, u64, bool, bool)> = query.fetch_all(&self.app.store).await?;
        for (device, site, is_removed, is_lost) in devices {
            if let Some(site) = by_id.get(&site) {
                if is_removed || is_lost {
                    let cause = if is_lost { UnreachableCause::Lost } else { UnreachableCause::Withdrawn };
                    site.record.lock().withdrawn.insert(device, cause);
                }
                self.index_device(site, device);
            }
        }
        Ok(())
    }

    /// Finds a site by its name.
    pub fn get(&self, name: &str) -> Option<Arc<Site>> {
        self.by_name.read().get(name).cloned()
    }

    /// All sites, sorted by name.
    pub fn list(&self) -> Vec<Arc<Site>> {
        self.by_name.read().values().cloned().collect()
    }

    /// Whether no site is enrolled.
    pub fn is_empty(&self) -> bool {
        self.by_name.read().is_empty()
    }

    /// Lets periodic jobs sleep on a gateway that has no sites.
    pub async fn wait_for_first_site(&self) {
        self.has_had_site.wait().await;
    }

    /// The site that a device belongs to. `None` for the centre's own devices.
    pub fn site_of(&self, device: u64) -> Option<Arc<Site>> {
        self.by_device.read().get(&device).cloned()
    }

    /// The central ids of a site's devices. Forgets those that users have deleted.
    pub fn devices_of(&self, site: &Site) -> Vec<u64> {
        let mut record = site.record.lock();
        let is_deleted = |device: &u64| !self.app.inventory.exists(&site.tenant, *device);
        for device in record.devices.extract_if(.., is_deleted) {
            self.forget_device(device);
        }
        record.withdrawn.retain(|device, _| !is_deleted(device));
        record.devices.iter().copied().collect()
    }

    /// This gateway's own report, for the output with this id.
    pub async fn own_report(&self, tenant: &Tenant, output: u64) -> Option<SiteHealth> {
        self.reporter.wait().await.report(tenant, output).await
    }

    pub(super) fn insert(&self, site: Arc<Site>) {
        let max_devices = site.record.lock().limits.max_devices;
        self.app.inventory.site_prefixes().reserve(&site.tenant, &site.name, max_devices);
        self.by_name.write().insert(site.name.clone(), site);
        let _ = self.has_had_site.set(());
    }

    pub(super) fn update_disk_weight(&self) {
        let total = self.list().iter().map(|site| u64::from(site.record.lock().limits.disk_weight)).sum();
        self.total_disk_weight.store(total, Ordering::Relaxed);
    }

    pub(super) fn index_device(&self, site: &Arc<Site>, device: u64) {
        if self.app.inventory.exists(&site.tenant, device) {
            self.app.inventory.site_prefixes().add_device(&site.tenant, &site.name, device);
        }
        let mut record = site.record.lock();
        record.devices.insert(device);
        self.by_device.write().insert(device, site.clone());
        record.update_reachability([&device], &self.app);
    }

    /// Marks the described devices that are not in `existing` as offline and no longer settable. Their history stays.
    /// If the site has listed the addresses that it has `removed`, the others are lost, unless they were removed before.
    pub(crate) async fn withdraw_others(
        &self,
        site: &Site,
        existing: &BTreeSet<u64>,
        removed: Option<&BTreeSet<String>>,
    ) -> Result<(), ApiError> {
        let mut others = self.devices_of(site);
        others.retain(|device| !existing.contains(device));
        if others.is_empty() {
            return Ok(());
        }
        let sql = "SELECT device, address, body = '' FROM site_device
                   WHERE address != '' AND device IN (SELECT value FROM json_each(?))";
        let described: Vec<(u64, String, bool)> =
            sqlx::query_as(sql).bind(json!(others).to_string()).fetch_all(&self.app.store).await?;
        let mut lost = Vec::new();
        {
            let mut record = site.record.lock();
            for (device, address, was_removed) in described {
                let mut cause = UnreachableCause::Withdrawn;
                if !was_removed && removed.is_some_and(|removed| !removed.contains(&address)) {
                    cause = UnreachableCause::Lost;
                    lost.push(device);
                }
                record.withdrawn.insert(device, cause);
            }
            record.update_reachability(&others, &self.app);
        }
        let sql = "UPDATE site_device SET body = iif(device IN (SELECT value FROM json_each(?1)), 'lost', '')
                   WHERE body != '' AND device IN (SELECT value FROM json_each(?2))";
        let values = [lost, others].map(|devices| Value::Text(json!(devices).to_string())).into();
        Ok(self.app.writer.commit_bookkeeping(vec![Statement { sql, values }]).await?)
    }

    /// Call this when the site describes a device, which ends its withdrawal.
    pub(crate) fn confirm_device(&self, site: &Site, device: u64) {
        let mut record = site.record.lock();
        if record.withdrawn.remove(&device).is_some() {
            record.update_reachability([&device], &self.app);
        }
    }

    pub(super) fn forget_device(&self, device: u64) {
        self.by_device.write().remove(&device);
        self.app.device_connections.set_unreachable_cause(device, None);
    }
}
