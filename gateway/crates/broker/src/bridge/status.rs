//! What a bridge reports about itself.

use std::sync::Arc;
use std::time::Instant;

use serde::Serialize;
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;

use super::definition::BridgeDefinition;
use crate::permissions::reserved_topics::MAX_QUOTED_TOPIC_CHARS;

/// The condition of the link to the other broker.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum BridgeState {
    /// The first attempt has not ended yet.
    #[default]
    Connecting,
    /// The other broker has accepted the login.
    Connected,
    /// The last attempt or connection ended with an error, and the bridge will retry.
    Failing,
    /// The definition has `enabled = false`.
    Disabled,
}

/// The counters start with the gateway.
#[derive(Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BridgeStatus {
    /// The condition of the link.
    pub state: BridgeState,
    /// Why the bridge is not connected, or does only part of its work.
    pub error: Option<String>,
    pub(crate) protocol: Option<&'static str>,
    pub(crate) client_id: String,
    /// Whether the other broker has answered all subscriptions on this connection.
    pub(crate) subscribed: bool,
    /// Outgoing messages that wait or are in flight.
    pub queued: usize,
    /// The size of those messages.
    pub queued_bytes: usize,
    /// Messages forwarded to the other broker.
    pub sent: u64,
    /// Messages that came from the other broker.
    pub received: u64,
    /// Messages that were discarded instead of forwarded.
    pub dropped: u64,
    /// Why messages were last lost.
    pub last_drop: Option<String>,
    /// When that happened.
    #[serde(skip)]
    pub last_drop_at: Option<Instant>,
}

impl BridgeStatus {
    pub(super) fn set_state(&mut self, state: BridgeState, error: Option<String>) {
        self.state = state;
        self.error = error;
        self.subscribed = false;
    }

    /// The number of lost messages is unknown.
    pub(super) fn record_lost_session(&mut self) {
        let text = "the other broker has lost the bridge's session, so incoming messages may be missing; turn on its \
                    persistence";
        tracing::warn!(client = self.client_id, "{text}");
        self.last_drop = Some(text.to_owned());
        self.last_drop_at = Some(Instant::now());
    }

    pub(super) fn record_drop(&mut self, topic: &str, reason: &str) {
        let topic = shorten(topic, MAX_QUOTED_TOPIC_CHARS);
        if self.dropped == 0 {
            tracing::warn!(client = self.client_id, %topic, reason, "a bridge has started to drop messages");
        }
        self.dropped += 1;
        self.last_drop = Some(format!("{topic:?}: {reason}"));
        self.last_drop_at = Some(Instant::now());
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
