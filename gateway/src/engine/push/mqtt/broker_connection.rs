//! The interface to a broker connection that both MQTT versions implement.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::broker_uri::BrokerLogin;
use crate::base::connection_errors::Misconfiguration;
use crate::engine::push::connector::PushConnector;
use crate::engine::push::endpoint::PushEndpoint;
use crate::engine::push::transport::{PushFailure, PushFailureKind};

/// Idle time after which the client pings the broker.
pub(crate) const KEEP_ALIVE_SECONDS: u16 = 30;
/// Limit on unacknowledged messages per connection, across all consumers.
pub(super) const MAX_IN_FLIGHT: u16 = 1000;
/// Limit on messages per socket write.
pub(super) const MAX_WRITE_BATCH: usize = 256;

/// The parameters for connecting to a broker.
pub(super) struct BrokerConnectOptions {
    /// The broker and the credentials.
    pub login: Arc<BrokerLogin>,
    /// The broker closes any older connection with the same id.
    pub client_id: String,
    /// Opens the socket.
    pub connector: PushConnector,
    /// How long to wait for the broker's response.
    pub timeout: Duration,
}

/// An open connection.
pub(super) struct BrokerConnection {
    /// The sending half.
    pub client: Box<dyn BrokerClient>,
    /// Performs the connection's I/O while it is polled. Resolves to the reason why the connection ended.
    pub driver: BoxFuture<'static, PushFailure>,
    pub limits: BrokerLimits,
}

/// The limits that a broker imposes.
#[derive(Clone, Copy, Debug)]
pub(super) struct BrokerLimits {
    pub max_packet_bytes: usize,
    pub max_qos: u8,
}

/// The sending half of a connection.
pub(super) trait BrokerClient: Send + Sync {
    /// Publishes a message after all earlier ones. Resolves to `None` if the connection ends before the
    /// acknowledgement.
    fn publish(&self, topic: &str, qos: u8, payload: Bytes) -> BoxFuture<'static, Option<Result<(), PushFailure>>>;

    /// Disconnects once all publications are acknowledged.
    fn disconnect(&self);
}

/// Describes a connection that broke or could not be opened.
pub(crate) fn connection_failure(
    connector: &PushConnector,
    error: &(dyn Error + 'static),
    endpoint: &PushEndpoint,
) -> PushFailure {
    let mut failure = connector.to_failure(error, endpoint);
    if Misconfiguration::detect(error) == Some(Misconfiguration::NoTls) {
        failure.reason = "the port does not speak TLS; is it a plain MQTT port?".into();
    }
    failure
}

/// Describes a refusal by the broker, with its reason code.
pub(crate) fn refusal_failure(subject: &str, reason: &impl std::fmt::Debug, is_permanent: bool) -> PushFailure {
    let kind = if is_permanent { PushFailureKind::Refused } else { PushFailureKind::Unavailable };
    PushFailure::new(kind, format!("the broker refused the {subject}: {reason:?}"))
}
