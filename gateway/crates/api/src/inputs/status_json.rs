//! The JSON form of an input's status.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::time::timestamps::format_ms;
use tidegate_input::{DiscoveryCounts, InputNotice, InputStatistics, PeerStatus};

use super::raw_json::InputMessage;

/// `received`, `decoded`, `objects`, `faults`, `dropped` and `refused` count from the start of the gateway.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct InputStatus {
    /// Messages that were stored.
    pub received: u64,
    /// Messages whose objects were stored.
    pub decoded: u64,
    /// Objects that were stored.
    pub objects: u64,
    /// Messages that could not be decoded. Retries do not count.
    pub faults: u64,
    /// Messages that were deleted without being decoded.
    pub dropped: DroppedMessages,
    /// Messages that the full input refused.
    pub refused: u64,
    /// Messages that are not decoded yet.
    pub waiting_messages: usize,
    /// Messages that have failed, or that wait behind a failed one or for the decoder.
    pub held_messages: usize,
    /// The size of the waiting and held messages, to which the quota applies.
    pub bytes: u64,
    /// The held messages that block no others. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub set_aside_messages: Option<usize>,
    /// How long the oldest waiting message has waited. Present only while the input is behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind_seconds: Option<u64>,
    /// The user, client and source that had the most in the input when it was last full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest_sender: Option<String>,
    /// How many sources the decoder keeps state for.
    pub sources_with_state: usize,
    /// Since the input was created.
    pub created_devices: u64,
    /// The most recent message that could not be decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_fault: Option<LastInputFault>,
    /// Things that are not faults, but probably not intended. They start afresh when the input changes or the gateway
    /// starts.
    pub notices: Vec<CountedNotice>,
    /// Why the source cannot be read, or the driver has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection_error: Option<String>,
    /// Why decoded objects cannot be stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_error: Option<String>,
    /// Present with `discovery`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discovery: Option<DiscoveryCounts>,
    /// What the driver reports at present, such as a unit that does not answer. Absent if there is nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// Present with `connect`. It counts from the start of the gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<DriverCounters>,
}

/// The number of dropped messages, by reason.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct DroppedMessages {
    /// Dropped by `onFault`.
    pub fault: u64,
    /// Evicted from the full input.
    pub quota: u64,
    /// Deleted by a user.
    pub discarded: u64,
    /// Published to the gateway's own broker while the input was disabled. Absent if there were none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<u64>,
    /// Left out by the decoder, wholly or in part; its notices say why. Absent if there were none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decoder: Option<u64>,
}

/// A message that could not be decoded.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LastInputFault {
    /// When it failed.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// Why it failed.
    pub reason: String,
    /// Absent in a list of inputs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<InputMessage>,
}

/// A notice, with how often and where it has applied.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct CountedNotice {
    /// Identifies the notice.
    subject: String,
    /// What happened, and which setting changes it.
    pub text: String,
    /// How often the notice has applied.
    #[schemars(range(min = 1))]
    pub count: u64,
    /// When it last applied.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// The topic of the last message that it applied to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
}

/// The connection of a driver to its equipment.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(inline)]
pub struct DriverCounters {
    /// Whether the connection is open.
    pub is_connected: bool,
    /// Connections that were opened.
    pub connections: u64,
    /// Restarts after the driver had failed.
    pub restarts: u64,
    /// Bytes sent to the equipment.
    pub sent_bytes: u64,
    /// Bytes received from it.
    pub received_bytes: u64,
    /// How often a limit has slowed the driver down.
    pub throttled: u64,
    /// Present if the driver uses certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<OwnCertificate>,
    /// Present once the equipment has presented a certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<PeerCertificate>,
}

/// The certificate that an input presents to its equipment.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct OwnCertificate {
    /// Its SHA-256 digest, as in `AB:CD:…`.
    pub fingerprint: String,
    /// Its SHA-1 digest, for comparing with tools that show only that.
    pub thumbprint: String,
    /// The application URI.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
}

