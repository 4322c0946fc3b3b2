//! Reads message bodies: the newest from a cache in memory, the others from disk.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use sqlx::{Row as _, SqlitePool};
use tidegate_store::StoreError;

use super::HeldMetadata;
use crate::id_map::IdMap;

/// Memory overhead of a cache entry, excluding the body.
const ENTRY_BYTES: usize = size_of::<(u64, Option<Bytes>)>();

/// Reads bodies by message id. Consumers that keep up are served from memory.
#[derive(Clone)]
pub struct BodyCache {
    cache: Arc<Mutex<CachedBodies>>,
    readers: SqlitePool,
}

struct CachedBodies {
    /// Every message committed since the oldest cached one. `None` marks a deleted message.
    bodies: IdMap<Option<Bytes>>,
    bytes: usize,
    max_bytes: usize,
    /// Messages below this id may exist only on disk.
    lowest_cached_id: u64,
}

impl BodyCache {
    /// Caches at most `cache_bytes`. `lowest_cached_id` is the id of the next message.
    #[must_use]
    pub(crate) fn new(readers: SqlitePool, cache_bytes: usize, lowest_cached_id: u64) -> Self {
        let cache = CachedBodies { bodies: IdMap::new(), bytes: 0, max_bytes: cache_bytes, lowest_cached_id };
        Self { cache: Arc::new(Mutex::new(cache)), readers }
    }

    /// Caches newly committed bodies. Call this before consumers are notified.
    pub(super) fn push(&self, bodies: impl Iterator<Item = (u64, Bytes)>) {
        let mut cache = self.cache.lock();
        for (id, body) in bodies {
            cache.bytes += ENTRY_BYTES + body.len();
            cache.bodies.insert(id, Some(body));
        }
        cache.trim();
    }

    /// Frees the bodies of deleted messages, so that new ones can reuse the memory while it is still in the CPU cache.
    pub(super) fn remove(&self, ids: &[u64]) {
        let mut cache = self.cache.lock();
        for id in ids {
            let body = cache.bodies.get_mut(*id).and_then(Option::take);
            cache.bytes -= body.map_or(0, |body| body.len());
        }
        cache.trim();
    }

    /// Returns the bodies of `ids`, which must be ascending. Deleted messages are omitted.
    pub(crate) async fn read(&self, ids: &[u64]) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let Some(&first_id) = ids.first() else { return Ok(Vec::new()) };
        if let Some(bodies) = self.read_cached(first_id, ids) {
            return Ok(bodies);
        }
        let ids_json = serde_json::to_string(ids).expect("invariant: numbers always serialize");
        let rows = sqlx::query("SELECT id, body FROM msg WHERE id IN (SELECT value FROM json_each(?)) ORDER BY id")
            .bind(ids_json)
            .fetch_all(&self.readers)
            .await?;
        rows.into_iter()
            .map(|row| Ok((row.try_get::<i64, _>(0)?.cast_unsigned(), Bytes::from(row.try_get::<Vec<u8>, _>(1)?))))
            .collect::<Result<_, sqlx::Error>>()
            .map_err(StoreError::from)
    }

    /// Returns the bodies and metadata of the held messages `ids`, which must be ascending. Deleted messages are
    /// omitted, and corrupt metadata is `None`.
    pub async fn read_held(&self, ids: &[u64]) -> Result<Vec<(u64, Bytes, Option<HeldMetadata>)>, StoreError> {
        let ids_json = serde_json::to_string(ids).expect("invariant: numbers always serialize");
        let sql = "SELECT id, body, held FROM msg
                   WHERE id IN (SELECT value FROM json_each(?)) AND held IS NOT NULL ORDER BY id";
        let rows: Vec<(i64, Vec<u8>, Vec<u8>)> = sqlx::query_as(sql).bind(ids_json).fetch_all(&self.readers).await?;
        let parse_row = |(id, body, held): (i64, Vec<u8>, Vec<u8>)| {
            (id.cast_unsigned(), body.into(), serde_json::from_slice(&held).ok())
        };
        Ok(rows.into_iter().map(parse_row).collect())
    }

    fn read_cached(&self, first_id: u64, ids: &[u64]) -> Option<Vec<(u64, Bytes)>> {
        let cache = self.cache.lock();
        if first_id < cache.lowest_cached_id {
            return None;
        }
        Some(ids.iter().filter_map(|id| Some((*id, cache.bodies.get(*id)?.clone()?))).collect())
    }
}

impl CachedBodies {
    /// Drops the oldest entry while it is deleted or the cache is over its limit.
    fn trim(&mut self) {
        while let Some((id, body)) = self.bodies.first()
            && (body.is_none() || self.bytes > self.max_bytes)
        {
            self.bytes -= ENTRY_BYTES + body.as_ref().map_or(0, Bytes::len);
            self.bodies.remove(id);
            self.lowest_cached_id = id + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[tokio::test]
    async fn deleted_bodies_free_cache_space() {
        let bodies = BodyCache::new(SqlitePool::connect_lazy("sqlite::memory:").unwrap(), 10_000, 1);
        let body = Bytes::from(vec![0; 1000]);
        let push_and_remove = |id| {
            bodies.push([(id, body.clone())].into_iter());
            bodies.remove(&[id]);
        };
        bodies.push([(1, body.clone())].into_iter());
        (2..100).for_each(push_and_remove);
        assert_eq!(bodies.read_cached(1, &[1, 2, 99]), Some(vec![(1, body.clone())]));
        (100..1000).for_each(push_and_remove);
        assert_eq!(bodies.read_cached(1, &[1]), None, "entries of deleted messages also take space");
        assert_eq!(bodies.cache.lock().bytes, 0);
    }
}
