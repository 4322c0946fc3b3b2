//! Broker connections over MQTT 5.

use std::fmt;
use std::io::ErrorKind;

use futures_util::future::BoxFuture;
use rumqttc::mqttbytes::Error as PacketError;
use rumqttc::{
    AsyncClient, ConnAckProperties, ConnectReturnCode, ConnectionError, DisconnectReasonCode, Event, LastWill,
    MqttOptions, Packet, PubAckReason, PubRecReason, PublishNoticeError, PublishOptions, PublishProperties, QoS,
    StateError,
};

use super::broker_connection::{
    BrokerClient, BrokerConnectOptions, BrokerConnection, BrokerLimits, BrokerMessage, MAX_IN_FLIGHT, MAX_WRITE_BATCH,
    connection_failure, is_closed_by_peer, refusal_failure,
};
use super::broker_socket;
use super::broker_uri::BrokerLogin;
use super::refusal_advice::{RefusalAdvice, with_advice};
use crate::output::transport::{PushFailure, PushFailureKind, Suspicion};

const PACKET_TOO_LARGE: u8 = DisconnectReasonCode::PacketTooLarge as u8;

const VERSION_ADVICE: &str =
    "; if the broker supports only MQTT 3.1.1, set mqttVersion (in NGSI-LD: MQTT-Version) to mqtt3.1.1";

