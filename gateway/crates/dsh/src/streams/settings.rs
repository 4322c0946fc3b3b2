//! Stream settings: defaults, limits, parsing and serialization.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_server::access::accounts::check_tenant_name;

use crate::kafka::client::TopicSettings;
use crate::log::partitioner::Partitioner;

const PARTITIONS: RangeInclusive<u64> = 1..=128;
const TOPIC_LEVELS: RangeInclusive<u64> = 1..=128;
const RETENTION_SECONDS: RangeInclusive<u64> = 1..=1_000_000_000;
const RETENTION_BYTES: RangeInclusive<u64> = 65_536..=1 << 40;
const MAX_TENANTS: usize = 1_000;
/// Ignored in requests, so that a GET response can be sent back.
const READ_ONLY_FIELDS: [&str; 4] = ["name", "self", "creationTime", "latest"];

/// The settings of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamSettings {
    /// Whether the stream keeps the latest value of each topic.
    pub(crate) can_retain: bool,
    /// The number of partitions per origin.
    pub(crate) partitions: u32,
    /// Which part of a key determines its partition.
    pub(crate) partitioner: Partitioner,
    /// How long records are kept.
    pub(crate) retention: StreamRetention,
    /// The tenants whose services may read and write it; `None` for all tenants.
    pub tenants: Option<Arc<BTreeSet<String>>>,
}

/// Limits on the age and total size of a stream's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamRetention {
    /// Records older than this are deleted.
    pub(crate) seconds: u64,
    /// The oldest records are deleted while the total size exceeds this.
    pub(crate) bytes: u64,
}

/// The settings of a stream.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "StreamSettings")]
pub(super) struct SettingsBody {
    /// Whether the stream keeps the latest value of each topic.
    #[schemars(extend("default" = StreamSettings::default().can_retain))]
    can_retain: Option<bool>,
    /// The number of partitions for external clients. The services of each tenant get the same number of partitions of
    /// their own.
    #[schemars(range(min = *PARTITIONS.start(), max = *PARTITIONS.end()))]
    #[schemars(extend("default" = StreamSettings::default().partitions))]
    partitions: Option<u32>,
    partitioner: Option<PartitionerBody>,
    retention: Option<RetentionBody>,
    /// The tenants whose services can read and write records. If there is no list, all tenants have access. Null
    /// removes the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = MAX_TENANTS), inner(regex(pattern = "^[a-z][a-z0-9]{1,31}$")))]
    tenants: Option<Vec<String>>,
}

/// Which part of a record's key determines its partition.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "StreamPartitioner")]
enum PartitionerBody {
    #[serde(rename_all = "camelCase")]
    TopicLevel {
        /// The number of leading topic levels to use.
        #[schemars(range(min = *TOPIC_LEVELS.start(), max = *TOPIC_LEVELS.end()), extend("default" = 1))]
        topic_level: Option<u32>,
    },
    /// Uses the whole key.
    KafkaDefault,
}

/// How long records are kept.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StreamRetention")]
struct RetentionBody {
    /// Records older than this are deleted.
    #[schemars(range(min = *RETENTION_SECONDS.start(), max = *RETENTION_SECONDS.end()))]
    #[schemars(extend("default" = StreamSettings::default().retention.seconds))]
    seconds: Option<u64>,
    /// The oldest records are deleted while the total size exceeds this limit.
    #[schemars(range(min = *RETENTION_BYTES.start(), max = *RETENTION_BYTES.end()))]
    #[schemars(extend("default" = StreamSettings::default().retention.bytes))]
    bytes: Option<u64>,
}

impl Default for StreamSettings {
    fn default() -> Self {
        Self {
            can_retain: true,
            partitions: 4,
            partitioner: Partitioner::TopicLevel(1),
            retention: StreamRetention { seconds: 24 * 60 * 60, bytes: 100 << 20 },
            tenants: None,
        }
    }
}

impl StreamSettings {
    /// Applies the settings in a JSON body. Omitted fields keep their values.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn merge_json(mut self, body: &[u8], limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?.without(&READ_ONLY_FIELDS);
        fields.reject_unknown(&["canRetain", "partitions", "partitioner", "retention", "tenants"])?;
        if let Some(raw) = fields.get("canRetain") {
            self.can_retain = json::boolean(raw, "canRetain")?;
        }
        if let Some(raw) = fields.get("partitions") {
            self.partitions = parse_in_range(raw, "partitions", PARTITIONS)? as u32;
        }
        if let Some(raw) = fields.get("partitioner") {
            self.partitioner = parse_partitioner(raw, limits).map_err(|error| error.within("partitioner"))?;
        }
        if let Some(raw) = fields.get("retention") {
            self.retention = self.retention.merge_json(raw, limits).map_err(|error| error.within("retention"))?;
        }
        // Unlike in the other fields, null is not the same as absent: it removes the list.
        if fields.iter().any(|field| field.name == "tenants") {
            self.tenants = fields.get("tenants").map(parse_tenants).transpose()?.map(Arc::new);
        }
        Ok(self)
    }

    /// The settings for a new Kafka topic of the stream.
    pub(super) fn topic_settings(&self) -> TopicSettings {
        let StreamRetention { seconds, bytes } = self.retention;
        TopicSettings {
            partitions: self.partitions,
            retention_ms: seconds * 1000,
            retention_bytes: bytes.div_ceil(self.partitions.into()),
        }
    }

    /// Serializes to the format that [`StreamSettings::merge_json`] accepts.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!(self.to_body())
    }

    pub(super) fn to_body(&self) -> SettingsBody {
        let partitioner = match self.partitioner {
            Partitioner::WholeKey => PartitionerBody::KafkaDefault,
            Partitioner::TopicLevel(levels) => PartitionerBody::TopicLevel { topic_level: Some(levels) },
        };
        let StreamRetention { seconds, bytes } = self.retention;
        SettingsBody {
            can_retain: Some(self.can_retain),
            partitions: Some(self.partitions),
            partitioner: Some(partitioner),
            retention: Some(RetentionBody { seconds: Some(seconds), bytes: Some(bytes) }),
            tenants: self.tenants.as_ref().map(|tenants| tenants.iter().cloned().collect()),
        }
    }
}

