//! The registry of streams. Each stream has a name, settings, a log and in-memory state.

pub mod handlers;
mod input_source;
mod kafka_output;
mod publishing;
mod settings;
pub(crate) mod site_file_section;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use sqlx::{Row as _, SqlitePool};
use tidegate_base::json::JsonLimits;
use tidegate_base::message::Tenant;
use tidegate_engine::audit::{self, View};
use tidegate_engine::writer::{BackgroundJobError, WriteError, Writer};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_store::{Statement, StoreError, Value};
use tokio_util::sync::CancellationToken;

pub(crate) use self::kafka_output::KafkaMessage;
pub(crate) use self::publishing::{NewPublication, NewRecord, StreamPublisher};
pub use self::settings::StreamSettings;
use super::kafka::{Kafka, KafkaStatus};
use super::live::LiveStream;
use super::log::sqlite::SqliteLogs;
use super::log::{
    self, LogMark, LogRecord, PublicationSink, RecordLocation, RecordLog, SearchQuery, SearchResult, StreamPublication,
};

/// The streams of the gateway, by name.
pub struct StreamRegistry {
    by_name: RwLock<BTreeMap<Arc<str>, Arc<Stream>>>,
    /// The row id for the next stream. Its lock also serializes changes to streams.
    next_row: tokio::sync::Mutex<i64>,
    logs: SqliteLogs,
    writer: Writer,
    /// `dsh.latest_bytes`
    max_latest_bytes: usize,
    kafka: Option<Arc<Kafka>>,
}

/// A stream: a partitioned log with latest values and subscribers.
pub struct Stream {
    /// The name, as in `/tt/NAME/...`.
    pub name: Arc<str>,
    /// The latest values and subscribers.
    pub live: Arc<LiveStream>,
    /// Cancelled when the stream is deleted.
    pub(crate) deleted: CancellationToken,
    log: Box<dyn RecordLog>,
    row: i64,
    /// Tells a stream from an earlier one of the same name.
    pub(crate) created_ms: i64,
    settings: Arc<RwLock<StreamSettings>>,
}

/// The caller's tenant is not in the stream's list of tenants.
#[derive(Debug, thiserror::Error)]
#[error(
    "Access is denied. The stream '{stream}' is not open to the tenant '{tenant}'; a stream administrator can add it \
     to the stream's 'tenants'."
)]
pub struct TenantNotListed {
    stream: Arc<str>,
    tenant: Tenant,
}

impl From<TenantNotListed> for Problem {
    fn from(error: TenantNotListed) -> Self {
        Self::new(ProblemKind::Forbidden, error.to_string())
    }
}

impl PublicationSink for LiveStream {
    fn forward(&self, publication: StreamPublication) {
        self.forward(publication);
    }

    fn forward_superseded(&self, publication: &StreamPublication) {
        self.forward_superseded(publication);
    }

    fn over_limit(&self, changes: &[(&str, Option<usize>)]) -> Vec<usize> {
        self.over_limit(changes)
    }
}

impl Stream {
    /// Returns the current settings.
    #[must_use]
    pub fn settings(&self) -> StreamSettings {
        self.settings.read().clone()
    }

