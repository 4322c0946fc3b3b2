//! The settings of all devices in memory, because inputs look them up for every message.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use sqlx::SqlitePool;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;

use super::spec::DeviceSettings;
use crate::devices::external_id::ExternalId;
use crate::devices::external_id_index::SERIAL_TYPE;
use crate::devices::hierarchy::InventoryIndex;
use crate::fields::parse_id_address;

/// For each tenant.
const MAX_DEVICES: usize = 10_000;
/// For each tenant, the length of all addresses and of their settings as JSON.
const MAX_BYTES: usize = 2 << 20;

/// The stored settings, by tenant and address.
pub struct SettingsIndex {
    inventory: Arc<InventoryIndex>,
    /// Spares a gateway without settings the lock.
    is_used: AtomicBool,
    tenants: RwLock<FastHashMap<Tenant, TenantSettings>>,
}

#[derive(Default)]
struct TenantSettings {
    by_external_id: FastHashMap<String, Arc<DeviceSettings>>,
    by_object_id: FastHashMap<u64, Arc<DeviceSettings>>,
    usage: SettingsUsage,
}

/// How much of its limits a tenant uses.
#[derive(Clone, Copy, Default)]
pub struct SettingsUsage {
    devices: usize,
    bytes: usize,
}

impl SettingsUsage {
    /// Counts the settings of one device.
    pub(super) fn add(&mut self, address: &str, settings: &DeviceSettings) {
        self.devices += 1;
        self.bytes += address.len() + settings.to_json().len();
    }

    /// The reverse of [`SettingsUsage::add`].
    pub(super) fn subtract(&mut self, address: &str, settings: &DeviceSettings) {
        self.devices = self.devices.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(address.len() + settings.to_json().len());
    }

    /// Names the limit that is exceeded, if any.
    pub(super) fn check(self) -> Result<(), String> {
        let limit = if self.devices > MAX_DEVICES {
            format!("{MAX_DEVICES} devices with settings")
        } else if self.bytes > MAX_BYTES {
            format!("{} MiB for the settings of all devices", MAX_BYTES >> 20)
        } else {
            return Ok(());
        };
        Err(format!("would exceed the limit of {limit}; delete settings that are no longer needed"))
    }
}

impl SettingsIndex {
    /// Reads the settings of all tenants.
    pub async fn load(store: &SqlitePool, inventory: Arc<InventoryIndex>) -> sqlx::Result<Self> {
        let index = Self::new(inventory);
        let sql = "SELECT tenant, address, body FROM device_settings";
        let rows: Vec<(String, String, String)> = sqlx::query_as(sql).fetch_all(store).await?;
        for (tenant, address, body) in rows {
            // Damaged settings stay in the list, so that they can be replaced or deleted.
            let settings = DeviceSettings::parse(&body).unwrap_or_else(|error| {
                tracing::warn!(tenant, device = address, %error, "damaged device settings; set them again");
                DeviceSettings::default()
            });
            index.insert(&tenant.as_str().into(), &address, settings);
        }
        Ok(index)
    }

    fn new(inventory: Arc<InventoryIndex>) -> Self {
        Self { inventory, is_used: AtomicBool::new(false), tenants: RwLock::default() }
    }

    /// The settings of an existing device. Does not allocate for a device that has none.
    pub fn of_device(&self, tenant: &Tenant, device: u64) -> Option<Arc<DeviceSettings>> {
        if !self.is_used.load(Ordering::Acquire) {
            return None;
        }
        let tenants = self.tenants.read();
        let stored = tenants.get(tenant)?;
        let found = self.inventory.find_by_address(tenant, device, |address| stored.by_external_id.get(address));
        found.or_else(|| stored.by_object_id.get(&device)).cloned()
    }

