//! What is stored with a held message in `msg.held`, and the part of it that stays in memory.

use serde::{Deserialize, Serialize};
use tidegate_base::message::{ApiName, RecordRef};
use tidegate_store::{Statement, Value};

const ALARMS_API: &str = "alarms";

/// Stored with a held message. Together with the body, it is all that is needed to evaluate the message again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeldMetadata {
    /// The subscription that matched the message.
    pub(crate) subscription: u64,
    /// How many of the subscription's filters the message has already passed.
    pub(crate) step: u8,
    /// How many processors the message has come out of. It is 0 for an original message.
    #[serde(default)]
    pub(crate) processors: u8,
    /// The API of the message.
    pub(crate) api: ApiName,
    /// The type of the message.
    #[serde(rename = "type")]
    pub(crate) kind: Option<Box<str>>,
    /// The time of the message.
    pub(crate) time: Box<str>,
    /// What history has of the original message. A refill leaves that record out while the message is held.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) record: Option<RecordRef>,
    /// The backlog time of the message's arrival. Version 0.5.0 did not store it.
    pub(crate) arrived_ms: Option<i64>,
    /// The results of transforms that must not be called for the message again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) results: Vec<HeldResult>,
    /// Why a plugin last failed on the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Present if later messages do not wait for this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_aside: Option<SetAside>,
}

/// What a transform has returned for a message that was then held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeldResult {
    /// See [`tidegate_plugin::PluginInstance::fingerprint`].
    pub(crate) plugin: u32,
    /// The digest of the body that it was called for.
    pub(crate) input: String,
    /// The new body in Base64, or `None` if it is unchanged.
    pub(crate) body: Option<String>,
    pub(crate) content_type: Option<String>,
}

/// How a message was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SetAside {
    /// The subscription's plugins at that time; see [`crate::routing_table::SubscriptionRoute::plugins_fingerprint`].
    pub(crate) plugins: u32,
    /// The index of the failed plugin among the filters and transforms.
    pub(crate) position: u8,
    /// Whether a later message of the source has got further. The result of a retry is then late.
    pub is_overtaken: bool,
}

/// What a topic knows about a held message without reading it.
#[derive(Clone, Copy, Debug)]
pub(super) struct HoldState {
    pub(super) subscription: u64,
    pub(super) is_alarm: bool,
    /// Whether history can give the message back.
    pub(super) is_refillable: bool,
    pub(super) status: HeldStatus,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum HeldStatus {
    /// The next release of its queue evaluates the message.
    Queued {
        is_late: bool,
    },
    SetAside(SetAside),
}

impl HoldState {
    pub(super) fn new(subscription: u64, api: &str, set_aside: Option<SetAside>) -> Self {
        let status = set_aside.map_or(HeldStatus::Queued { is_late: false }, HeldStatus::SetAside);
        Self { subscription, is_alarm: api == ALARMS_API, is_refillable: false, status }
    }
}

impl HeldMetadata {
    /// Whether no plugin is known to have failed on the message. Version 0.5.0 held messages only after a failure, and
    /// stored no error.
    pub(crate) fn only_waits(&self) -> bool {
        self.error.is_none() && self.arrived_ms.is_some()
    }

    pub(super) fn state(&self) -> HoldState {
        let is_refillable = self.processors == 0 && self.record.is_some_and(|record| record.id != RecordRef::TIMER_ID);
        HoldState { is_refillable, ..HoldState::new(self.subscription, self.api.as_str(), self.set_aside) }
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("invariant: strings always serialize")
    }

    /// Replaces the metadata of the held message `id`.
    pub(crate) fn update_statement(&self, id: u64) -> Statement {
        let values = vec![Value::Text(self.to_json()), Value::Int(id.cast_signed())];
        Statement { sql: "UPDATE msg SET held = ? WHERE id = ? AND held IS NOT NULL", values }
    }

    /// Sets [`SetAside::is_overtaken`] for these messages.
    pub(crate) fn overtaken_statement(ids: &[u64]) -> Statement {
        Statement {
            sql: "UPDATE msg SET held = json_replace(held, '$.setAside.isOvertaken', json('true'))
                  WHERE id IN (SELECT value FROM json_each(?)) AND json_valid(held)",
            values: vec![Value::Text(serde_json::json!(ids).to_string())],
        }
    }
}
