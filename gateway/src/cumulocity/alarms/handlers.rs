//! `/alarm/alarms` (Cumulocity OpenAPI).
//!
//! Alarms change only under the lock of their device. The lock protects de-duplication by type and the device's counts
//! of open alarms. Within a commit, the device's update comes before the alarms.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::http::Extensions;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::json;
use tokio::sync::OwnedMutexGuard;

use super::alarm;
use super::alarm::{Alarm, NewAlarm};
use super::open_counts::OpenAlarmCounts;
use crate::access::Role;
use crate::base::json::{JsonFields, JsonLimits};
use crate::base::message::{Action, Tenant};
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::list;
use crate::cumulocity::device_data::list_parameters::ObjectFilter;
use crate::cumulocity::device_data::object_api::{ApiObject, ObjectApi, WriteRequest};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::inventory::availability::{self, with_fragments};
use crate::cumulocity::inventory::handlers as inventory;
use crate::cumulocity::inventory::managed_object::ManagedObject;
use crate::cumulocity::ownership;
use crate::cumulocity::paging::flag;
use crate::cumulocity::processing_mode::ProcessingOptions;
use crate::cumulocity::request::PathId;
use crate::cumulocity::response::WriteResponse;
use crate::cumulocity::{App, AppState};
use crate::engine::pipeline::PipelineRequest;
use crate::engine::writer::WriteError;
use crate::http::caller::Caller;
use crate::http::request::{acquire_list_connection, json_limits, query, read_body};
use crate::store::{Statement, Value, WriteEffect};

/// Maximum number of alarms, and of body bytes, in one commit of a bulk change. Each alarm may also update a device.
const MAX_CHUNK_ALARMS: u32 = 50;
const MAX_CHUNK_BYTES: usize = 8 << 20;

const API: &ObjectApi = &ObjectApi {
    api: Api::Alarms,
    path: "/alarm/alarms",
    names: alarm::NAMES,
    read_role: Role::AlarmRead,
    admin_role: Role::AlarmAdmin,
    error_prefix: "alarm",
    parse_filter: alarm::parse_filter,
    parameters: alarm::PARAMETERS,
    delete_sql: "DELETE FROM alarm WHERE id IN (SELECT value FROM json_each(?))",
};

impl ApiObject for Alarm {
    const API: &'static ObjectApi = API;

    fn write_json(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.inventory.name(self.source).as_deref(), &caller.base_url, out);
    }
}

/// POST: creates one alarm or many. An alarm with the device and type of an open one is de-duplicated into it.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let (WriteRequest { headers, mode, body: new }, _reservation) = API.receive(&app, request, alarm::parse).await?;
    let raised = raise_all(&app, &caller, mode, new.as_slice()).await.map_err(|error| new.locate_error(error))?;
    Ok(API.created_response(&caller, &headers, &new, &raised))
}

/// Raises alarms atomically, for any protocol, and returns their resulting ids and bodies. Alarms of devices in
/// maintenance are returned, but neither stored nor published.
pub(crate) async fn raise_all(
    app: &Arc<App>,
    caller: &Caller,
    mode: ProcessingOptions,
    new_alarms: &[NewAlarm],
) -> Result<Vec<(u64, Bytes)>, ApiError> {
    let principal =
        ownership::require(app, caller, API.admin_role, new_alarms.iter().map(|new_alarm| new_alarm.object.source))
            .await?;
    let _lock = app.object_locks.lock_all(new_alarms.iter().map(|new_alarm| new_alarm.object.source).collect()).await;
    API.check_sources(app, principal, new_alarms.iter().map(|new_alarm| new_alarm.object.source))?;
    let first_id = app.ids.allocate(new_alarms.len() as u64, &app.writer).await?;
    let mut transaction = AlarmTransaction::new(app, caller, &principal.tenant, mode);
    let mut raised = Vec::with_capacity(new_alarms.len());
    for (id, new_alarm) in (first_id..).zip(new_alarms) {
        raised.push(if app.availability.is_in_maintenance(new_alarm.object.source) {
            (id, Alarm::new(id, new_alarm.clone(), transaction.now_ms).to_json(app, caller))
        } else {
            transaction.raise(id, new_alarm).await?
        });
    }
    // The device counts as active even if its alarms are rejected for lack of space.
    app.availability.record_activity(new_alarms.iter().map(|new_alarm| new_alarm.object.source), &app.clock);
    transaction.submit().await?;
    Ok(raised)
}

