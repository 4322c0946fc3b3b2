//! What devices announce about themselves, in a form that is the same for every format. See `discovery` in
//! `wit/plugin.wit`. Inputs store these types as JSON, so their fields must keep their names.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::num::NonZeroU8;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tidegate_base::reading::ValueClass;

use super::settable::{MAX_TEXT_BYTES, Settable, text_bytes};

pub(crate) const MAX_ENTITIES: usize = 512;
/// The limit on the values that one message describes.
pub(crate) const MAX_DESCRIPTIONS: usize = 1000;
const MAX_CHOICES: usize = 256;
/// The limit on each list of bindings or requests.
const MAX_TOPICS: usize = 16;
pub(crate) const MAX_TOPIC_BYTES: usize = 1024;
const MAX_DATA_BYTES: usize = 8 << 10;
/// For a topic of the whole device, whose data may define thousands of values.
const MAX_DEVICE_DATA_BYTES: usize = 512 << 10;

/// The entities that one message announces for one device.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Announcement {
    /// It replaces the announcement with the same key.
    pub key: String,
    /// `None` if nothing is usable.
    pub device: Option<AnnouncedDevice>,
    /// The names of those without a rank are unique.
    pub entities: Vec<AnnouncedEntity>,
    /// Topics that concern the whole device, such as its availability.
    pub reads: Vec<TopicBinding>,
    /// Of each entity that has availability topics.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub availability: Vec<EntityAvailability>,
    /// What to publish once the topics are subscribed to.
    pub requests: Vec<StateRequest>,
    /// What was announced but cannot be used.
    pub unusable: Vec<UnusableEntity>,
    /// Without `device`, the id of the device that `unusable` belongs to.
    #[serde(rename = "unusableOf", default, skip_serializing_if = "Option::is_none")]
    pub unusable_of: Option<String>,
}

/// A device. Fields that are `None` keep what another announcement has said.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AnnouncedDevice {
    /// Identifies the device across announcements, even if it is renamed.
    pub id: String,
    /// The proposed external id.
    pub external_id: String,
    /// The name to show.
    pub name: Option<String>,
    /// The manufacturer.
    pub manufacturer: Option<String>,
    /// The model.
    pub model: Option<String>,
    /// The version of the firmware.
    pub firmware: Option<String>,
    /// Where it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub area: Option<String>,
}

/// A value that can be read, set or both.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AnnouncedEntity {
    /// Its name and description.
    pub value: AnnouncedValue,
    /// Its state topics.
    pub reads: Vec<TopicBinding>,
    /// `None` if it cannot be set.
    pub command: Option<AnnouncedCommand>,
    /// With a rank, it shares its name, and is read only if no entity of that name has a lower rank or none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank: Option<NonZeroU8>,
}

/// How to show a value.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AnnouncedValue {
    /// The proposed name, as rules write it.
    pub name: String,
    /// The name to show.
    pub label: Option<String>,
    /// The unit.
    pub unit: Option<String>,
    /// Whether it concerns the device's health or configuration, and not its purpose.
    pub is_diagnostic: bool,
    /// The number of decimal places to show.
    pub decimals: Option<u8>,
    /// Whether it is a gauge, a counter or a state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<ValueClass>,
    /// It is stale after this long without a reading.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// The word for on, such as "Open".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_label: Option<String>,
    /// The word for off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub off_label: Option<String>,
    /// Whether it is a text such as `#ff8800`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_color: bool,
}

/// What the interface `quality` adds to an [`AnnouncedValue`].
#[derive(Clone, Copy, Default)]
pub(crate) struct ValueFacts {
    pub(crate) class: Option<ValueClass>,
    pub(crate) max_age_seconds: Option<u32>,
}

/// A topic to subscribe to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TopicBinding {
    /// It can have wildcards.
    pub topic: String,
    /// What the decoder needs in order to read the topic. All messages of a batch share it.
    #[serde(serialize_with = "serialize_shared", deserialize_with = "deserialize_shared")]
    pub data: Arc<str>,
}