    /// Checks that the services of `tenant` may read and write this stream.
    ///
    /// # Errors
    /// Fails if the stream has a list of tenants and `tenant` is not in it.
    pub fn check_tenant(&self, tenant: &Tenant) -> Result<(), TenantNotListed> {
        match self.settings().tenants {
            Some(tenants) if !tenants.contains(tenant.as_str()) => {
                Err(TenantNotListed { stream: self.name.clone(), tenant: tenant.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Reads up to `max` records of one partition, starting at `from`, or fewer if they are large. An empty result
    /// means the end of the partition.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub(crate) async fn read(&self, from: &RecordLocation, max: usize) -> Result<Vec<LogRecord>, StoreError> {
        self.log.read(from, max).await
    }

    /// Returns the next records that may match `query`, in arrival order, with the same limits as [`Stream::read`].
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub(crate) async fn search(&self, query: SearchQuery<'_>, max: usize) -> Result<SearchResult, StoreError> {
        self.log.search(query, max).await
    }

    /// Watches the mark of the newest committed record.
    #[must_use]
    pub(crate) fn watch_newest(&self) -> tokio::sync::watch::Receiver<LogMark> {
        self.log.watch_newest()
    }
}

impl StreamRegistry {
    /// Loads all streams from the database.
    ///
    /// # Errors
    /// Fails if the database cannot be read or holds invalid settings.
    pub async fn load(
        store: &SqlitePool,
        writer: Writer,
        logs: SqliteLogs,
        max_latest_bytes: usize,
        kafka: Option<Arc<Kafka>>,
    ) -> Result<Self, BackgroundJobError> {
        let next_row: i64 = sqlx::query_scalar("SELECT ifnull(max(id), 0) + 1 FROM stream").fetch_one(store).await?;
        let rows = sqlx::query("SELECT id, name, created, body FROM stream WHERE name IS NOT NULL");
        let streams =
            Self { by_name: RwLock::default(), next_row: next_row.into(), logs, writer, max_latest_bytes, kafka };
        for row in rows.fetch_all(store).await? {
            let (name, body): (&str, &str) = (row.try_get(1)?, row.try_get(3)?);
            let settings = StreamSettings::default().merge_json(body.as_bytes(), &JsonLimits::default());
            let settings = settings.map_err(|error| StoreError::Damaged(format!("stream {name}: {error}")))?;
            streams.open(row.try_get(0)?, name, row.try_get(2)?, settings).await?;
        }
        Ok(streams)
    }

    /// Waits until all earlier publications have been committed or have failed.
    pub async fn flush(&self) {
        self.logs.flush().await;
    }

    /// The state of the connection and of each stream, if Kafka is configured.
    #[must_use]
    pub fn kafka_status(&self) -> Option<KafkaStatus> {
        self.kafka.as_deref().map(Kafka::status)
    }

    /// Looks up a stream by name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Arc<Stream>> {
        self.by_name.read().get(name).cloned()
    }

    /// Returns all streams, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<Stream>> {
        self.by_name.read().values().cloned().collect()
    }

    /// The names of the streams that have no list of tenants, and so are open to the services of all tenants.
    #[must_use]
    pub fn open_to_all_tenants(&self) -> Vec<Arc<str>> {
        let open = self.list().into_iter().filter(|stream| stream.settings().tenants.is_none());
        open.map(|stream| stream.name.clone()).collect()
    }

    /// Opens and registers a stream whose row already exists.
    async fn open(
        &self,
        row: i64,
        name: &str,
        created_ms: i64,
        settings: StreamSettings,
    ) -> Result<Arc<Stream>, BackgroundJobError> {
        let (name, live): (Arc<str>, _) = (name.into(), Arc::new(LiveStream::new(name, self.max_latest_bytes)));
        let log = self.logs.open_stream(row, settings.can_retain, live.clone()).await?;
        let (settings, deleted) = (Arc::new(RwLock::new(settings)), CancellationToken::new());
        if let (Some(kafka), Some(replica)) = (&self.kafka, log.replica()) {
            let settings = settings.clone();
            kafka.add_stream(name.clone(), replica, Box::new(move || settings.read().topic_settings()), &deleted);
        }
        let stream = Stream { name: name.clone(), live, deleted, log: Box::new(log), row, created_ms, settings };
        let stream = Arc::new(stream);
        self.by_name.write().insert(name, stream.clone());
        Ok(stream)
    }

    async fn insert_row(
        &self,
        row: i64,
        name: &str,
        created_ms: i64,
        settings: &StreamSettings,
    ) -> Result<(), WriteError> {
        let body = settings.to_json().to_string();
        let values = vec![Value::Int(row), Value::Text(name.to_owned()), Value::Int(created_ms), Value::Text(body)];
        audit::change("stream", name, || (None, audit_view(settings)));
        let sql = "INSERT INTO stream(id, name, created, body) VALUES (?, ?, ?, ?)";
        self.writer.commit_rows(vec![Statement { sql, values }]).await
    }

    async fn update_settings(&self, stream: &Stream, settings: StreamSettings) -> Result<(), WriteError> {
        let values = vec![Value::Text(settings.to_json().to_string()), Value::Int(stream.row)];
        audit::change("stream", &stream.name, || (audit_view(&stream.settings()), audit_view(&settings)));
        self.writer.commit_rows(vec![Statement { sql: "UPDATE stream SET body = ? WHERE id = ?", values }]).await?;
        *stream.settings.write() = settings;
        Ok(())
    }

    /// Removes a stream immediately. Its stored data is deleted gradually in the background.
    async fn remove(&self, stream: &Stream) -> Result<(), WriteError> {
        audit::suspended(stream.log.close()).await;
        audit::change("stream", &stream.name, || (audit_view(&stream.settings()), None));
        let values = vec![Value::Int(stream.row)];
        self.writer.delete_rows(vec![Statement { sql: "UPDATE stream SET name = NULL WHERE id = ?", values }]).await?;
        self.by_name.write().remove(&stream.name);
        stream.deleted.cancel();
        stream.live.mark_deleted();
        Ok(())
    }

    /// Deletes everything written by the services of a removed tenant. Subscribers receive a deletion for each of its
    /// latest values.
    ///
    /// # Errors
    /// Fails if the purge is incomplete. It is safe to retry.
    pub async fn purge_tenant(&self, tenant: &str) -> Result<(), BackgroundJobError> {
        let gateway = StreamPublisher::client(DEFAULT_TENANT, "tidegate");
        for stream in self.list() {
            // Queue all deletions before awaiting them, because each receipt may wait for Kafka.
            let mut receipts = Vec::new();
            for key in stream.log.latest_keys_from(tenant).await? {
                receipts.extend(stream.delete_latest(&gateway, &key, tenant).await);
            }
            for receipt in receipts {
                if let Err(log::RecordAppendError::Store(error)) = receipt.await {
                    return Err(error.into());
                }
            }
            stream.log.purge(tenant).await?;
        }
        Ok(())
    }
}

fn audit_view(settings: &StreamSettings) -> Option<View> {
    Some(View::public(settings.to_json()))
}
