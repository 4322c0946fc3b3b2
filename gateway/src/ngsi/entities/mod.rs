//! Entity storage: database rows, with an LRU cache in front.

mod batches;
pub(crate) mod discovery;
mod index;
pub(crate) mod listing;
pub(crate) mod operations;
pub(crate) mod parameters;
pub(crate) mod purge;
mod query_body;
mod representation;
pub(crate) mod requests;
pub(crate) mod scan;
pub(crate) mod selection;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use sqlx::{Row as _, SqlitePool};
use tokio::sync::{OwnedMutexGuard, Semaphore};

pub(crate) use self::batches::{Changed, prepare, settle, store};
use super::entity::Entity;
use crate::base::locks::KeyedLocks;
use crate::base::message::Tenant;
use crate::engine::writer::{BackgroundJobError, Writer};
use crate::store::{Statement, StoreError, Value};

/// The number of entities in the cache.
const CACHED: NonZeroUsize = NonZeroUsize::new(4_096).expect("invariant: the capacity is not 0");
const CACHED_BYTES: usize = 8 << 10;

/// The number of entities deleted per commit when a tenant is removed.
const DELETED: i64 = 1_000;

const SCAN_STEPS: usize = 2;

type Key = (Tenant, Box<str>);

/// The entities of all tenants.
pub(crate) struct Entities {
    store: SqlitePool,
    /// Held from reading an entity until its change is committed.
    locks: KeyedLocks<Key>,
    cache: Mutex<LruCache<Key, Stored>>,
    scan_steps: Arc<Semaphore>,
}

/// An entity with its row id.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) row: u64,
    pub(crate) entity: Arc<Entity>,
}

impl Entities {
    pub(crate) fn new(store: SqlitePool) -> Self {
        let (cache, scan_steps) = (Mutex::new(LruCache::new(CACHED)), Arc::new(Semaphore::new(SCAN_STEPS)));
        Self { store, locks: KeyedLocks::new(), cache, scan_steps }
    }

    /// Locks these entities against concurrent changes.
    pub(crate) async fn lock<'i>(
        &self,
        tenant: &Tenant,
        ids: impl IntoIterator<Item = &'i str>,
    ) -> Vec<OwnedMutexGuard<()>> {
        let keys: BTreeSet<Key> = ids.into_iter().map(|id| (tenant.clone(), id.into())).collect();
        self.locks.lock_all(keys).await
    }

    /// Looks up an entity by its URI.
    pub(crate) async fn get(&self, tenant: &Tenant, id: &str) -> Result<Option<Stored>, StoreError> {
        let key = (tenant.clone(), id.into());
        if let Some(stored) = self.cache().get(&key) {
            return Ok(Some(stored.clone()));
        }
        let row = sqlx::query("SELECT id, body FROM ngsi_entity WHERE tenant = ? AND name = ?");
        let row = row.bind(tenant.as_str()).bind(id).fetch_optional(&self.store).await?;
        row.map(|row| read(row.try_get(0)?, row.try_get(1)?)).transpose()
    }

    /// Deletes one batch of a removed tenant's entities. Returns false if none were left.
    pub(crate) async fn delete_some(&self, tenant: &Tenant, writer: &Writer) -> Result<bool, BackgroundJobError> {
        let sql = "SELECT name FROM ngsi_entity WHERE tenant = ? LIMIT ?";
        let names: Vec<String> =
            sqlx::query_scalar(sql).bind(tenant.as_str()).bind(DELETED).fetch_all(&self.store).await?;
        if names.is_empty() {
            return Ok(false);
        }
        let sql = [
            "DELETE FROM ngsi_type WHERE entity IN (
               SELECT id FROM ngsi_entity WHERE tenant = ? AND name IN (SELECT value FROM json_each(?)))",
            "DELETE FROM ngsi_entity WHERE tenant = ? AND name IN (SELECT value FROM json_each(?))",
        ];
        let values = vec![Value::Text(tenant.to_string()), Value::Text(index::json_list(&names))];
        writer.delete_rows(sql.map(|sql| Statement { sql, values: values.clone() }).into()).await?;
        names.iter().for_each(|name| self.keep(tenant, name, None, 0));
        Ok(true)
    }

    /// Applies a committed change to the cache. The caller must still hold the entity's lock.
    pub(crate) fn keep(&self, tenant: &Tenant, id: &str, stored: Option<Stored>, bytes: usize) {
        let key = (tenant.clone(), id.into());
        match stored.filter(|_| bytes <= CACHED_BYTES) {
            Some(stored) => drop(self.cache().put(key, stored)),
            None => drop(self.cache().pop(&key)),
        }
    }

    fn cache(&self) -> MutexGuard<'_, LruCache<Key, Stored>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read(row: i64, body: &str) -> Result<Stored, StoreError> {
    let entity = serde_json::from_str(body).map_err(|error| StoreError::Damaged(format!("entity {row}: {error}")))?;
    Ok(Stored { row: row.cast_unsigned(), entity: Arc::new(entity) })
}
