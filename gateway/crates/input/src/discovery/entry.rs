//! One announcement in the catalog.

use serde::{Deserialize, Serialize};
use tidegate_base::raw_message::RawMessage;
use tidegate_plugin::{AnnouncedCommand, AnnouncedEntity, Announcement, Binding, TopicBinding};

/// The memory of an entity, and of a topic that it reads, beyond their JSON.
const ENTITY_BYTES: usize = 400;
const TOPIC_BYTES: usize = 100;

/// What has become of an announcement. A key can have an entry in each state, so that a change which is not accepted
/// leaves the active entry alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryState {
    /// It is accepted, and the input uses it.
    Active,
    /// It needs an administrator's approval.
    Waiting,
    /// It is kept only in memory, so that a client without rights cannot wear out the disk.
    Refused,
}

/// The client that published an announcement.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Announcer {
    pub user: String,
    pub(super) client_id: String,
}

impl Announcer {
    pub(super) fn of(message: &RawMessage) -> Option<Self> {
        Some(Self { user: message.user.clone()?, client_id: message.client_id.clone() })
    }
}

/// An announcement, and what the host has decided about it. Its serialized form is stored, so the names must never
/// change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CatalogEntry {
    /// What the decoder has read from the device's message.
    pub announcement: Announcement,
    /// `None` if it is unknown. If such an entry is active, an administrator has approved its topics.
    pub publisher: Option<Announcer>,
    /// The device's serial number. Until the entry is active, this and `names` are only the decoder's proposals.
    pub external_id: Option<String>,
    /// The name of each entity's value.
    pub(super) names: Vec<String>,
    /// Why it is not active.
    pub reason: Option<String>,
}

impl CatalogEntry {
    pub(super) fn new(announcement: Announcement, publisher: Option<Announcer>) -> Self {
        Self {
            external_id: announcement.device.as_ref().map(|device| device.external_id.clone()),
            names: announcement.entities.iter().map(|entity| entity.value.name.clone()).collect(),
            announcement,
            publisher,
            reason: None,
        }
    }

    pub(super) fn key(&self) -> &str {
        &self.announcement.key
    }

    /// The id that the device has given itself.
    pub(super) fn identity(&self) -> Option<&str> {
        self.announcement.device.as_ref().map(|device| device.id.as_str())
    }

    /// The user whose share of the memory it uses. Unknown publishers have one share.
    pub(super) fn user(&self) -> &str {
        self.publisher.as_ref().map_or("", |publisher| &publisher.user)
    }

    /// Each entity with the name of its value.
    pub fn entities(&self) -> impl Iterator<Item = (&str, &AnnouncedEntity)> {
        self.names.iter().map(String::as_str).zip(&self.announcement.entities)
    }

    /// How many entities users see, besides the unusable ones. A device without entities counts as one, and so does a
    /// removal that was not accepted.
    pub fn listed_count(&self, state: EntryState) -> usize {
        self.names.len().max(usize::from(state != EntryState::Active || self.identity().is_some()))
    }

    /// Each state or availability topic with the name of its value, which is empty for those of the whole device.
    fn reads(&self) -> impl Iterator<Item = (&str, &TopicBinding)> {
        let of_entities = self.entities().flat_map(|(name, entity)| entity.reads.iter().map(move |read| (name, read)));
        of_entities.chain(self.announcement.reads.iter().map(|read| ("", read)))
    }

    pub(super) fn state_topics(&self) -> impl Iterator<Item = &str> {
        self.reads().map(|(_, read)| read.topic.as_str())
    }

    /// What the decoder needs in order to read a message on this topic.
    pub(super) fn bindings(&self, topic: &str) -> impl Iterator<Item = Binding> {
        self.reads().filter(move |(_, read)| read.topic == topic).filter_map(|(name, read)| {
            Some(Binding { device: self.external_id.clone()?, name: name.to_owned(), data: read.data.clone() })
        })
    }

    /// Each command with the name of its value.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&str, &AnnouncedCommand)> {
        self.entities().filter_map(|(name, entity)| Some((name, entity.command.as_ref()?)))
    }

    pub(super) fn command_topics(&self) -> impl Iterator<Item = &str> {
        self.commands().map(|(_, command)| command.topic.as_str())
    }

    pub(super) fn request_topics(&self) -> impl Iterator<Item = &str> {
        self.announcement.requests.iter().map(|request| request.topic.as_str())
    }

    pub(super) fn to_row(&self) -> String {
        serde_json::to_string(self).expect("invariant: the entry has only string keys")
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.to_row().len() + ENTITY_BYTES * self.names.len().max(1) + TOPIC_BYTES * self.reads().count()
    }
}
