//! What a bridge reports about itself.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_server::http::open_enum::OpenEnum;

use super::definition::BridgeDefinition;
use crate::permissions::reserved_topics::MAX_QUOTED_TOPIC_CHARS;

const LOST_SESSION: &str =
    "the other broker has lost the bridge's session, so incoming messages may be missing; turn on its persistence";

/// The state of a bridge's connection.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum BridgeState {
    /// The first attempt to connect has not ended.
    #[default]
    Connecting,
    /// The bridge is connected.
    Connected,
    /// The connection failed, and the bridge tries again.
    Failing,
    /// The bridge has `enabled` set to `false`.
    Disabled,
}

/// A bridge's connection, queue and counters. The counters start with the gateway.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BridgeStatus {
    /// The state of the connection.
    pub state: OpenEnum<BridgeState>,
    /// Why the bridge is not connected, or does only part of its work.
    pub error: Option<String>,
    /// The address to which the bridge is connected.
    pub active_uri: Option<String>,
    /// Why the bridge uses a fallback address instead of `uri`. Never set with `roundRobin`.
    pub primary_error: Option<String>,
    /// The protocol with which the bridge logs in.
    pub(crate) protocol: Option<String>,
    /// The client id at the other broker.
    pub(crate) client_id: String,
    /// Whether the other broker has answered all subscriptions on this connection.
    pub(crate) subscribed: bool,
    /// Outgoing messages that wait or are in flight.
    pub queued: usize,
    /// The size of the outgoing messages that are not sent yet.
    pub queued_bytes: usize,
    /// Messages sent to the other broker.
    pub sent: u64,
    /// Messages received from the other broker.
    pub received: u64,
    /// Messages that were dropped or refused.
    pub dropped: u64,
    /// The topic and reason of the last refused message, or that the other broker has lost the session.
    pub last_drop: Option<String>,
}

impl BridgeStatus {
    pub(super) fn set_state(&mut self, state: BridgeState, error: Option<String>) {
        self.state = state.into();
        self.error = error;
        self.subscribed = false;
        self.active_uri = None;
        self.primary_error = None;
    }

    /// The number of lost messages is unknown.
    pub(super) fn record_lost_session(&mut self) {
        tracing::warn!(client = self.client_id, "{LOST_SESSION}");
        self.last_drop = Some(LOST_SESSION.to_owned());
    }

    /// The notification is the bridge's own message, so nothing counts as dropped.
    pub(super) fn record_refused_notification(&mut self, topic: &str, reason: &str) {
        let topic = shorten(topic, MAX_QUOTED_TOPIC_CHARS);
        tracing::warn!(client = self.client_id, %topic, reason, "the other broker has refused a bridge's notification");
        self.last_drop = Some(format!("{topic:?}: {reason}"));
    }

    pub(super) fn record_drop(&mut self, topic: &str, reason: &str) {
        let topic = shorten(topic, MAX_QUOTED_TOPIC_CHARS);
        if self.dropped == 0 {
            tracing::warn!(client = self.client_id, %topic, reason, "a bridge has started to drop messages");
        }
        self.dropped += 1;
        self.last_drop = Some(format!("{topic:?}: {reason}"));
    }
}

/// A snapshot of one bridge, for the API and the status checks.
pub struct BridgeSummary {
    /// The owner of the bridge.
    pub tenant: Tenant,
    /// Its settings, including secrets.
    pub definition: Arc<BridgeDefinition>,
    /// What it reported when the snapshot was taken.
    pub status: BridgeStatus,
}