impl StreamRetention {
    fn merge_json(mut self, raw: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(raw, limits)?;
        fields.reject_unknown(&["seconds", "bytes"])?;
        if let Some(raw) = fields.get("seconds") {
            self.seconds = parse_in_range(raw, "seconds", RETENTION_SECONDS)?;
        }
        if let Some(raw) = fields.get("bytes") {
            self.bytes = parse_in_range(raw, "bytes", RETENTION_BYTES)?;
        }
        Ok(self)
    }
}

/// The tenants need not exist yet, so that streams and tenants can be set up in any order.
fn parse_tenants(raw: &str) -> Result<BTreeSet<String>, InvalidInput> {
    let names = serde_json::from_str::<Vec<String>>(raw).ok().filter(|names| names.len() <= MAX_TENANTS);
    let names = names.ok_or_else(|| {
        InvalidInput::new("tenants", format!("must be an array of at most {MAX_TENANTS} tenant names, or null for all"))
    })?;
    match names.iter().position(|name| check_tenant_name(name).is_err()) {
        Some(index) => {
            Err(InvalidInput::new(&format!("tenants[{index}]"), "must be the name of a tenant, such as 'edge'"))
        }
        None => Ok(names.into_iter().collect()),
    }
}

fn parse_partitioner(raw: &str, limits: &JsonLimits) -> Result<Partitioner, InvalidInput> {
    let fields = JsonFields::from_validated(raw, limits)?;
    let kind = fields.get("kind").map(|raw| json::string(raw, "kind")).transpose()?;
    match kind.as_deref() {
        Some("kafkaDefault") => {
            fields.reject_unknown(&["kind"])?;
            Ok(Partitioner::WholeKey)
        }
        Some("topicLevel") => {
            fields.reject_unknown(&["kind", "topicLevel"])?;
            let levels =
                fields.get("topicLevel").map(|raw| parse_in_range(raw, "topicLevel", TOPIC_LEVELS)).transpose()?;
            Ok(Partitioner::TopicLevel(levels.unwrap_or(1) as u32))
        }
        _ => Err(InvalidInput::new("kind", "must be topicLevel or kafkaDefault")),
    }
}

fn parse_in_range(raw: &str, name: &str, range: RangeInclusive<u64>) -> Result<u64, InvalidInput> {
    let number = raw.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| {
        InvalidInput::new(name, format!("must be a whole number from {} to {}", range.start(), range.end()))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn parse(body: &str) -> Result<StreamSettings, InvalidInput> {
        StreamSettings::default().merge_json(body.as_bytes(), &JsonLimits::default())
    }

    #[test]
    fn settings_round_trip_through_json() {
        for partitioner in [Partitioner::WholeKey, Partitioner::TopicLevel(3)] {
            let retention = StreamRetention { seconds: 60, bytes: 1 << 20 };
            let tenants = Some(Arc::new(["edge".to_owned()].into()));
            let settings = StreamSettings { can_retain: false, partitions: 7, partitioner, retention, tenants };
            assert_eq!(parse(&settings.to_json().to_string()), Ok(settings));
        }
        assert_eq!(parse("{}"), Ok(StreamSettings::default()));
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (body, expected) in [
            (r#"{"partitions":0}"#, "partitions: must be a whole number from 1 to 128"),
            (r#"{"partitions":129}"#, "partitions: "),
            (r#"{"partitions":"4"}"#, "partitions: "),
            (r#"{"canRetain":1}"#, "canRetain: must be true or false"),
            (r#"{"partitioner":{"kind":"random"}}"#, "partitioner.kind: must be topicLevel or kafkaDefault"),
            (r#"{"partitioner":{"kind":"topicLevel","topicLevel":0}}"#, "partitioner.topicLevel: "),
            (r#"{"partitioner":{"kind":"kafkaDefault","topicLevel":1}}"#, "partitioner.topicLevel: is not"),
            (r#"{"retention":{"seconds":0}}"#, "retention.seconds: "),
            (r#"{"retention":{"bytes":1}}"#, "retention.bytes: "),
            (r#"{"replicas":3}"#, "replicas: is not a known field"),
        ] {
            let error = parse(body).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{body}: {error}");
        }
    }
}
