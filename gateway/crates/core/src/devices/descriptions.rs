//! What is known about a device apart from its readings: its model, and how its values are labelled and shown.
//!
//! Descriptions are not in the managed object, because its subscribers would get all of them with each update. They are
//! read only to show a device, so they have no cache. Like the values, they outlive the input that wrote them.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Number;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_base::reading::ValueClass;
use tidegate_store::{Statement, Value};

use super::settings::ValueSettings;
use crate::App;
use crate::current_values::{CurrentValue, ValueData};
use crate::device_data::table_mapping::id_list;
use crate::error::ApiError;
use crate::paging::check_value_bytes;

/// For each device.
pub const MAX_DESCRIBED_VALUES: usize = 1000;

/// How a value is shown. This is also its JSON, in the store and in the API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline, description = "How a value is shown.")]
pub struct ValueDescription {
    /// A title for people to read, in place of the value's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Such as `°C`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// Whether the value is about the device itself, such as its link quality or one of its settings.
    #[serde(rename = "diagnostic")]
    pub is_diagnostic: bool,
    /// How many digits to show after the decimal point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decimals: Option<u8>,
    /// The word for an on/off value that is on, such as `Open`.
    #[serde(rename = "onLabel", skip_serializing_if = "Option::is_none")]
    pub on_label: Option<String>,
    /// The word for off, such as `Closed`.
    #[serde(rename = "offLabel", skip_serializing_if = "Option::is_none")]
    pub off_label: Option<String>,
    /// Present if the value is a colour, as a text such as `#ff8800`.
    #[serde(rename = "color", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_color: bool,
    /// What kind of quantity the value is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<ValueClass>,
    /// The value is stale once its last reading is older than this.
    #[serde(rename = "maxAgeSeconds", skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// Inputs leave out readings below this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<f64>,
    /// Inputs leave out readings above this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<f64>,
    /// Present if the console's first page leaves the value out.
    #[serde(rename = "hidden", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_hidden: bool,
    /// Present if only the user's settings describe the value. `diagnostic` then says nothing.
    #[serde(rename = "unannounced", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unannounced: bool,
}

impl ValueDescription {
    /// Replaces the fields that the user has set.
    fn apply(&mut self, settings: &ValueSettings) {
        let max_age_seconds = settings.max_age_ms.and_then(|ms| u32::try_from(ms.unsigned_abs().div_ceil(1000)).ok());
        self.label = settings.label.clone().or(self.label.take());
        self.unit = settings.unit.clone().or_else(|| settings.assumed_unit.clone()).or(self.unit.take());
        self.class = settings.class.or(self.class);
        self.max_age_seconds = max_age_seconds.or(self.max_age_seconds);
        self.min = settings.min.or(self.min);
        self.max = settings.max.or(self.max);
        self.is_hidden = settings.is_hidden.unwrap_or(self.is_hidden);
    }
}

/// The details that an input has recorded or a user has set for one device.
#[derive(Default)]
pub struct DeviceDescription {
    /// The name of the product.
    pub model: Option<String>,
    /// The company that makes the product.
    pub manufacturer: Option<String>,
    /// Where the device is.
    pub area: Option<String>,
    /// Whether the user has hidden the device from the console's first page.
    pub is_hidden: bool,
    /// By the displayed name of the value.
    pub values: BTreeMap<String, ValueDescription>,
}

/// Sets the description of a value. It writes nothing if that is unchanged, or if the device has been deleted or has
/// [`MAX_DESCRIBED_VALUES`] others.
pub fn describe_statement(device: u64, name: &str, description: &ValueDescription) -> Statement {
    let sql = "INSERT INTO value_description(device, name, body)
               SELECT * FROM (SELECT id, ? AS name, ? FROM managed_object WHERE id = ?) AS added
               WHERE (SELECT count(*) FROM value_description WHERE device = added.id AND name != added.name) < ?
               ON CONFLICT DO UPDATE SET body = excluded.body WHERE body != excluded.body";
    let body = serde_json::to_string(description).expect("invariant: a description serializes");
    let values = vec![
        Value::Text(name.to_owned()),
        Value::Text(body),
        Value::Int(device.cast_signed()),
        Value::Int(MAX_DESCRIBED_VALUES as i64),
    ];
    Statement { sql, values }
}

