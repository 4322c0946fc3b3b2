//! An input's definition as `input.body` stores it.
//!
//! Version 0.2.0 stored one flat object with names in snake case. Such a row is converted whenever it is loaded, and
//! replaced with the next change of the input.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Error, Result, Value, json};
use tidegate_engine::subscription_extension::{CanaryRollback, CanarySpec, PluginRef};

use super::InputSpec;
use crate::sources;

/// The values stay text, so that the settings of plugins keep their digits.
type RawFields = BTreeMap<String, Box<RawValue>>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredInput {
    common: InputSpec,
    kind: String,
    source: Value,
    canary: Option<CanarySpec>,
    rolled_back: Option<CanaryRollback>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_decoder: Option<PluginRef>,
    restricted_author: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    secrets: BTreeMap<String, String>,
}

impl InputSpec {
    pub(crate) fn to_row(&self) -> String {
        let stored = StoredInput {
            common: self.clone(),
            kind: self.source.kind().name.to_owned(),
            source: self.source.to_value(),
            canary: self.canary.clone(),
            rolled_back: self.rolled_back.clone(),
            previous_decoder: self.previous_decoder.clone(),
            restricted_author: self.restricted_author.clone(),
            secrets: self.secrets.clone(),
        };
        serde_json::to_string(&stored).expect("invariant: strings and numbers serialize")
    }

    pub(crate) fn from_row(body: &str) -> Result<Self> {
        let is_flat = !serde_json::from_str::<RawFields>(body)?.contains_key("common");
        let stored = if is_flat { convert_flat_row(body)? } else { serde_json::from_str(body)? };
        let StoredInput { common, kind, source, canary, rolled_back, previous_decoder, restricted_author, secrets } =
            stored;
        let kind = sources::find_kind(&kind).ok_or_else(|| Error::custom(format!("unknown kind '{kind}'")))?;
        Ok(Self {
            source: (kind.deserialize)(&source)?,
            canary,
            rolled_back,
            previous_decoder,
            restricted_author,
            secrets,
            ..common
        })
    }
}

/// The parts of a flat row other than the common fields.
#[derive(Deserialize)]
struct FlatRow {
    source: FlatSource,
    canary: Option<CanarySpec>,
    rolled_back: Option<CanaryRollback>,
}

/// The kinds that version 0.2.0 had. Later kinds do not belong here.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum FlatSource {
    Topic,
    Webhook(Value),
    Broker(RawFields),
    Stream(String),
}

fn convert_flat_row(body: &str) -> Result<StoredInput> {
    let FlatRow { source, canary, rolled_back } = serde_json::from_str(body)?;
    let (kind, source) = match source {
        FlatSource::Topic => ("mqtt", Value::Null),
        FlatSource::Webhook(fields) => ("webhook", fields),
        FlatSource::Broker(fields) => ("broker", serde_json::from_str(&rename_fields(fields)?)?),
        FlatSource::Stream(name) => ("stream", json!(name)),
    };
    let common = serde_json::from_str(&rename_fields(serde_json::from_str(body)?)?)?;
    Ok(StoredInput {
        common,
        kind: kind.to_owned(),
        source,
        canary,
        rolled_back,
        previous_decoder: None,
        restricted_author: None,
        secrets: BTreeMap::new(),
    })
}

/// Returns the text of an object of a flat row with the names of the API.
fn rename_fields(fields: RawFields) -> Result<String> {
    let mut renamed = RawFields::new();
    for (name, value) in fields {
        let is_set = value.get() == "true";
        let (name, value) = match name.as_str() {
            "rejects_when_full" => ("onFull", to_raw_value(if is_set { "reject" } else { "evict-oldest" })?),
            "is_mqtt_5" => ("version", to_raw_value(if is_set { "mqtt5.0" } else { "mqtt3.1.1" })?),
            "on_fault" => ("onFault", value),
            "source_key" => ("sourceKey", value),
            "create_devices" => ("createDevices", value),
            "max_devices" => ("maxDevices", value),
            "quota_bytes" => ("quotaBytes", value),
            "client_id" => ("clientId", value),
            "generated_client_id" => ("generatedClientId", value),
            unchanged => (unchanged, value),
        };
        renamed.insert(name.to_owned(), value);
    }
    serde_json::to_string(&renamed)
}