/// GET: counts the alarms that match a filter.
pub(crate) async fn count(State(app): AppState, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let filter = API.parse_read_filter(&app, &caller.principal.tenant, &query(&uri))?;
    let principal = ownership::require(&app, &caller, API.read_role, filter.sources()).await?;
    let mut store = acquire_list_connection(&app).await?;
    let count = list::count::<Alarm>(&mut *store, principal.tenant.as_str(), &filter).await?;
    Ok(([(CONTENT_TYPE, "text/plain")], count.to_string()).into_response())
}

/// POST to `/alarm/alarms/upsert`: updates the open alarm with this source and type, or raises one if there is none.
pub(crate) async fn upsert(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let increment_count = flag(&query(request.uri()), "incrementCount");
    let WriteRequest { headers, mode, body } = API.receive_one(&app, request).await?;
    let (limits, max_bytes) = (json_limits(&app.config), app.config.limits.body_bytes);
    let fields = JsonFields::parse(&body, &limits)?;
    let now_ms = app.clock.now_ms();
    let new = alarm::parse_upsert(&fields, now_ms)?;
    let source = new.object.source;
    ownership::require(&app, &caller, API.admin_role, [source]).await?;
    let _lock = app.object_locks.lock(source).await;
    API.check_sources(&app, &caller.principal, [source].into_iter()).map_err(ApiError::without_index)?;
    let before = alarm::find_open(&app.store, source, &new.object.kind).await?;
    let mut transaction = AlarmTransaction::new(&app, &caller, &caller.principal.tenant, mode);
    let after = match &before {
        Some(before) => before.apply_upsert(&fields, increment_count, transaction.now_ms, &limits, max_bytes)?,
        // The alarm's time defaults to its creation time.
        None => Some(Alarm::new(app.ids.allocate(1, &app.writer).await?, new, now_ms)),
    };
    let (status, location) = match (&before, &after) {
        (None, Some(raised)) => (StatusCode::CREATED, Some(format!("{}{}/{}", caller.base_url, API.path, raised.id))),
        _ => (StatusCode::OK, None),
    };
    let previous = before.as_ref().map_or_else(|| "null".into(), |before| before.to_json(&app, &caller));
    let alarm = match after {
        // As in `raise_all`, alarms of a device in maintenance are only returned.
        Some(after) if before.is_none() && app.availability.is_in_maintenance(source) => after.to_json(&app, &caller),
        Some(after) => transaction.put(before.as_ref(), after)?,
        None => previous.clone(),
    };
    app.availability.record_activity([source], &app.clock);
    transaction.submit().await?;
    let response = WriteResponse { status, location, media_name: "alarmupsertresponse" };
    Ok(response.respond(&headers, || {
        let parts: [&[u8]; 5] = [b"{\"alarm\":", &alarm, b",\"previousState\":", &previous, b"}"];
        parts.concat()
    }))
}

/// PUT: updates text, status, severity and fragments. Null removes a fragment. If nothing changes, no notification is
/// sent.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    PathId(id): PathId,
    request: Request,
) -> Result<Response, ApiError> {
    let WriteRequest { headers, mode, body: patch } = API.receive_one(&app, request).await?;
    let (tenant, max_bytes) = (&caller.principal.tenant, app.config.limits.body_bytes);
    // The source is immutable. Everything else may change until the lock is held, so the alarm is loaded again.
    let Alarm { source, .. } = API.load_authorized(&app, &caller, API.admin_role, id).await?;
    let _lock = app.object_locks.lock(source).await;
    let before: Alarm = API.load(&app, tenant, id).await?;
    let after = before.merge(&patch, app.clock.now_ms(), &json_limits(&app.config), max_bytes)?;
    let response = WriteResponse { status: StatusCode::OK, location: None, media_name: API.names.singular };
    let Some(after) = after else {
        return Ok(response.respond(&headers, || before.to_json(&app, &caller).to_vec()));
    };
    let mut transaction = AlarmTransaction::new(&app, &caller, tenant, mode);
    let body = transaction.put(Some(&before), after)?;
    transaction.submit().await?;
    Ok(response.respond(&headers, || body.to_vec()))
}

