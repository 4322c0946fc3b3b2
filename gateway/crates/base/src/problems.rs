//! What identifies a problem: a subject and a condition. It has no counts, times or error texts, so it stays the same while
//! the problem lasts. The status, alarms and the link to a central gateway render it, and nothing parses their text.
//!
//! The words for both are released, because they appear in the status, and in the types and fields of alarms.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares an enum whose variants each have a word. An optional last variant holds something that has a `name`.
macro_rules! words {
    (
        $(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $word:literal,)* }
        $(#[$open_doc:meta] $open:ident($declared:ty))?
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$doc])* #[serde(rename = $word)] $variant,)*
            $(#[$open_doc] #[serde(skip)] $open(&'static $declared),)?
        }

        impl $name {
            /// The variants that have a word of their own, in their order.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The word that users and programs see.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                    $(Self::$open(declared) => declared.name,)?
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

words! {
    /// What is wrong with a subject.
    Condition {
        /// It does not keep up.
        Behind = "behind",
        /// The clock is not set, or may be behind.
        Clock = "clock",
        /// Several gateways use the same key.
        Conflict = "conflict",
        /// Sealed history cannot be read.
        Damaged = "damaged",
        /// The store is in the degraded mode.
        Degraded = "degraded",
        /// It has dropped messages.
        Dropped = "dropped",
        /// A bridge is dropping messages.
        Dropping = "dropping",
        /// History is deleted before the end of its retention time, to free space.
        Evicting = "evicting",
        /// It or its messages will expire soon.
        Expiring = "expiring",
        /// It does not work, and is being retried.
        Failing = "failing",
        /// It uses a fallback address.
        Fallback = "fallback",
        /// It works only in part.
        Faulty = "faulty",
        /// It is close to a limit.
        Filling = "filling",
        /// It has reached a limit.
        Full = "full",
        /// It holds data back.
        Held = "held",
        /// An item has left the site file, but still exists.
        Leftover = "leftover",
        /// Connections were closed at a limit.
        Limited = "limited",
        /// Stored data or messages are lost, and nobody has acknowledged that.
        Lost = "lost",
        /// Something that the set-up names does not exist, or has never arrived.
        Missing = "missing",
        /// Its connection is down.
        Offline = "offline",
        /// It gives more access than was probably meant.
        Open = "open",
        /// It overwrites the values of another input.
        Overlap = "overlap",
        /// A full queue has skipped its messages.
        Parked = "parked",
        /// A user has paused it.
        Paused = "paused",
        /// A plugin has failed too often.
        Quarantined = "quarantined",
        /// It has refused data or logins.
        Refused = "refused",
        /// A client refuses a message.
        Refusing = "refusing",
        /// It has dead letters.
        Rejected = "rejected",
        /// Settings are missing after a restore.
        Restored = "restored",
        /// The disk has too little free space.
        Scarce = "scarce",
        /// It does not respond.
        Silent = "silent",
        /// The site file could not be applied.
        Unapplied = "unapplied",
        /// The gateway does not accept requests.
        Unready = "unready",
    }
}

words! {
    /// A part of the gateway, which has a section in the status.
    Component {
        /// The daily backups.
        Backup = "backup",
        /// Bridges to other brokers.
        Bridges = "bridges",
        /// The limits on connections.
        Connections = "connections",
        /// The consumers of queues.
        Consumers = "consumers",
        /// The database and its disk.
        Disk = "disk",
        /// Outputs and other receivers that the gateway calls.
        Endpoints = "endpoints",
        /// The process, its clock and its site file.
        Gateway = "gateway",
        /// All inputs.
        Inputs = "inputs",
        /// Refused logins.
        Logins = "logins",
        /// The lost messages that nobody has acknowledged.
        Losses = "losses",
        /// The MQTT broker.
        Mqtt = "mqtt",
        /// All plugins.
        Plugins = "plugins",
        /// Refused publications.
        Publications = "publications",
        /// The queues of outputs.
        Queues = "queues",
        /// Replays of history.
        Replays = "replays",
        /// All rules.
        Rules = "rules",
        /// The sites of a central gateway.
        Sites = "sites",
        /// The certificate of the gateway.
        Tls = "tls",
        /// The queues of subscriptions.
        Topics = "topics",
        /// The current values of devices.
        Values = "values",
    }
    /// A part that a feature declares.
    Feature(FeatureComponent)
}

/// The words for a part of the gateway that a feature adds.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureComponent {
    /// The word in the status, and in the types of alarms.
    pub name: &'static str,
    /// Begins a sentence about a problem, as `The MQTT broker` does.
    pub noun_phrase: &'static str,
    /// The whole sentence, for the conditions that need their own.
    pub sentences: &'static [(Condition, &'static str)],
    /// What to do about a problem, in general terms.
    pub remedy: &'static str,
}

