//! One announcement in the catalog.

use std::collections::BTreeSet;
use std::num::NonZeroU8;

use serde::{Deserialize, Serialize};
use tidegate_base::raw_message::RawMessage;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_plugin::{AnnouncedCommand, AnnouncedEntity, Announcement, Binding, SettableKind, TopicBinding};
use tidegate_server::mqtt::topics::filters_overlap;

use crate::command::served_devices::ServedDevice;

/// The memory of an entry's nodes in the catalog's maps.
const NODE_BYTES: usize = 200;
/// The memory of a text beyond its characters and its name in JSON: the `String`, and the allocator's overhead.
const TEXT_BYTES: usize = 40;

/// See [`AnnouncedEntity::rank`].
pub(super) type Rank = Option<NonZeroU8>;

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

/// Why the gateway may use the command topics of an entry. See `command_topics.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum CommandGrant {
    /// It may not: the entry is not active, or its commands are suspended.
    Withheld,
    /// The publisher could send commands there itself.
    Publisher,
    /// The publisher may only subscribe, and was taken for the device.
    Subscriber,
    /// An administrator has approved the topics.
    Approved,
    /// An earlier version has accepted the entry. That counts as an approval.
    #[default]
    Inherited,
}

impl CommandGrant {
    pub(super) fn is_approved(self) -> bool {
        matches!(self, Self::Approved | Self::Inherited)
    }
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

    /// Another broker does not name its clients, so it counts as one publisher.
    pub(super) fn remote_broker(url: String) -> Self {
        Self { user: url, client_id: String::new() }
    }

    /// The name of a user has no colon.
    pub(super) fn is_remote_broker(&self) -> bool {
        self.user.contains("://")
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
    #[serde(default)]
    pub(super) grant: CommandGrant,
    /// Whether the topics of its timers may be used. Its commands work without them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) allows_timers: bool,
    /// The state topics with wildcards that an administrator has approved. The others depend on the publisher's rights.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) approved_wildcards: Vec<String>,
}

impl CatalogEntry {
    pub(super) fn new(announcement: Announcement, publisher: Option<Announcer>) -> Self {
        Self {
            external_id: announcement.device.as_ref().map(|device| device.external_id.clone()),
            names: announcement.entities.iter().map(|entity| entity.value.name.clone()).collect(),
            announcement,
            publisher,
            reason: None,
            grant: CommandGrant::Withheld,
            allows_timers: false,
            approved_wildcards: Vec::new(),
        }
    }

    /// The entry as it was announced, before anything was decided.
    pub(super) fn proposal(&self) -> Self {
        Self::new(self.announcement.clone(), self.publisher.clone())
    }

    /// Whether the entries differ at most in their publisher and their grant.
    pub(super) fn has_same_values(&self, other: &Self) -> bool {
        self.announcement == other.announcement && self.external_id == other.external_id && self.names == other.names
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

    /// Each state or availability topic with the rank and the name of its value, which is empty for availability.
    fn reads(&self) -> impl Iterator<Item = (&str, Rank, &TopicBinding)> {
        let of_entities =
            self.entities().flat_map(|(name, entity)| entity.reads.iter().map(move |read| (name, entity.rank, read)));
        let availability = self.announcement.availability.iter().flat_map(|entity| &entity.reads);
        of_entities.chain(self.announcement.reads.iter().chain(availability).map(|read| ("", None, read)))
    }

    /// They include the availability topics, and can have wildcards.
    pub(super) fn state_topics(&self) -> impl Iterator<Item = &str> {
        self.reads().map(|(_, _, read)| read.topic.as_str())
    }

    pub(super) fn wildcard_topics(&self) -> BTreeSet<&str> {
        self.state_topics().filter(|topic| has_wildcard(topic)).collect()
    }

    /// What the decoder needs in order to read a message on this topic, for the values that `is_read` selects.
    pub(super) fn bindings<'a>(
        &'a self,
        topic: &str,
        mut is_read: impl FnMut(&'a str, Rank) -> bool,
    ) -> impl Iterator<Item = Binding> {
        let reads = self.reads().filter(move |(_, _, read)| filters_overlap(&read.topic, topic));
        reads.filter(move |(name, rank, _)| is_read(name, *rank)).filter_map(|(name, _, read)| {
            Some(Binding { device: self.external_id.clone()?, name: name.to_owned(), data: read.data.clone() })
        })
    }

    pub(super) fn has_commands(&self) -> bool {
        self.command_topics().next().is_some()
    }

    /// Whether an active entry is read, but cannot be set.
    pub(super) fn is_suspended(&self) -> bool {
        self.grant == CommandGrant::Withheld
    }

    /// Each command that may be sent, with the name of its value.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&str, &AnnouncedCommand)> {
        let entities = self.entities().filter(|_| !self.is_suspended());
        entities.filter_map(|(name, entity)| Some((name, entity.command.as_ref()?)))
    }

