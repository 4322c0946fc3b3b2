//! The interface to a broker connection that both MQTT versions implement.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::address::Login;
use crate::line::push::connector::Connector;
use crate::line::push::endpoint::Endpoint;
use crate::line::push::lane::{Failure, FailureKind};

/// Idle time after which the client pings the broker.
pub(super) const KEEP_ALIVE: u16 = 30;
/// Limit on unacknowledged messages per connection, across all consumers.
pub(super) const IN_FLIGHT: u16 = 1000;
/// Limit on messages per socket write.
pub(super) const BATCH: usize = 256;

/// The parameters for connecting to a broker.
pub(super) struct Opening {
    /// The broker and the credentials.
    pub login: Arc<Login>,
    /// The broker closes any older connection with the same id.
    pub client_id: String,
    /// Opens the socket.
    pub connector: Connector,
    /// How long to wait for the broker's response.
    pub timeout: Duration,
}

/// An open connection.
pub(super) struct Link {
    /// The sending half.
    pub client: Box<dyn Client>,
    /// Performs the connection's I/O while it is polled. Resolves to the reason why the connection ended.
    pub driver: BoxFuture<'static, Failure>,
    pub limits: Limits,
}

/// The limits that a broker imposes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub packet: usize,
    pub qos: u8,
}

/// The sending half of a connection.
pub(super) trait Client: Send + Sync {
    /// Publishes a message after all earlier ones. Resolves to `None` if the connection ends before the
    /// acknowledgement.
    fn publish(&self, topic: &str, qos: u8, payload: Bytes) -> BoxFuture<'static, Option<Result<(), Failure>>>;

    /// Disconnects once all publications are acknowledged.
    fn disconnect(&self);
}

/// Describes a connection that broke or could not be opened.
pub(super) fn broken(connector: &Connector, error: &(dyn Error + 'static), endpoint: &Endpoint) -> Failure {
    let mut failure = connector.broken(error, endpoint);
    let cause = failure.reason.rsplit("IO: ").next().unwrap_or_default();
    failure.reason = cause.replace("plain HTTP", "plain MQTT");
    failure
}

/// Describes a refusal by the broker, with its reason code.
pub(super) fn refused(what: &str, reason: &impl std::fmt::Debug, is_lasting: bool) -> Failure {
    let kind = if is_lasting { FailureKind::Refused } else { FailureKind::Unavailable };
    Failure::new(kind, format!("the broker refused the {what}: {reason:?}"))
}