fn serialize_shared<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(text)
}

fn deserialize_shared<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<str>, D::Error> {
    String::deserialize(deserializer).map(Arc::from)
}

/// The topics that say whether one entity works.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntityAvailability {
    /// Its values, as indexes into [`Announcement::entities`].
    pub values: Vec<usize>,
    /// How its topics are combined.
    pub mode: AvailabilityMode,
    /// Its availability topics.
    pub reads: Vec<TopicBinding>,
}

/// Which topics must say that an entity is available.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AvailabilityMode {
    /// Every one.
    All,
    /// At least one.
    Any,
    /// The one with the latest message.
    Latest,
}

/// How to set a value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AnnouncedCommand {
    /// What it can be set to.
    #[serde(deserialize_with = "deserialize_announced")]
    pub settable: Settable,
    /// The topic that its commands go to.
    pub topic: String,
    /// The topics that commands for its timer may also go to.
    #[serde(rename = "timerTopics", default, skip_serializing_if = "Vec::is_empty")]
    pub timer_topics: Vec<String>,
    /// The context for the encoder.
    pub data: String,
}

/// A message that makes devices report their state, or announce themselves.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateRequest {
    /// It has no wildcards.
    pub topic: String,
    /// The payload.
    pub payload: String,
}

/// Something that was announced but cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct UnusableEntity {
    /// What the announcement calls it.
    pub name: String,
    /// Why it cannot be used.
    pub reason: String,
}

/// A [`TopicBinding`] with the names that the input has chosen.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Binding {
    /// The external id of the device.
    pub device: String,
    /// The name of the value. Empty if the topic concerns the whole device.
    pub name: String,
    /// See [`TopicBinding::data`].
    pub data: Arc<str>,
}

/// What a decoder gets and reports through `discovery` during one call.
#[derive(Default)]
pub(crate) struct DiscoveryCall {
    pub(crate) bindings: Option<Arc<[Binding]>>,
    pub(crate) announcements: Vec<Announcement>,
    pub(crate) descriptions: Vec<(String, AnnouncedValue)>,
    /// By the name of the value. They wait for the next announcement or description.
    pub(crate) facts: HashMap<String, ValueFacts>,
    /// It waits for the next announcement.
    pub(crate) availability: Vec<EntityAvailability>,
    /// By the index of the binding.
    pub(crate) availability_reports: BTreeMap<usize, bool>,
    pub(crate) announcement_need: Option<(String, bool)>,
}

impl DiscoveryCall {
    /// Each binding with whether the message says that its entities are available.
    pub(crate) fn reported_availability(&self) -> Vec<(Binding, bool)> {
        let bindings = self.bindings.as_deref().unwrap_or_default();
        let reports = self.availability_reports.iter();
        reports.map(|(index, is_available)| (bindings[*index].clone(), *is_available)).collect()
    }
}

