//! The devices that sample messages describe. Without a gateway, they stand in for the inventory.

use std::collections::HashMap;

use parking_lot::Mutex;
use serde_json::{Map, Value};
use tidegate_base::json::{self, InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_plugin::{DeviceDirectory, SourceDirectory};

/// The fields of a line that describe its device.
pub(super) const DEVICE_FIELDS: [&str; 5] = ["device", "externalId", "name", "area", "attributes"];

/// High, so that it is not the id of a real device, or the `source` of another sample.
const FIRST_SOURCE_ID: usize = 900_000_001;

/// What a line says about its device.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SampleDevice {
    external_id: Option<String>,
    name: Option<String>,
    area: Option<String>,
    attributes: Option<Map<String, Value>>,
}

impl SampleDevice {
    /// Reads the [`DEVICE_FIELDS`].
    pub(super) fn parse(line: &JsonFields<'_>) -> Result<Self, InvalidInput> {
        if line.get("device").is_some() && line.get("externalId").is_some() {
            return Err(InvalidInput::new("externalId", "means the same as `device`: remove one of them"));
        }
        let text = |field: &str| line.get(field).map(|raw| json::string(raw, field).map(String::from)).transpose();
        let attributes = line.get("attributes").map(serde_json::from_str::<Map<String, Value>>).transpose();
        Ok(Self {
            external_id: text("device")?.or(text("externalId")?),
            name: text("name")?,
            area: text("area")?,
            attributes: attributes.map_err(|_| InvalidInput::new("attributes", "must be a JSON object"))?,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The first field that `self` has, and that differs in `known`.
    fn changed_field(&self, known: &Self) -> Option<&'static str> {
        let changes = [
            ("device", self.external_id.is_some() && self.external_id != known.external_id),
            ("name", self.name.is_some() && self.name != known.name),
            ("area", self.area.is_some() && self.area != known.area),
            ("attributes", self.attributes.is_some() && self.attributes != known.attributes),
        ];
        changes.into_iter().find_map(|(field, is_changed)| is_changed.then_some(field))
    }
}

/// The devices of the samples so far.
#[derive(Default)]
pub(super) struct SampleDevices(Mutex<DeviceIndex>);

#[derive(Default)]
struct DeviceIndex {
    by_source: HashMap<String, SampleDevice>,
    /// Lines that name no device share the source of the key `None`.
    sources_by_external_id: HashMap<Option<String>, String>,
}

impl SampleDevices {
    /// Records a line's device, and returns its source id. `source` is the id that the line itself gives.
    ///
    /// # Errors
    /// Fails if the line changes a known device. Messages are run again in batches, and must then see the same device.
    pub(super) fn register(&self, device: SampleDevice, source: Option<&str>) -> Result<String, InvalidInput> {
        let mut index = self.0.lock();
        let known_source = index.sources_by_external_id.get(&device.external_id).map(String::as_str);
        let source = match source.or(known_source) {
            Some(source) => source.to_owned(),
            None => (FIRST_SOURCE_ID + index.by_source.len()).to_string(),
        };
        if let Some(known) = index.by_source.get(&source) {
            let reason = "differs from the device's first line: give it there, or name another `device`";
            return match device.changed_field(known) {
                Some(field) => Err(InvalidInput::new(field, reason)),
                None => Ok(source),
            };
        }
        index.sources_by_external_id.entry(device.external_id.clone()).or_insert_with(|| source.clone());
        index.by_source.insert(source.clone(), device);
        Ok(source)
    }

    /// Whether any line has described its device.
    pub(super) fn has_details(&self) -> bool {
        self.0.lock().by_source.values().any(|device| !device.is_empty())
    }
}

impl SourceDirectory for SampleDevices {
    fn external_id(&self, _tenant: &Tenant, source: &str) -> Option<String> {
        self.0.lock().by_source.get(source)?.external_id.clone()
    }

    /// As in a gateway, a device is named after its external id by default.
    fn name(&self, _tenant: &Tenant, source: &str) -> Option<String> {
        let index = self.0.lock();
        let device = index.by_source.get(source)?;
        device.name.clone().or_else(|| device.external_id.clone())
    }
}

impl DeviceDirectory for SampleDevices {
    fn area(&self, _tenant: &Tenant, source: &str) -> Option<String> {
        self.0.lock().by_source.get(source)?.area.clone()
    }

    fn attributes(&self, _tenant: &Tenant, source: &str) -> Result<String, String> {
        let attributes = self.0.lock().by_source.get(source).and_then(|device| device.attributes.clone());
        Ok(Value::Object(attributes.unwrap_or_default()).to_string())
    }
}
