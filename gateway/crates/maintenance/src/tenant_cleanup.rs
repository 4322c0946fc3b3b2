//! Cleans up after removed tenants. A consumer is deleted once its backlog is empty, a topic with its last consumer,
//! and settings with the last topic. For a purged tenant, all topics are deleted at once, and its objects too.
//!
//! A removed tenant receives no new messages, so its topics can only shrink through delivery or expiry. Managed objects
//! are deleted in small batches, and [`super::retention`] then deletes their data.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_core::devices::hierarchy::InventoryIndex;
use tidegate_core::devices::managed_object as inventory;
use tidegate_engine::backlog::{TopicRegistry, TopicSettings};
use tidegate_engine::writer::{BackgroundJobError, Writer};
use tidegate_feature::Gateway;
use tidegate_server::access::accounts;
use tidegate_server::access::accounts::RemovedTenant;
use tokio_util::sync::CancellationToken;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed run.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Delay between two commits that delete objects.
const DELETE_INTERVAL: Duration = Duration::from_millis(50);
const OBJECTS_PER_COMMIT: u32 = 1000;
/// Messages accepted before the removal may still be written for this long.
const WRITE_GRACE_MS: i64 = 5_000;
/// Requests authenticated before the removal may still arrive for this long.
const REQUEST_GRACE_MS: i64 = 600_000;

/// The background task that deletes the remaining data of removed tenants.
pub(crate) struct TenantCleanup {
    store: SqlitePool,
    writer: Writer,
    topics: TopicRegistry,
    inventory_index: Arc<InventoryIndex>,
    clock: Clock,
    /// Its features delete their own data. `None` in tests.
    gateway: Option<Arc<Gateway>>,
}

