//! Describes why a broker has refused a connection or a message, and what to change.

use rumqttc::{ConnectReturnCode, DisconnectReasonCode, PubAckReason};

use crate::failure::{ClientFailure, ClientFailureKind};

/// Mosquitto sends this code in an acknowledgement, where the standard does not allow it.
const PACKET_TOO_LARGE: u8 = DisconnectReasonCode::PacketTooLarge as u8;

/// A failure, and its likely cause. It never quotes the broker, which could repeat a secret.
pub struct BrokerRefusal {
    /// What happened, without the advice.
    pub failure: ClientFailure,
    /// `None` if no setting is a likely cause.
    pub advice: Option<RefusalAdvice>,
}

impl From<ClientFailure> for BrokerRefusal {
    fn from(failure: ClientFailure) -> Self {
        Self { failure, advice: None }
    }
}

impl BrokerRefusal {
    /// Appends the advice, which names the fields of an output, to the failure's reason.
    pub fn with_advice(mut self) -> ClientFailure {
        if let Some(advice) = self.advice {
            self.failure.reason = format!("{}; {}", self.failure.reason, advice.text());
        }
        self.failure
    }

    /// Whether a login has failed as it does at a broker that lacks the protocol version.
    pub fn may_concern_version(&self) -> bool {
        matches!(self.advice, Some(RefusalAdvice::Version | RefusalAdvice::UnansweredLogin))
    }
}

/// The setting that a refusal most likely concerns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RefusalAdvice {
    /// The user or the password.
    Credentials,
    /// The Azure device key, the device id, or this machine's clock.
    SasKey,
    /// The broker does not allow this id.
    ClientId,
    /// The broker does not speak this version of MQTT.
    Version,
    /// The topic, QoS or retain flag of the last will.
    Will,
    /// The broker closed the connection instead of answering the login.
    UnansweredLogin,
    /// The client may not publish to the topic.
    Permissions,
    /// The broker considers the topic name invalid.
    Topic,
    /// The client publishes too fast, or exceeds a quota.
    Rate,
    /// The packet is larger than the broker accepts.
    Size,
    /// The output's `format` or `contentType`.
    PayloadFormat,
    /// The broker does not support the retain flag.
    Retained,
    /// Another client has taken over the session.
    DuplicateClientId,
}

impl RefusalAdvice {
    fn text(self) -> &'static str {
        match self {
            Self::Credentials => "check the user and password, and that the broker allows this client",
            Self::SasKey => "check sasKey, that clientId is the device id, and this machine's clock",
            Self::ClientId => "set clientId to an id that the broker allows",
            Self::Version => "check mqttVersion",
            Self::Will => "check the will's topic, QoS and retain flag",
            Self::UnansweredLogin => {
                "the login was not answered, so check the port, and whether the broker needs mqtts://, webSocket, \
                 tls.alpn, or another tls.certificate or clientId"
            }
            Self::Permissions => "allow this client to publish to the topic, or change the topic",
            Self::Topic => "change the topic",
            Self::Rate => "if this persists, lower maxPerSecond or maxInFlight",
            Self::Size => "set maxMessageBytes to the broker's limit",
            Self::PayloadFormat => "check format and contentType",
            Self::Retained => "set retained to false",
            Self::DuplicateClientId => "another client uses the same clientId",
        }
    }
}

pub(super) fn invalid_packet() -> ClientFailure {
    ClientFailure::new(ClientFailureKind::Unreachable, "the broker sent an invalid MQTT packet")
}

/// Describes a refusal by the broker, with its reason code.
pub(super) fn refusal_failure(subject: &str, reason: &impl std::fmt::Debug, is_permanent: bool) -> ClientFailure {
    let kind = if is_permanent { ClientFailureKind::Refused } else { ClientFailureKind::Unavailable };
    ClientFailure::new(kind, format!("the broker refused the {subject}: {reason:?}"))
}

/// Describes the error code of an acknowledgement.
pub(super) fn message_refusal(code: u8) -> BrokerRefusal {
    let reason = PubAckReason::try_from(code);
    let advice = match reason {
        Ok(PubAckReason::NotAuthorized) => Some(RefusalAdvice::Permissions),
        Ok(PubAckReason::TopicNameInvalid) => Some(RefusalAdvice::Topic),
        Ok(PubAckReason::PayloadFormatInvalid) => Some(RefusalAdvice::PayloadFormat),
        Ok(PubAckReason::QuotaExceeded) => Some(RefusalAdvice::Rate),
        _ => (code == PACKET_TOO_LARGE).then_some(RefusalAdvice::Size),
    };
    let is_permanent = advice.is_some_and(|advice| advice != RefusalAdvice::Rate);
    let name: &dyn std::fmt::Debug = match &reason {
        Ok(reason) => reason,
        Err(_) if code == PACKET_TOO_LARGE => &DisconnectReasonCode::PacketTooLarge,
        Err(_) => &code,
    };
    BrokerRefusal { failure: refusal_failure("message", &name, is_permanent), advice }
}

/// Describes a DISCONNECT from the broker.
pub(super) fn disconnect_refusal(reason: DisconnectReasonCode) -> BrokerRefusal {
    use ClientFailureKind::{Unavailable, Unreachable};
    use DisconnectReasonCode as Code;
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
    let failure = ClientFailure::new(kind, format!("the broker closed the connection: {reason:?}"))
        .with_message_specific(matches!(reason, Code::PacketTooLarge | Code::PayloadFormatInvalid));
    BrokerRefusal { failure, advice }
}

/// Describes the error code of a CONNACK.
pub(super) fn login_refusal(reason: ConnectReturnCode) -> BrokerRefusal {
    use ConnectReturnCode as Code;
    let advice = match reason {
        Code::BadUserNamePassword | Code::NotAuthorized => Some(RefusalAdvice::Credentials),
        Code::BadClientId | Code::ClientIdentifierNotValid => Some(RefusalAdvice::ClientId),
        Code::TopicNameInvalid | Code::RetainNotSupported | Code::QoSNotSupported => Some(RefusalAdvice::Will),
        Code::RefusedProtocolVersion | Code::UnsupportedProtocolVersion => Some(RefusalAdvice::Version),
        _ => None,
    };
    BrokerRefusal { failure: refusal_failure("connection", &reason, is_permanent(reason)), advice }
}

/// Whether the refusal persists until somebody changes a configuration.
fn is_permanent(reason: ConnectReturnCode) -> bool {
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
