//! Status codes (Part 4, 7.34), with what a user can do about them.

use std::fmt;

pub(crate) const COMPLETES_ASYNCHRONOUSLY: Status = Status(0x002E_0000);
pub(crate) const INTERNAL_ERROR: Status = Status(0x8002_0000);
pub(crate) const COMMUNICATION_ERROR: Status = Status(0x8005_0000);
pub(crate) const ENCODING_ERROR: Status = Status(0x8006_0000);
pub(crate) const ENCODING_LIMITS_EXCEEDED: Status = Status(0x8008_0000);
pub(crate) const TIMEOUT: Status = Status(0x800A_0000);
pub(crate) const TOO_MANY_OPERATIONS: Status = Status(0x8010_0000);
pub(crate) const SECURITY_CHECKS_FAILED: Status = Status(0x8013_0000);
pub(crate) const USER_ACCESS_DENIED: Status = Status(0x801F_0000);
pub(crate) const IDENTITY_TOKEN_INVALID: Status = Status(0x8020_0000);
pub(crate) const IDENTITY_TOKEN_REJECTED: Status = Status(0x8021_0000);
pub(crate) const NO_COMMUNICATION: Status = Status(0x8031_0000);
pub(crate) const NODE_ID_UNKNOWN: Status = Status(0x8034_0000);
pub(crate) const NOT_READABLE: Status = Status(0x803A_0000);
pub(crate) const SECURITY_MODE_REJECTED: Status = Status(0x8054_0000);
pub(crate) const SECURITY_POLICY_REJECTED: Status = Status(0x8055_0000);
pub(crate) const TCP_MESSAGE_TOO_LARGE: Status = Status(0x8080_0000);
pub(crate) const REQUEST_TOO_LARGE: Status = Status(0x80B8_0000);
pub(crate) const RESPONSE_TOO_LARGE: Status = Status(0x80B9_0000);
pub(crate) const SECURITY_MODE_INSUFFICIENT: Status = Status(0x80E6_0000);

const SEVERITY_BAD: u32 = 1 << 31;
const SEVERITY_UNCERTAIN: u32 = 1 << 30;
const FLAGS: u32 = 0xFFFF;
const QUEUE_OVERFLOW: u32 = 0x0480;

pub(crate) const TRUST_ADVICE: &str = "add the gateway's certificate to those that the server trusts \
                                       (`tidegate input certificate` saves it), and check both clocks";
const GENERAL_ADVICE: &str = "see the server's log";

