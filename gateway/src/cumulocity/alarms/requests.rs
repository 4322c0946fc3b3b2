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
use super::open_alarms::OpenAlarms;
use crate::access::Role;
use crate::base::json::{JsonFields, JsonLimits};
use crate::base::message::{Action, Tenant};
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::filter::Filter;
use crate::cumulocity::device_data::handlers::ApiObject;
use crate::cumulocity::device_data::list;
use crate::cumulocity::device_data::object_api::{ObjectApi, Received};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::inventory::availability::{self, with_fragments};
use crate::cumulocity::inventory::requests as inventory;
use crate::cumulocity::ownership;
use crate::cumulocity::paging::flag;
use crate::cumulocity::processing_mode::Processing;
use crate::cumulocity::reply::Reply;
use crate::cumulocity::request::Id;
use crate::cumulocity::{App, AppState};
use crate::engine::pipeline::PipelineRequest;
use crate::engine::writer::WriteError;
use crate::http::caller::Caller;
use crate::http::request::{acquire_list_connection, json_limits, query, read_body};
use crate::store::{Statement, Value, WriteEffect};

/// Maximum number of alarms, and of body bytes, in one commit of a bulk change. Each alarm may also update a device.
const CHUNK: u32 = 50;
const CHUNK_BYTES: usize = 8 << 20;

const API: &ObjectApi = &ObjectApi {
    api: Api::Alarms,
    path: "/alarm/alarms",
    names: alarm::NAMES,
    read: Role::AlarmRead,
    admin: Role::AlarmAdmin,
    error: "alarm",
    filter: alarm::filter,
    parameters: alarm::PARAMETERS,
    delete: "DELETE FROM alarm WHERE id IN (SELECT value FROM json_each(?))",
};

impl ApiObject for Alarm {
    const API: &'static ObjectApi = API;

    fn write(&self, app: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(app.sources.name(self.source).as_deref(), &caller.base_url, out);
    }
}

/// POST: creates one alarm or many. An alarm with the device and type of an open one is de-duplicated into it.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let (Received { headers, mode, body: new }, _room) = API.receive(&app, request, alarm::parse).await?;
    let made = make(&app, &caller, mode, new.as_slice()).await.map_err(|error| new.blamed(error))?;
    Ok(API.created(&caller, &headers, &new, &made))
}

/// Raises alarms atomically, for any protocol, and returns their resulting ids and bodies. Alarms of devices in
/// maintenance are returned, but neither stored nor published.
pub(crate) async fn make(
    app: &Arc<App>,
    caller: &Caller,
    mode: Processing,
    new: &[NewAlarm],
) -> Result<Vec<(u64, Bytes)>, ApiError> {
    let principal = ownership::require(app, caller, API.admin, new.iter().map(|one| one.object.source)).await?;
    let _held = app.objects.lock_all(new.iter().map(|one| one.object.source).collect()).await;
    API.check_sources(app, principal, new.iter().map(|one| one.object.source))?;
    let first = app.ids.allocate(new.len() as u64, &app.writer).await?;
    let mut changes = Changes::new(app, caller, &principal.tenant, mode);
    let mut made = Vec::with_capacity(new.len());
    for (id, one) in (first..).zip(new) {
        made.push(if app.availability.is_in_maintenance(one.object.source) {
            (id, Alarm::created(id, one.clone(), changes.now_ms).text(app, caller))
        } else {
            changes.raise(id, one).await?
        });
    }
    // The device counts as active even if its alarms are rejected for lack of space.
    app.availability.heard(new.iter().map(|one| one.object.source), &app.clock);
    changes.submit().await?;
    Ok(made)
}

/// GET: counts the alarms that match a filter.
pub(crate) async fn count(State(app): AppState, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let filter = API.selects(&app, &caller.principal.tenant, &query(&uri))?;
    let principal = ownership::require(&app, &caller, API.read, filter.sources()).await?;
    let mut store = acquire_list_connection(&app).await?;
    let count = list::count::<Alarm>(&mut *store, principal.tenant.as_str(), &filter).await?;
    Ok(([(CONTENT_TYPE, "text/plain")], count.to_string()).into_response())
}

