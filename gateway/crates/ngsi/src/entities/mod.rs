//! Entity storage: database rows, with an LRU cache in front.

pub(crate) mod batch_operations;
mod commit;
pub(crate) mod discovery;
pub(crate) mod handlers;
pub(crate) mod listing;
pub(crate) mod purge;
mod query_body;
pub(crate) mod query_conditions;
pub(crate) mod query_parameters;
mod representation;
pub(crate) mod scan;
mod type_index;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use sqlx::{Row as _, SqlitePool};
use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tidegate_engine::writer::{BackgroundJobError, Writer};
use tidegate_store::{Statement, StoreError, Value};
use tokio::sync::{OwnedMutexGuard, Semaphore};

pub(crate) use self::commit::{EntityChange, commit_changes, prepare_changes, settle_throttled};
use super::entity_model::Entity;

/// Maximum number of entities in the cache.
const CACHE_CAPACITY: NonZeroUsize = NonZeroUsize::new(4_096).expect("invariant: the capacity is not 0");
const MAX_CACHED_ENTITY_BYTES: usize = 8 << 10;

/// The number of entities deleted per commit when a tenant is removed.
const DELETE_BATCH_SIZE: i64 = 1_000;

const MAX_CONCURRENT_SCAN_STEPS: usize = 2;

type EntityKey = (Tenant, Box<str>);

/// The entities of all tenants.
pub(crate) struct EntityStore {
    store: SqlitePool,
    /// Held from reading an entity until its change is committed.
    locks: KeyedLocks<EntityKey>,
    cache: Mutex<LruCache<EntityKey, StoredEntity>>,
    scan_steps: Arc<Semaphore>,
}

/// An entity with its row id.
#[derive(Clone, Debug)]
pub(crate) struct StoredEntity {
    pub(crate) row_id: u64,
    pub(crate) entity: Arc<Entity>,
}

impl EntityStore {
    pub(crate) fn new(store: SqlitePool) -> Self {
        let (cache, scan_steps) =
            (Mutex::new(LruCache::new(CACHE_CAPACITY)), Arc::new(Semaphore::new(MAX_CONCURRENT_SCAN_STEPS)));
        Self { store, locks: KeyedLocks::new(), cache, scan_steps }
    }

    /// Locks these entities against concurrent changes.
    pub(crate) async fn lock<'i>(
        &self,
        tenant: &Tenant,
        ids: impl IntoIterator<Item = &'i str>,
    ) -> Vec<OwnedMutexGuard<()>> {
        let keys: BTreeSet<EntityKey> = ids.into_iter().map(|id| (tenant.clone(), id.into())).collect();
        self.locks.lock_all(keys).await
    }

    /// Looks up an entity by its URI.
    pub(crate) async fn get(&self, tenant: &Tenant, id: &str) -> Result<Option<StoredEntity>, StoreError> {
        let key = (tenant.clone(), id.into());
        if let Some(stored) = self.cache().get(&key) {
            return Ok(Some(stored.clone()));
        }
        let row = sqlx::query("SELECT id, body FROM ngsi_entity WHERE tenant = ? AND name = ?");
        let row = row.bind(tenant.as_str()).bind(id).fetch_optional(&self.store).await?;
        row.map(|row| parse_row(row.try_get(0)?, row.try_get(1)?)).transpose()
    }

    /// Deletes one batch of a removed tenant's entities. Returns false if none were left.
    pub(crate) async fn delete_batch(&self, tenant: &Tenant, writer: &Writer) -> Result<bool, BackgroundJobError> {
        let sql = "SELECT name FROM ngsi_entity WHERE tenant = ? LIMIT ?";
        let names: Vec<String> =
            sqlx::query_scalar(sql).bind(tenant.as_str()).bind(DELETE_BATCH_SIZE).fetch_all(&self.store).await?;
        if names.is_empty() {
            return Ok(false);
        }
        let sql = [
            "DELETE FROM ngsi_type WHERE entity IN (
               SELECT id FROM ngsi_entity WHERE tenant = ? AND name IN (SELECT value FROM json_each(?)))",
            "DELETE FROM ngsi_entity WHERE tenant = ? AND name IN (SELECT value FROM json_each(?))",
        ];
        let values = vec![Value::Text(tenant.to_string()), Value::Text(type_index::json_list(&names))];
        writer.delete_rows(sql.map(|sql| Statement { sql, values: values.clone() }).into()).await?;
        names.iter().for_each(|name| self.update_cache(tenant, name, None, 0));
        Ok(true)
    }

    /// Applies a committed change to the cache. The caller must still hold the entity's lock.
    pub(crate) fn update_cache(&self, tenant: &Tenant, id: &str, stored: Option<StoredEntity>, bytes: usize) {
        let key = (tenant.clone(), id.into());
        match stored.filter(|_| bytes <= MAX_CACHED_ENTITY_BYTES) {
            Some(stored) => drop(self.cache().put(key, stored)),
            None => drop(self.cache().pop(&key)),
        }
    }

    fn cache(&self) -> MutexGuard<'_, LruCache<EntityKey, StoredEntity>> {
        self.cache.lock()
    }
}

fn parse_row(row_id: i64, body: &str) -> Result<StoredEntity, StoreError> {
    let entity =
        serde_json::from_str(body).map_err(|error| StoreError::Damaged(format!("entity {row_id}: {error}")))?;
    Ok(StoredEntity { row_id: row_id.cast_unsigned(), entity: Arc::new(entity) })
}
