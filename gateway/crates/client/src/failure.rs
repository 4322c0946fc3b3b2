//! Why a request, a publication or a connection to another server has failed.

use std::time::Duration;

/// The slowest link that must be able to carry a message of any size.
const MIN_LINK_BYTES_PER_SECOND: usize = 2 << 10;

/// What is added to the timeout of a message that is sent alone, and so cannot be made smaller.
pub fn transfer_allowance(bytes: usize) -> Duration {
    Duration::from_secs((bytes / MIN_LINK_BYTES_PER_SECOND) as u64)
}

/// Cuts the description of a failure after the HTTP status, where the endpoint's own text begins.
///
/// That text is for administrators only, and stays out of the log. It can repeat any part of the request, such as a key
/// in the path or the body, which no filter knows to be a secret.
pub fn without_response_body(description: &str) -> &str {
    let body_start = description.find(" answered ").and_then(|start| Some(start + description[start..].find(": ")?));
    &description[..body_start.unwrap_or(description.len())]
}

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFailure {
    /// The category, which is also a metric label.
    pub kind: ClientFailureKind,
    /// A description for administrators. Log it only [`without_response_body`].
    pub reason: String,
    /// The delay that the endpoint requested.
    pub retry_after: Option<Duration>,
    /// Whether the endpoint rejects this message in particular. With the kind [`ClientFailureKind::Refused`], the
    /// endpoint has named the message. With another kind, any message in flight may be the cause.
    pub is_message_specific: bool,
    /// Whether a message may be the cause although the endpoint does not say so.
    pub suspicion: Suspicion,
    /// Whether the server's certificate has failed the checks.
    pub is_certificate_invalid: bool,
}

/// How likely it is that a message has caused a failure that could also be an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspicion {
    /// The message did not reach the endpoint, or the endpoint has refused the login or asked for a delay.
    None,
    /// Such a failure usually concerns all messages, like the statuses 403 and 503.
    Weak,
    /// A message causes such a failure as easily as an outage does: a status 500, a closed connection, a timeout.
    Strong,
}

impl ClientFailure {
    /// Creates a failure without a requested delay.
    pub fn new(kind: ClientFailureKind, reason: impl Into<String>) -> Self {
        Self {
            kind,
            reason: reason.into(),
            retry_after: None,
            is_message_specific: false,
            suspicion: Suspicion::None,
            is_certificate_invalid: false,
        }
    }

    /// Sets how likely it is that a message has caused the failure.
    pub fn with_suspicion(self, suspicion: Suspicion) -> Self {
        Self { suspicion, ..self }
    }

    /// Marks a failure that no message is to be blamed for.
    pub fn for_all_messages(self) -> Self {
        Self { is_message_specific: false, suspicion: Suspicion::None, ..self }
    }

    /// Sets whether the failure is caused by this message in particular.
    pub fn with_message_specific(self, is_message_specific: bool) -> Self {
        Self { is_message_specific, ..self }
    }

    /// This message will never be accepted as it is.
    pub fn message_refused(reason: impl Into<String>) -> Self {
        Self::new(ClientFailureKind::Refused, reason).with_message_specific(true)
    }

    /// The endpoint did not respond within `timeout`.
    pub fn timed_out(timeout: Duration) -> Self {
        Self::new(ClientFailureKind::Timeout, format!("no response within {} s", timeout.as_secs_f64()))
    }
}

/// The category of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientFailureKind {
    /// The endpoint rejected the message, the credentials or the address.
    Refused,
    /// The endpoint is overloaded or has an internal error.
    Unavailable,
    /// The endpoint did not respond in time.
    Timeout,
    /// The connection could not be opened, or broke.
    Unreachable,
    /// The settings do not allow connections to the address.
    Forbidden,
}

impl ClientFailureKind {
    /// The value of the label `outcome`.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Unavailable => "unavailable",
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::Forbidden => "forbidden",
        }
    }

    /// Whether the failure persists until somebody changes a configuration.
    #[must_use]
    pub fn is_permanent(self) -> bool {
        matches!(self, Self::Refused | Self::Forbidden)
    }
}
