//! The stream log abstraction: enveloped records in ordered partitions.

pub(crate) mod envelope;
mod key_signature;
pub(crate) mod partitioner;
pub(crate) mod record;
pub(crate) mod sqlite;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use futures_util::future::{BoxFuture, Either, Ready};
use tidegate_engine::writer;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_store::StoreError;
use tokio::sync::{Notify, oneshot, watch};

pub(crate) use self::envelope::{RecordEntry, RecordFault};
pub(crate) use self::record::{EXTERNAL_ORIGIN, Envelopes, LogMark, LogRecord, Qos, RecordLocation, StreamPublication};

/// The log of one stream, independent of the storage backend.
pub(crate) trait RecordLog: Send + Sync {
    /// Appends a record. When the returned future resolves, the record's order in its partition is fixed. The receipt
    /// then resolves once the record is committed.
    fn append(&self, origin: &Arc<str>, partition: u32, record: RecordEntry) -> PendingAppend;

    /// Appends pairs of partition number and record atomically, in one commit.
    fn append_all<'a>(
        &'a self,
        origin: &'a Arc<str>,
        records: Vec<(u32, RecordEntry)>,
    ) -> BoxFuture<'a, Result<Vec<RecordLocation>, BatchAppendError>>;

    /// Appends a gateway-generated record if `condition` holds after all earlier records have reached the sink. Other
    /// appends wait in the meantime.
    fn append_if<'a>(
        &'a self,
        origin: &'a Arc<str>,
        partition: u32,
        record: RecordEntry,
        condition: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Option<AppendReceipt>>;

    /// Reads up to `max` records of one partition, starting at `from`, or fewer if they are large. An empty result
    /// means the end of the partition.
    fn read<'a>(&'a self, from: &'a RecordLocation, max: usize) -> BoxFuture<'a, Result<Vec<LogRecord>, StoreError>>;

    /// Returns the next records that may match `query`, in arrival order, with the same limits as [`RecordLog::read`].
    fn search<'a>(&'a self, query: SearchQuery<'a>, max: usize) -> BoxFuture<'a, Result<SearchResult, StoreError>>;

    /// Watches the mark of the newest committed record in any partition.
    fn watch_newest(&self) -> watch::Receiver<LogMark>;

    /// Returns the keys whose latest values were written by `origin`.
    fn latest_keys_from<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<Vec<Arc<str>>, BackgroundJobError>>;

    /// Deletes all records written by `origin`.
    fn purge<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<(), BackgroundJobError>>;

    /// Rejects further appends, and waits until all accepted records have been committed or have failed.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// Where a read starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadPosition {
    /// In one partition, at this offset.
    Offset(RecordLocation),
    /// In all partitions, after this mark.
    Mark(LogMark),
}

/// The parameters of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SearchQuery<'a> {
    /// Where to begin.
    pub(crate) from: &'a ReadPosition,
    /// If set, search only this origin's partitions.
    pub(crate) origin: Option<&'a str>,
    /// An MQTT filter, used as a hint. The log may skip records that do not match it, but the caller must check the
    /// rest.
    pub(crate) filter: Option<&'a str>,
}

/// The result of one step of a search.
#[derive(Debug)]
pub(crate) struct SearchResult {
    /// The records that were found.
    pub(crate) records: Vec<LogRecord>,
    /// Where the next step begins. It can be far beyond the last record.
    pub(crate) next: ReadPosition,
    /// Whether the search stopped before the end of the log.
    pub(crate) has_more: bool,
}

/// An error from appending a batch. None of its records were stored.
#[derive(Debug)]
pub(crate) struct BatchAppendError {
    /// The index of the offending record, if a single record caused the error.
    pub(crate) record: Option<usize>,
    /// The reason.
    pub(crate) error: RecordAppendError,
}

impl From<RecordAppendError> for BatchAppendError {
    fn from(error: RecordAppendError) -> Self {
        Self { record: None, error }
    }
}

/// Resolves once a record is queued, which is immediate except under backpressure.
pub(crate) type PendingAppend = Either<Ready<AppendReceipt>, BoxFuture<'static, AppendReceipt>>;

/// Receives the publications of a stream.
pub(crate) trait PublicationSink: Send + Sync {
    /// Called once per publication, in partition order. Changes to latest values are also ordered across partitions.
    /// Must not block.
    fn forward(&self, publication: StreamPublication);

