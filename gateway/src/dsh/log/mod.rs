//! The stream log abstraction: enveloped records in ordered partitions.

pub(crate) mod envelope;
mod key_signature;
pub mod partitioner;
pub mod record;
pub mod sqlite;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use futures_util::future::{BoxFuture, Either, Ready};
use tokio::sync::{Notify, oneshot, watch};

pub use self::envelope::{Entry, Fault};
pub use self::record::{EXTERNAL, Envelopes, Mark, Place, Publication, Qos, Record};
use crate::engine::writer::{self, BackgroundJobError};
use crate::http::problem::{Problem, ProblemKind};
use crate::store::StoreError;

/// The log of one stream, independent of the storage backend.
pub trait Log: Send + Sync {
    /// Appends a record. When the returned future resolves, the record's order in its partition is fixed. The receipt
    /// then resolves once the record is committed.
    fn append(&self, origin: &Arc<str>, partition: u32, record: Entry) -> Placing;

    /// Appends pairs of partition number and record atomically, in one commit.
    fn append_all<'a>(
        &'a self,
        origin: &'a Arc<str>,
        records: Vec<(u32, Entry)>,
    ) -> BoxFuture<'a, Result<Vec<Place>, BatchError>>;

    /// Appends a gateway-generated record if `condition` holds after all earlier records have reached the sink. Other
    /// appends wait in the meantime.
    fn append_if<'a>(
        &'a self,
        origin: &'a Arc<str>,
        partition: u32,
        record: Entry,
        condition: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Option<Receipt>>;

    /// Reads up to `max` records of one partition, starting at `from`, or fewer if they are large. An empty result
    /// means the end of the partition.
    fn read<'a>(&'a self, from: &'a Place, most: usize) -> BoxFuture<'a, Result<Vec<Record>, StoreError>>;

    /// Returns the next records that may match `query`, in arrival order, with the same limits as [`RecordLog::read`].
    fn search<'a>(&'a self, query: Query<'a>, max: usize) -> BoxFuture<'a, Result<SearchResult, StoreError>>;

    /// Watches the mark of the newest committed record in any partition.
    fn newest(&self) -> watch::Receiver<Mark>;

    /// Returns the keys whose latest values were written by `origin`.
    fn latest_of<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<Vec<Arc<str>>, BackgroundJobError>>;

    /// Deletes all records written by `origin`.
    fn purge<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<(), BackgroundJobError>>;

    /// Rejects further appends, and waits until all accepted records have been committed or have failed.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// Where a read starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// In one partition, at this offset.
    Place(Place),
    /// In all partitions, after this mark.
    Mark(Mark),
}

/// The parameters of a search.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    /// Where to begin.
    pub from: &'a Position,
    /// If set, search only this origin's partitions.
    pub origin: Option<&'a str>,
    /// An MQTT filter, used as a hint. The log may skip records that do not match it, but the caller must check the
    /// rest.
    pub filter: Option<&'a str>,
}

/// The result of one step of a search.
#[derive(Debug)]
pub struct SearchResult {
    /// The records that were found.
    pub records: Vec<Record>,
    /// Where the next step begins. It can be far beyond the last record.
    pub next: Position,
    /// Whether the search stopped before the end of the log.
    pub more: bool,
}

/// An error from appending a batch. None of its records were stored.
#[derive(Debug)]
pub struct BatchError {
    /// The index of the offending record, if a single record caused the error.
    pub record: Option<usize>,
    /// The reason.
    pub refused: Refused,
}

impl From<Refused> for BatchError {
    fn from(refused: Refused) -> Self {
        Self { record: None, refused }
    }
}

/// Resolves once a record is queued, which is immediate except under backpressure.
pub type Placing = Either<Ready<Receipt>, BoxFuture<'static, Receipt>>;

/// Receives the publications of a stream.
pub trait Follower: Send + Sync {
    /// Called once per publication, in partition order. Changes to latest values are also ordered across partitions.
    /// Must not block.
    fn forward(&self, publication: Publication);

    /// Returns the index of the first change that would exceed the memory limit for latest values. A change is a key
    /// with the length of its payload, or with `None` if it clears the value.
    fn first_over_limit(&self, changes: &[(&str, Option<usize>)]) -> Option<usize>;
}

/// Resolves to the record's location once it is committed.
#[derive(Debug)]
pub struct Receipt {
    outcome: oneshot::Receiver<Result<Place, Refused>>,
    /// Used on the first poll to request an immediate commit.
    awaited: Option<Arc<Awaited>>,
}

/// Tells the commit task that a caller is waiting, so it should commit without lingering.
#[derive(Debug, Default)]
struct Awaited {
    is_so: AtomicBool,
    told: Notify,
}

impl Awaited {
    fn tell(&self) {
        self.is_so.store(true, Ordering::Release);
        self.told.notify_one();
    }
}

/// The sending half of an [`AppendReceipt`].
type Answer = oneshot::Sender<Result<Place, Refused>>;

impl Receipt {
    fn new() -> (Answer, Self) {
        let (answer, receipt) = oneshot::channel();
        (answer, Self { outcome: receipt, awaited: None })
    }

    fn refused(refused: Refused) -> Self {
        let (answer, receipt) = Self::new();
        let _ = answer.send(Err(refused));
        receipt
    }

    /// Whether the result is already available.
    pub(crate) fn is_known(&self) -> bool {
        !self.outcome.is_empty()
    }
}

impl Future for Receipt {
    type Output = Result<Place, Refused>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(awaited) = self.awaited.take() {
            awaited.tell();
        }
        let answer = ready!(Pin::new(&mut self.outcome).poll(context));
        Poll::Ready(answer.unwrap_or_else(|_| Err(writer::WriteError::Stopping.into())))
    }
}

/// An error from appending a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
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
    #[error("the latest values of the stream have no room for this one; clear some, or raise dsh.latest_bytes")]
    LatestFull,
    /// The write failed.
    #[error(transparent)]
    Store(#[from] writer::WriteError),
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Deleted => Self::unavailable(refused.to_string()),
            Refused::TooLarge { .. } => Self::too_large(refused.to_string()),
            Refused::LatestFull => Self::new(ProblemKind::StoreFull, refused.to_string()),
            Refused::Store(refused) => refused.into(),
        }
    }
}