words! {
    /// A kind of item that has a name.
    ItemKind {
        /// A bridge.
        Bridge = "bridge",
        /// A consumer. Its name includes that of its queue.
        Consumer = "consumer",
        /// The address of a device, which may not exist.
        Device = "device",
        /// An input.
        Input = "input",
        /// An output, with its own queue.
        Output = "output",
        /// A version of a plugin.
        Plugin = "plugin",
        /// The queue of a subscription.
        Queue = "queue",
        /// A replay, which is named after its receiver.
        Replay = "replay to the",
        /// A rule.
        Rule = "rule",
        /// A site of a central gateway.
        Site = "site",
        /// An NGSI-LD subscription.
        Subscription = "subscription",
    }
}

/// What has a problem. Its `Display` is the end of its alarm's type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// A part of the gateway as a whole.
    Component(Component),
    /// An item with its name.
    Item(ItemKind, String),
    /// The publications that a full queue has missed. That queue has an alarm of its own.
    MissedPublications,
}

const MISSED_PUBLICATIONS: &str = "publications topic_full";

impl Subject {
    /// An item of this kind and name.
    pub fn item(kind: ItemKind, name: impl fmt::Display) -> Self {
        Self::Item(kind, name.to_string())
    }

    /// The reverse of `Display`, for the type of a stored alarm. `declared` are the components of features.
    #[must_use]
    pub fn from_key(key: &str, declared: &[&'static FeatureComponent]) -> Option<Self> {
        if key == MISSED_PUBLICATIONS {
            return Some(Self::MissedPublications);
        }
        let to_item = |kind: &ItemKind| Some(Self::item(*kind, key.strip_prefix(kind.as_str())?.strip_prefix(' ')?));
        let mut components = Component::ALL.iter().copied().chain(declared.iter().copied().map(Component::Feature));
        let component = components.find(|component| component.as_str() == key);
        component.map(Self::Component).or_else(|| ItemKind::ALL.iter().find_map(to_item))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Component(component) => component.fmt(f),
            Self::Item(kind, name) => write!(f, "{kind} {name}"),
            Self::MissedPublications => f.write_str(MISSED_PUBLICATIONS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subject_is_found_again_by_its_key() {
        static PUMPS: FeatureComponent =
            FeatureComponent { name: "pumps", noun_phrase: "", sentences: &[], remedy: "" };
        let components = Component::ALL.iter().copied().chain([Component::Feature(&PUMPS)]).map(Subject::Component);
        let items = ItemKind::ALL.iter().map(|kind| Subject::item(*kind, "rule a of b"));
        for subject in components.chain(items).chain([Subject::MissedPublications]) {
            assert_eq!(Subject::from_key(&subject.to_string(), &[&PUMPS]), Some(subject));
        }
        assert_eq!(Subject::item(ItemKind::Output, "influx").to_string(), "output influx");
        assert_eq!(Subject::from_key("outputs", &[]), None);
    }
}
