//! Finds, creates and updates the devices that announcements name.
//!
//! Besides its serial number, such a device has an external id with the format and the id that it announces. That id
//! outlasts the catalog, so a device keeps its serial number, history and rules when it is renamed or announced again.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use tidegate_base::message::Tenant;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::App;
use tidegate_core::devices::binding::bind;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::devices::update::update_object;
use tidegate_core::error::ApiError;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_plugin::AnnouncedDevice;
use tidegate_server::http::caller::Caller;

use super::authorization::Objection;
use super::entry::CatalogEntry;
use super::format::{DiscoveryFormat, IDENTITY_TYPE};
use crate::worker::devices::{DevicePlan, described_device};

type Fields = Map<String, Value>;

/// Whether the entry's serial number and announced id still belong to one device.
pub(super) fn has_device(app: &App, tenant: &Tenant, format: DiscoveryFormat, entry: &CatalogEntry) -> bool {
    let Some((identity, serial)) = entry.identity().zip(entry.external_id.as_ref()) else { return false };
    let device = app.inventory.find_external_id(tenant, SERIAL_TYPE, serial);
    device.is_some() && device == app.inventory.find_external_id(tenant, IDENTITY_TYPE, &format.qualify(identity))
}

/// Returns `name`, or else the first of `name_2`, `name_3` and so on that is free.
pub(super) fn unique_name(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut candidate = name.to_owned();
    let mut number = 1;
    while is_taken(&candidate) {
        number += 1;
        candidate = format!("{name}_{number}");
    }
    candidate
}

/// What a batch of announcements changes in the inventory.
pub(super) struct DeviceChanges<'a> {
    app: &'a App,
    caller: &'a Caller,
    format: DiscoveryFormat,
    /// The serial numbers that this batch has given out, by announced id.
    assigned: HashMap<String, String>,
    taken: HashSet<String>,
    /// Existing devices that get an announced id.
    adopted: Vec<(u64, ExternalId)>,
    /// By serial number.
    patches: BTreeMap<String, Fields>,
}

impl<'a> DeviceChanges<'a> {
    pub(super) fn new(app: &'a App, caller: &'a Caller, format: DiscoveryFormat) -> Self {
        Self {
            app,
            caller,
            format,
            assigned: HashMap::new(),
            taken: HashSet::new(),
            adopted: Vec::new(),
            patches: BTreeMap::new(),
        }
    }

    fn find(&self, kind: &str, value: &str) -> Option<u64> {
        self.app.inventory.find_external_id(&self.caller.principal.tenant, kind, value)
    }

    /// Returns the serial number for an entry's device. `siblings` are the active entries of that device.
    pub(super) fn resolve(
        &mut self,
        plan: &mut DevicePlan<'_>,
        (entry, device): (&CatalogEntry, &AnnouncedDevice),
        siblings: &[Arc<CatalogEntry>],
        is_approved: bool,
    ) -> Result<String, Objection> {
        let mut fields = changed_fields(device, siblings);
        let known = siblings.first().and_then(|sibling| sibling.external_id.as_ref());
        if let Some(serial) = known.or(self.assigned.get(&device.id)).cloned() {
            self.patch(&serial, fields);
            return Ok(serial);
        }
        let identity = ExternalId::new(IDENTITY_TYPE, &self.format.qualify(&device.id));
        let identity = identity.map_err(|error| Objection::Refusal(error.to_string()))?;
        let serial = if let Some(serial) = self.find_existing(device, &identity, is_approved)? {
            // A user may have named the device.
            fields.remove("name");
            self.patch(&serial, fields);
            serial
        } else {
            let is_taken = |serial: &str| self.taken.contains(serial) || self.find(SERIAL_TYPE, serial).is_some();
            let serial = unique_name(&device.external_id, is_taken);
            self.plan_creation(plan, entry, (&serial, identity), fields).map_err(Objection::Refusal)?;
            serial
        };
        self.assigned.insert(device.id.clone(), serial.clone());
        self.taken.insert(serial.clone());
        Ok(serial)
    }

