//! Brings a tenant's index up to date, in short steps. If a query is cancelled, the next one continues.

use std::collections::BTreeSet;
use std::time::Instant;

use rusqlite::OptionalExtension as _;
use rusqlite::types::ValueRef;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::history::chunk_cursor::ChunkEntry;
use tidegate_engine::output::formats::influx::names::{ALARMS, EVENTS};
use tidegate_influxql::QueryError;
use tidegate_store::{InsertWatch, Snapshot, Statement, Value};

use super::index::{MAX_SERIES_PER_DEVICE, OmittedSites, OwnIndex};
use super::sites::{is_of_sites, usage_by_site};
use crate::catalog::CatalogLimits;
use crate::query::reader::{QueryReader, STEP_TIME, StepError};
use crate::settings::InfluxConfig;

/// Ids are committed out of order. So this many are read again after a restart, as are events and alarms of this age.
const UNSETTLED_IDS: i64 = 1 << 16;
const UNSETTLED_MS: u64 = 300_000;
/// The index is saved after this many rows have been read, and a chunk counts as several.
const SAVE_INTERVAL_ROWS: u64 = 200_000;
const ROWS_PER_CHUNK: u64 = 1000;
/// A site with less than the limit divided by this is not left out. That would free little, and cost a whole rebuild.
const SMALL_SITE_DIVISOR: usize = 32;
const RECORD_TABLES: [(&str, &str); 2] = [("event", EVENTS), ("alarm", ALARMS)];

pub(super) struct OwnIndexer {
    pub(super) index: OwnIndex,
    tenant: Tenant,
    watch: InsertWatch,
    max_bytes: usize,
    /// The lowest id of the rows that are still to be read.
    next_row_id: Option<i64>,
    /// Rows from this id on may have been sealed before they were read.
    first_missed_id: Option<i64>,
    unsaved_rows: u64,
}

impl OwnIndexer {
    pub(super) fn load(app: &App, tenant: &Tenant, reader: &QueryReader<'_>) -> Result<Self, QueryError> {
        let sql = "SELECT CAST(body AS BLOB) FROM influx_own_index WHERE tenant = ?";
        let saved: Option<Vec<u8>> =
            reader.step(|snapshot| Ok(snapshot.query_row(sql, [tenant.as_str()], |row| row.get(0)).optional()?))?;
        Ok(Self::new(app, tenant, saved.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()))
    }

    fn new(app: &App, tenant: &Tenant, index: OwnIndex) -> Self {
        Self {
            tenant: tenant.clone(),
            watch: app.long_reads.watch_inserts(),
            max_bytes: CatalogLimits::of_tenant(app.config.section::<InfluxConfig>(), tenant).bytes(),
            next_row_id: Some(index.max_row_id.max(index.max_sealed_id) - UNSETTLED_IDS),
            first_missed_id: None,
            unsaved_rows: 0,
            index,
        }
    }

    /// Adds all that was committed before the call.
    pub(super) fn update(&mut self, app: &App, reader: &QueryReader<'_>) -> Result<(), QueryError> {
        let omitted = &self.index.omitted;
        if !omitted.names.is_empty() && (self.max_bytes > omitted.max_bytes || self.has_deleted_devices(app)) {
            *self = Self::new(app, &self.tenant, OwnIndex::default());
        }
        loop {
            let result = self.read_new_data(app, reader);
            if result.is_ok() || self.index.bytes <= self.max_bytes {
                return result;
            }
            (reader.check)()?;
            let mut names = self.index.omitted.names.clone();
            if !self.has_deleted_devices(app) {
                let Some(site) = self.find_site_to_omit(app) else { return result };
                tracing::warn!(site, "a site has too many names of values; InfluxQL leaves out its devices");
                names.insert(site);
            }
            // Devices share names, so those of one site cannot be taken out of the index.
            let omitted = OmittedSites { names, devices: BTreeSet::new(), max_bytes: self.max_bytes };
            *self = Self::new(app, &self.tenant, OwnIndex { omitted, ..OwnIndex::default() });
        }
    }

    fn has_deleted_devices(&self, app: &App) -> bool {
        let mut devices = self.index.bytes_by_device.keys().chain(&self.index.omitted.devices);
        devices.any(|device| !app.inventory.exists(&self.tenant, *device))
    }