/// The last certificate that the equipment has presented.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct PeerCertificate {
    /// Its SHA-256 digest, as in `AB:CD:…`.
    pub fingerprint: String,
    /// Its SHA-1 digest, for comparing with tools that show only that.
    pub thumbprint: String,
    /// The name that the equipment claims.
    pub subject: String,
    /// The application URI.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
    /// The start of its validity, which the gateway does not enforce.
    pub valid_from: String,
    /// The end of its validity.
    pub valid_until: String,
    /// Whether an operator or the driver's settings have approved it.
    pub trusted: bool,
    /// Whether they have approved only other certificates.
    pub changed: bool,
}

impl PeerCertificate {
    fn new(peer: &PeerStatus) -> Self {
        let certificate = &peer.certificate;
        Self {
            fingerprint: certificate.fingerprint.to_string(),
            thumbprint: certificate.thumbprint(),
            subject: certificate.subject.clone(),
            uri: certificate.uri.clone(),
            valid_from: format_ms(certificate.valid_from_ms),
            valid_until: format_ms(certificate.valid_until_ms),
            trusted: peer.is_trusted(),
            changed: peer.has_changed(),
        }
    }
}

impl InputStatus {
    /// Leaves out the message of the last fault, which can be large.
    pub(super) fn new(statistics: &InputStatistics, notices: &[InputNotice]) -> Self {
        let last_fault = statistics.last_fault.as_ref().map(|fault| LastInputFault {
            time: format_ms(fault.time_ms),
            reason: fault.reason.clone(),
            message: None,
        });
        let driver = statistics.driver.as_ref().map(|driver| DriverCounters {
            is_connected: driver.is_connected,
            connections: driver.connections,
            restarts: driver.restarts,
            sent_bytes: driver.sent_bytes,
            received_bytes: driver.received_bytes,
            throttled: driver.throttled,
            certificate: driver.key.as_ref().map(|key| OwnCertificate {
                fingerprint: key.certificate.fingerprint.to_string(),
                thumbprint: key.certificate.thumbprint(),
                uri: key.certificate.uri.clone(),
            }),
            peer: driver.peer.as_ref().map(PeerCertificate::new),
        });
        Self {
            received: statistics.received,
            decoded: statistics.decoded,
            objects: statistics.objects,
            faults: statistics.faults,
            dropped: DroppedMessages {
                fault: statistics.dropped_on_fault,
                quota: statistics.dropped_for_quota,
                discarded: statistics.discarded,
                disabled: Some(statistics.dropped_while_disabled).filter(|count| *count > 0),
                decoder: Some(statistics.dropped_by_decoder).filter(|count| *count > 0),
            },
            refused: statistics.refused,
            waiting_messages: statistics.waiting_messages,
            held_messages: statistics.held_messages,
            bytes: statistics.bytes,
            set_aside_messages: Some(statistics.set_aside_messages).filter(|count| *count > 0),
            behind_seconds: statistics.behind_by.map(|wait| wait.as_secs()),
            largest_sender: statistics.offender.clone(),
            sources_with_state: statistics.sources_with_state,
            created_devices: statistics.created_devices,
            last_fault,
            notices: notices.iter().map(CountedNotice::new).collect(),
            connection_error: statistics.connection_error.clone(),
            store_error: statistics.store_error.clone(),
            discovery: statistics.discovery,
            problems: statistics.driver.as_ref().map(|driver| driver.problems.clone()).unwrap_or_default(),
            driver,
        }
    }

    /// Removes the fields that can quote a payload.
    pub(super) fn hide_payloads(&mut self) {
        self.notices.clear();
        self.problems.clear();
        self.last_fault = None;
        self.largest_sender = None;
    }
}

impl CountedNotice {
    fn new(InputNotice { notice, count, time_ms, topic }: &InputNotice) -> Self {
        Self {
            subject: notice.subject.to_string(),
            text: notice.text.to_string(),
            count: *count,
            time: format_ms(*time_ms),
            topic: topic.as_deref().map(str::to_owned),
        }
    }
}
