//! Finds, creates and updates the cloud's counterparts of local devices.
//!
//! An update sends only the fields that changed, so edits in the cloud survive.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use serde_json::json;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_base::process::fault_points;
use tidegate_base::random;
use tidegate_client::failure::without_response_body;
use tidegate_core::api::Api;
use tidegate_core::device_data::object::raw_field;
use tidegate_core::devices::hierarchy::InventoryIndex;
use tidegate_core::devices::managed_object;
use tidegate_core::devices::managed_object::ManagedObject;
use tidegate_plugin::SourceDirectory as _;

use super::agent::Agent;
use super::cloud_client::{CloudClient, CloudId, MANAGED_OBJECTS, UplinkResult};
use super::device_links::DeviceLinks;
use super::item::{Item, Marker};
use super::mappings::{Mapping, MappingKind, MappingStore, SentState};

/// How long after its creation a device may still get its external id. Most clients add it in a second request.
const EXTERNAL_ID_WAIT_MS: i64 = 3000;
const EXTERNAL_ID_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A device that was found or created in the cloud, and linked to the agent, since the uplink started.
#[derive(Clone)]
pub(super) struct CachedDevice {
    id: CloudId,
    external_id: String,
    /// The local external id at that time.
    local_name: Option<String>,
    agent: CloudId,
}

/// Translates between local devices and those in the cloud.
pub(super) struct DeviceDirectory {
    pub(super) tenant: Tenant,
    pub(super) store: SqlitePool,
    pub(super) inventory: Arc<InventoryIndex>,
    pub(super) clock: Clock,
    pub(super) cloud: CloudClient,
    pub(super) agent: Arc<Agent>,
    pub(super) links: DeviceLinks,
    pub(super) mappings: Arc<MappingStore>,
    /// By local id. Deleted devices are evicted when it would have to grow.
    pub(super) cache: Mutex<HashMap<u64, CachedDevice>>,
}

impl DeviceDirectory {
    /// Whether a managed object needs a counterpart even if it sends no data. Groups and files do not.
    pub(super) fn is_device(&self, local: u64, body: &[u8]) -> bool {
        let Ok(item) = Item::parse(Api::ManagedObjects, body) else { return true };
        let is_known = || self.local_name(local).is_some() || self.cache.lock().contains_key(&local);
        item.get("c8y_IsDevice").is_some() || (item.get("c8y_IsDeviceGroup").is_none() && is_known())
    }

    /// Returns a device's id in the cloud, and creates the device if necessary. `item` is the message that needs it.
    pub(super) async fn resolve(
        &self,
        agent: &CloudId,
        local: u64,
        item: &Item<'_>,
        marker: Marker<'_>,
    ) -> UplinkResult<CloudId> {
        let (cached, name) = (self.cache.lock().get(&local).cloned(), self.local_name(local));
        if let Some(cached) = cached
            && cached.agent == *agent
            && (name.is_none() || name == cached.local_name)
        {
            return Ok(cached.id);
        }
        let device = self.register(agent, local, item, marker).await?;
        let (id, mut cache) = (device.id.clone(), self.cache.lock());
        if cache.len() == cache.capacity() {
            cache.retain(|local, _| self.inventory.exists(&self.tenant, *local));
        }
        cache.insert(local, device);
        Ok(id)
    }

    /// Looks a cached device up again. Returns true if it was deleted or replaced in the cloud.
    pub(super) async fn evict_if_missing(&self, local: u64) -> UplinkResult<bool> {
        let Some(cached) = self.cache.lock().get(&local).cloned() else { return Ok(false) };
        let is_missing = self.cloud.find_object(&cached.external_id).await? != Some(cached.id);
        if is_missing {
            self.cache.lock().remove(&local);
        }
        Ok(is_missing)
    }

