//! The logs of streams: records in partitions, each in its envelopes.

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
use crate::http::problem::{Kind, Problem};
use crate::line::writer::{self, Unfinished};
use crate::store::StoreError;

/// The log of one stream, whatever keeps it.
pub trait Log: Send + Sync {
    /// Takes a record. It has its place among the others of the partition once this is ready; the receipt tells when it is safe.
    fn append(&self, origin: &Arc<str>, partition: u32, record: Entry) -> Placing;

    /// Takes records, each with the number of its partition, as one unit: all of them are stored, in one commit, or none.
    fn append_all<'a>(
        &'a self,
        origin: &'a Arc<str>,
        records: Vec<(u32, Entry)>,
    ) -> BoxFuture<'a, Result<Vec<Place>, BatchError>>;

    /// Takes a record of the gateway's own if `condition` holds once the follower has got all earlier ones. Others wait meanwhile.
    fn append_if<'a>(
        &'a self,
        origin: &'a Arc<str>,
        partition: u32,
        record: Entry,
        condition: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Option<Receipt>>;

    /// The records of a partition from a place on: at most `most`, or fewer that are large. None: there are no more.
    fn read<'a>(&'a self, from: &'a Place, most: usize) -> BoxFuture<'a, Result<Vec<Record>, StoreError>>;

    /// The next records that may match a query, in the order in which they came; as many as [`Log::read`] finds.
    fn search<'a>(&'a self, query: Query<'a>, max: usize) -> BoxFuture<'a, Result<SearchResult, StoreError>>;

    /// How far all partitions have come.
    fn newest(&self) -> watch::Receiver<Mark>;

    /// The keys whose latest values are from this origin.
    fn latest_of<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<Vec<Arc<str>>, Unfinished>>;

    /// Deletes the records of this origin.
    fn purge<'a>(&'a self, origin: &'a str) -> BoxFuture<'a, Result<(), Unfinished>>;

    /// Takes no more records. Returns once all that it has taken are safe or refused.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// Where a reader continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// In one partition, at this offset.
    Place(Place),
    /// In all partitions, after this mark.
    Mark(Mark),
}

/// The records that a reader looks for.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    /// Where to begin.
    pub from: &'a Position,
    /// Only the partitions of this origin.
    pub origin: Option<&'a str>,
    /// An MQTT filter. The log may leave out records whose keys do not match it; the reader has to check the others.
    pub filter: Option<&'a str>,
}

/// One step of a search.
#[derive(Debug)]
pub struct SearchResult {
    /// The records that were found.
    pub records: Vec<Record>,
    /// Where the next step begins. It can be far beyond the last record.
    pub next: Position,
    /// Whether the search has not reached the end of the log.
    pub more: bool,
}

/// Why the records of a batch are not in the log.
#[derive(Debug)]
pub struct BatchError {
    /// The position of the record that caused it, if it was one record.
    pub record: Option<usize>,
    /// The reason.
    pub refused: Refused,
}

impl From<Refused> for BatchError {
    fn from(refused: Refused) -> Self {
        Self { record: None, refused }
    }
}

/// A record that is getting its place. Mostly it has it at once.
pub type Placing = Either<Ready<Receipt>, BoxFuture<'static, Receipt>>;

/// Gets the publications of a stream.
pub trait Follower: Send + Sync {
    /// Takes each one once, in the order of its partition; those that change latest values in one order for all partitions. Never waits.
    fn forward(&self, publication: Publication);

    /// The position of the first of these changes of latest values that it has no room for. A change is a key with the
    /// length of its payload, or with `None` if it clears the value.
    fn first_over_limit(&self, changes: &[(&str, Option<usize>)]) -> Option<usize>;
}

/// Tells where a record is once it is safe.
#[derive(Debug)]
pub struct Receipt {
    outcome: oneshot::Receiver<Result<Place, Refused>>,
    /// Told once somebody waits for that.
    awaited: Option<Arc<Awaited>>,
}

/// Whether somebody waits for a record that has no commit yet.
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

/// Where a log tells it.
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

    /// Whether it is known already what became of the record.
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
        Poll::Ready(answer.unwrap_or_else(|_| Err(writer::Refused::Stopping.into())))
    }
}

/// Why a record is not in the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// It is gone.
    #[error("the stream was deleted")]
    Deleted,
    /// The record would pass `dsh.record_bytes`.
    #[error("the record would have {bytes} bytes with its envelopes, at most {limit} are allowed (dsh.record_bytes)")]
    TooLarge {
        /// What it has.
        bytes: usize,
        /// `dsh.record_bytes`
        limit: usize,
    },
    /// The latest values would pass `dsh.latest_bytes`.
    #[error("the latest values of the stream have no room for this one; clear some, or raise dsh.latest_bytes")]
    LatestFull,
    /// The disk did not take it.
    #[error(transparent)]
    Store(#[from] writer::Refused),
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Deleted => Self::unavailable(refused.to_string()),
            Refused::TooLarge { .. } => Self::too_large(refused.to_string()),
            Refused::LatestFull => Self::new(Kind::StoreFull, refused.to_string()),
            Refused::Store(refused) => refused.into(),
        }
    }
}
