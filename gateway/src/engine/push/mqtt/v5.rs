//! Broker connections over MQTT 5.

use std::io::ErrorKind;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumqttc::mqttbytes::Error as PacketError;
use rumqttc::{
    AsyncClient, ConnAckProperties, ConnectReturnCode, ConnectionError, Event, MqttOptions, Packet, PubAckReason,
    PubRecReason, PublishNoticeError, PublishOptions, QoS, StateError,
};

use super::broker_connection::{
    BrokerClient, BrokerConnectOptions, BrokerConnection, BrokerLimits, KEEP_ALIVE_SECONDS, MAX_IN_FLIGHT,
    MAX_WRITE_BATCH, connection_failure, refusal_failure,
};
use crate::engine::push::transport::{PushFailure, PushFailureKind};

/// The reason codes by which a broker blames the message itself.
const PACKET_TOO_LARGE: u8 = 0x95;
const PAYLOAD_FORMAT_INVALID: u8 = 0x99;

const VERSION_ADVICE: &str =
    "; if the broker supports only MQTT 3.1.1, set mqttVersion (in NGSI-LD: MQTT-Version) to mqtt3.1.1";

/// Connects and logs in.
pub(super) async fn connect(
    BrokerConnectOptions { login, client_id, connector, timeout }: BrokerConnectOptions,
) -> Result<BrokerConnection, PushFailure> {
    let mut options = MqttOptions::new(client_id, (login.endpoint.host.clone(), login.endpoint.port));
    match (&login.user, &login.password) {
        (Some(user), Some(password)) => drop(options.set_credentials(user, password.clone())),
        (Some(user), None) => drop(options.set_username(user)),
        (None, Some(password)) => drop(options.set_password(password.clone())),
        (None, None) => {}
    }
    options
        .set_keep_alive(KEEP_ALIVE_SECONDS)
        .set_outgoing_inflight_upper_limit(MAX_IN_FLIGHT)
        .set_connect_timeout(timeout);
    options.set_max_request_batch(MAX_WRITE_BATCH);
    let (endpoint, sockets) = (login.endpoint.clone(), connector.clone());
    options.set_socket_connector(move |_, _| {
        let (endpoint, sockets) = (endpoint.clone(), sockets.clone());
        async move { sockets.connect(&endpoint).await }
    });
    let (client, mut events) = AsyncClient::builder(options).unbounded().build();
    let failure = move |error: ConnectionError| match error {
        ConnectionError::ConnectionRefused(reason) | ConnectionError::MqttState(StateError::ConnFail { reason }) => {
            refusal_failure("connection", &reason, is_permanent(reason))
        }
        ConnectionError::MqttState(StateError::ServerDisconnect { reason_code, .. }) => {
            PushFailure::new(PushFailureKind::Unreachable, format!("the broker closed the connection: {reason_code:?}"))
                .with_message_specific(matches!(reason_code as u8, PACKET_TOO_LARGE | PAYLOAD_FORMAT_INVALID))
        }
        // Mosquitto sends this code in an acknowledgement, where the standard does not allow it.
        ConnectionError::MqttState(StateError::Deserialization(PacketError::InvalidConnectReturnCode(
            PACKET_TOO_LARGE,
        ))) => PushFailure::new(PushFailureKind::Unreachable, "the broker refused the message: PacketTooLarge")
            .with_message_specific(true),
        ConnectionError::Timeout(_) => PushFailure::timed_out(timeout),
        // This variant does not expose its cause as a `source`.
        ConnectionError::MqttState(StateError::Deserialization(PacketError::Io(error))) => {
            connection_failure(&connector, &error, &login.endpoint)
        }
        error => connection_failure(&connector, &error, &login.endpoint),
    };
    let properties = loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(connack))) => break connack.properties,
            Ok(_) => {}
            Err(error) => {
                let advice = if may_lack_version_5(&error) { VERSION_ADVICE } else { "" };
                let mut failure = failure(error);
                failure.reason.push_str(advice);
                return Err(failure);
            }
        }
    };
    let driver = async move {
        loop {
            if let Err(error) = events.poll().await {
                return failure(error);
            }
        }
    };
    let (max_packet_size, qos) = match properties {
        Some(ConnAckProperties { max_packet_size, max_qos, .. }) => (max_packet_size, max_qos),
        None => (None, None),
    };
    let limits = BrokerLimits {
        max_packet_bytes: max_packet_size.map_or(usize::MAX, |bytes| bytes as usize),
        max_qos: qos.unwrap_or(2),
    };
    Ok(BrokerConnection { client: Box::new(client), driver: Box::pin(driver), limits })
}

impl BrokerClient for AsyncClient {
    fn publish(&self, topic: &str, qos: u8, payload: Bytes) -> BoxFuture<'static, Option<Result<(), PushFailure>>> {
        let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(qos.min(2))];
        let sent = self.try_publish_tracked(topic, payload, PublishOptions::new(qos));
        Box::pin(async move {
            let notice = match sent {
                Ok(notice) => notice,
                Err(error) => return Some(Err(PushFailure::new(PushFailureKind::Unreachable, error.to_string()))),
            };
            match notice.wait_completion_async().await {
                Ok(()) => Some(Ok(())),
                Err(PublishNoticeError::V5PubAck(reason)) => {
                    use PubAckReason::{NotAuthorized, PayloadFormatInvalid, TopicNameInvalid};
                    let is_permanent = matches!(reason, NotAuthorized | TopicNameInvalid | PayloadFormatInvalid);
                    let failure = refusal_failure("message", &reason, is_permanent);
                    Some(Err(failure.with_message_specific(reason == PayloadFormatInvalid)))
                }
                Err(PublishNoticeError::V5PubRec(reason)) => {
                    use PubRecReason::{NotAuthorized, PayloadFormatInvalid, TopicNameInvalid};
                    let is_permanent = matches!(reason, NotAuthorized | TopicNameInvalid | PayloadFormatInvalid);
                    let failure = refusal_failure("message", &reason, is_permanent);
                    Some(Err(failure.with_message_specific(reason == PayloadFormatInvalid)))
                }
                Err(PublishNoticeError::V5PubComp(reason)) => Some(Err(refusal_failure("message", &reason, false))),
                Err(_) => None,
            }
        })
    }

    fn disconnect(&self) {
        let _ = self.try_disconnect();
    }
}

/// Whether the error is typical of a broker without MQTT 5. Such a broker sends a CONNACK that is not a valid MQTT 5
/// packet, or just closes the connection.
fn may_lack_version_5(error: &ConnectionError) -> bool {
    use ConnectReturnCode::{RefusedProtocolVersion, UnsupportedProtocolVersion};
    match error {
        ConnectionError::ConnectionRefused(reason) | ConnectionError::MqttState(StateError::ConnFail { reason }) => {
            matches!(reason, RefusedProtocolVersion | UnsupportedProtocolVersion)
        }
        // TLS alerts arrive as I/O errors too.
        ConnectionError::MqttState(StateError::Deserialization(PacketError::Io(error))) => {
            matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof)
        }
        ConnectionError::MqttState(StateError::ConnectionAborted | StateError::Deserialization(_)) => true,
        _ => false,
    }
}

/// Whether the refusal persists until somebody changes a configuration.
pub(crate) fn is_permanent(reason: ConnectReturnCode) -> bool {
    use ConnectReturnCode as Code;
    !matches!(
        reason,
        Code::ServiceUnavailable
            | Code::ServerUnavailable
            | Code::ServerBusy
            | Code::QuotaExceeded
            | Code::ConnectionRateExceeded
            | Code::UnspecifiedError
            | Code::ImplementationSpecificError
    )
}