/// POST to `/alarm/alarms/upsert`: updates the open alarm with this source and type, or raises one if there is none.
pub(crate) async fn upsert(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let is_counted = flag(&query(request.uri()), "incrementCount");
    let Received { headers, mode, body } = API.receive_one(&app, request).await?;
    let (limits, max_bytes) = (json_limits(&app.config), app.config.limits.body_bytes);
    let members = JsonFields::parse(&body, &limits)?;
    let now_ms = app.clock.now_ms();
    let new = alarm::parse_upsert(&members, now_ms)?;
    let source = new.object.source;
    ownership::require(&app, &caller, API.admin, [source]).await?;
    let _held = app.objects.lock(source).await;
    API.check_sources(&app, &caller.principal, [source].into_iter()).map_err(ApiError::alone)?;
    let before = alarm::open(&app.store, source, &new.object.kind).await?;
    let mut changes = Changes::new(&app, &caller, &caller.principal.tenant, mode);
    let after = match &before {
        Some(before) => before.upserted(&members, is_counted, changes.now_ms, &limits, max_bytes)?,
        // The alarm's time defaults to its creation time.
        None => Some(Alarm::created(app.ids.allocate(1, &app.writer).await?, new, now_ms)),
    };
    let (status, location) = match (&before, &after) {
        (None, Some(raised)) => (StatusCode::CREATED, Some(format!("{}{}/{}", caller.base_url, API.path, raised.id))),
        _ => (StatusCode::OK, None),
    };
    let previous = before.as_ref().map_or_else(|| "null".into(), |before| before.text(&app, &caller));
    let alarm = match after {
        // As in `raise_all`, alarms of a device in maintenance are only returned.
        Some(after) if before.is_none() && app.availability.is_in_maintenance(source) => after.text(&app, &caller),
        Some(after) => changes.change(before.as_ref(), after)?,
        None => previous.clone(),
    };
    changes.submit().await?;
    let reply = Reply { status, location, media: "alarmupsertresponse" };
    Ok(reply.respond(&headers, || {
        let parts: [&[u8]; 5] = [b"{\"alarm\":", &alarm, b",\"previousState\":", &previous, b"}"];
        parts.concat()
    }))
}

/// PUT: updates text, status, severity and fragments. Null removes a fragment. If nothing changes, no notification is
/// sent.
pub(crate) async fn update(
    State(app): AppState,
    caller: Caller,
    Id(id): Id,
    request: Request,
) -> Result<Response, ApiError> {
    let Received { headers, mode, body: patch } = API.receive_one(&app, request).await?;
    let (tenant, limit) = (&caller.principal.tenant, app.config.limits.body_bytes);
    // The source is immutable. Everything else may change until the lock is held, so the alarm is loaded again.
    let Alarm { source, .. } = API.load_allowed(&app, &caller, API.admin, id).await?;
    let _held = app.objects.lock(source).await;
    let before: Alarm = API.load(&app, tenant, id).await?;
    let after = before.merge(&patch, app.clock.now_ms(), &json_limits(&app.config), limit)?;
    let reply = Reply { status: StatusCode::OK, location: None, media: API.names.one };
    let Some(after) = after else {
        return Ok(reply.respond(&headers, || before.text(&app, &caller).to_vec()));
    };
    let mut changes = Changes::new(&app, &caller, tenant, mode);
    let body = changes.change(Some(&before), after)?;
    changes.submit().await?;
    Ok(reply.respond(&headers, || body.to_vec()))
}

