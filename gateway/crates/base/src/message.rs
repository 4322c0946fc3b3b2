//! The basic types of the message path: a message, its tenant and its source.
//!
//! All of them are plain values. A body is JSON text on one line, and is parsed only where necessary.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The tenant that owns an object, a subscription, a topic or a user.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tenant(Arc<str>);

/// The object that generated a message or is its subject. Shared consumers partition messages by this key.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SourceId(Arc<str>);

/// The name of the API that a message's object belongs to, such as `events`. Each protocol family defines its own.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct ApiName {
    name: Cow<'static, str>,
    longest_type: usize,
}

/// What happened to the object; the third header line of a notification.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Action {
    /// The object was created.
    Create,
    /// The object was updated.
    Update,
    /// The object was deleted.
    Delete,
}

/// A change to one object of one tenant, before subscriptions are applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The tenant that owns the object.
    pub tenant: Tenant,
    /// The API that the object belongs to.
    pub api: ApiName,
    /// What happened to the object.
    pub action: Action,
    /// The object that generated the message or is its subject.
    pub source: SourceId,
    /// The `type` of the original object; filters match against this.
    pub kind: Option<Box<str>>,
    /// The object's RFC 3339 time as the producer wrote it; empty if it has none.
    pub time: Box<str>,
    /// JSON text on one line.
    pub body: Bytes,
    /// Set if history keeps the object, so that it can give this message back.
    pub record: Option<RecordRef>,
}

/// A measurement, an event or a change of a state in history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRef {
    /// Its object id, or [`RecordRef::TIMER_ID`].
    pub id: u64,
    /// The time under which history has it, in ms since the epoch.
    #[serde(rename = "time")]
    pub time_ms: i64,
}

impl RecordRef {
    /// Stands for a timer of a processor, which a replay of history fires again at the same time.
    pub const TIMER_ID: u64 = 0;
}

impl Message {
    /// A new measurement of device 1001, which suits most tests.
    pub fn example(body: Bytes) -> Self {
        Self {
            tenant: "edge".into(),
            api: ApiName::new("measurements", "measurements".len()),
            action: Action::Create,
            source: "1001".into(),
            kind: None,
            time: "".into(),
            body,
            record: None,
        }
    }
}

impl ApiName {
    /// Creates the name of an API. Its frames carry a type name of at most `max_type_bytes`, which may be longer than
    /// `name`.
    #[must_use]
    pub const fn new(name: &'static str, max_type_bytes: usize) -> Self {
        Self { name: Cow::Borrowed(name), longest_type: max_type_bytes }
    }

    /// The name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.name
    }

    /// Raises the maximum type length to cover `kind`. Needed for a name that was read from disk, because the maximum
    /// is not stored.
    #[must_use]
    pub fn with_type(self, kind: &str) -> Self {
        Self { longest_type: self.longest_type.max(kind.len()), ..self }
    }

    /// The length of the longest type name in a frame of this API.
    pub(super) fn max_type_bytes(&self) -> usize {
        self.longest_type
    }
}

impl PartialEq for ApiName {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for ApiName {}

impl From<String> for ApiName {
    fn from(name: String) -> Self {
        Self { longest_type: name.len(), name: name.into() }
    }
}

impl From<ApiName> for String {
    fn from(api: ApiName) -> Self {
        api.name.into_owned()
    }
}

impl Action {
    /// Every action.
    pub const ALL: [Self; 3] = [Self::Create, Self::Update, Self::Delete];

    /// The name on the wire.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
        }
    }
}

macro_rules! text_id {
    ($name:ident) => {
        impl $name {
            /// The id as a string.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.into())
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}
text_id!(Tenant);
text_id!(SourceId);