/// Deletes the description of a value. A trigger deletes its retained value.
pub fn forget_statement(device: u64, name: &str) -> Statement {
    let sql = "DELETE FROM value_description WHERE device = ? AND name = ?";
    Statement { sql, values: vec![Value::Int(device.cast_signed()), Value::Text(name.to_owned())] }
}

/// Loads the descriptions of those devices that have one: what they have announced, with the user's settings laid over
/// it.
pub async fn load(app: &App, tenant: &Tenant, devices: &[u64]) -> Result<BTreeMap<u64, DeviceDescription>, ApiError> {
    let mut described = load_announced(&app.store, devices).await?;
    for device in devices {
        let Some(settings) = app.device_settings.of_device(tenant, *device) else { continue };
        let description = described.entry(*device).or_default();
        description.area.clone_from(&settings.area);
        description.is_hidden = settings.is_hidden == Some(true);
        for (name, value) in &settings.values {
            let unannounced = || ValueDescription { is_unannounced: true, ..ValueDescription::default() };
            description.values.entry(name.clone()).or_insert_with(unannounced).apply(value);
        }
    }
    Ok(described)
}

/// Converts numbers to the units in which they are shown.
pub fn apply_units(app: &App, tenant: &Tenant, device: u64, values: &mut [CurrentValue]) {
    let Some(settings) = app.device_settings.of_device(tenant, device) else { return };
    for value in values {
        let settings = settings.value(&value.name().displayed());
        let ValueData::Number(number) = &mut value.data else { continue };
        let Some(stored) = number.as_f64() else { continue };
        let (shown, unit) = settings.to_shown(stored, &value.unit);
        // An integer that needs no conversion keeps all its digits.
        if let Some(converted) = Number::from_f64(shown).filter(|_| shown != stored) {
            *number = converted;
        }
        value.unit = unit.to_owned();
    }
}

pub(crate) async fn load_announced(
    store: &SqlitePool,
    devices: &[u64],
) -> Result<BTreeMap<u64, DeviceDescription>, ApiError> {
    let mut described = load_hardware(store, devices).await?;
    let sql = "SELECT device, name, body FROM value_description WHERE device IN (SELECT value FROM json_each(?))";
    let mut rows = sqlx::query_as::<_, (u64, String, String)>(sql).bind(id_list(devices)).fetch(store);
    let mut bytes = 0;
    while let Some((device, name, body)) = rows.try_next().await? {
        bytes += size_of::<(String, ValueDescription)>() + name.len() + body.len();
        check_value_bytes(bytes)?;
        // A damaged row only costs the label.
        if let Ok(description) = serde_json::from_str(&body) {
            described.entry(device).or_default().values.insert(name, description);
        }
    }
    Ok(described)
}

/// Reads the fragment `c8y_Hardware`, into which clients can write any JSON of any length.
async fn load_hardware(store: &SqlitePool, devices: &[u64]) -> sqlx::Result<BTreeMap<u64, DeviceDescription>> {
    let sql = "SELECT object.id, field.key, substr(field.atom, 1, 200)
               FROM managed_object AS object, json_each('{' || CAST(body AS TEXT) || '}', '$.c8y_Hardware') AS field
               WHERE object.id IN (SELECT value FROM json_each(?)) AND instr(CAST(body AS TEXT), 'c8y_Hardware')
                 AND field.key IN ('model', 'manufacturer') AND field.type = 'text'";
    let rows: Vec<(u64, String, String)> = sqlx::query_as(sql).bind(id_list(devices)).fetch_all(store).await?;
    let mut described = BTreeMap::<u64, DeviceDescription>::new();
    for (device, key, text) in rows {
        let description = described.entry(device).or_default();
        let field = if key == "model" { &mut description.model } else { &mut description.manufacturer };
        *field = Some(text);
    }
    Ok(described)
}
