//! Validates decoded objects, and finds or creates their devices.

use std::collections::HashMap;

use serde_json::{Map, Value, json};
use tidegate_base::config::Config;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::App;
use tidegate_core::devices::creation::store_new_objects;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::devices::managed_object;
use tidegate_core::devices::managed_object::NewManagedObject;
use tidegate_core::devices::object_shares::{ObjectShares, is_within_share, reserve_of};
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{ObjectLimits, ParsedObject};
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_core::reported::Arrival;
use tidegate_plugin::{DecodedBody, DecodedObject, PluginFault, ReportedValues, StatefulOutcome};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;

use crate::queue::fair_share::Origin;
use crate::queue::rows::InputRows;
use crate::spec::{DEFAULT_MAX_DEVICES, InputSpec};

/// The type that Cumulocity gives to devices that it creates for decoded messages.
const DEVICE_TYPE: &str = "c8y_GeneratedDeviceType";
/// How the error for a device that the input may not create starts.
pub(crate) const UNKNOWN_DEVICE: &str = "no device has the external id";
/// A client that has created fewer devices than this is taken for a single device, even if its user has many.
const MAX_DEVICES_OF_SMALL_CLIENT: usize = 4;
/// With more clients than this, all their counts are forgotten.
const MAX_COUNTED_CLIENTS: usize = 20_000;

/// The valid objects of one message, each with its device.
pub(crate) type ParsedObjects = Vec<(ExternalId, ParsedObject)>;

/// Validates all objects of a message that arrived at `time_ms`.
pub fn parse_objects(
    outcome: &StatefulOutcome,
    time_ms: i64,
    limits: impl Into<ObjectLimits>,
) -> Result<ParsedObjects, PluginFault> {
    let limits = limits.into();
    let parse = |DecodedObject { api, external_id, external_id_type, body }: &DecodedObject| {
        let device = ExternalId::new(external_id_type.as_deref().unwrap_or(SERIAL_TYPE), external_id)?;
        let object = match body {
            DecodedBody::Json(body) => ParsedObject::parse(api, body, time_ms, limits)?,
            DecodedBody::Typed { measurement, .. } => ParsedObject::from_typed(measurement, time_ms, limits)?,
        };
        Ok((device, object))
    };
    let refused = |index: usize, error: InvalidInput| {
        let (number, count) = (index + 1, outcome.objects.len());
        PluginFault::Output(format!("an object that the API refuses (number {number} of {count}): {error}").into())
    };
    let mut parsed = Vec::with_capacity(outcome.objects.len());
    for (index, object) in outcome.objects.iter().enumerate() {
        parsed.push(parse(object).map_err(|error| refused(index, error))?);
    }
    Ok(parsed)
}

/// The managed object for a device of which only the external id is known. `caller` becomes its owner.
pub fn generated_device(id: &ExternalId, caller: &Caller, config: &Config) -> Result<NewManagedObject, InvalidInput> {
    described_device(id, Map::new(), caller, config)
}

/// Like [`generated_device`], with `fields` added or replaced.
pub(crate) fn described_device(
    ExternalId { kind, value }: &ExternalId,
    fields: Map<String, Value>,
    caller: &Caller,
    config: &Config,
) -> Result<NewManagedObject, InvalidInput> {
    let external_ids = [json!({"type": kind, "externalId": value})];
    let mut body = json!({
        "name": value, "type": DEVICE_TYPE, "c8y_IsDevice": {}, "com_cumulocity_model_Agent": {},
        "externalIds": external_ids,
    });
    for (name, value) in fields {
        body[name] = value;
    }
    managed_object::parse(body.to_string().as_bytes(), &caller.principal.user, &json_limits(config))
}

/// A device that exists, or the index of one that a [`DevicePlan`] will create.
#[derive(Clone, Copy)]
pub enum PlannedDevice {
    /// The id of its managed object.
    Existing(u64),
    /// The index among the plan's new devices.
    New(usize),
}

/// The publisher of the message for which a device is created.
pub(crate) struct DeviceCreator {
    user: Option<String>,
    client: u64,
}

/// The devices that an input has created.
pub struct CreatedDevices {
    total: u64,
    /// By the hash of the client, since startup.
    by_client: HashMap<u64, usize>,
}

