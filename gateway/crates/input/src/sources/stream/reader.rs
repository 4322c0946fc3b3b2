//! Reads an input's messages from a stream.
//!
//! The position in the stream is committed together with the messages, so each record is taken exactly once.

use std::sync::Arc;
use std::time::Duration;

use tidegate_broker::Reception;
use tidegate_engine::writer::WriteError;
use tidegate_server::mqtt::topics::TopicTree;
use tidegate_store::{Statement, StoreError};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::context::InputContext;
use crate::queue::{AppendError, InputQueue};
use crate::sources::stream_source::{StreamBatch, StreamPosition, StreamReadError, StreamReadRequest, StreamSource};

/// The delay after an error, and while the input is full.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often an idle reader checks the tenant's access, and stores its progress over records that do not match.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The reader's position in memory and on disk. No matching record lies between the two.
struct StreamProgress {
    read: StreamPosition,
    stored: StreamPosition,
    stored_at: Instant,
}

/// The task that follows a stream.
pub(super) struct StreamReader {
    pub(super) context: Arc<InputContext>,
    pub(super) streams: Arc<dyn StreamSource>,
    pub(super) queue: Arc<InputQueue>,
    /// The name of the stream.
    pub(super) name: String,
    pub(super) filter: Arc<str>,
    pub(super) stop: CancellationToken,
}

impl StreamReader {
    /// Reads until `stop` is cancelled.
    pub(super) async fn run(self) {
        let mut filter = TopicTree::default();
        *filter.entry(&self.filter) = Some(());
        let mut progress = None;
        while !self.stop.is_cancelled() {
            if let Err(error) = self.step(&filter, &mut progress).await {
                self.set_error(Some(error.to_string()));
                self.stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
            }
        }
        // Otherwise a new filter would apply to the records that the old one has skipped.
        if let Some(progress) = &mut progress {
            let _ = self.store_progress(progress).await;
        }
    }

    /// Takes one batch, and waits if there is no further one. Loads `progress` first if it is `None`.
    async fn step(&self, filter: &TopicTree<()>, progress: &mut Option<StreamProgress>) -> Result<(), StreamReadError> {
        let progress = match progress {
            Some(progress) => progress,
            None => progress.insert(self.load_progress().await?),
        };
        let request = StreamReadRequest {
            stream: &self.name,
            tenant: &self.queue.tenant,
            after: progress.read,
            filter: &self.filter,
            filter_tree: filter,
            default_client_id: &self.queue.name,
        };
        let StreamBatch { messages, end, has_more, changed } = self.streams.read(request).await?;
        if messages.is_empty() {
            progress.read = end;
            if progress.stored_at.elapsed() >= CHECK_INTERVAL {
                self.store_progress(progress).await?;
            }
        } else {
            // Each attempt reads the same records, and a stream gets no new ones while the store fails.
            let reception = Reception { is_duplicate: true, ..Reception::default() };
            let messages = messages.into_iter().map(|message| (message, reception)).collect();
            match self.queue.append_received(messages, vec![self.position_statement(end)]).await {
                Ok(()) => *progress = StreamProgress { read: end, stored: end, stored_at: Instant::now() },
                Err(AppendError::Write(error)) => return Err(error.into()),
                Err(AppendError::Full(_)) => {
                    self.set_error(None);
                    self.stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
                    return Ok(());
                }
            }
        }
        self.set_error(None);
        if !has_more {
            tokio::select! {
                () = self.stop.cancelled() => {}
                () = changed => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
        Ok(())
    }

    async fn load_progress(&self) -> Result<StreamProgress, StoreError> {
        let query =
            sqlx::query_scalar("SELECT source_position FROM input WHERE id = ?").bind(self.queue.id.cast_signed());
        let stored: Option<Option<String>> = query.fetch_optional(&self.context.app.store).await?;
        let stored = stored.flatten().as_deref().and_then(StreamPosition::parse);
        let stored = stored.ok_or_else(|| StoreError::Damaged("the input has no position in its stream".to_owned()))?;
        Ok(StreamProgress { read: stored, stored, stored_at: Instant::now() })
    }

    async fn store_progress(&self, progress: &mut StreamProgress) -> Result<(), WriteError> {
        if progress.read != progress.stored {
            self.context.app.writer.commit_bookkeeping(vec![self.position_statement(progress.read)]).await?;
            (progress.stored, progress.stored_at) = (progress.read, Instant::now());
        }
        Ok(())
    }

    fn position_statement(&self, position: StreamPosition) -> Statement {
        self.queue.rows().source_position_statement(Some(position.to_row()))
    }

    fn set_error(&self, error: Option<String>) {
        self.queue.update_statistics(|statistics| statistics.connection_error = error);
    }
}