impl TenantCleanup {
    pub(crate) fn new(app: &Arc<Gateway>) -> Self {
        Self {
            store: app.store.clone(),
            writer: app.writer.clone(),
            topics: app.topics.clone(),
            inventory_index: app.inventory.clone(),
            clock: app.clock.clone(),
            gateway: Some(app.clone()),
        }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut delay = CHECK_INTERVAL;
            while stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_some() {
                delay = match stop.run_until_cancelled(self.clean_up_all()).await {
                    Some(Err(error)) => {
                        tracing::warn!(%error, cause = ?error, "failed to delete the data of removed tenants");
                        RETRY_INTERVAL
                    }
                    _ => CHECK_INTERVAL,
                };
            }
        })
    }

    async fn clean_up_all(&self) -> Result<(), BackgroundJobError> {
        for tenant in accounts::pending_tenant_cleanups(&self.store).await? {
            self.clean_up_tenant(&tenant).await?;
        }
        Ok(())
    }

    async fn clean_up_tenant(&self, tenant: &RemovedTenant) -> Result<(), BackgroundJobError> {
        let now_ms = self.clock.now_ms();
        // If the clock has gone back past the removal, count from the gateway's start instead.
        let removed_ms =
            if tenant.removed_ms > now_ms { now_ms - self.clock.monotonic_ms() } else { tenant.removed_ms };
        let has_elapsed = |ms| removed_ms < self.clock.expiry_cutoff_ms(ms);
        self.topics.mark_tenant_removed(&tenant.name);
        let topics = self.topics.statistics(Some(&tenant.name));
        for topic in &topics {
            for consumer in &topic.consumers {
                if tenant.purge || (consumer.backlog_messages == 0 && has_elapsed(WRITE_GRACE_MS)) {
                    self.writer.unsubscribe(topic.key.clone(), &consumer.name).await?;
                }
            }
        }
        if tenant.purge {
            while self.delete_objects(tenant).await? {
                tokio::time::sleep(DELETE_INTERVAL).await;
            }
        }
        if let Some(app) = &self.gateway {
            for feature in app.features.iter() {
                feature.clean_up_tenant(app, tenant).await?;
            }
        }
        if topics.is_empty() && has_elapsed(REQUEST_GRACE_MS) {
            self.finish_removal(tenant).await?;
        }
        Ok(())
    }

    /// Deletes one batch of managed objects. Returns `false` if none were left.
    async fn delete_objects(&self, tenant: &RemovedTenant) -> Result<bool, BackgroundJobError> {
        let ids: Vec<i64> = sqlx::query_scalar("SELECT id FROM managed_object WHERE tenant = ? LIMIT ?")
            .bind(tenant.name.as_str())
            .bind(OBJECTS_PER_COMMIT)
            .fetch_all(&self.store)
            .await?;
        let ids: Vec<u64> = ids.into_iter().map(i64::cast_unsigned).collect();
        if ids.is_empty() {
            return Ok(false);
        }
        self.writer.delete_rows(inventory::delete_statements(&ids)).await?;
        ids.iter().for_each(|id| self.inventory_index.remove(*id));
        Ok(true)
    }

    async fn finish_removal(&self, tenant: &RemovedTenant) -> Result<(), BackgroundJobError> {
        for key in self.topics.keys_with_settings(&tenant.name) {
            self.writer.set_topic_settings(key, TopicSettings::default()).await?;
        }
        self.writer.set_tenant_settings(tenant.name.clone(), TopicSettings::default()).await?;
        self.topics.losses().forget_tenant(&tenant.name);
        Ok(self.writer.commit_bookkeeping(vec![tenant.mark_cleaned_up()]).await?)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_engine::backlog::TopicKey;
    use tidegate_engine::writer::WriterFixture;
    use tidegate_store::{Statement, Store};

    use super::*;

    const REMOVED_MS: i64 = 1_000_000;
    const OBJECTS: u64 = 1_500;

    /// Sets up a newly removed tenant with objects and settings, and a second tenant.
    async fn set_up(dir: &std::path::Path, setup_sql: &'static str) -> TenantCleanup {
        let Store { writer, readers, .. } =
            Store::open(dir, &tidegate_base::config::StoreConfig::default()).await.unwrap();
        let clock = Clock::manual(REMOVED_MS);
        let WriterFixture { writer, topics, .. } = WriterFixture::start(writer, &readers, &clock).await.unwrap();
        let inventory_index = Arc::new(InventoryIndex::default());
        let cleanup = TenantCleanup { store: readers, writer, topics, inventory_index, clock, gateway: None };
        cleanup.sql("INSERT INTO tenant(name, created, removed) VALUES ('gone', 0, 1000000)").await;
        cleanup.sql(setup_sql).await;
        cleanup
            .sql(
                "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 1600)
                 INSERT INTO managed_object SELECT i, iif(i > 1500, 'other', 'gone'), NULL, 0, 0, x'' FROM n",
            )
            .await;
        (1..=OBJECTS).for_each(|id| cleanup.inventory_index.insert(&"gone".into(), id, None));
        let key = TopicKey { tenant: "gone".into(), name: "s".into(), non_persistent: false };
        let settings = TopicSettings { quota_bytes: Some(7), ..TopicSettings::default() };
        cleanup.writer.set_topic_settings(Arc::new(key), settings).await.unwrap();
        cleanup.writer.set_tenant_settings("gone".into(), settings).await.unwrap();
        cleanup
    }

    impl TenantCleanup {
        async fn sql(&self, sql: &'static str) {
            let statements = vec![Statement { sql, values: Vec::new() }];
            self.writer.commit_rows(statements).await.unwrap();
        }

        async fn query_number(&self, sql: &'static str) -> i64 {
            sqlx::query_scalar(sql).fetch_one(&self.store).await.unwrap()
        }
    }

    #[tokio::test]
    async fn purge_deletes_only_the_tenants_objects_in_batches() {
        let dir = tempfile::tempdir().unwrap();
        let cleanup = set_up(dir.path(), "UPDATE tenant SET rest = 2 WHERE name = 'gone'").await;
        let tenant = accounts::pending_tenant_cleanups(&cleanup.store).await.unwrap().remove(0);
        assert!(cleanup.delete_objects(&tenant).await.unwrap());
        assert_eq!(cleanup.query_number("SELECT count(*) FROM managed_object WHERE tenant = 'gone'").await, 500);
        cleanup.clean_up_all().await.unwrap();
        assert_eq!(cleanup.query_number("SELECT count(*) FROM managed_object").await, 100);
        assert_eq!(cleanup.inventory_index.counts(&"gone".into()).objects, 0);
        assert_eq!(cleanup.query_number("SELECT count(*) FROM gone").await, 1_500, "their data is queued for deletion");
    }

    #[tokio::test]
    async fn removal_finishes_after_the_request_grace_period() {
        let dir = tempfile::tempdir().unwrap();
        let cleanup = set_up(dir.path(), "UPDATE tenant SET rest = 1 WHERE name = 'gone'").await;
        cleanup.clock.advance(REQUEST_GRACE_MS);
        cleanup.clean_up_all().await.unwrap();
        assert_eq!(cleanup.topics.keys_with_settings(&"gone".into()).len(), 1);
        cleanup.clock.advance(1);
        cleanup.clean_up_all().await.unwrap();
        assert_eq!(cleanup.topics.keys_with_settings(&"gone".into()), []);
        assert_eq!(cleanup.topics.tenant_settings(&"gone".into()), TopicSettings::default());
        assert!(accounts::pending_tenant_cleanups(&cleanup.store).await.unwrap().is_empty());
        assert_eq!(cleanup.query_number("SELECT count(*) FROM managed_object").await, 1_600, "objects stay");
    }

    #[tokio::test]
    async fn removal_finishes_even_if_the_clock_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let cleanup = set_up(dir.path(), "UPDATE tenant SET rest = 1 WHERE name = 'gone'").await;
        cleanup.clock.jump(-REMOVED_MS / 2);
        cleanup.clock.advance(REQUEST_GRACE_MS / 2);
        cleanup.clean_up_all().await.unwrap();
        assert_eq!(accounts::pending_tenant_cleanups(&cleanup.store).await.unwrap().len(), 1);
        cleanup.clock.jump(-REMOVED_MS / 2);
        cleanup.clock.advance(REQUEST_GRACE_MS / 2 + 1);
        cleanup.clean_up_all().await.unwrap();
        assert!(accounts::pending_tenant_cleanups(&cleanup.store).await.unwrap().is_empty());
    }
}