impl CreatedDevices {
    /// Starts at a stored total, without counts by client.
    pub fn new(total: u64) -> Self {
        Self { total, by_client: HashMap::new() }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn add(&mut self, creators: &[DeviceCreator]) {
        self.total += creators.len() as u64;
        if self.by_client.len() >= MAX_COUNTED_CLIENTS {
            self.by_client.clear();
        }
        for creator in creators {
            *self.by_client.entry(creator.client).or_default() += 1;
        }
    }
}

/// The devices that the messages of one batch need.
pub struct DevicePlan<'a> {
    app: &'a App,
    tenant: &'a Tenant,
    spec: &'a InputSpec,
    created_before: &'a CreatedDevices,
    /// The index of each new device.
    new: HashMap<ExternalId, usize>,
    /// By that index.
    creators: Vec<DeviceCreator>,
    /// The new devices of which more than the external id is known.
    described: HashMap<ExternalId, NewManagedObject>,
    /// The existing device of the last object. The other results of its message usually have the same one.
    last_found: Option<(ExternalId, u64)>,
}

impl<'a> DevicePlan<'a> {
    /// Starts an empty plan. `created_before` counts towards the input's limit on devices.
    pub fn new(app: &'a App, tenant: &'a Tenant, spec: &'a InputSpec, created_before: &'a CreatedDevices) -> Self {
        Self {
            app,
            tenant,
            spec,
            created_before,
            new: HashMap::new(),
            creators: Vec::new(),
            described: HashMap::new(),
            last_found: None,
        }
    }

    /// Adds the devices of one message's objects, or none of them if the input may not create one.
    pub fn add(
        &mut self,
        objects: ParsedObjects,
        message: &RawMessage,
    ) -> Result<Vec<(PlannedDevice, ParsedObject)>, String> {
        let count_before = self.new.len();
        let planned: Result<_, _> =
            objects.into_iter().map(|(id, object)| Ok((self.add_one(id, message)?, object))).collect();
        planned.inspect_err(|_| self.truncate(count_before))
    }

    /// Adds the device of on/off and text values. Returns `None` for the last will of an unknown device, which a broker
    /// may retain long after the device is gone. Equipment that the input asks in vain does get a device.
    pub(crate) fn add_values(
        &mut self,
        reported: &ReportedValues,
        has_objects: bool,
        arrival: Arrival,
        message: &RawMessage,
    ) -> Result<Option<(PlannedDevice, DiscreteReport)>, String> {
        let report =
            DiscreteReport { time_ms: reported.time_ms, values: reported.values.clone(), has_objects, arrival };
        let kind = reported.external_id_type.as_deref().unwrap_or(SERIAL_TYPE);
        self.app.inventory.site_prefixes().check(self.tenant, &reported.external_id)?;
        if let Some(device) = self.find_existing(kind, &reported.external_id) {
            return Ok(Some((PlannedDevice::Existing(device), report)));
        }
        let id = ExternalId::new(kind, &reported.external_id).map_err(|error| error.to_string())?;
        if report.has_only_outages() && !self.new.contains_key(&id) {
            return Ok(None);
        }
        let asks_equipment = self.spec.source.has_driver() || self.spec.source.is_polled();
        if report.is_offline_report() && !asks_equipment && !self.new.contains_key(&id) {
            return Ok(None);
        }
        Ok(Some((self.add_one(id, message)?, report)))
    }

    /// Adds a device that `sender` has announced.
    pub(crate) fn add_described(
        &mut self,
        id: ExternalId,
        device: NewManagedObject,
        sender: &RawMessage,
    ) -> Result<(), String> {
        self.add_one(id.clone(), sender)?;
        self.described.insert(id, device);
        Ok(())
    }

    /// Whether the device with this external id exists, or will be created.
    pub(crate) fn has(&self, kind: &str, value: &str) -> bool {
        self.find_existing(kind, value).is_some()
            || self.new.contains_key(&ExternalId { kind: kind.into(), value: value.into() })
    }

    pub(crate) fn new_count(&self) -> usize {
        self.new.len()
    }

    /// Forgets all but the first `count` new devices.
    pub(crate) fn truncate(&mut self, count: usize) {
        if self.new.len() > count {
            self.new.retain(|_, index| *index < count);
            self.creators.truncate(count);
        }
    }

    fn find_existing(&self, kind: &str, value: &str) -> Option<u64> {
        match &self.last_found {
            Some((id, device)) if *id.value == *value && *id.kind == *kind => Some(*device),
            _ => self.app.inventory.find_external_id(self.tenant, kind, value),
        }
    }

