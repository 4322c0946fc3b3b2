//! `/alarm/alarms` (Cumulocity OpenAPI). [`AlarmTransaction`] describes the locking.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use tidegate_base::json::JsonFields;
use tidegate_core::alarms::alarm;
use tidegate_core::alarms::alarm::Alarm;
use tidegate_core::alarms::chunks::AlarmChunks;
use tidegate_core::alarms::raising::raise_all;
use tidegate_core::alarms::transaction::AlarmTransaction;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::device_data::list;
use tidegate_core::device_data::object_kind::DeviceObject;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::flag;
use tidegate_core::response::WriteResponse;
use tidegate_core::{AppState, ownership};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::{acquire_list_connection, json_limits, query, read_body};

use super::parameters;
use crate::device_data::object_api::{ApiObject, ObjectApi};
use crate::request::{PathId, WriteRequest, parse_processing_options};

const API: &ObjectApi = &ObjectApi {
    kind: Alarm::KIND,
    path: "/alarm/alarms",
    parse_filter: parameters::parse_filter,
    parameters: parameters::PARAMETERS,
};

impl ApiObject for Alarm {
    const API: &'static ObjectApi = API;
}

/// POST: creates one alarm or many. An alarm with the device and type of an open one is de-duplicated into it.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let (WriteRequest { headers, mode, body: new }, _reservation) = API.receive(&app, request, alarm::parse).await?;
    let raised = raise_all(&app, &caller, mode, new.as_slice()).await.map_err(|error| new.locate_error(error))?;
    Ok(API.created_response(&caller, &headers, &new, &raised))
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
    let WriteRequest { headers, mode, body } = WriteRequest::read(&app, request, app.body_limit()).await?;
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
    let WriteRequest { headers, mode, body: patch } = WriteRequest::read(&app, request, app.body_limit()).await?;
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
    let tenant = &caller.principal.tenant;
    let (Parts { headers, extensions, uri, .. }, body) = request.into_parts();
    let mode = parse_processing_options(&headers, &extensions)?;
    let filter = API.parse_update_filter(&app, &query(&uri))?;
    if (ObjectFilter { revert: false, ..filter.clone() }) == ObjectFilter::default() {
        return Err(ApiError::unprocessable("At least one query parameter is needed to select alarms."));
    }
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let status = parameters::parse_bulk_status(&body, &json_limits(&app.config))?;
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
pub(crate) async fn delete_all(State(app): AppState, caller: Caller, parts: Parts) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let mode = parse_processing_options(&parts.headers, &parts.extensions)?;
    let filter = API.parse_delete_filter(&app, &query(&parts.uri))?;
    API.audit_deletion(&app, tenant, &mode, filter.source);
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
