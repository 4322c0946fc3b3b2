//! The attributes of a device, as plugins see them: the fields of its managed object that describe it.
//!
//! Plugins ask for them with every message, so they are cached. An entry has the version of the object in the
//! [`InventoryIndex`], which changes after each stored update, so nothing has to invalidate it.

use std::borrow::Cow;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::secret::names::is_secret_name;
use tokio::runtime::Handle;

use super::hierarchy::InventoryIndex;
use super::managed_object;
use super::managed_object::ManagedObject;

/// The attributes of an unknown device.
pub const NO_ATTRIBUTES: &str = "{}";
const MAX_CACHE_BYTES: usize = 8 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 96;
/// Above any `limits.json_depth`. It bounds the recursion for a damaged object.
const MAX_DEPTH: usize = 128;
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Fields that say how the gateway treats an object, or that it changes by itself. A message has the name already.
const INTERNAL_FIELDS: [&str; 6] =
    ["name", "owner", "c8y_ActiveAlarmsStatus", "c8y_Availability", "c8y_Connection", "c8y_RequiredAvailability"];
/// The prefixes of more such fields. Configurations and remote access can also contain passwords.
const INTERNAL_PREFIXES: [&str; 6] =
    ["tidegate_", "com_cumulocity_", "c8y_Is", "c8y_Supported", "c8y_Configuration", "c8y_RemoteAccess"];
/// The fields of `c8y_Hardware` that are also attributes of their own. Discovery writes them.
const HARDWARE_FIELDS: [&str; 2] = ["manufacturer", "model"];

/// Reads the attributes of devices, for threads that may block.
pub struct DeviceAttributes {
    inventory: Arc<InventoryIndex>,
    store: SqlitePool,
    runtime: Handle,
    cache: Mutex<AttributeCache>,
}

impl DeviceAttributes {
    /// Must be called within the runtime, on which the reads will run.
    pub fn new(inventory: Arc<InventoryIndex>, store: SqlitePool) -> Self {
        Self { inventory, store, runtime: Handle::current(), cache: Mutex::new(AttributeCache::new(MAX_CACHE_BYTES)) }
    }

    /// Returns a JSON object. It blocks on the first call for a device, so do not call it from an async task.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn get(&self, tenant: &Tenant, device: u64) -> Result<String, String> {
        // The version is taken before the read, so that an update in between makes the entry outdated.
        let Some(version) = self.inventory.version(tenant, device) else { return Ok(NO_ATTRIBUTES.to_owned()) };
        if let Some(attributes) = self.cache.lock().get(device, version) {
            return Ok(attributes);
        }
        let Some(object) = self.read(tenant, device)? else { return Ok(NO_ATTRIBUTES.to_owned()) };
        let attributes = render(&object.to_json()).map_err(|_| "the device's managed object is damaged".to_owned())?;
        self.cache.lock().insert(device, version, &attributes);
        Ok(attributes)
    }

    /// Unlike `block_on`, a channel does not panic if the runtime shuts down meanwhile.
    fn read(&self, tenant: &Tenant, device: u64) -> Result<Option<ManagedObject>, String> {
        let (sender, receiver) = mpsc::channel();
        let store = self.store.clone();
        let tenant = tenant.clone();
        self.runtime.spawn(async move {
            let result = managed_object::get(&store, tenant.as_str(), device).await;
            // The caller may have timed out.
            let _ = sender.send(result);
        });
        let timeout = || format!("the device's attributes were not read within {} s", READ_TIMEOUT.as_secs());
        receiver.recv_timeout(READ_TIMEOUT).map_err(|_| timeout())?.map_err(|error| {
            tracing::warn!(%error, device, "cannot read the attributes of a device");
            "the device's attributes cannot be read from the database".to_owned()
        })
    }
}

/// Evicts the least recently used devices.
struct AttributeCache {
    by_device: LruCache<u64, (u32, Box<str>)>,
    bytes: usize,
    max_bytes: usize,
}

impl AttributeCache {
    fn new(max_bytes: usize) -> Self {
        Self { by_device: LruCache::unbounded(), bytes: 0, max_bytes }
    }

    fn get(&mut self, device: u64, version: u32) -> Option<String> {
        let (cached_version, attributes) = self.by_device.get(&device)?;
        (*cached_version == version).then(|| attributes.to_string())
    }

