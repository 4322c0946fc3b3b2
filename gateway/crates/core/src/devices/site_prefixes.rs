//! Reserves the external ids `SITE:device:ID`, and a number of managed objects, for the sites that are enrolled at this
//! gateway.

use std::collections::{HashMap, HashSet};

use parking_lot::RwLock;
use tidegate_base::message::Tenant;

/// What stands between a site's name, which has no colon, and the id that a device has at that site.
pub const SITE_SEPARATOR: &str = ":device:";

/// The enrolled sites, by tenant and name.
#[derive(Debug, Default)]
pub struct SitePrefixes(RwLock<HashMap<(Tenant, String), DeviceQuota>>);

#[derive(Debug, Default)]
struct DeviceQuota {
    max_devices: usize,
    devices: HashSet<u64>,
}

impl DeviceQuota {
    fn unused(&self) -> usize {
        self.max_devices.saturating_sub(self.devices.len())
    }
}

impl SitePrefixes {
    /// From now on, only the site may use its prefix, and `max_devices` of the tenant's objects. Also changes that number.
    pub fn reserve(&self, tenant: &Tenant, site: &str, max_devices: u32) {
        self.0.write().entry((tenant.clone(), site.to_owned())).or_default().max_devices = max_devices as usize;
    }

    /// Counts an object towards the site's quota, until the object is deleted.
    pub fn add_device(&self, tenant: &Tenant, site: &str, device: u64) {
        if let Some(quota) = self.0.write().get_mut(&(tenant.clone(), site.to_owned())) {
            quota.devices.insert(device);
        }
    }

    pub(super) fn remove_device(&self, device: u64) {
        for quota in self.0.write().values_mut() {
            if quota.devices.remove(&device) {
                return;
            }
        }
    }

    /// How many more devices the tenant's sites may create within their quotas.
    pub fn unused_quota(&self, tenant: &Tenant) -> usize {
        self.0.read().iter().filter(|((owner, _), _)| owner == tenant).map(|(_, quota)| quota.unused()).sum()
    }

    /// Like [`SitePrefixes::unused_quota`], for the site that an external id belongs to. 0 for any other id.
    pub(super) fn unused_quota_for(&self, tenant: &Tenant, external_id: &str) -> usize {
        let Some(site) = self.site_of(tenant, external_id) else { return 0 };
        self.0.read().get(&(tenant.clone(), site.to_owned())).map_or(0, DeviceQuota::unused)
    }

    /// Ends the reservation.
    pub fn release(&self, tenant: &Tenant, site: &str) {
        self.0.write().remove(&(tenant.clone(), site.to_owned()));
    }

    /// Whether the tenant has a site.
    pub(crate) fn has_any(&self, tenant: &Tenant) -> bool {
        self.0.read().keys().any(|(owner, _)| owner == tenant)
    }

    /// Whether the external id belongs to an enrolled site.
    pub fn covers(&self, tenant: &Tenant, external_id: &str) -> bool {
        self.site_of(tenant, external_id).is_some()
    }

    /// Fails if the external id belongs to an enrolled site.
    pub fn check(&self, tenant: &Tenant, external_id: &str) -> Result<(), String> {
        let Some(site) = self.site_of(tenant, external_id) else { return Ok(()) };
        Err(format!(
            "the external id '{external_id}' is reserved for the site {site}; use an id that does not begin with \
             '{site}{SITE_SEPARATOR}'"
        ))
    }

    /// Inputs ask for every message, so an ordinary id takes no lock.
    pub(super) fn site_of<'a>(&self, tenant: &Tenant, external_id: &'a str) -> Option<&'a str> {
        let (site, rest) = external_id.split_at(external_id.find(':')?);
        (rest.starts_with(SITE_SEPARATOR) && self.0.read().contains_key(&(tenant.clone(), site.to_owned())))
            .then_some(site)
    }
}
