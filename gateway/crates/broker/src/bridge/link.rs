//! What the two directions of a connected bridge share.

use parking_lot::Mutex;
use tidegate_client::failure::{PushFailure, PushFailureKind};
use tidegate_client::mqtt::MqttClient;
use tidegate_server::mqtt::codec::Reason;

use super::local_session::LocalSession;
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
}

/// Describes an error of the gateway's own broker.
pub(super) fn local_failure(reason: Reason) -> PushFailure {
    PushFailure::new(PushFailureKind::Unavailable, reason.text)
}
