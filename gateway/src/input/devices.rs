//! Validates decoded objects, and finds or creates their devices.

use std::collections::HashMap;

use serde_json::json;

use super::spec::InputSpec;
use crate::base::config::Config;
use crate::base::json::InvalidInput;
use crate::base::message::Tenant;
use crate::cumulocity::App;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::inventory::external_id::ExternalId;
use crate::cumulocity::inventory::external_id_index::SERIAL_TYPE;
use crate::cumulocity::inventory::handlers::create_objects;
use crate::cumulocity::inventory::managed_object::{self, NewManagedObject};
use crate::cumulocity::mixed_batch::ParsedObject;
use crate::cumulocity::processing_mode::ProcessingOptions;
use crate::http::caller::Caller;
use crate::http::request::json_limits;
use crate::plugin::{DecodedObject, PluginFault, StatefulOutcome};
use crate::store::Statement;

/// The type that Cumulocity gives to devices that it creates for decoded messages.
const DEVICE_TYPE: &str = "c8y_GeneratedDeviceType";

/// Validates all objects of a message that arrived at `time_ms`.
pub(crate) fn parse_objects(
    outcome: &StatefulOutcome,
    time_ms: i64,
    config: &Config,
) -> Result<Vec<(ExternalId, ParsedObject)>, PluginFault> {
    let parse = |DecodedObject { api, external_id, external_id_type, body }: &DecodedObject| {
        let device = ExternalId::new(external_id_type.as_deref().unwrap_or(SERIAL_TYPE), external_id)?;
        Ok((device, ParsedObject::parse(api, body, time_ms, config)?))
    };
    let refused = |index: usize, error: InvalidInput| {
        let (number, count) = (index + 1, outcome.objects.len());
        PluginFault::Output(format!("an object that the API refuses (number {number} of {count}): {error}").into())
    };
    outcome
        .objects
        .iter()
        .enumerate()
        .map(|(index, object)| parse(object).map_err(|error| refused(index, error)))
        .collect()
}

/// The managed object for a device of which only the external id is known. `caller` becomes its owner.
pub(crate) fn generated_device(
    ExternalId { kind, value }: &ExternalId,
    caller: &Caller,
    config: &Config,
) -> Result<NewManagedObject, InvalidInput> {
    let external_ids = [json!({"type": kind, "externalId": value})];
    let body = json!({
        "name": value, "type": DEVICE_TYPE, "c8y_IsDevice": {}, "com_cumulocity_model_Agent": {},
        "externalIds": external_ids,
    });
    managed_object::parse(body.to_string().as_bytes(), &caller.principal.user, &json_limits(config))
}

/// A device that exists, or the index of one that a [`DevicePlan`] will create.
#[derive(Clone, Copy)]
pub(crate) enum PlannedDevice {
    Existing(u64),
    New(usize),
}

/// The devices that the messages of one batch need.
pub(crate) struct DevicePlan<'a> {
    app: &'a App,
    tenant: &'a Tenant,
    spec: &'a InputSpec,
    /// How many devices the input had created before.
    created_before: u64,
    new: HashMap<ExternalId, usize>,
}

impl<'a> DevicePlan<'a> {
    pub(crate) fn new(app: &'a App, tenant: &'a Tenant, spec: &'a InputSpec, created_before: u64) -> Self {
        Self { app, tenant, spec, created_before, new: HashMap::new() }
    }

    /// Adds the devices of one message's objects, or none of them if the input may not create one.
    pub(crate) fn add(
        &mut self,
        objects: Vec<(ExternalId, ParsedObject)>,
    ) -> Result<Vec<(PlannedDevice, ParsedObject)>, String> {
        let count_before = self.new.len();
        let planned: Result<_, _> = objects.into_iter().map(|(id, object)| Ok((self.add_one(id)?, object))).collect();
        planned.inspect_err(|_| self.truncate(count_before))
    }

    pub(super) fn new_count(&self) -> usize {
        self.new.len()
    }

    /// Forgets all but the first `count` new devices.
    pub(super) fn truncate(&mut self, count: usize) {
        if self.new.len() > count {
            self.new.retain(|_, index| *index < count);
        }
    }

    fn add_one(&mut self, id: ExternalId) -> Result<PlannedDevice, String> {
        if let Some(device) = self.app.inventory.find_external_id(self.tenant, &id.kind, &id.value) {
            return Ok(PlannedDevice::Existing(device));
        }
        let index = self.new.len();
        let object_limit = self.app.config.limits.objects_per_tenant;
        let refusal = if let Some(index) = self.new.get(&id) {
            return Ok(PlannedDevice::New(*index));
        } else if !self.spec.create_devices {
            "the input's createDevices is false".to_owned()
        } else if self.created_before + index as u64 >= self.spec.max_devices {
            format!("the input has already created {} devices (maxDevices)", self.spec.max_devices)
        } else if self.app.inventory.counts(self.tenant).objects + index >= object_limit {
            format!("the tenant already has {object_limit} managed objects (limits.objects_per_tenant)")
        } else {
            self.new.insert(id, index);
            return Ok(PlannedDevice::New(index));
        };
        Err(format!("no device has the external id '{}' of type '{}', and {refusal}", id.value, id.kind))
    }

    /// Creates the new devices in one commit with `statement`, and returns the id of the first. The others follow it.
    pub(super) async fn create(self, caller: &Caller, statement: Statement) -> Result<u64, ApiError> {
        let mut ids: Vec<_> = self.new.into_iter().collect();
        ids.sort_unstable_by_key(|(_, index)| *index);
        let devices =
            ids.iter().map(|(id, _)| generated_device(id, caller, &self.app.config)).collect::<Result<_, _>>()?;
        let mode = ProcessingOptions::skipping_full_topics();
        let (created, _) = create_objects(self.app, caller, mode, devices, |_| vec![statement]).await?;
        Ok(created.first().map_or(0, |device| device.id))
    }
}
