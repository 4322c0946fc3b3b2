//! One query's access to the store.

use std::rc::Rc;
use std::time::Duration;

use tidegate_core::history::slices::SliceFinder;
use tidegate_influxql::QueryError;
use tidegate_server::http::problem::Problem;
use tidegate_store::{LongReads, Snapshot, StoreError};

/// A step ends after this time, because the write-ahead log cannot restart during it.
pub(super) const STEP_TIME: Duration = Duration::from_millis(25);

/// Why a step has failed.
pub(super) enum StepError {
    Store(StoreError),
    Query(String),
}

impl From<StoreError> for StepError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<rusqlite::Error> for StepError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Store(error.into())
    }
}

pub(super) struct QueryReader<'a> {
    pub(super) reads: &'a LongReads,
    pub(super) slices: &'a SliceFinder,
    /// Fails once the query is cancelled or past its deadline.
    pub(super) check: &'a dyn Fn() -> Result<(), QueryError>,
    /// `influx.query_bytes`.
    pub(super) max_bytes: usize,
    /// Each cursor holds a clone.
    pub(super) open_cursors: Rc<()>,
}

impl QueryReader<'_> {
    /// Runs `read` in a snapshot, and again if the writer has interrupted it.
    pub(super) fn step<T>(&self, mut read: impl FnMut(&Snapshot) -> Result<T, StepError>) -> Result<T, QueryError> {
        loop {
            (self.check)()?;
            match self.reads.read_blocking(|snapshot| Ok(read(snapshot))).unwrap_or_else(|error| Err(error.into())) {
                Ok(result) => return Ok(result),
                Err(StepError::Store(StoreError::Interrupted)) => std::thread::sleep(STEP_TIME),
                Err(StepError::Store(error)) => return Err(QueryError(Problem::from(error).message.to_string())),
                Err(StepError::Query(message)) => return Err(QueryError(message)),
            }
        }
    }

    /// One cursor's share of the memory.
    pub(super) fn block_bytes(&self) -> usize {
        self.max_bytes / 4 / Rc::strong_count(&self.open_cursors)
    }
}