    fn add_one(&mut self, id: ExternalId, message: &RawMessage) -> Result<PlannedDevice, String> {
        self.app.inventory.site_prefixes().check(self.tenant, &id.value)?;
        if let Some(device) = self.find_existing(&id.kind, &id.value) {
            self.last_found = Some((id, device));
            return Ok(PlannedDevice::Existing(device));
        }
        if let Some(index) = self.new.get(&id) {
            return Ok(PlannedDevice::New(*index));
        }
        let creator = DeviceCreator { user: message.user.clone(), client: Origin::client_of(message) };
        if let Some(refusal) = self.refusal(&creator) {
            return Err(format!("{UNKNOWN_DEVICE} '{}' of type '{}', and {refusal}", id.value, id.kind));
        }
        let index = self.new.len();
        self.new.insert(id, index);
        self.creators.push(creator);
        Ok(PlannedDevice::New(index))
    }

    /// Why the input may not create another device, if it may not.
    fn refusal(&self, creator: &DeviceCreator) -> Option<String> {
        let max_devices = self.spec.max_devices;
        let devices = self.created_before.total + self.new.len() as u64;
        let max_objects = self.app.config.limits.objects_per_tenant;
        let reserved = self.app.inventory.site_prefixes().unused_quota(self.tenant);
        let objects = self.app.inventory.counts(self.tenant).objects + reserved + self.new.len();
        // A user who has set `maxDevices` expects exactly that many.
        let reserves_devices = max_devices == DEFAULT_MAX_DEVICES && creator.user.is_some();
        let sender = || creator.user.as_ref().map_or("the input".to_owned(), |user| format!("the user '{user}'"));
        if !self.spec.create_devices {
            Some("the input's createDevices is false".to_owned())
        } else if devices >= max_devices {
            Some(format!("the input has already created {max_devices} devices (maxDevices)"))
        } else if objects >= max_objects {
            let note = if reserved > 0 { ", counting those that are reserved for its sites" } else { "" };
            Some(format!("the tenant already has {max_objects} managed objects (limits.objects_per_tenant){note}"))
        } else if !self.has_share_left(creator, objects, max_objects) {
            Some(format!(
                "{} has used its share of {max_objects} managed objects (limits.objects_per_tenant)",
                sender()
            ))
        } else if reserves_devices && !self.has_share_left(creator, devices as usize, max_devices as usize) {
            Some(format!("{} has used its share of the input's {max_devices} devices (maxDevices)", sender()))
        } else {
            None
        }
    }

    /// Whether the creator may add one to `used` of `limit`. See `object_shares`.
    fn has_share_left(&self, creator: &DeviceCreator, used: usize, limit: usize) -> bool {
        if limit - used > reserve_of(limit) {
            return true;
        }
        let Some(user) = &creator.user else {
            return is_within_share(self.created_before.total as usize + self.new.len(), used, limit);
        };
        let by_user = self.app.inventory.shares().created_by(self.tenant, user)
            + self.creators.iter().filter(|other| other.user == creator.user).count();
        let by_client = self.created_before.by_client.get(&creator.client).copied().unwrap_or_default()
            + self.creators.iter().filter(|other| other.client == creator.client).count();
        // All devices may share one user. Client ids can be invented, so they open only half of the reserve.
        is_within_share(by_user, used, limit)
            || (by_client < MAX_DEVICES_OF_SMALL_CLIENT && limit - used > reserve_of(limit) / 2)
    }

    /// Creates the new devices in one commit. Returns the id of the first, which the others follow, and their creators.
    pub(crate) async fn create(
        mut self,
        caller: &Caller,
        rows: InputRows,
    ) -> Result<(u64, Vec<DeviceCreator>), ApiError> {
        let mut ids: Vec<_> = self.new.into_iter().collect();
        ids.sort_unstable_by_key(|(_, index)| *index);
        let mut devices = Vec::with_capacity(ids.len());
        for (id, _) in &ids {
            devices.push(self.described.remove(id).map_or_else(|| generated_device(id, caller, &self.app.config), Ok)?);
        }
        let mut by_user = HashMap::<String, usize>::new();
        for user in self.creators.iter().filter_map(|creator| creator.user.clone()) {
            *by_user.entry(user).or_default() += 1;
        }
        let sql = "UPDATE input SET created_devices = created_devices + ?2 WHERE id = ?1";
        let mut statements = vec![rows.statement(sql, [ids.len() as u64])];
        statements.extend(by_user.iter().map(|(user, count)| ObjectShares::add_statement(self.tenant, user, *count)));
        let mode = ProcessingOptions::skipping_full_topics();
        let (created, _) = store_new_objects(self.app, caller, mode, devices, |_| statements).await?;
        for (user, count) in by_user {
            self.app.inventory.shares().add(self.tenant, &user, count);
        }
        Ok((created.first().map_or(0, |device| device.id), self.creators))
    }
}
