//! Reads an input's messages from a stream.
//!
//! The position in the stream is committed together with the messages, so each record is taken exactly once.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::access::{Principal, Role};
use crate::base::json::InvalidInput;
use crate::base::raw_message::RawMessage;
use crate::cumulocity::error::ApiError;
use crate::dsh::live::{PublicationKey, for_each_match};
use crate::dsh::log::envelope::{KeyEnvelope, PublisherIdentity};
use crate::dsh::log::{LogMark, LogRecord, ReadPosition, SearchQuery, SearchResult};
use crate::dsh::streams::{Stream, TenantNotListed};
use crate::engine::writer::WriteError;
use crate::input::context::InputContext;
use crate::input::queue::{AppendError, InputQueue};
use crate::mqtt::topics::TopicTree;
use crate::store::{Statement, StoreError};

const MAX_BATCH_RECORDS: usize = 256;
/// The delay after an error, and while the input is full.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often an idle reader checks the tenant's access, and stores its progress over records that do not match.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How far a stream has been read. It is stored as `CREATED:MARK`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StreamPosition {
    /// When the stream was created. A later stream of the same name is read from its start.
    created_ms: i64,
    mark: LogMark,
}

impl StreamPosition {
    fn parse(text: &str) -> Option<Self> {
        let (created_ms, mark) = text.split_once(':')?;
        Some(Self { created_ms: created_ms.parse().ok()?, mark: LogMark(mark.parse().ok()?) })
    }

    fn to_row(self) -> String {
        format!("{}:{}", self.created_ms, self.mark.0)
    }
}

/// Checks that the user may read the stream, and returns the position after its last record.
pub(super) fn end_position(context: &InputContext, principal: &Principal, name: &str) -> Result<String, ApiError> {
    principal.require(Role::TidegateStreamData)?;
    let stream = context.dsh.streams.get(name);
    let stream = stream.ok_or_else(|| InvalidInput::new("stream", "there is no such stream; create it first"))?;
    stream.check_tenant(&principal.tenant)?;
    let mark = *stream.watch_newest().borrow();
    Ok(StreamPosition { created_ms: stream.created_ms, mark }.to_row())
}

#[derive(Debug, thiserror::Error)]
enum StreamReadError {
    #[error("the stream was deleted; the input continues when a stream of that name is created")]
    Deleted,
    #[error(transparent)]
    Forbidden(#[from] TenantNotListed),
    #[error("the stream cannot be read: {0}")]
    Store(#[from] StoreError),
    #[error("the messages cannot be stored: {0}")]
    Write(#[from] WriteError),
}

/// The reader's position in memory and on disk. No matching record lies between the two.
struct StreamProgress {
    read: StreamPosition,
    stored: StreamPosition,
    stored_at: Instant,
}

/// The task that follows a stream.
pub(super) struct StreamReader {
    pub(super) context: Arc<InputContext>,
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
        let stream = self.context.dsh.streams.get(&self.name).ok_or(StreamReadError::Deleted)?;
        // Watch before reading, so that no record is missed in between.
        let mut newest = stream.watch_newest();
        newest.mark_unchanged();
        let (messages, end, has_more) = self.read_batch(&stream, filter, progress.read).await?;
        if messages.is_empty() {
            progress.read = end;
            if progress.stored_at.elapsed() >= CHECK_INTERVAL {
                self.store_progress(progress).await?;
            }
        } else {
            match self.queue.append(messages, vec![self.position_statement(end)]).await {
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
                () = stream.deleted.cancelled() => {}
                Ok(()) = newest.changed() => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
        Ok(())
    }

    /// Returns the next messages, the position after them, and whether the stream has further records.
    async fn read_batch(
        &self,
        stream: &Stream,
        filter: &TopicTree<()>,
        position: StreamPosition,
    ) -> Result<(Vec<RawMessage>, StreamPosition, bool), StreamReadError> {
        stream.check_tenant(&self.queue.tenant)?;
        let after = if position.created_ms == stream.created_ms { position.mark } else { LogMark::default() };
        let query = SearchQuery { from: &ReadPosition::Mark(after), origin: None, filter: Some(&self.filter) };
        let SearchResult { records, next, has_more } = stream.search(query, MAX_BATCH_RECORDS).await?;
        let ReadPosition::Mark(mark) = next else { unreachable!("a search from a mark ends at a mark") };
        let messages = records.iter().filter_map(|record| self.to_message(record, filter)).collect();
        Ok((messages, StreamPosition { created_ms: stream.created_ms, mark }, has_more))
    }

    /// Returns `None` for a record that is invalid, does not match, or only clears a latest value.
    fn to_message(&self, record: &LogRecord, filter: &TopicTree<()>) -> Option<RawMessage> {
        let publication = record.publication().ok()?;
        let mut topic = None;
        // A wildcard publication gets the topic on which an MQTT subscriber would receive it.
        let key = PublicationKey::parse(&publication.key).ok()?;
        for_each_match(filter, &key, &mut |levels, ()| topic = Some(levels.join("/")));
        let (topic, payload) = (topic?, publication.payload.as_ref()?.to_vec());
        let identity =
            KeyEnvelope::decode(record.key_envelope.clone()).ok()?.header.and_then(|header| header.identifier);
        let publisher = identity.as_ref().map(PublisherIdentity::name).filter(|name| !name.is_empty());
        Some(RawMessage {
            topic,
            client_id: publisher.unwrap_or(&self.queue.name).to_owned(),
            payload,
            time_ms: record.time_ms,
            properties: Vec::new(),
            transport: "stream".to_owned(),
            user: None,
        })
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
