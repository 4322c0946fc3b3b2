//! What the two directions of a connected bridge share.

use parking_lot::Mutex;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::mqtt::MqttClient;
use tidegate_engine::losses::LossReason;
use tidegate_server::mqtt::codec::Reason;

use super::echoes::EchoFilter;
use super::local_session::LocalSession;
use super::notification::Notification;
use super::routes::Routes;
use super::status::BridgeStatus;
use crate::client::BrokerSession;

/// The connections to the two brokers.
pub(super) struct BridgeLink<'a> {
    pub(super) client: MqttClient,
    pub(super) session: BrokerSession,
    pub(super) local: &'a LocalSession,
    pub(super) routes: &'a Routes,
    pub(super) status: &'a Mutex<BridgeStatus>,
    pub(super) echoes: &'a mut EchoFilter,
    pub(super) notification: Option<&'a Notification>,
    pub(super) has_notification_in_flight: bool,
}

impl BridgeLink<'_> {
    /// How many of the session's messages may be in flight, besides the bridge's own ones.
    pub(super) fn max_in_flight(&self) -> usize {
        if self.echoes.is_subscribing() {
            return 0;
        }
        let own = usize::from(self.has_notification_in_flight) + usize::from(self.echoes.has_probe_in_flight());
        self.client.encoder.limits.max_in_flight.saturating_sub(own)
    }

    /// Counts a message that the bridge gives up.
    pub(super) fn record_drop(&self, reason: LossReason, topic: &str, details: &str) {
        self.status.lock().record_drop(topic, details);
        self.local.record_loss(reason);
    }

    /// Tells the other broker whether the bridge is connected, if it has a notification topic there.
    pub(super) fn notify(&mut self, is_connected: bool) -> Result<(), ClientFailure> {
        if let Some(notification) = self.notification {
            self.has_notification_in_flight = notification.send(is_connected, &mut self.client)?;
        }
        Ok(())
    }
}

/// Describes an error of the gateway's own broker.
pub(super) fn local_failure(reason: Reason) -> ClientFailure {
    ClientFailure::new(ClientFailureKind::Unavailable, reason.text)
}