    /// Sends the changes in a managed object. The device must be resolved.
    pub(super) async fn update(&self, local: u64, item: &Item<'_>, marker: Marker<'_>) -> UplinkResult<()> {
        let Some(mut mapping) = self.mappings.get(MappingKind::Device, local.cast_signed()).await? else {
            return Ok(());
        };
        let revision = item.revision(marker.message_id);
        if mapping.sent.revision.includes(&revision) {
            return Ok(());
        }
        // A fragment is also missing from the message if the subscription leaves it out. It is removed in the cloud
        // only if the device itself does not have it.
        let current = self.load(local).await?.as_ref().map(ManagedObject::to_json);
        let mut omitted = mapping.sent.fields.clone();
        omitted.retain(|name, _| {
            item.get(name).is_none() && current.as_ref().is_none_or(|current| raw_field(current, name).is_some())
        });
        let changes = item.changes_since(&mapping.sent.fields, &omitted.keys().map(String::as_str).collect::<Vec<_>>());
        if !changes.is_empty() {
            self.cloud.write(Method::PUT, &object_path(&mapping.cloud), changes.with_marker(marker).finish()).await?;
        }
        // Also without changes, because the message may undo a dead letter, whose retry must then have no effect.
        mapping.sent.revision = revision;
        mapping.sent.fields = item.hashes().into_iter().chain(omitted).collect();
        self.mappings.save(MappingKind::Device, &mapping).await
    }

    /// Finds the local device for a device in the cloud, which has these external ids.
    pub(super) async fn find_local(&self, cloud: &CloudId, external_ids: &[String]) -> UplinkResult<Option<u64>> {
        for mapping in self.mappings.find(MappingKind::Device, cloud).await? {
            let (local, external_id) = (mapping.local.cast_unsigned(), &mapping.sent.external_id);
            let is_current = self.has_external_id(local, external_id)
                || (self.is_generated(external_id) && self.inventory.exists(&self.tenant, local));
            if is_current && (external_ids.is_empty() || external_ids.contains(external_id)) {
                return Ok(Some(local));
            }
        }
        // There is no mapping if the output or the device was created again, and has not sent anything since.
        let prefix = self.external_id("");
        for name in external_ids.iter().filter_map(|id| id.strip_prefix(&prefix)) {
            let query = sqlx::query_scalar::<_, i64>("SELECT object FROM external_id WHERE tenant = ? AND value = ?");
            let mut objects = query.bind(self.tenant.as_str()).bind(name).fetch_all(&self.store).await?;
            objects.retain(|local| self.local_name(local.cast_unsigned()).as_deref() == Some(name));
            objects.dedup();
            if let [local] = objects[..] {
                return Ok(Some(local.cast_unsigned()));
            }
        }
        Ok(None)
    }

    /// Finds or creates a device in the cloud, and links it. Every step can be repeated after a crash.
    async fn register(
        &self,
        agent: &CloudId,
        local: u64,
        item: &Item<'_>,
        marker: Marker<'_>,
    ) -> UplinkResult<CachedDevice> {
        let object = self.load(local).await?;
        let local_name = self.wait_for_name(local, object.as_ref()).await;
        let stored = self.mappings.get(MappingKind::Device, local.cast_signed()).await?;
        let (external_id, found) = self.identify(local, local_name.as_deref(), stored.as_ref()).await?;
        let json = object.as_ref().map(ManagedObject::to_json);
        let current = json.as_ref().map(|json| Item::parse(Api::ManagedObjects, json.as_bytes())).transpose()?;
        let id = match found {
            Some(id) => id,
            // The fragments follow separately, so that one that the cloud refuses does not cost the device's data.
            None => {
                let name = current.as_ref().and_then(|current| current.text("name")).or_else(|| item.device_name());
                let name = name.as_deref().or(local_name.as_deref()).unwrap_or(&external_id);
                let mut device = json!({"name": name, "c8y_IsDevice": {}});
                if let Some(kind) = current.as_ref().and_then(|current| current.text("type")) {
                    device["type"] = kind.into();
                }
                self.cloud.create_object(&external_id, device).await?
            }
        };
        fault_points::point("uplink-device-found");
        self.links.link(agent, &id, &external_id).await?;
        let last_revision = stored.as_ref().map(|stored| stored.sent.revision.clone()).unwrap_or_default();
        if !stored.is_some_and(|stored| stored.cloud == id && stored.sent.external_id == external_id) {
            let mut sent = SentState { external_id: external_id.clone(), ..SentState::default() };
            // A managed object in a message is sent next anyway, and with the subscription's transforms applied.
            let is_outdated = last_revision.includes(&item.revision(marker.message_id));
            if let Some(current) = current.filter(|_| item.api() != Api::ManagedObjects || is_outdated) {
                let body = current.to_body(&[]).with_marker(marker).finish();
                match self.cloud.write(Method::PUT, &object_path(&id), body).await {
                    Ok(()) => {
                        sent.fields = current.hashes();
                        // The retry of an earlier dead letter must not replace this state.
                        let message_id = marker.message_id.max(last_revision.message_id);
                        sent.revision = current.revision(message_id);
                    }
                    Err(error)
                        if error.failure.is_message_specific || error.status.is_some_and(|status| status == 500) =>
                    {
                        let reason = without_response_body(&error.failure.reason);
                        tracing::warn!(device = local, reason, "the cloud refused fragments");
                    }
                    Err(error) => return Err(error),
                }
            }
            let mapping = Mapping { local: local.cast_signed(), cloud: id.clone(), sent };
            self.mappings.save(MappingKind::Device, &mapping).await?;
        }
        Ok(CachedDevice { id, external_id, local_name, agent: agent.clone() })
    }

