//! Reads the alarms of a bulk change in chunks that each fit into one commit.

use tidegate_base::message::Tenant;
use tokio::sync::OwnedMutexGuard;

use super::alarm::Alarm;
use crate::App;
use crate::device_data::filter::ObjectFilter;
use crate::device_data::list;
use crate::error::ApiError;

/// Maximum number of alarms, and of body bytes, in one commit of a bulk change. Each alarm may also update a device.
const MAX_CHUNK_ALARMS: u32 = 50;

const MAX_CHUNK_BYTES: usize = 8 << 20;

/// Iterates over the alarms that match a filter, in chunks. Alarms raised during the iteration are excluded.
pub struct AlarmChunks<'a> {
    app: &'a App,
    tenant: &'a Tenant,
    filter: ObjectFilter,
    /// Exclusive bounds of the ids that remain to be read.
    remaining_ids: (u64, u64),
    /// The locks of the devices in the current chunk.
    locks: Vec<OwnedMutexGuard<()>>,
}

impl<'a> AlarmChunks<'a> {
    /// Starts an iteration. It allocates an id, which separates existing alarms from later ones.
    pub async fn new(app: &'a App, tenant: &'a Tenant, filter: ObjectFilter) -> Result<Self, ApiError> {
        let end_id = app.ids.allocate(1, &app.writer).await?;
        Ok(Self { app, tenant, filter, remaining_ids: (0, end_id), locks: Vec::new() })
    }

    /// Returns the next chunk. Its devices stay locked until the next call.
    pub async fn next(&mut self) -> Result<Option<Vec<Alarm>>, ApiError> {
        self.locks.clear();
        let (store, tenant) = (&self.app.store, self.tenant.as_str());
        let ids_and_sources =
            list::ids_after::<Alarm>(store, tenant, &self.filter, self.remaining_ids, MAX_CHUNK_ALARMS).await?;
        let Some((last_id, _)) = ids_and_sources.last() else { return Ok(None) };
        self.locks = self.app.object_locks.lock_all(ids_and_sources.iter().map(|(_, source)| *source).collect()).await;
        let ids: Vec<_> = ids_and_sources.iter().map(|(id, _)| *id).collect();
        let mut store = store.acquire().await?;
        let alarms = list::load_matching::<Alarm>(&mut store, tenant, &self.filter, &ids, MAX_CHUNK_BYTES).await?;
        let is_truncated = alarms.iter().map(|alarm| alarm.body.len()).sum::<usize>() > MAX_CHUNK_BYTES;
        self.remaining_ids.0 = alarms.last().filter(|_| is_truncated).map_or(*last_id, |alarm| alarm.id);
        Ok(Some(alarms))
    }
}
