//! MQTT 5 reason codes, and the explanations that accompany them.

use std::borrow::Cow;
use std::fmt;

/// The reason codes that the server sends (MQTT 5, section 2.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants have the names that the standard gives them")]
pub enum ReasonCode {
    Success = 0x00,
    NoMatchingSubscribers = 0x10,
    NoSubscriptionExisted = 0x11,
    MalformedPacket = 0x81,
    ProtocolError = 0x82,
    ImplementationSpecificError = 0x83,
    UnsupportedProtocolVersion = 0x84,
    ClientIdNotValid = 0x85,
    BadUserNameOrPassword = 0x86,
    NotAuthorized = 0x87,
    ServerUnavailable = 0x88,
    ServerShuttingDown = 0x8B,
    BadAuthenticationMethod = 0x8C,
    KeepAliveTimeout = 0x8D,
    SessionTakenOver = 0x8E,
    TopicFilterInvalid = 0x8F,
    TopicNameInvalid = 0x90,
    PacketIdNotFound = 0x92,
    ReceiveMaximumExceeded = 0x93,
    TopicAliasInvalid = 0x94,
    PacketTooLarge = 0x95,
    QuotaExceeded = 0x97,
    AdministrativeAction = 0x98,
    PayloadFormatInvalid = 0x99,
}

impl ReasonCode {
    /// Whether the code reports a failure.
    #[must_use]
    pub(crate) fn is_error(self) -> bool {
        self as u8 >= 0x80
    }

    /// The CONNACK return code for an MQTT 3 client. `None` means that the connection closes without a CONNACK.
    pub(in super::super) fn connack_return_code(self) -> Option<u8> {
        match self {
            Self::MalformedPacket | Self::ProtocolError | Self::PacketTooLarge | Self::TopicNameInvalid => None,
            Self::UnsupportedProtocolVersion => Some(1),
            Self::ClientIdNotValid => Some(2),
            Self::BadUserNameOrPassword => Some(4),
            Self::NotAuthorized => Some(5),
            _ => Some(3),
        }
    }
}

/// Why the server refuses a request or closes a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// The code that the client receives.
    pub code: ReasonCode,
    /// The explanation for the log. MQTT 5 clients also receive it.
    pub text: Cow<'static, str>,
}

impl Reason {
    /// Creates a reason.
    pub fn new(code: ReasonCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self { code, text: text.into() }
    }

    /// A packet that cannot be parsed.
    pub(super) fn malformed(text: impl fmt::Display) -> Self {
        Self::violation(ReasonCode::MalformedPacket, text)
    }

    /// A packet that can be parsed, but is not allowed.
    pub fn protocol_error(text: impl fmt::Display) -> Self {
        Self::violation(ReasonCode::ProtocolError, text)
    }

    /// A violation of the protocol that has its own code.
    pub(in super::super) fn violation(code: ReasonCode, text: impl fmt::Display) -> Self {
        Self::new(code, format!("MQTT protocol violation: {text}"))
    }
}

/// An explanation for which the standard has no specific code.
impl<T: Into<Cow<'static, str>>> From<T> for Reason {
    fn from(text: T) -> Self {
        Self::new(ReasonCode::ImplementationSpecificError, text)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
