//! Says what to change after a broker has refused a connection or a message.

use crate::output::transport::PushFailure;

/// The setting that a refusal most likely concerns.
#[derive(Clone, Copy)]
pub(super) enum RefusalAdvice {
    Credentials,
    SasKey,
    ClientId,
    Version,
    Will,
    /// The broker closed the connection instead of answering the login.
    UnansweredLogin,
    Permissions,
    Topic,
    Rate,
    Size,
    PayloadFormat,
    Retained,
    DuplicateClientId,
}

impl RefusalAdvice {
    fn text(self) -> &'static str {
        match self {
            Self::Credentials => "check the user and password, and that the broker allows this client",
            Self::SasKey => "check sasKey, that clientId is the device id, and this machine's clock",
            Self::ClientId => "set clientId to an id that the broker allows",
            Self::Version => "check mqttVersion",
            Self::Will => "check the topic, qos and retained of the will",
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

/// Appends the advice, if there is any, to the failure's reason.
pub(super) fn with_advice(mut failure: PushFailure, advice: Option<RefusalAdvice>) -> PushFailure {
    if let Some(advice) = advice {
        failure.reason = format!("{}; {}", failure.reason, advice.text());
    }
    failure
}
