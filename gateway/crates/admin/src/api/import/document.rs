//! The request and the response of an import. The command line uses the same types.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_broker::TopicPermissions;

/// Maximum number of users, bridges and retained messages in one request.
pub const MAX_ITEMS: usize = 1_000;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ImportRequest {
    pub(super) retained: Vec<ImportedMessage>,
    pub(super) users: Vec<ImportedUser>,
    pub(super) bridges: Vec<ImportedBridge>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ImportedUser {
    pub name: String,
    /// Guests have none.
    pub password_hash: Option<String>,
    pub permissions: TopicPermissions,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportedBridge {
    pub name: String,
    pub definition: Value,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ImportedMessage {
    pub topic: String,
    pub payload_base64: String,
    pub qos: u8,
    /// The time that remains.
    pub expiry_seconds: Option<u32>,
    /// The MQTT 5 properties as in a PUBLISH packet, starting with their length.
    pub properties_base64: Option<String>,
}

/// What became of one item. A response has one for each item of the request, in the same order.
#[derive(Serialize, Deserialize)]
pub struct ItemResult {
    pub outcome: ImportOutcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ImportOutcome {
    Created,
    /// It was imported earlier, or the topic already has a retained message.
    Unchanged,
    /// Something else has the name.
    Conflict,
    Refused,
}

impl ImportOutcome {
    pub fn with_note(self, note: impl Into<String>) -> ItemResult {
        ItemResult { outcome: self, note: Some(note.into()) }
    }
}

impl From<ImportOutcome> for ItemResult {
    fn from(outcome: ImportOutcome) -> Self {
        Self { outcome, note: None }
    }
}