    /// The name in the settings that a new object with these external ids will have.
    pub(crate) fn name_of_new_device<'a>(
        &self,
        tenant: &Tenant,
        ids: impl IntoIterator<Item = &'a ExternalId>,
    ) -> Option<String> {
        let tenants = self.tenants.read();
        let stored = &tenants.get(tenant)?.by_external_id;
        let is_free = |id: &&ExternalId| self.inventory.preferred_object(tenant, &id.value).is_none();
        let addresses = ids.into_iter().filter(|id| stored.contains_key(&*id.value)).filter(is_free);
        let first = addresses.min_by_key(|id| (&*id.kind != SERIAL_TYPE, *id))?;
        stored.get(&*first.value)?.name.clone()
    }

    /// The addresses under which an existing device has settings, starting with those that apply. There are several
    /// only if they were written before they came to mean the same device.
    pub fn addresses_of(&self, tenant: &Tenant, device: u64) -> Vec<String> {
        let tenants = self.tenants.read();
        let Some(stored) = tenants.get(tenant) else { return Vec::new() };
        let mut addresses = Vec::new();
        while let Some(address) = self.inventory.find_by_address(tenant, device, |address| {
            let (address, _) = stored.by_external_id.get_key_value(address)?;
            (!addresses.contains(address)).then_some(address)
        }) {
            addresses.push(address.clone());
        }
        if stored.by_object_id.contains_key(&device) {
            addresses.push(format!("id:{device}"));
        }
        addresses
    }

    /// The settings that are stored under exactly this address.
    pub fn get(&self, tenant: &Tenant, address: &str) -> Option<Arc<DeviceSettings>> {
        let tenants = self.tenants.read();
        let stored = tenants.get(tenant)?;
        match parse_id_address(address) {
            Some(id) => stored.by_object_id.get(&id).cloned(),
            None => stored.by_external_id.get(address).cloned(),
        }
    }

    /// All settings of a tenant, by address.
    pub fn list(&self, tenant: &Tenant) -> BTreeMap<String, Arc<DeviceSettings>> {
        let tenants = self.tenants.read();
        let Some(stored) = tenants.get(tenant) else { return BTreeMap::new() };
        let mut all = BTreeMap::from_iter(stored.by_external_id.clone());
        all.extend(stored.by_object_id.iter().map(|(id, settings)| (format!("id:{id}"), settings.clone())));
        all
    }

    /// Whether any settings of the tenant meet the condition.
    pub fn any(&self, tenant: &Tenant, condition: impl Fn(&DeviceSettings) -> bool) -> bool {
        self.tenants.read().get(tenant).is_some_and(|stored| {
            stored.by_external_id.values().chain(stored.by_object_id.values()).any(|settings| condition(settings))
        })
    }

    /// What counts towards the tenant's limits.
    pub fn usage(&self, tenant: &Tenant) -> SettingsUsage {
        self.tenants.read().get(tenant).map(|stored| stored.usage).unwrap_or_default()
    }

    pub(super) fn insert(&self, tenant: &Tenant, address: &str, settings: DeviceSettings) {
        let mut tenants = self.tenants.write();
        let stored = tenants.entry(tenant.clone()).or_default();
        stored.usage.add(address, &settings);
        let replaced = match parse_id_address(address) {
            Some(id) => stored.by_object_id.insert(id, Arc::new(settings)),
            None => stored.by_external_id.insert(address.to_owned(), Arc::new(settings)),
        };
        if let Some(replaced) = replaced {
            stored.usage.subtract(address, &replaced);
        }
        self.is_used.store(true, Ordering::Release);
    }

    pub(super) fn remove(&self, tenant: &Tenant, address: &str) {
        let mut tenants = self.tenants.write();
        let Some(stored) = tenants.get_mut(tenant) else { return };
        let removed = match parse_id_address(address) {
            Some(id) => stored.by_object_id.remove(&id),
            None => stored.by_external_id.remove(address),
        };
        if let Some(removed) = removed {
            stored.usage.subtract(address, &removed);
        }
    }

    /// Forgets the settings under the number of a deleted device. A trigger has deleted their row.
    pub(crate) fn remove_device(&self, tenant: &Tenant, device: u64) {
        self.remove(tenant, &format!("id:{device}"));
    }

    /// Forgets the settings of a removed tenant. A trigger has deleted their rows.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        self.tenants.write().remove(tenant);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_area(area: &str) -> DeviceSettings {
        DeviceSettings { area: Some(area.to_owned()), ..DeviceSettings::default() }
    }

    #[test]
    fn a_device_has_the_settings_of_the_addresses_that_mean_it() {
        let inventory = Arc::new(InventoryIndex::default());
        let index = SettingsIndex::new(inventory.clone());
        let tenant = Tenant::from("edge");
        let area = |device| index.of_device(&tenant, device).and_then(|settings| settings.area.clone());
        for address in ["id:1", "mac", "serial"] {
            index.insert(&tenant, address, in_area(address));
        }
        index.insert(&"other".into(), "id:2", in_area("elsewhere"));
        assert_eq!(area(1).as_deref(), Some("id:1"));
        inventory.bind_external_id(&tenant, "a_type", "mac", 1);
        assert_eq!(area(1).as_deref(), Some("mac"));
        inventory.bind_external_id(&tenant, SERIAL_TYPE, "serial", 1);
        assert_eq!(area(1).as_deref(), Some("serial"));
        assert_eq!(index.addresses_of(&tenant, 1), ["serial", "mac", "id:1"]);

        inventory.bind_external_id(&tenant, SERIAL_TYPE, "id:1", 2);
        assert_eq!(area(2), None);
        inventory.bind_external_id(&tenant, SERIAL_TYPE, "mac", 2);
        assert_eq!(area(2).as_deref(), Some("mac"));
        assert_eq!(index.addresses_of(&tenant, 1), ["serial", "id:1"]);
    }

    #[test]
    fn a_tenant_is_limited_in_devices_and_bytes() {
        let index = SettingsIndex::new(Arc::default());
        let tenant = Tenant::from("edge");
        let check = || index.usage(&tenant).check();
        for number in 0..=MAX_DEVICES {
            index.insert(&tenant, &number.to_string(), in_area("Hall"));
        }
        assert!(check().is_err_and(|reason| reason.contains("10000 devices")));
        index.remove(&tenant, "0");
        index.insert(&tenant, "1", in_area(&"x".repeat(MAX_BYTES)));
        assert!(check().is_err_and(|reason| reason.contains("2 MiB")));
        index.insert(&tenant, "1", in_area("Hall"));
        assert_eq!(check(), Ok(()));
    }
}