    /// The entry's device, as the encoder needs it for one of the entry's commands.
    pub(crate) fn served_device(&self, command: &AnnouncedCommand) -> ServedDevice {
        ServedDevice {
            external_id: self.external_id.clone().unwrap_or_default(),
            external_id_type: SERIAL_TYPE.to_owned(),
            context: Some(command.data.clone()),
            ..ServedDevice::default()
        }
    }

    /// The topics that the gateway may send commands to.
    pub(super) fn granted_topics(&self) -> impl Iterator<Item = &str> {
        let timer_topics = self.timer_topics().filter(|_| self.allows_timers);
        self.command_topics().chain(timer_topics).filter(|_| !self.is_suspended())
    }

    /// The announced command topics, without those of timers.
    pub(super) fn command_topics(&self) -> impl Iterator<Item = &str> {
        announced_commands(&self.announcement).map(|command| command.topic.as_str())
    }

    pub(super) fn timer_topics(&self) -> impl Iterator<Item = &str> {
        announced_commands(&self.announcement).flat_map(|command| &command.timer_topics).map(String::as_str)
    }

    pub(super) fn request_topics(&self) -> impl Iterator<Item = &str> {
        self.announcement.requests.iter().map(|request| request.topic.as_str())
    }

    pub(super) fn to_row(&self) -> String {
        serde_json::to_string(self).expect("invariant: the entry has only string keys")
    }

    /// An estimate, without the catalog's indexes.
    pub(super) fn memory_bytes(&self) -> usize {
        let Announcement { key, entities, availability, requests, unusable, .. } = &self.announcement;
        let count_choices = |command: &AnnouncedCommand| match &command.settable.kind {
            SettableKind::Choice { choices } => choices.len(),
            _ => 0,
        };
        let choices: usize = announced_commands(&self.announcement).map(count_choices).sum();
        let pairs = self.reads().count() + requests.len() + unusable.len();
        let texts =
            2 * pairs + choices + self.names.len() + self.timer_topics().count() + self.approved_wildcards.len();
        let structures =
            size_of::<Self>() + size_of_val(entities.as_slice()) + size_of_val(availability.as_slice()) + NODE_BYTES;
        // The catalog has a copy of the key.
        self.to_row().len() + key.len() + structures + TEXT_BYTES * texts
    }
}

pub(super) fn has_wildcard(topic: &str) -> bool {
    topic.contains(['+', '#'])
}

fn announced_commands(announcement: &Announcement) -> impl Iterator<Item = &AnnouncedCommand> {
    announcement.entities.iter().filter_map(|entity| entity.command.as_ref())
}

/// The topics of all commands, timers and state requests.
pub(super) fn outgoing_topics(announcement: &Announcement) -> impl Iterator<Item = &str> {
    let of_commands = announced_commands(announcement).flat_map(AnnouncedCommand::topics);
    of_commands.chain(announcement.requests.iter().map(|request| &request.topic)).map(String::as_str)
}