/// PUT: sets the status of all matching alarms. At least one filter is required, to prevent changing all alarms by
/// accident.
pub(crate) async fn update_all(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.require(API.admin_role)?.tenant;
    let (Parts { headers, extensions, uri, .. }, body) = request.into_parts();
    let mode = API.mode(&headers, &extensions)?;
    let filter = API.parse_update_filter(&app, &query(&uri))?;
    if (ObjectFilter { revert: false, ..filter.clone() }) == ObjectFilter::default() {
        return Err(ApiError::unprocessable("At least one query parameter is needed to select alarms."));
    }
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let status = alarm::parse_bulk_status(&body, &json_limits(&app.config))?;
    let mut chunks = AlarmChunks::new(&app, tenant, filter).await?;
    while let Some(alarms) = chunks.next().await? {
        let mut transaction = AlarmTransaction::new(&app, &caller, tenant, mode.clone());
        for before in alarms {
            if let Some(after) = before.with_status(status, app.clock.now_ms())? {
                transaction.put(Some(&before), after)?;
            }
        }
        transaction.submit().await?;
    }
    Ok(StatusCode::OK.into_response())
}

/// DELETE: deletes all matching alarms. Their devices are updated, but no alarm notifications are sent.
pub(crate) async fn delete_all(
    State(app): AppState,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(API.admin_role)?.tenant;
    let mode = API.mode(&headers, &extensions)?;
    let filter = API.parse_delete_filter(&app, &query(&uri))?;
    let mut chunks = AlarmChunks::new(&app, tenant, filter).await?;
    while mode.stores()
        && let Some(alarms) = chunks.next().await?
    {
        let mut transaction = AlarmTransaction::new(&app, &caller, tenant, mode.clone());
        alarms.iter().for_each(|alarm| transaction.delete(alarm));
        transaction.submit().await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Raises an alarm that originates in the gateway. Full topics are skipped.
pub(crate) async fn raise_internal(
    app: &Arc<App>,
    caller: &Caller,
    source: u64,
    kind: &str,
    text: &str,
) -> Result<(), ApiError> {
    let _lock = app.object_locks.lock(source).await;
    let mut transaction = AlarmTransaction::internal(app, caller);
    transaction.raise_internal(source, kind, text).await?;
    transaction.submit().await
}

/// Clears an alarm that originated in the gateway, if it is open.
pub(crate) async fn clear_internal(app: &Arc<App>, caller: &Caller, source: u64, kind: &str) -> Result<(), ApiError> {
    let _lock = app.object_locks.lock(source).await;
    let mut transaction = AlarmTransaction::internal(app, caller);
    transaction.clear(source, kind).await?;
    transaction.submit().await
}

/// Iterates over the alarms that match a filter, in chunks. Alarms raised during the iteration are excluded.
struct AlarmChunks<'a> {
    app: &'a App,
    tenant: &'a Tenant,
    filter: ObjectFilter,
    /// Exclusive bounds of the ids that remain to be read.
    remaining_ids: (u64, u64),
    /// The locks of the devices in the current chunk.
    locks: Vec<OwnedMutexGuard<()>>,
}

impl<'a> AlarmChunks<'a> {
    async fn new(app: &'a App, tenant: &'a Tenant, filter: ObjectFilter) -> Result<Self, ApiError> {
        let end_id = app.ids.allocate(1, &app.writer).await?;
        Ok(Self { app, tenant, filter, remaining_ids: (0, end_id), locks: Vec::new() })
    }

    /// Returns the next chunk. Its devices stay locked until the next call.
    async fn next(&mut self) -> Result<Option<Vec<Alarm>>, ApiError> {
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

/// The changes to alarms and their devices that go into one commit. The caller holds the device locks.
pub(crate) struct AlarmTransaction<'a> {
    app: &'a Arc<App>,
    caller: &'a Caller,
    tenant: &'a Tenant,
    mode: ProcessingOptions,
    now_ms: i64,
    /// Open alarms by device and type, including the pending changes. `None` means that no such alarm is open.
    open_alarms: HashMap<(u64, Box<str>), Option<Alarm>>,
    /// The change in the counts of open alarms, by device.
    count_deltas: BTreeMap<u64, OpenAlarmCounts>,
    /// The new availability of the device, if this commit changes it.
    availability: Option<availability::AvailabilityState>,
    rows: BTreeMap<u64, Alarm>,
    deleted: Vec<u64>,
    /// Total size of the message bodies to publish.
    message_bytes: usize,
    /// Callers may add other objects to the commit.
    pub(crate) request: PipelineRequest,
}

impl<'a> AlarmTransaction<'a> {
    pub(crate) fn new(app: &'a Arc<App>, caller: &'a Caller, tenant: &'a Tenant, mode: ProcessingOptions) -> Self {
        Self {
            app,
            caller,
            tenant,
            request: mode.clone().into_request(),
            mode,
            now_ms: app.clock.now_ms(),
            open_alarms: HashMap::new(),
            count_deltas: BTreeMap::new(),
            availability: None,
            rows: BTreeMap::new(),
            deleted: Vec::new(),
            message_bytes: 0,
        }
    }

    /// Starts a transaction for the gateway's own changes, which must succeed even if a topic is full.
    pub(super) fn internal(app: &'a Arc<App>, caller: &'a Caller) -> Self {
        let mut transaction = Self::new(app, caller, &caller.principal.tenant, ProcessingOptions::persistent());
        transaction.request.change.skip_full = true;
        transaction
    }

    /// Adds a new alarm, or another occurrence of an open one. Returns the resulting id and body.
    pub(crate) async fn raise(&mut self, id: u64, new: &NewAlarm) -> Result<(u64, Bytes), ApiError> {
        let key = (new.object.source, new.object.kind.clone());
        let open = match self.open_alarms.remove(&key) {
            Some(open) => open,
            // Only de-duplicate if the processing mode stores the alarm.
            None if !self.mode.stores() => None,
            None => alarm::find_open(&self.app.store, key.0, &key.1).await?,
        };
        let after = match &open {
            Some(open) => open.with_occurrence(&new.object, self.now_ms)?,
            None => Alarm::new(id, new.clone(), self.now_ms),
        };
        if self.mode.stores() {
            self.open_alarms.insert(key, Some(after.clone()).filter(Alarm::is_open));
        }
        let id = after.id;
        Ok((id, self.put(open.as_ref(), after)?))
    }

    /// Raises an alarm that originates in the gateway.
    pub(super) async fn raise_internal(&mut self, source: u64, kind: &str, text: &str) -> Result<(), ApiError> {
        let body = json!({"source": {"id": source.to_string()}, "type": kind, "text": text}).to_string();
        let new =
            alarm::parse_upsert(&JsonFields::parse(body.as_bytes(), &json_limits(&self.app.config))?, self.now_ms)?;
        let id = self.app.ids.allocate(1, &self.app.writer).await?;
        self.raise(id, &new).await?;
        Ok(())
    }

    /// Clears the alarm of this type, if one is open.
    pub(crate) async fn clear(&mut self, source: u64, kind: &str) -> Result<(), ApiError> {
        let open = match self.open_alarms.insert((source, kind.into()), None) {
            Some(open) => open,
            None => alarm::find_open(&self.app.store, source, kind).await?,
        };
        if let Some(before) = open
            && let Some(after) = before.with_status(alarm::CLEARED, self.now_ms)?
        {
            self.put(Some(&before), after)?;
        }
        Ok(())
    }

    /// Sets the device's availability. The transaction must not touch any other device.
    pub(super) fn set_availability(&mut self, device: u64, state: availability::AvailabilityState) {
        self.count_deltas.entry(device).or_default();
        self.availability = Some(state);
    }

    /// Adds a new or changed alarm and returns its body.
    fn put(&mut self, before: Option<&Alarm>, after: Alarm) -> Result<Bytes, ApiError> {
        let body = after.to_json(self.app, self.caller);
        self.charge_bytes(body.len())?;
        let action = if before.is_some() { Action::Update } else { Action::Create };
        let kind = Some(after.kind.clone());
        self.request.messages.push(API.build_message(
            self.tenant,
            action,
            after.source,
            kind,
            after.time(),
            body.clone(),
        ));
        self.adjust_counts(before, Some(&after));
        self.rows.insert(after.id, after);
        Ok(body)
    }

    /// Counts `bytes` against the fan-out limit. A small request can produce large messages: repeating an alarm
    /// publishes the whole stored alarm, and a change in the alarm counts publishes the whole managed object.
    pub(crate) fn charge_bytes(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.message_bytes += bytes;
        let limits = &self.app.config.limits;
        if self.message_bytes > limits.fan_out_bytes {
            let (messages, bytes) = (limits.fan_out_messages, limits.fan_out_bytes);
            return Err(WriteError::FanOut { messages, bytes }.into());
        }
        Ok(())
    }

    fn delete(&mut self, alarm: &Alarm) {
        self.adjust_counts(Some(alarm), None);
        self.deleted.push(alarm.id);
    }

    fn adjust_counts(&mut self, before: Option<&Alarm>, after: Option<&Alarm>) {
        if let Some(alarm) = after.or(before) {
            self.count_deltas.entry(alarm.source).or_default().record_change(before, after);
        }
    }

    /// Commits all changes.
    pub(super) async fn submit(self) -> Result<(), ApiError> {
        self.submit_after_updates(&BTreeMap::new()).await
    }

    /// Commits all changes. `updated` has the devices that the caller has changed in the request.
    pub(crate) async fn submit_after_updates(mut self, updated: &BTreeMap<u64, ManagedObject>) -> Result<(), ApiError> {
        if self.mode.stores() {
            let mut messages = Vec::new();
            for (device, delta) in std::mem::take(&mut self.count_deltas) {
                if delta == OpenAlarmCounts::default() && self.availability.is_none() {
                    continue;
                }
                let counts = OpenAlarmCounts::load(&self.app.store, device).await?.plus(delta);
                let before = match updated.get(&device) {
                    Some(updated) => updated.clone(),
                    None => inventory::load(self.app, self.tenant, Some(device)).await?,
                };
                self.charge_bytes(before.body.len())?;
                // The counts are updated even if the device is already at its size limit.
                let unlimited = JsonLimits { depth: usize::MAX, fields: usize::MAX, elements: usize::MAX };
                let patch = counts.to_patch();
                // Alarms do not count as a change of the device, so its `lastUpdated` stays.
                let after = before.merge(patch.as_bytes(), before.updated_ms, &unlimited, usize::MAX)?;
                let mut after = after.unwrap_or_else(|| before.clone());
                if self.availability.is_some() {
                    after.body = with_fragments(&after.body, self.availability);
                }
                if after.body != before.body {
                    let body = inventory::render(&after, self.caller);
                    // The last message about a device must show its final state.
                    let messages =
                        if updated.contains_key(&device) { &mut self.request.messages } else { &mut messages };
                    messages.push(inventory::build_message(self.tenant, &after, Action::Update, body));
                    self.request.change.statements.push(inventory::update_statement(&after));
                }
            }
            messages.append(&mut self.request.messages);
            self.request.messages = messages;
            if !self.rows.is_empty() {
                let rows: Vec<_> = self.rows.values().map(|alarm| alarm.to_row(self.tenant.as_str())).collect();
                let values = vec![Value::Text(serde_json::Value::from(rows).to_string())];
                self.request.change.statements.push(Statement { sql: alarm::REPLACE_SQL, values });
            }
            if !self.deleted.is_empty() {
                self.request.change.effect = if self.rows.is_empty() { WriteEffect::Frees } else { WriteEffect::Grows };
                self.request.change.statements.push(API.delete_statement(&self.deleted));
            }
        }
        self.app.pipeline.submit(self.tenant, self.request).await?;
        Ok(())
    }
}
