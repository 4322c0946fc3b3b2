//! The services that the driver calls, and the headers of their messages (Part 4, 7.28 and 7.29).

use crate::binary::{Error, NodeId, Reader, Result, Status, Writer};

const SERVICE_FAULT: NodeId = NodeId::standard(397);

/// Each has the id of its request's binary encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    GetEndpoints = 428,
    OpenSecureChannel = 446,
    CloseSecureChannel = 452,
    CreateSession = 461,
    ActivateSession = 467,
    CloseSession = 473,
    Browse = 527,
    BrowseNext = 533,
    TranslateBrowsePaths = 554,
    Read = 631,
    Write = 673,
    CreateMonitoredItems = 751,
    CreateSubscription = 787,
    ModifySubscription = 793,
    Publish = 826,
}

impl Service {
    pub(crate) fn response_id(self) -> NodeId {
        NodeId::standard(self as u32 + 3)
    }

    /// Names the request in errors.
    pub(crate) fn purpose(self) -> &'static str {
        match self {
            Self::GetEndpoints => "the request for its endpoints",
            Self::OpenSecureChannel | Self::CloseSecureChannel => "the secure channel",
            Self::CreateSession | Self::CloseSession => "the session",
            Self::ActivateSession => "the login",
            Self::Browse | Self::BrowseNext | Self::TranslateBrowsePaths => "the request to browse",
            Self::Read => "a read",
            Self::Write => "the write",
            Self::CreateMonitoredItems | Self::CreateSubscription | Self::ModifySubscription | Self::Publish => {
                "the subscription"
            }
        }
    }

    pub(crate) fn refusal(self, status: Status) -> Error {
        Error::Refused(self.purpose(), status.without_flags())
    }

    pub(super) fn start_request(self, session: &NodeId, unix_ms: i64, handle: u32, timeout_ms: u64) -> Writer {
        let mut request = Writer::default();
        request.standard_id(self as u32).node_id(session).time(unix_ms).u32(handle);
        request.u32(0); // returnDiagnostics
        request.null(); // auditEntryId
        request.u32(timeout_ms as u32).no_extension_object();
        request
    }

    pub(super) fn parse_response(self, message: Vec<u8>) -> Result<Response> {
        let mut reader = Reader::new(&message);
        let kind = reader.node_id()?;
        if kind != self.response_id() && kind != SERVICE_FAULT {
            return Err(Error::Invalid("does not match its request"));
        }
        let server_time = reader.time()?;
        let _handle = reader.u32()?;
        let status = reader.status()?;
        reader.skip_diagnostics()?;
        reader.skip_strings()?;
        reader.extension_object()?;
        if status.is_bad() {
            return Err(self.refusal(status));
        }
        if kind == SERVICE_FAULT {
            return Err(Error::Invalid("reports a fault without a cause"));
        }
        let header_bytes = message.len() - reader.rest().len();
        Ok(Response { message, header_bytes, server_time })
    }
}

/// The response to a successful call.
pub(crate) struct Response {
    message: Vec<u8>,
    header_bytes: usize,
    pub(super) server_time: Option<i64>,
}

impl Response {
    pub(crate) fn body(&self) -> Reader<'_> {
        Reader::new(&self.message[self.header_bytes..])
    }
}