impl Announcement {
    /// Whether it only removes the announcement with the same key.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        self.device.is_none() && self.unusable.is_empty()
    }

    /// Moves what is invalid to `unusable`.
    pub(crate) fn validated(mut self) -> Self {
        if let Err(reason) = self.check_device() {
            let unusable = vec![UnusableEntity::new(&self.key, &reason)];
            return Self { key: self.key, unusable, ..Self::default() };
        }
        let had_entities = !self.entities.is_empty();
        let mut names = HashSet::new();
        let mut kept = Vec::new();
        for (index, entity) in std::mem::take(&mut self.entities).into_iter().enumerate() {
            let name = &entity.value.name;
            match entity.check() {
                Ok(()) if entity.rank.is_some() || names.insert(name.clone()) => {
                    kept.push(index);
                    self.entities.push(entity);
                }
                Ok(()) => self.unusable.push(UnusableEntity::new(name, "another entity has the same name")),
                Err(reason) => self.unusable.push(UnusableEntity::new(name, &reason)),
            }
        }
        if had_entities && self.entities.is_empty() {
            let unusable_of = self.device.map(|device| device.id);
            return Self { key: self.key, unusable: self.unusable, unusable_of, ..Self::default() };
        }
        self.validate_availability(&kept);
        self
    }

    /// `kept` has the index that each entity had before the invalid ones were removed.
    fn validate_availability(&mut self, kept: &[usize]) {
        if let Some(reason) =
            self.availability.iter().find_map(|entity| check_reads(&entity.reads, MAX_DATA_BYTES).err())
        {
            self.availability.clear();
            self.unusable.push(UnusableEntity::new("availability", &reason));
        }
        for entity in &mut self.availability {
            entity.values = (0..kept.len()).filter(|index| entity.values.contains(&kept[*index])).collect();
        }
    }

    fn check_device(&self) -> Result<(), String> {
        if self.entities.len().max(self.unusable.len()).max(self.availability.len()) > MAX_ENTITIES {
            return Err(format!("it has more than {MAX_ENTITIES} entities"));
        }
        check_texts(self.unusable_of.iter())?;
        match &self.device {
            Some(device) => check_texts(device.texts())?,
            None if self.entities.is_empty() && self.reads.is_empty() && self.requests.is_empty() => {}
            None => return Err("it names no device".to_owned()),
        }
        check_reads(&self.reads, MAX_DEVICE_DATA_BYTES)?;
        check_topics(self.requests.iter().map(|request| [&request.topic, &request.payload]))
    }

    /// An estimate of the memory in use.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        let device = self.device.iter().flat_map(AnnouncedDevice::texts).chain(&self.unusable_of);
        let requests = self.requests.iter().flat_map(|request| [&request.topic, &request.payload]);
        let unusable = self.unusable.iter().flat_map(|entity| [&entity.name, &entity.reason]);
        let entity_bytes: usize = self.entities.iter().map(AnnouncedEntity::bytes).sum();
        let availability = self.availability.iter().flat_map(|entity| &entity.reads);
        let read_bytes: usize = self.reads.iter().chain(availability).map(TopicBinding::bytes).sum();
        let texts = device.chain(requests).chain(unusable);
        self.key.len() + entity_bytes + read_bytes + text_bytes(texts)
    }
}

impl AnnouncedDevice {
    fn texts(&self) -> impl Iterator<Item = &String> {
        let details = [&self.name, &self.manufacturer, &self.model, &self.firmware, &self.area];
        details.into_iter().flatten().chain([&self.id, &self.external_id])
    }
}

impl AnnouncedEntity {
    fn check(&self) -> Result<(), String> {
        check_texts(self.value.texts())?;
        check_reads(&self.reads, MAX_DATA_BYTES)?;
        let Some(command) = &self.command else { return Ok(()) };
        check_topic([&command.topic, &command.data])?;
        check_topics(command.timer_topics.iter().map(|topic| [topic, &command.data]))?;
        command.settable.check(MAX_CHOICES).map_err(|reason| format!("it {reason}"))
    }

    fn bytes(&self) -> usize {
        let command_bytes =
            |command: &AnnouncedCommand| command.settable.bytes() + text_bytes(command.topics()) + command.data.len();
        let read_bytes: usize = self.reads.iter().map(TopicBinding::bytes).sum();
        self.value.bytes() + read_bytes + self.command.as_ref().map_or(0, command_bytes)
    }
}

impl AnnouncedCommand {
    /// All topics that its commands may go to.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.topic).chain(&self.timer_topics)
    }
}

/// Earlier versions stored announced steps as binding, and a device may never repeat its announcement.
fn deserialize_announced<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Settable, D::Error> {
    Settable::deserialize(deserializer).map(Settable::with_advisory_step)
}

