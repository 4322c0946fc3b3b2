//! Requests for a compaction, which seals at once and shrinks the database file, and its progress.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

/// Progress is reported this often even without a change, so that clients do not time out.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a compaction. `sealed` and `unsealable` count measurements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "phase", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum CompactionProgress {
    /// The job has not taken the request yet.
    Waiting,
    /// Measurements are being moved from rows into chunks.
    Sealing {
        /// The measurements sealed so far.
        sealed: u64,
    },
    /// Free pages are being returned to the file system.
    Shrinking {
        /// The measurements that this compaction has sealed.
        sealed: u64,
    },
    /// The compaction has succeeded.
    Done {
        /// The measurements that this compaction has sealed.
        sealed: u64,
        /// The measurements that cannot be stored in a chunk, and remain rows.
        unsealable: u64,
        /// The size of the database at the start.
        bytes_before: u64,
        /// The size of the database at the end.
        bytes_after: u64,
    },
    /// The compaction has stopped early. What it has sealed stays sealed.
    Failed {
        /// The reason, for an operator to read.
        message: String,
    },
}

impl CompactionProgress {
    fn is_final(&self) -> bool {
        matches!(self, Self::Done { .. } | Self::Failed { .. })
    }
}

/// The queue between callers and the sealing job. A running compaction may have passed a caller's data, so callers wait
/// for the next one, which they all share.
#[derive(Clone, Default)]
pub struct Compactions {
    next: Arc<Mutex<Option<watch::Sender<CompactionProgress>>>>,
    requested: Arc<Notify>,
}

impl Compactions {
    /// Requests a compaction and follows it to its result. Dropping the stream does not cancel the compaction.
    pub fn request(&self) -> impl Stream<Item = CompactionProgress> + use<> {
        let receiver =
            self.next.lock().get_or_insert_with(|| watch::Sender::new(CompactionProgress::Waiting)).subscribe();
        self.requested.notify_one();
        stream::unfold(Some(receiver), |receiver| async move {
            let mut receiver = receiver?;
            let ended = tokio::time::timeout(REPORT_INTERVAL, receiver.wait_for(CompactionProgress::is_final));
            let has_stopped = matches!(ended.await, Ok(Err(_)));
            if has_stopped {
                return None;
            }
            let progress = receiver.borrow().clone();
            let receiver = (!progress.is_final()).then_some(receiver);
            Some((progress, receiver))
        })
    }

    /// Waits for a request. Cancel safe.
    pub(super) async fn next(&self) -> watch::Sender<CompactionProgress> {
        loop {
            let next = self.next.lock().take();
            match next {
                Some(progress) => return progress,
                None => self.requested.notified().await,
            }
        }
    }
}