    /// Chooses a device's external id in the cloud, and looks it up.
    async fn identify(
        &self,
        local: u64,
        local_name: Option<&str>,
        stored: Option<&Mapping>,
    ) -> UplinkResult<(String, Option<CloudId>)> {
        let mut previous = stored.map(|stored| stored.sent.external_id.clone()).filter(|id| !id.is_empty());
        if let Some(name) = local_name {
            let external_id = self.external_id(name);
            previous = previous.filter(|previous| self.is_generated(previous));
            match (self.cloud.find_object(&external_id).await?, &previous) {
                (Some(id), _) if self.is_taken(&id, &external_id, local).await? => {}
                (None, Some(generated)) => {
                    // The device keeps the data that it sent before it had an external id.
                    let found = self.cloud.find_object(generated).await?;
                    if let Some(id) = &found {
                        self.cloud.bind(id, &external_id).await?;
                    }
                    return Ok((external_id, found));
                }
                (found, _) => return Ok((external_id, found)),
            }
        }
        if let Some(external_id) = previous {
            let found = self.cloud.find_object(&external_id).await?;
            return Ok((external_id, found));
        }
        // Stored before it is used, so that a crash cannot lead to a second device.
        let external_id = format!("{}{:016x}", self.generated_prefix(), u64::from_be_bytes(random::random()));
        let sent = SentState { external_id: external_id.clone(), ..SentState::default() };
        let mapping = Mapping { local: local.cast_signed(), cloud: CloudId(String::new()), sent };
        self.mappings.save(MappingKind::Device, &mapping).await?;
        Ok((external_id, None))
    }

    /// Whether another local device already uses a device in the cloud. Two local external ids can have the same value
    /// if their types differ.
    async fn is_taken(&self, cloud: &CloudId, external_id: &str, local: u64) -> UplinkResult<bool> {
        let mappings = self.mappings.find(MappingKind::Device, cloud).await?;
        let mut users = mappings.iter().map(|mapping| mapping.local.cast_unsigned());
        Ok(users.any(|other| other != local && self.has_external_id(other, external_id)))
    }

    async fn wait_for_name(&self, local: u64, object: Option<&ManagedObject>) -> Option<String> {
        loop {
            let name = self.local_name(local);
            let age_ms = self.clock.now_ms().saturating_sub(object?.created_ms);
            if name.is_some() || !(0..EXTERNAL_ID_WAIT_MS).contains(&age_ms) {
                return name;
            }
            tokio::time::sleep(EXTERNAL_ID_CHECK_INTERVAL).await;
        }
    }

    async fn load(&self, local: u64) -> UplinkResult<Option<ManagedObject>> {
        Ok(managed_object::get(&self.store, self.tenant.as_str(), local).await?)
    }

    /// The value of a device's main external id on the gateway.
    fn local_name(&self, local: u64) -> Option<String> {
        self.inventory.external_id(&self.tenant, itoa::Buffer::new().format(local))
    }

    fn external_id(&self, local_name: &str) -> String {
        format!("{}:device:{local_name}", self.agent.gateway_id)
    }

    fn has_external_id(&self, local: u64, external_id: &str) -> bool {
        self.local_name(local).is_some_and(|name| self.external_id(&name) == external_id)
    }

    fn generated_prefix(&self) -> String {
        format!("{}:unnamed:", self.agent.gateway_id)
    }

    fn is_generated(&self, external_id: &str) -> bool {
        external_id.starts_with(&self.generated_prefix())
    }
}

fn object_path(id: &CloudId) -> String {
    format!("{MANAGED_OBJECTS}/{}", id.0)
}
