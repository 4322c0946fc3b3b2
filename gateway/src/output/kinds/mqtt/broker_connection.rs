//! The interface to a broker connection that both MQTT versions implement.
//!
//! Both use the maintained fork of rumqttc, because the original does not report when a message was delivered, and
//! hangs after some refusals. The gateway supplies the sockets, so the allowed networks are enforced and one TLS
//! library suffices.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::broker_uri::BrokerLogin;
use super::refusal_advice::RefusalAdvice;
use crate::base::connection_errors::{Misconfiguration, find_cause};
use crate::output::connector::PushConnector;
use crate::output::endpoint::PushEndpoint;
use crate::output::transport::{PushFailure, PushFailureKind};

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
    /// The login's own password, or a new SAS token.
    pub password: Option<String>,
    /// Opens the socket.
    pub connector: PushConnector,
    /// How long to wait for the broker's response.
    pub timeout: Duration,
}

impl BrokerLogin {
    pub(super) fn keep_alive_seconds(&self) -> u16 {
        self.options.keep_alive_seconds.unwrap_or(KEEP_ALIVE_SECONDS)
    }

    /// What to check if the broker rejects the credentials.
    pub(super) fn credentials_advice(&self) -> RefusalAdvice {
        if self.options.sas.is_some() { RefusalAdvice::SasKey } else { RefusalAdvice::Credentials }
    }
}

/// The content and the flags of a PUBLISH packet.
pub(super) struct BrokerMessage {
    pub topic: Arc<str>,
    /// Whether the topic was made from the message, so that other messages may have an acceptable one.
    pub is_topic_variable: bool,
    pub qos: u8,
    pub retain: bool,
    pub payload: Bytes,
    /// MQTT 5 only.
    pub content_type: Option<String>,
    /// MQTT 5 only.
    pub user_properties: Vec<(String, String)>,
}

impl BrokerMessage {
    /// The size of topic, payload and properties in a packet.
    pub(super) fn content_bytes(&self) -> usize {
        // A property has a one-byte identifier, and each of its strings a two-byte length.
        let content_type = self.content_type.as_ref().map_or(0, |text| 3 + text.len());
        let properties: usize = self.user_properties.iter().map(|(name, value)| 5 + name.len() + value.len()).sum();
        self.topic.len() + self.payload.len() + content_type + properties
    }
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
    fn publish(&self, message: BrokerMessage) -> BoxFuture<'static, Option<Result<(), PushFailure>>>;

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
    } else if let Some(ErrorKind::UnexpectedEof) = io_error_kind(error) {
        // rustls describes this as a missing close_notify, which says little to an operator.
        failure.reason = "the broker closed the connection".into();
    }
    failure
}

/// Whether an I/O error means that the broker closed the connection.
pub(super) fn is_closed_by_peer(error: &(dyn Error + 'static)) -> bool {
    matches!(io_error_kind(error), Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe))
}

fn io_error_kind(error: &(dyn Error + 'static)) -> Option<ErrorKind> {
    find_cause(error).map(io::Error::kind)
}

/// Describes a refusal by the broker, with its reason code.
pub(crate) fn refusal_failure(subject: &str, reason: &impl std::fmt::Debug, is_permanent: bool) -> PushFailure {
    let kind = if is_permanent { PushFailureKind::Refused } else { PushFailureKind::Unavailable };
    PushFailure::new(kind, format!("the broker refused the {subject}: {reason:?}"))
}