    fn insert(&mut self, device: u64, version: u32, attributes: &str) {
        self.bytes += ENTRY_OVERHEAD_BYTES + attributes.len();
        if let Some((_, replaced)) = self.by_device.put(device, (version, attributes.into())) {
            self.bytes -= ENTRY_OVERHEAD_BYTES + replaced.len();
        }
        while self.bytes > self.max_bytes
            && let Some((_, (_, evicted))) = self.by_device.pop_lru()
        {
            self.bytes -= ENTRY_OVERHEAD_BYTES + evicted.len();
        }
    }
}

/// Selects the attributes among the fields of a managed object.
fn render(object: &str) -> Result<String, InvalidInput> {
    // The object was checked against the configured limits when it was stored.
    let limits = JsonLimits { depth: MAX_DEPTH, fields: usize::MAX, elements: usize::MAX };
    let fields = JsonFields::parse(object.as_bytes(), &limits)?;
    let mut selected: Vec<(Cow<'_, str>, &str)> = Vec::new();
    for field in fields.iter().filter(|field| !is_internal(&field.name)) {
        selected.push((field.name.clone(), field.raw));
    }
    if let Some(hardware) = fields.get("c8y_Hardware").filter(|raw| raw.starts_with('{')) {
        json::for_each_field(hardware, |name, raw| {
            if HARDWARE_FIELDS.contains(&&*name) && selected.iter().all(|(other, _)| *other != name) {
                selected.push((name, raw));
            }
            Ok(())
        })?;
    }
    let mut out = Vec::new();
    write_public_fields(&selected, &mut out)?;
    Ok(String::from_utf8_lossy(&out).into_owned())
}

fn write_public_fields(fields: &[(Cow<'_, str>, &str)], out: &mut Vec<u8>) -> Result<(), InvalidInput> {
    out.push(b'{');
    for (index, (name, raw)) in fields.iter().filter(|(name, _)| !is_secret_name(name)).enumerate() {
        if index > 0 {
            out.push(b',');
        }
        json::write_string(name, out);
        out.push(b':');
        write_public_value(raw, out)?;
    }
    out.push(b'}');
    Ok(())
}

fn write_public_value(raw: &str, out: &mut Vec<u8>) -> Result<(), InvalidInput> {
    if raw.starts_with('{') {
        let mut fields = Vec::new();
        json::for_each_field(raw, |name, value| {
            fields.push((name, value));
            Ok(())
        })?;
        return write_public_fields(&fields, out);
    }
    if !raw.starts_with('[') {
        out.extend_from_slice(raw.as_bytes());
        return Ok(());
    }
    out.push(b'[');
    let start = out.len();
    json::for_each_element(raw, |element| {
        if out.len() > start {
            out.push(b',');
        }
        write_public_value(element, out)
    })?;
    out.push(b']');
    Ok(())
}

fn is_internal(name: &str) -> bool {
    INTERNAL_FIELDS.contains(&name) || INTERNAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn internal_and_secret_fields_are_left_out() {
        let object = r#"{"name":"Pump","type":"pump","owner":"admin","c8y_IsDevice":{},"limit":1.50,"API_Key":"x",
            "c8y_Availability":{"status":"AVAILABLE"},"c8y_Configuration":{"config":"x"},"tidegate_Uplink":{},
            "links":[{"wifiPassword":"x","ssid":"hall"},[],2]}"#;
        assert_eq!(render(object).unwrap(), r#"{"type":"pump","limit":1.50,"links":[{"ssid":"hall"},[],2]}"#);
        assert_eq!(render("{}").unwrap(), NO_ATTRIBUTES);
    }

    #[test]
    fn hardware_fills_in_the_manufacturer_and_the_model() {
        let hardware = r#""c8y_Hardware":{"model":"P1","manufacturer":"Acme"}"#;
        let attributes = render(&format!(r#"{{{hardware},"model":"own"}}"#)).unwrap();
        assert_eq!(attributes, format!(r#"{{{hardware},"model":"own","manufacturer":"Acme"}}"#));
        assert_eq!(render(r#"{"c8y_Hardware":7}"#).unwrap(), r#"{"c8y_Hardware":7}"#);
    }

    #[test]
    fn cache_is_bounded_and_ignores_other_versions() {
        let mut cache = AttributeCache::new(2 * (ENTRY_OVERHEAD_BYTES + 2));
        cache.insert(1, 0, "{}");
        cache.insert(2, 0, "{}");
        cache.insert(2, 1, "{}");
        assert_eq!((cache.get(2, 0), cache.get(1, 0).as_deref()), (None, Some("{}")));
        cache.insert(3, 0, "{}");
        assert_eq!([(1, 0), (2, 1), (3, 0)].map(|(id, version)| cache.get(id, version).is_some()), [true, false, true]);
    }
}