    fn find_site_to_omit(&self, app: &App) -> Option<String> {
        let (site, bytes) = usage_by_site(app, &self.index.bytes_by_device).into_iter().next()?;
        (bytes >= self.max_bytes / SMALL_SITE_DIVISOR).then_some(site)
    }

    /// Returns whether the device's site is left out, and remembers the device if so.
    fn omit(&mut self, app: &App, device: u64) -> bool {
        let omitted = &mut self.index.omitted;
        if is_of_sites(app, device, &omitted.names) {
            omitted.devices.insert(device);
            return true;
        }
        false
    }

    fn read_new_data(&mut self, app: &App, reader: &QueryReader<'_>) -> Result<(), QueryError> {
        self.next_row_id = self.next_row_id.into_iter().chain(self.watch.take().map(u64::cast_signed)).min();
        self.first_missed_id = self.first_missed_id.into_iter().chain(self.next_row_id).min();
        while let Some(first_id) = self.next_row_id {
            self.next_row_id = reader.step(|snapshot| self.read_rows(app, snapshot, first_id))?;
        }
        reader.step(|snapshot| Ok(self.rewind_chunks(snapshot)?))?;
        while !reader.step(|snapshot| self.read_chunks(app, snapshot))? {}
        for table in 0..RECORD_TABLES.len() {
            let mut next = Some(self.index.settled_record_ids[table]);
            while let Some(after_id) = next {
                next = reader.step(|snapshot| self.read_records(app, snapshot, table, after_id))?;
            }
        }
        if self.unsaved_rows >= SAVE_INTERVAL_ROWS {
            self.save(app);
        }
        Ok(())
    }

