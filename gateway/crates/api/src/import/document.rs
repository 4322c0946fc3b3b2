//! The request and the response of an import. The command line uses the same types.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_broker::TopicPermissions;

/// Maximum number of users, bridges and retained messages in one request.
pub const MAX_ITEMS: usize = 1_000;

/// The items to add.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Import")]
pub(super) struct ImportRequest {
    pub(super) retained: Vec<ImportedMessage>,
    pub(super) users: Vec<ImportedUser>,
    pub(super) bridges: Vec<ImportedBridge>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline, deny_unknown_fields)]
pub(super) struct ImportResponse {
    pub(super) retained: Vec<ItemResult>,
    pub(super) users: Vec<ItemResult>,
    pub(super) bridges: Vec<ItemResult>,
}

/// A user that can only use MQTT.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(inline)]
pub struct ImportedUser {
    /// The user name, without the tenant.
    pub name: String,
    /// As in Mosquitto's password file. The guests `(anonymous)` and `(unknown)` have none.
    pub password_hash: Option<String>,
    /// The topics that the user may use.
    pub permissions: TopicPermissions,
}

/// A bridge to another broker.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct ImportedBridge {
    /// The name of the bridge.
    pub name: String,
    /// The body of `PUT /tidegate/v1/bridges/{name}`.
    pub definition: Value,
}

/// A retained message.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(inline)]
pub struct ImportedMessage {
    /// The topic.
    pub topic: String,
    /// The payload, in Base64.
    pub payload_base64: String,
    /// 0, 1 or 2.
    pub qos: u8,
    /// The time that remains.
    #[schemars(range(max = u32::MAX))]
    pub expiry_seconds: Option<u32>,
    /// The MQTT 5 properties as in a PUBLISH packet, starting with their length.
    pub properties_base64: Option<String>,
}

/// What became of one item. A response has one for each item of the request, in the same order.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ImportResult", deny_unknown_fields)]
pub struct ItemResult {
    /// Whether the item was added.
    pub outcome: ImportOutcome,
    /// The reason, or what else the import did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Whether an item was added.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub enum ImportOutcome {
    /// It is new.
    Created,
    /// It was imported earlier, or the topic already has a retained message.
    Unchanged,
    /// Something else has the name.
    Conflict,
    /// It is invalid, or exceeds a limit.
    Refused,
}

impl ImportOutcome {
    /// A result with this outcome and a note.
    pub fn with_note(self, note: impl Into<String>) -> ItemResult {
        ItemResult { outcome: self, note: Some(note.into()) }
    }
}

impl From<ImportOutcome> for ItemResult {
    fn from(outcome: ImportOutcome) -> Self {
        Self { outcome, note: None }
    }
}