/// Each advice, with the upper halves and the names of its codes.
#[rustfmt::skip]
const KNOWN: &[(&str, &[(u16, &str)])] = &[
    (TRUST_ADVICE, &[
        (0x8012, "BadCertificateInvalid"), (0x8013, "BadSecurityChecksFailed"), (0x8017, "BadCertificateUriInvalid"),
        (0x8018, "BadCertificateUseNotAllowed"), (0x801A, "BadCertificateUntrusted"),
        (0x801B, "BadCertificateRevocationUnknown"), (0x801D, "BadCertificateRevoked"),
        (0x810D, "BadCertificateChainIncomplete"), (0x8114, "BadCertificatePolicyCheckFailed"),
        (0x8058, "BadApplicationSignatureInvalid"),
    ]),
    ("set the clocks of the server and the gateway", &[
        (0x8014, "BadCertificateTimeInvalid"), (0x8015, "BadCertificateIssuerTimeInvalid"),
        (0x8023, "BadInvalidTimestamp"),
    ]),
    ("check `user` and `password`, and that user's rights on the server", &[
        (0x801F, "BadUserAccessDenied"), (0x8020, "BadIdentityTokenInvalid"), (0x8021, "BadIdentityTokenRejected"),
    ]),
    ("check `security`, and which policies the server allows with SignAndEncrypt", &[
        (0x8054, "BadSecurityModeRejected"), (0x8055, "BadSecurityPolicyRejected"),
        (0x80E6, "BadSecurityModeInsufficient"),
    ]),
    ("disconnect other clients, wait for their sessions to expire, or raise the server's limit", &[
        (0x8056, "BadTooManySessions"), (0x80B7, "BadMaxConnectionsReached"), (0x807D, "BadTcpServerTooBusy"),
        (0x8081, "BadTcpNotEnoughResources"), (0x80EE, "BadServerTooBusy"), (0x8004, "BadResourceUnavailable"),
    ]),
    ("raise the server's limit, or set `poll = true`", &[
        (0x8077, "BadTooManySubscriptions"), (0x80DB, "BadTooManyMonitoredItems"),
    ]),
    ("if the server has no subscriptions, set `poll = true`", &[
        (0x800B, "BadServiceUnsupported"),
    ]),
    ("check the host name and the path in `connect`", &[
        (0x8083, "BadTcpEndpointUrlInvalid"),
    ]),
    ("check the server's licence", &[
        (0x810E, "BadLicenseExpired"), (0x810F, "BadLicenseLimitsExceeded"), (0x8110, "BadLicenseNotAvailable"),
    ]),
    ("the node does not exist, so browse the server for its id", &[
        (0x8033, "BadNodeIdInvalid"), (0x8034, "BadNodeIdUnknown"),
    ]),
    ("the node is not a variable, so browse it for the variables below it", &[
        (0x8035, "BadAttributeIdInvalid"),
    ]),
    ("allow the access on the server", &[
        (0x803A, "BadNotReadable"), (0x803B, "BadNotWritable"), (0x8073, "BadWriteNotSupported"),
    ]),
    ("remove the node's `deadband`", &[
        (0x8043, "BadMonitoredItemFilterInvalid"), (0x8044, "BadMonitoredItemFilterUnsupported"),
        (0x8045, "BadFilterNotAllowed"), (0x808E, "BadDeadbandFilterInvalid"),
    ]),
    ("read fewer or smaller values", &[
        (0x8008, "BadEncodingLimitsExceeded"), (0x8010, "BadTooManyOperations"), (0x8080, "BadTcpMessageTooLarge"),
        (0x80B8, "BadRequestTooLarge"), (0x80B9, "BadResponseTooLarge"),
    ]),
    ("check the value's source in the equipment", &[
        (0x8000, "Bad"), (0x8031, "BadNoCommunication"), (0x8032, "BadWaitingForInitialData"),
        (0x8089, "BadConfigurationError"), (0x808A, "BadNotConnected"), (0x808B, "BadDeviceFailure"),
        (0x808C, "BadSensorFailure"), (0x808D, "BadOutOfService"), (0x800A, "BadTimeout"),
    ]),
    (GENERAL_ADVICE, &[
        (0x0000, "Good"), (0x4000, "Uncertain"), (0x4090, "UncertainLastUsableValue"),
        (0x4092, "UncertainInitialValue"), (0x4093, "UncertainSensorNotAccurate"), (0x8001, "BadUnexpectedError"),
        (0x8002, "BadInternalError"), (0x8003, "BadOutOfMemory"), (0x8005, "BadCommunicationError"),
        (0x8006, "BadEncodingError"), (0x8007, "BadDecodingError"), (0x800C, "BadShutdown"),
        (0x800E, "BadServerHalted"), (0x8022, "BadSecureChannelIdInvalid"), (0x8025, "BadSessionIdInvalid"),
        (0x8026, "BadSessionClosed"), (0x803C, "BadOutOfRange"), (0x8074, "BadTypeMismatch"),
        (0x8079, "BadNoSubscription"),
    ]),
];

/// The default is Good.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Status(pub(crate) u32);

impl Status {
    pub(crate) fn is_bad(self) -> bool {
        self.0 & SEVERITY_BAD != 0
    }

    pub(crate) fn is_uncertain(self) -> bool {
        !self.is_bad() && self.0 & SEVERITY_UNCERTAIN != 0
    }

    /// Whether the server has discarded changes before this one.
    pub(crate) fn has_overflowed(self) -> bool {
        self.0 & QUEUE_OVERFLOW == QUEUE_OVERFLOW
    }

    pub(crate) fn without_flags(self) -> Self {
        Self(self.0 & !FLAGS)
    }

    /// Returns the name, followed by advice.
    pub(crate) fn explain(self) -> String {
        format!("{self}; {}", self.find().map_or(GENERAL_ADVICE, |(_, advice)| advice))
    }

    fn find(self) -> Option<(&'static str, &'static str)> {
        KNOWN.iter().find_map(|(advice, codes)| {
            let (_, name) = codes.iter().find(|(code, _)| u32::from(*code) == self.0 >> 16)?;
            Some((*name, *advice))
        })
    }
}

impl fmt::Display for Status {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.find() {
            Some((name, _)) => return out.write_str(name),
            None if self.is_bad() => "Bad",
            None if self.is_uncertain() => "Uncertain",
            None => "Good",
        };
        write!(out, "{severity} ({:#010X})", self.without_flags().0)
    }
}