impl AnnouncedValue {
    pub(crate) fn texts(&self) -> impl Iterator<Item = &String> {
        [&self.label, &self.unit, &self.on_label, &self.off_label].into_iter().flatten().chain([&self.name])
    }

    pub(crate) fn bytes(&self) -> usize {
        text_bytes(self.texts())
    }
}

impl StateRequest {
    pub(crate) fn check(&self) -> Result<(), String> {
        check_topic([&self.topic, &self.payload])
    }
}

impl TopicBinding {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.topic.len() + self.data.len()
    }
}

impl UnusableEntity {
    pub(crate) fn new(name: &str, reason: &str) -> Self {
        let truncate = |text: &str| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned();
        Self { name: truncate(name), reason: truncate(reason) }
    }
}

pub(crate) fn check_texts<'a>(mut texts: impl Iterator<Item = &'a String>) -> Result<(), String> {
    if texts.any(|text| text.is_empty() || text.len() > MAX_TEXT_BYTES) {
        return Err(format!("an id, name or unit is empty or has more than {MAX_TEXT_BYTES} bytes"));
    }
    Ok(())
}

fn check_reads(reads: &[TopicBinding], max_data_bytes: usize) -> Result<(), String> {
    check_count(reads.len())?;
    reads.iter().try_for_each(|read| check_filter(&read.topic, &read.data, max_data_bytes))
}

fn check_topics<'a>(mut topics: impl ExactSizeIterator<Item = [&'a String; 2]>) -> Result<(), String> {
    check_count(topics.len())?;
    topics.try_for_each(check_topic)
}

fn check_count(topics: usize) -> Result<(), String> {
    if topics > MAX_TOPICS {
        return Err(format!("it has more than {MAX_TOPICS} topics"));
    }
    Ok(())
}

/// Checks a topic that the gateway publishes to.
fn check_topic([topic, data]: [&String; 2]) -> Result<(), String> {
    if topic.contains(['+', '#']) {
        return Err(format!("a command topic has a wildcard: {topic:?}"));
    }
    check_filter(topic, data, MAX_DATA_BYTES)
}

fn check_filter(topic: &str, data: &str, max_data_bytes: usize) -> Result<(), String> {
    if topic.is_empty() || topic.len() > MAX_TOPIC_BYTES {
        return Err(format!("a topic is empty or has more than {MAX_TOPIC_BYTES} bytes"));
    }
    let is_valid = |level: &str| level == "+" || !level.contains(['+', '#']);
    let mut levels = topic.strip_suffix("/#").unwrap_or(topic).split('/');
    if !(topic == "#" || levels.all(is_valid)) || topic.contains(char::is_control) {
        return Err(format!("a topic has a misplaced wildcard or a control character: {topic:?}"));
    }
    if data.len() > max_data_bytes {
        return Err(format!("the templates and payloads of a topic have more than {max_data_bytes} bytes"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn data_of_a_device_is_limited() {
        let reads = |bytes| [TopicBinding { topic: "a".to_owned(), data: "x".repeat(bytes).into() }];
        let device: AnnouncedDevice = serde_json::from_str(r#"{"id":"a","externalId":"a"}"#).unwrap();
        let check = |bytes| {
            Announcement { device: Some(device.clone()), reads: reads(bytes).into(), ..Default::default() }
                .check_device()
        };
        assert_eq!(check(MAX_DEVICE_DATA_BYTES), Ok(()));
        assert!(check(MAX_DEVICE_DATA_BYTES + 1).unwrap_err().contains("more than 524288 bytes"));
    }

    #[test]
    fn step_that_was_stored_without_traits_is_advisory() {
        let stored = r#"{"topic":"a/set","data":"","settable":
            {"name":"a","type":"number","step":10.0,"atMostOnce":false,"confirmation":"report"}}"#;
        let command: AnnouncedCommand = serde_json::from_str(stored).unwrap();
        assert!(command.settable.is_step_advisory);
        assert!(command.topics().eq(["a/set"]));
    }
}