    /// Finds the device that was discovered with this id, or adopts one with the proposed serial number.
    fn find_existing(
        &mut self,
        device: &AnnouncedDevice,
        identity: &ExternalId,
        is_approved: bool,
    ) -> Result<Option<String>, Objection> {
        let tenant = &self.caller.principal.tenant;
        if let Some(id) = self.find(IDENTITY_TYPE, &identity.value) {
            let ids = self.app.inventory.external_ids(id);
            return match ids.into_iter().find(|id| &*id.kind == SERIAL_TYPE) {
                Some(serial) => Ok(Some(serial.value.into())),
                None => {
                    Err(Objection::Refusal(format!("its device id:{id} needs an external id of type {SERIAL_TYPE}")))
                }
            };
        }
        let serial = &device.external_id;
        let is_discovered =
            |id| DiscoveryFormat::ALL.iter().any(|format| format.identity_of(self.app, tenant, id).is_some());
        let adoptable = self.find(SERIAL_TYPE, serial).filter(|id| !self.taken.contains(serial) && !is_discovered(*id));
        let Some(id) = adoptable else { return Ok(None) };
        // No topic shows whether the publisher owns a device that came from elsewhere.
        if !is_approved && !self.format.names_devices_by_topic() {
            return Err(Objection::NeedsApproval(format!("it would add to the existing device '{serial}'")));
        }
        self.adopted.push((id, identity.clone()));
        Ok(Some(serial.clone()))
    }

    fn plan_creation(
        &self,
        plan: &mut DevicePlan<'_>,
        entry: &CatalogEntry,
        (serial, identity): (&str, ExternalId),
        fields: Fields,
    ) -> Result<(), String> {
        let serial = ExternalId::new(SERIAL_TYPE, serial).map_err(|error| error.to_string())?;
        let described = described_device(&serial, fields, self.caller, &self.app.config);
        let mut device = described.map_err(|error| format!("its device is invalid: {error}"))?;
        device.external_ids.push(identity);
        let mut sender = RawMessage::default();
        if let Some(publisher) = entry.publisher.clone().filter(|publisher| !publisher.is_remote_broker()) {
            sender.user = Some(publisher.user);
            sender.client_id = publisher.client_id;
        }
        plan.add_described(serial, device, &sender)
    }

    fn patch(&mut self, serial: &str, fields: Fields) {
        if !fields.is_empty() {
            self.patches.entry(serial.to_owned()).or_default().extend(fields);
        }
    }

    /// Call this once the planned devices exist. The changes run concurrently, so that they share commits. Returns the
    /// errors that a retry would not fix, which must not hold up the other devices.
    pub(super) async fn commit(&self) -> Result<Vec<ApiError>, ApiError> {
        let bindings = self.adopted.iter().map(|(id, identity)| bind(self.app, self.caller, *id, identity));
        let bound = join_all(bindings).await;
        let updated = join_all(self.patches.iter().map(|(serial, fields)| self.update(serial, fields))).await;
        let errors = bound.into_iter().chain(updated).filter_map(Result::err);
        errors.map(|error| if error.is_temporary() { Err(error) } else { Ok(error) }).collect()
    }

    async fn update(&self, serial: &str, fields: &Fields) -> Result<(), ApiError> {
        let Some(id) = self.find(SERIAL_TYPE, serial) else { return Ok(()) };
        let patch = json!(fields).to_string();
        let mode = ProcessingOptions::skipping_full_topics();
        update_object(self.app, self.caller, mode, id, patch.as_bytes()).await.map(drop)
    }
}

/// The fields of the managed object that no sibling has announced yet. So a name that a user has given the device stays
/// until the device announces a new one.
fn changed_fields(device: &AnnouncedDevice, siblings: &[Arc<CatalogEntry>]) -> Fields {
    type Field = fn(&AnnouncedDevice) -> Option<&String>;
    let known = || siblings.iter().filter_map(|sibling| sibling.announcement.device.as_ref());
    let is_new = |field: Field| field(device).is_some() && known().all(|other| field(other) != field(device));
    let mut fields = Fields::new();
    if is_new(|device| device.name.as_ref()) {
        fields.insert("name".to_owned(), json!(device.name));
    }
    if is_new(|device| device.firmware.as_ref()) {
        fields.insert("c8y_Firmware".to_owned(), json!({"version": device.firmware}));
    }
    let hardware: [(&str, Field); 2] =
        [("model", |device| device.model.as_ref()), ("manufacturer", |device| device.manufacturer.as_ref())];
    if hardware.iter().any(|(_, field)| is_new(*field)) {
        let newest =
            |(name, field): (_, Field)| Some((name, field(device).or_else(|| known().find_map(field))?.clone()));
        fields.insert("c8y_Hardware".to_owned(), hardware.into_iter().filter_map(newest).collect());
    }
    fields
}
