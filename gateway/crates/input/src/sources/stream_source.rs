//! The trait through which a protocol family lets inputs read its streams.

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::error::ApiError;
use tidegate_engine::writer::WriteError;
use tidegate_server::access::Principal;
use tidegate_server::mqtt::topics::TopicTree;
use tidegate_store::StoreError;

/// Gives inputs access to the gateway's streams.
pub trait StreamSource: Send + Sync {
    /// Checks that the user may read the stream, and returns the position after its last record.
    fn end_position(&self, principal: &Principal, name: &str) -> Result<StreamPosition, ApiError>;

    /// Reads the next messages. It does not wait if there are none.
    fn read<'a>(&'a self, request: StreamReadRequest<'a>) -> BoxFuture<'a, Result<StreamBatch, StreamReadError>>;
}

/// Which messages an input reads next.
pub struct StreamReadRequest<'a> {
    /// The name of the stream.
    pub stream: &'a str,
    /// The input's owner, which must be allowed to read the stream.
    pub tenant: &'a Tenant,
    /// Where the previous read ended.
    pub after: StreamPosition,
    /// The input's topic filter.
    pub filter: &'a str,
    /// A tree that contains only `filter`.
    pub filter_tree: &'a TopicTree<()>,
    /// The client id of a message whose publisher has no name.
    pub default_client_id: &'a str,
}

/// The result of one read.
pub struct StreamBatch {
    /// The records that matched the filter, in order.
    pub messages: Vec<RawMessage>,
    /// The position after the last record that was read, even if it did not match.
    pub end: StreamPosition,
    /// Whether the stream has further records.
    pub has_more: bool,
    /// Resolves once the stream has been appended to since the read began, or has been deleted.
    pub changed: BoxFuture<'static, ()>,
}

/// How far a stream has been read. It is stored as `CREATED:MARK`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct StreamPosition {
    /// When the stream was created. A later stream of the same name is read from its start.
    pub created_ms: i64,
    /// The sequence number of the last record that was read.
    pub mark: u64,
}

impl StreamPosition {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (created_ms, mark) = text.split_once(':')?;
        Some(Self { created_ms: created_ms.parse().ok()?, mark: mark.parse().ok()? })
    }

    pub(super) fn to_row(self) -> String {
        format!("{}:{}", self.created_ms, self.mark)
    }
}

/// Why an input cannot take messages from its stream.
#[derive(Debug, thiserror::Error)]
pub enum StreamReadError {
    /// No stream has this name any more.
    #[error("the stream was deleted; the input continues when a stream of that name is created")]
    Deleted,
    /// The tenant may not read the stream.
    #[error("{0}")]
    Forbidden(String),
    /// Reading the stream's log failed.
    #[error("the stream cannot be read: {0}")]
    Store(#[from] StoreError),
    /// The commit of the messages failed.
    #[error("the messages cannot be stored: {0}")]
    Write(#[from] WriteError),
}