/// PUT: sets the status of all matching alarms. At least one filter is required, to prevent changing all alarms by
/// accident.
pub(crate) async fn update_all(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.require(API.admin)?.tenant;
    let (Parts { headers, extensions, uri, .. }, body) = request.into_parts();
    let mode = API.mode(&headers, &extensions)?;
    let filter = API.selection(&app, &query(&uri))?;
    if (Filter { revert: false, ..filter.clone() }) == Filter::default() {
        return Err(ApiError::unprocessable("At least one query parameter is needed to select alarms."));
    }
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let status = alarm::parse_status(&body, &json_limits(&app.config))?;
    let mut chunks = Chunks::new(&app, tenant, filter).await?;
    while let Some(alarms) = chunks.next().await? {
        let mut changes = Changes::new(&app, &caller, tenant, mode.clone());
        for before in alarms {
            if let Some(after) = before.with_status(status, app.clock.now_ms())? {
                changes.change(Some(&before), after)?;
            }
        }
        changes.submit().await?;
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
    let tenant = &caller.require(API.admin)?.tenant;
    let mode = API.mode(&headers, &extensions)?;
    let filter = API.deletion(&app, &query(&uri))?;
    let mut chunks = Chunks::new(&app, tenant, filter).await?;
    while mode.stores()
        && let Some(alarms) = chunks.next().await?
    {
        let mut changes = Changes::new(&app, &caller, tenant, mode.clone());
        alarms.iter().for_each(|alarm| changes.delete(alarm));
        changes.submit().await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Raises an alarm that originates in the gateway. Full topics are skipped.
pub(crate) async fn raise_own(
    app: &Arc<App>,
    caller: &Caller,
    source: u64,
    kind: &str,
    text: &str,
) -> Result<(), ApiError> {
    let _held = app.objects.lock(source).await;
    let mut changes = Changes::own(app, caller);
    changes.raise_own(source, kind, text).await?;
    changes.submit().await
}

/// Clears an alarm that originated in the gateway, if it is open.
pub(crate) async fn clear_own(app: &Arc<App>, caller: &Caller, source: u64, kind: &str) -> Result<(), ApiError> {
    let _held = app.objects.lock(source).await;
    let mut changes = Changes::own(app, caller);
    changes.clear(source, kind).await?;
    changes.submit().await
}

/// Iterates over the alarms that match a filter, in chunks. Alarms raised during the iteration are excluded.
struct Chunks<'a> {
    app: &'a App,
    tenant: &'a Tenant,
    filter: Filter,
    /// Exclusive bounds of the ids that remain to be read.
    left: (u64, u64),
    /// The locks of the devices in the current chunk.
    held: Vec<OwnedMutexGuard<()>>,
}

impl<'a> Chunks<'a> {
    async fn new(app: &'a App, tenant: &'a Tenant, filter: Filter) -> Result<Self, ApiError> {
        let below = app.ids.allocate(1, &app.writer).await?;
        Ok(Self { app, tenant, filter, left: (0, below), held: Vec::new() })
    }

    /// Returns the next chunk. Its devices stay locked until the next call.
    async fn next(&mut self) -> Result<Option<Vec<Alarm>>, ApiError> {
        self.held.clear();
        let (store, tenant) = (&self.app.store, self.tenant.as_str());
        let found = list::ids_after::<Alarm>(store, tenant, &self.filter, self.left, CHUNK).await?;
        let Some((last, _)) = found.last() else { return Ok(None) };
        self.held = self.app.objects.lock_all(found.iter().map(|(_, source)| *source).collect()).await;
        let ids: Vec<_> = found.iter().map(|(id, _)| *id).collect();
        let mut store = store.acquire().await?;
        let alarms = list::those_of::<Alarm>(&mut store, tenant, &self.filter, &ids, CHUNK_BYTES).await?;
        let is_cut = alarms.iter().map(|alarm| alarm.body.len()).sum::<usize>() > CHUNK_BYTES;
        self.left.0 = alarms.last().filter(|_| is_cut).map_or(*last, |alarm| alarm.id);
        Ok(Some(alarms))
    }
}

/// The changes to alarms and their devices that go into one commit. The caller holds the device locks.
pub(super) struct Changes<'a> {
    app: &'a Arc<App>,
    caller: &'a Caller,
    tenant: &'a Tenant,
    mode: Processing,
    now_ms: i64,
    /// Open alarms by device and type, including the pending changes. `None` means that no such alarm is open.
    open: HashMap<(u64, Box<str>), Option<Alarm>>,
    /// The change in the counts of open alarms, by device.
    devices: BTreeMap<u64, OpenAlarms>,
    /// The new availability of the device, if this commit changes it.
    availability: Option<availability::State>,
    rows: BTreeMap<u64, Alarm>,
    deleted: Vec<u64>,
    /// Total size of the message bodies to publish.
    bytes: usize,
    line: PipelineRequest,
}

impl<'a> Changes<'a> {
    fn new(app: &'a Arc<App>, caller: &'a Caller, tenant: &'a Tenant, mode: Processing) -> Self {
        Self {
            app,
            caller,
            tenant,
            line: mode.clone().into_request(),
            mode,
            now_ms: app.clock.now_ms(),
            open: HashMap::new(),
            devices: BTreeMap::new(),
            availability: None,
            rows: BTreeMap::new(),
            deleted: Vec::new(),
            bytes: 0,
        }
    }

    /// Starts a transaction for the gateway's own changes, which must succeed even if a topic is full.
    pub(super) fn own(app: &'a Arc<App>, caller: &'a Caller) -> Self {
        let mut changes = Self::new(app, caller, &caller.principal.tenant, Processing::persistent());
        changes.line.change.skip_full = true;
        changes
    }

    /// Adds a new alarm, or another occurrence of an open one. Returns the resulting id and body.
    async fn raise(&mut self, id: u64, new: &NewAlarm) -> Result<(u64, Bytes), ApiError> {
        let key = (new.object.source, new.object.kind.clone());
        let open = match self.open.remove(&key) {
            Some(open) => open,
            // An alarm that is not stored has no earlier occurrences.
            None if !self.mode.stores() => None,
            None => alarm::open(&self.app.store, key.0, &key.1).await?,
        };
        let after = match &open {
            Some(open) => open.again(&new.object, self.now_ms)?,
            None => Alarm::created(id, new.clone(), self.now_ms),
        };
        if self.mode.stores() {
            self.open.insert(key, Some(after.clone()).filter(Alarm::is_open));
        }
        let id = after.id;
        Ok((id, self.change(open.as_ref(), after)?))
    }

    /// Raises an alarm that originates in the gateway.
    pub(super) async fn raise_own(&mut self, source: u64, kind: &str, text: &str) -> Result<(), ApiError> {
        let body = json!({"source": {"id": source.to_string()}, "type": kind, "text": text}).to_string();
        let new =
            alarm::parse_upsert(&JsonFields::parse(body.as_bytes(), &json_limits(&self.app.config))?, self.now_ms)?;
        let id = self.app.ids.allocate(1, &self.app.writer).await?;
        self.raise(id, &new).await?;
        Ok(())
    }

    /// Clears the alarm of this type, if one is open.
    pub(super) async fn clear(&mut self, source: u64, kind: &str) -> Result<(), ApiError> {
        if let Some(before) = alarm::open(&self.app.store, source, kind).await?
            && let Some(after) = before.with_status(alarm::CLEARED, self.now_ms)?
        {
            self.change(Some(&before), after)?;
        }
        Ok(())
    }

    /// Sets the device's availability. The transaction must not touch any other device.
    pub(super) fn set_availability(&mut self, device: u64, state: availability::State) {
        self.devices.entry(device).or_default();
        self.availability = Some(state);
    }

    /// Adds a new or changed alarm and returns its body.
    fn change(&mut self, before: Option<&Alarm>, after: Alarm) -> Result<Bytes, ApiError> {
        let body = after.text(self.app, self.caller);
        self.take(body.len())?;
        let action = if before.is_some() { Action::Update } else { Action::Create };
        let kind = Some(after.kind.clone());
        self.line.messages.push(API.message(self.tenant, action, after.source, kind, after.time(), body.clone()));
        self.count(before, Some(&after));
        self.rows.insert(after.id, after);
        Ok(body)
    }

    /// Counts `bytes` against the fan-out limit. A small request can produce large messages, through occurrences of a
    /// large alarm or alarms of large devices.
    fn take(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.bytes += bytes;
        let limits = &self.app.config.limits;
        if self.bytes > limits.fan_out_bytes {
            let (messages, bytes) = (limits.fan_out_messages, limits.fan_out_bytes);
            return Err(WriteError::FanOut { messages, bytes }.into());
        }
        Ok(())
    }

    fn delete(&mut self, alarm: &Alarm) {
        self.count(Some(alarm), None);
        self.deleted.push(alarm.id);
    }

    fn count(&mut self, before: Option<&Alarm>, after: Option<&Alarm>) {
        if let Some(alarm) = after.or(before) {
            self.devices.entry(alarm.source).or_default().change(before, after);
        }
    }

    /// Commits all changes.
    pub(super) async fn submit(mut self) -> Result<(), ApiError> {
        if self.mode.stores() {
            let mut messages = Vec::new();
            for (device, change) in std::mem::take(&mut self.devices) {
                if change == OpenAlarms::default() && self.availability.is_none() {
                    continue;
                }
                let open = OpenAlarms::of(&self.app.store, device).await?.and(change);
                let before = inventory::load(self.app, self.tenant, Some(device)).await?;
                self.take(before.body.len())?;
                // The counts are updated even if the device is already at its size limit.
                let unlimited = JsonLimits { depth: usize::MAX, fields: usize::MAX, elements: usize::MAX };
                let patch = open.patch();
                // Alarms do not count as a change of the device, so its `lastUpdated` stays.
                let after = before.merge(patch.as_bytes(), before.updated_ms, &unlimited, usize::MAX)?;
                let mut after = after.unwrap_or_else(|| before.clone());
                if self.availability.is_some() {
                    after.body = with_fragments(&after.body, self.availability);
                }
                if after.body != before.body {
                    let body = inventory::render(&after, self.caller);
                    messages.push(inventory::message(self.tenant, &after, Action::Update, body));
                    self.line.change.statements.push(inventory::replacement(&after));
                }
            }
            messages.append(&mut self.line.messages);
            self.line.messages = messages;
            if !self.rows.is_empty() {
                let rows: Vec<_> = self.rows.values().map(|alarm| alarm.row(self.tenant.as_str())).collect();
                let values = vec![Value::Text(serde_json::Value::from(rows).to_string())];
                self.line.change.statements.push(Statement { sql: alarm::REPLACE, values });
            }
            if !self.deleted.is_empty() {
                self.line.change.effect = if self.rows.is_empty() { WriteEffect::Frees } else { WriteEffect::Grows };
                self.line.change.statements.push(API.deletion_of(&self.deleted));
            }
        }
        self.app.pipeline.submit(self.tenant, self.line).await?;
        Ok(())
    }
}