    /// Returns where to continue.
    fn read_rows(&mut self, app: &App, snapshot: &Snapshot, first_id: i64) -> Result<Option<i64>, StepError> {
        let mut query = snapshot.prepare_cached(
            "SELECT id, source, type, iif(tenant = ? AND source NOT IN (SELECT device FROM influx_series)
                                          AND source IN (SELECT id FROM managed_object), body, NULL)
             FROM measurement WHERE id >= ? ORDER BY id",
        )?;
        let mut rows = query.query((self.tenant.as_str(), first_id))?;
        let started = Instant::now();
        while let Some(row) = rows.next()? {
            let id: i64 = row.get(0)?;
            let device = row.get::<_, i64>(1)?.cast_unsigned();
            if let (Ok(kind), ValueRef::Blob(body)) = (row.get_ref(2)?.as_str(), row.get_ref(3)?)
                && !self.omit(app, device)
            {
                let object = ["{", &String::from_utf8_lossy(body), "}"].concat();
                self.index.add_object(device, kind, &object);
            }
            self.index.max_row_id = self.index.max_row_id.max(id);
            self.count_work(1)?;
            if started.elapsed() > STEP_TIME {
                return Ok(Some(id + 1));
            }
        }
        Ok(None)
    }

    /// Returns whether all have been read.
    fn read_chunks(&mut self, app: &App, snapshot: &Snapshot) -> Result<bool, StepError> {
        let mut query = snapshot.prepare_cached(
            "SELECT id, source, max_id, tenant = ? AND source NOT IN (SELECT device FROM influx_series)
                                        AND source IN (SELECT id FROM managed_object)
             FROM measurement_chunk WHERE id > ? ORDER BY id",
        )?;
        let mut rows = query.query((self.tenant.as_str(), self.index.last_chunk))?;
        let started = Instant::now();
        while let Some(row) = rows.next()? {
            let (key, device, max_id, is_own): (i64, i64, i64, bool) = row.try_into()?;
            if is_own && !self.omit(app, device.cast_unsigned()) {
                self.add_chunk(snapshot, device.cast_unsigned(), &ChunkEntry::load(snapshot, key)?)?;
            }
            self.count_work(if is_own { ROWS_PER_CHUNK } else { 1 })?;
            self.index.last_chunk = key;
            self.index.max_sealed_id = self.index.max_sealed_id.max(max_id);
            if started.elapsed() > STEP_TIME {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A new chunk can reuse the row id of one that has been read, so this finds it by the ids of its measurements.
    fn rewind_chunks(&mut self, snapshot: &Snapshot) -> rusqlite::Result<()> {
        let first_id = self.first_missed_id.unwrap_or(i64::MAX).min(self.index.max_sealed_id.saturating_add(1));
        if self.index.last_chunk > 0 {
            let mut query = snapshot.prepare_cached(
                "SELECT ifnull(min(id) - 1, ?2)
                 FROM chunk_span CROSS JOIN measurement_chunk INDEXED BY measurement_chunk_by_id
                   ON id_span = span AND min_id >= ?1 - span WHERE max_id >= ?1 AND id <= ?2",
            )?;
            self.index.last_chunk = query.query_row([first_id, self.index.last_chunk], |row| row.get(0))?;
        }
        self.first_missed_id = None;
        Ok(())
    }

    fn add_chunk(&mut self, snapshot: &Snapshot, device: u64, entry: &ChunkEntry) -> Result<(), StepError> {
        let chunk = entry.open(snapshot)?;
        if let Some(examples) = chunk.as_ref().and_then(|chunk| entry.intact(chunk.examples())) {
            for (kind, object) in examples {
                self.index.add_object(device, kind, &object);
            }
        } else if let Some(summary) = entry.summary(snapshot)? {
            // List what the damaged chunk may have had, so that a query for it gets an error.
            for (kind, _) in &summary.kinds {
                for series in &summary.series {
                    self.index.add_value(device, kind, series.name());
                }
                self.count_work(0)?;
            }
        }
        Ok(())
    }

    /// Reads events or alarms, and returns where to continue.
    fn read_records(
        &mut self,
        app: &App,
        snapshot: &Snapshot,
        table: usize,
        mut after_id: i64,
    ) -> Result<Option<i64>, StepError> {
        let (name, measurement) = RECORD_TABLES[table];
        let now_ms = app.clock.now_ms();
        let mut query = snapshot.prepare_cached(&format!(
            "SELECT id, created, source, type, iif(tenant = ? AND source IN (SELECT id FROM managed_object),
               (SELECT count(*) FROM (SELECT 1 FROM {name} INDEXED BY {name}_source_time
                 WHERE (source, time, type) = (own.source, own.time, own.type) LIMIT {MAX_SERIES_PER_DEVICE} + 1)), 0)
             FROM {name} AS own WHERE id > ? ORDER BY id"
        ))?;
        let mut rows = query.query((self.tenant.as_str(), after_id))?;
        let started = Instant::now();
        while let Some(row) = rows.next()? {
            let (id, created_ms, device, kind, parts): (i64, i64, i64, String, u32) = row.try_into()?;
            if parts > 0 && !self.omit(app, device.cast_unsigned()) {
                self.index.add(measurement, device.cast_unsigned(), &kind, parts, None);
            }
            let is_settled =
                self.index.settled_record_ids[table] == after_id && now_ms.abs_diff(created_ms) > UNSETTLED_MS;
            self.count_work(is_settled.into())?;
            if is_settled {
                self.index.settled_record_ids[table] = id;
            }
            after_id = id;
            if started.elapsed() > STEP_TIME {
                return Ok(Some(after_id));
            }
        }
        Ok(None)
    }

    /// Fails if the index has grown too large.
    fn count_work(&mut self, rows: u64) -> Result<(), StepError> {
        self.unsaved_rows += rows;
        if self.index.bytes <= self.max_bytes {
            return Ok(());
        }
        let message = "the names of the gateway's own values take too much memory; delete unused devices, or raise \
                       influx.series_per_tenant";
        Err(StepError::Query(message.to_owned()))
    }

    fn save(&mut self, app: &App) {
        self.unsaved_rows = 0;
        let body = serde_json::to_string(&self.index).expect("invariant: names and numbers always serialize");
        let statement = Statement {
            sql: "INSERT OR REPLACE INTO influx_own_index(tenant, body)
                  SELECT ?1, ?2 WHERE NOT EXISTS (SELECT 1 FROM tenant WHERE name = ?1 AND removed IS NOT NULL)",
            values: vec![Value::Text(self.tenant.as_str().to_owned()), Value::Text(body)],
        };
        let writer = app.writer.clone();
        // The query does not wait. If the store is full, the next start only has more to read.
        app.tasks.spawn(async move { writer.commit_rows(vec![statement]).await.is_ok() });
    }
}