/// Connects and logs in.
pub(super) async fn connect(
    BrokerConnectOptions { login, client_id, password, connector, timeout }: BrokerConnectOptions,
) -> Result<BrokerConnection, PushFailure> {
    let mut options = MqttOptions::new(client_id, (login.endpoint.host.clone(), login.endpoint.port));
    match (&login.user, password) {
        (Some(user), Some(password)) => drop(options.set_credentials(user, password)),
        (Some(user), None) => drop(options.set_username(user)),
        (None, Some(password)) => drop(options.set_password(password)),
        (None, None) => {}
    }
    options
        .set_keep_alive(login.keep_alive_seconds())
        .set_outgoing_inflight_upper_limit(MAX_IN_FLIGHT)
        .set_connect_timeout(timeout);
    options.set_max_request_batch(MAX_WRITE_BATCH);
    if let Some(will) = &login.options.will {
        options.set_last_will(LastWill::new(&will.topic, &*will.payload, to_qos(will.qos), will.retained, None));
    }
    let (sockets, socket_login) = (connector.clone(), login.clone());
    options.set_socket_connector(move |_, _| broker_socket::open(sockets.clone(), socket_login.clone()));
    let (client, mut events) = AsyncClient::builder(options).unbounded().build();
    let failure = move |error: ConnectionError| match error {
        ConnectionError::ConnectionRefused(reason) | ConnectionError::MqttState(StateError::ConnFail { reason }) => {
            with_advice(refusal_failure("connection", &reason, is_permanent(reason)), login_advice(reason, &login))
        }
        ConnectionError::MqttState(StateError::ServerDisconnect { reason_code, .. }) => disconnect_failure(reason_code),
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
                let is_closed = match &error {
                    ConnectionError::MqttState(StateError::ConnectionAborted) => true,
                    ConnectionError::MqttState(StateError::Deserialization(PacketError::Io(error))) => {
                        is_closed_by_peer(error)
                    }
                    error => is_closed_by_peer(error),
                };
                let advice = if may_lack_version_5(&error) { VERSION_ADVICE } else { "" };
                let mut failure = with_advice(failure(error), is_closed.then_some(RefusalAdvice::UnansweredLogin));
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

fn to_qos(qos: u8) -> QoS {
    [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(qos.min(2))]
}

impl BrokerClient for AsyncClient {
    fn publish(&self, message: BrokerMessage) -> BoxFuture<'static, Option<Result<(), PushFailure>>> {
        let BrokerMessage { topic, is_topic_variable, qos, retain, payload, content_type, user_properties } = message;
        let mut options = PublishOptions::new(to_qos(qos)).retain(retain);
        if content_type.is_some() || !user_properties.is_empty() {
            options = options.properties(PublishProperties { content_type, user_properties, ..Default::default() });
        }
        let sent = self.try_publish_tracked(&*topic, payload, options);
        Box::pin(async move {
            let notice = match sent {
                Ok(notice) => notice,
                Err(error) => return Some(Err(PushFailure::new(PushFailureKind::Unreachable, error.to_string()))),
            };
            match notice.wait_completion_async().await {
                Ok(()) => Some(Ok(())),
                Err(PublishNoticeError::V5PubAck(reason)) => {
                    use PubAckReason as Reason;
                    let advice = match reason {
                        Reason::NotAuthorized => Some(RefusalAdvice::Permissions),
                        Reason::TopicNameInvalid => Some(RefusalAdvice::Topic),
                        Reason::PayloadFormatInvalid => Some(RefusalAdvice::PayloadFormat),
                        Reason::QuotaExceeded => Some(RefusalAdvice::Rate),
                        _ => None,
                    };
                    Some(Err(message_failure(&reason, advice, is_topic_variable)))
                }
                Err(PublishNoticeError::V5PubRec(reason)) => {
                    use PubRecReason as Reason;
                    let advice = match reason {
                        Reason::NotAuthorized => Some(RefusalAdvice::Permissions),
                        Reason::TopicNameInvalid => Some(RefusalAdvice::Topic),
                        Reason::PayloadFormatInvalid => Some(RefusalAdvice::PayloadFormat),
                        Reason::QuotaExceeded => Some(RefusalAdvice::Rate),
                        _ => None,
                    };
                    Some(Err(message_failure(&reason, advice, is_topic_variable)))
                }
                Err(PublishNoticeError::RetainNotSupported) => {
                    let failure = PushFailure::new(PushFailureKind::Refused, "the broker does not retain messages");
                    Some(Err(with_advice(failure, Some(RefusalAdvice::Retained))))
                }
                Err(PublishNoticeError::V5PubComp(reason)) => {
                    Some(Err(message_failure(&reason, None, is_topic_variable)))
                }
                Err(_) => None,
            }
        })
    }

    fn disconnect(&self) {
        let _ = self.try_disconnect();
    }
}

/// Describes a refusal in an acknowledgement. `advice` tells the kinds of refusal apart.
fn message_failure(reason: &impl fmt::Debug, advice: Option<RefusalAdvice>, is_topic_variable: bool) -> PushFailure {
    let blames_topic = matches!(advice, Some(RefusalAdvice::Permissions | RefusalAdvice::Topic));
    let blames_payload = matches!(advice, Some(RefusalAdvice::PayloadFormat));
    let failure = refusal_failure("message", reason, blames_topic || blames_payload);
    // The reasons without advice are unspecific. EMQX, for example, uses one for a message that fails its validation.
    let suspicion = if advice.is_some() { Suspicion::Weak } else { Suspicion::Strong };
    let failure = with_advice(failure, advice).with_suspicion(suspicion);
    failure.with_message_specific(blames_payload || (blames_topic && is_topic_variable))
}

/// Describes a DISCONNECT from the broker.
fn disconnect_failure(reason: DisconnectReasonCode) -> PushFailure {
    use DisconnectReasonCode as Code;
    use PushFailureKind::{Unavailable, Unreachable};
    // `Unavailable` marks the reasons that have nothing to do with the messages in flight.
    let (kind, advice) = match reason {
        Code::NotAuthorized => (Unreachable, Some(RefusalAdvice::Permissions)),
        Code::TopicNameInvalid => (Unreachable, Some(RefusalAdvice::Topic)),
        Code::PacketTooLarge => (Unreachable, Some(RefusalAdvice::Size)),
        Code::PayloadFormatInvalid => (Unreachable, Some(RefusalAdvice::PayloadFormat)),
        Code::RetainNotSupported => (Unreachable, Some(RefusalAdvice::Retained)),
        Code::MessageRateTooHigh | Code::QuotaExceeded | Code::ReceiveMaximumExceeded => {
            (Unavailable, Some(RefusalAdvice::Rate))
        }
        Code::SessionTakenOver => (Unavailable, Some(RefusalAdvice::DuplicateClientId)),
        Code::ServerBusy
        | Code::ServerShuttingDown
        | Code::AdministrativeAction
        | Code::ConnectionRateExceeded
        | Code::MaximumConnectTime => (Unavailable, None),
        _ => (Unreachable, None),
    };
    with_advice(PushFailure::new(kind, format!("the broker closed the connection: {reason:?}")), advice)
        .with_message_specific(matches!(reason, Code::PacketTooLarge | Code::PayloadFormatInvalid))
}

fn login_advice(reason: ConnectReturnCode, login: &BrokerLogin) -> Option<RefusalAdvice> {
    use ConnectReturnCode as Code;
    match reason {
        Code::BadUserNamePassword | Code::NotAuthorized => Some(login.credentials_advice()),
        Code::BadClientId | Code::ClientIdentifierNotValid => Some(RefusalAdvice::ClientId),
        Code::TopicNameInvalid | Code::RetainNotSupported | Code::QoSNotSupported => Some(RefusalAdvice::Will),
        _ => None,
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