    /// Like [`Self::forward`], for a publication that must leave the latest value as it is.
    fn forward_superseded(&self, publication: &StreamPublication);

    /// Returns the indexes of the changes that would exceed the memory limit for latest values. A change is a key
    /// with the length of its payload, or with `None` if it clears the value.
    fn over_limit(&self, changes: &[(&str, Option<usize>)]) -> Vec<usize>;
}

/// Resolves to the record's location once it is committed.
#[derive(Debug)]
pub(crate) struct AppendReceipt {
    outcome: oneshot::Receiver<Result<RecordLocation, RecordAppendError>>,
    /// Used on the first poll to request an immediate commit.
    commit_signal: Option<Arc<CommitSignal>>,
}

/// Tells the commit task that a caller is waiting, so it should commit without lingering.
#[derive(Debug, Default)]
struct CommitSignal {
    is_requested: AtomicBool,
    wakeup: Notify,
}

impl CommitSignal {
    fn request(&self) {
        self.is_requested.store(true, Ordering::Release);
        self.wakeup.notify_one();
    }
}

/// The sending half of an [`AppendReceipt`].
type ReceiptSender = oneshot::Sender<Result<RecordLocation, RecordAppendError>>;

impl AppendReceipt {
    fn new() -> (ReceiptSender, Self) {
        let (sender, receipt) = oneshot::channel();
        (sender, Self { outcome: receipt, commit_signal: None })
    }

    fn failure(cause: RecordAppendError) -> Self {
        let (sender, receipt) = Self::new();
        let _ = sender.send(Err(cause));
        receipt
    }

    /// Whether the result is already available.
    pub(crate) fn is_ready(&self) -> bool {
        !self.outcome.is_empty()
    }
}

impl Future for AppendReceipt {
    type Output = Result<RecordLocation, RecordAppendError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(commit_signal) = self.commit_signal.take() {
            commit_signal.request();
        }
        let result = ready!(Pin::new(&mut self.outcome).poll(context));
        Poll::Ready(result.unwrap_or_else(|_| Err(writer::WriteError::Stopping.into())))
    }
}

/// An error from appending a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordAppendError {
    /// The stream was deleted.
    #[error("the stream was deleted")]
    Deleted,
    /// The record exceeds `dsh.record_bytes`.
    #[error("the record would have {bytes} bytes with its envelopes, at most {limit} are allowed (dsh.record_bytes)")]
    TooLarge {
        /// The size of the record with its envelopes.
        bytes: usize,
        /// `dsh.record_bytes`
        limit: usize,
    },
    /// The latest values would exceed `dsh.latest_bytes`.
    #[error("the latest values of the stream are at their memory limit; clear some, or raise dsh.latest_bytes")]
    LatestFull,
    /// The record exceeds the size limit of its Kafka topic.
    #[error(
        "the record has {bytes} bytes with its envelopes, which is too large for its Kafka topic; raise the topic's \
         max.message.bytes"
    )]
    TooLargeForKafka {
        /// The size of the record with its envelopes.
        bytes: usize,
    },
    /// The spool stayed at `kafka.spool_bytes` for `kafka.timeout_seconds`.
    #[error("the stream's spool for Kafka is full (kafka.spool_bytes); 'tidegate status' shows why Kafka is behind")]
    SpoolFull,
    /// The record is in the spool, but Kafka has not confirmed it in time.
    #[error(
        "Kafka has not confirmed the record within kafka.timeout_seconds; the gateway has stored it and keeps trying"
    )]
    Unconfirmed,
    /// The write failed.
    #[error(transparent)]
    Store(#[from] writer::WriteError),
}

impl From<RecordAppendError> for Problem {
    fn from(error: RecordAppendError) -> Self {
        match error {
            RecordAppendError::Deleted | RecordAppendError::SpoolFull | RecordAppendError::Unconfirmed => {
                Self::unavailable(error.to_string())
            }
            RecordAppendError::TooLarge { .. } | RecordAppendError::TooLargeForKafka { .. } => {
                Self::too_large(error.to_string())
            }
            RecordAppendError::LatestFull => Self::new(ProblemKind::StoreFull, error.to_string()),
            RecordAppendError::Store(error) => error.into(),
        }
    }
}
