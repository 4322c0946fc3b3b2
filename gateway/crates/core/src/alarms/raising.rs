//! Raises the alarms of clients, and raises and clears the gateway's own.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidegate_server::http::caller::Caller;

use super::alarm::{Alarm, NewAlarm};
use super::transaction::AlarmTransaction;
use crate::device_data::object_kind::DeviceObject;
use crate::error::ApiError;
use crate::processing_mode::ProcessingOptions;
use crate::{App, ownership};

/// Raises alarms atomically, for any protocol, and returns their resulting ids and bodies. Alarms of devices in
/// maintenance are returned, but neither stored nor published.
pub fn raise_all<'a>(
    app: &'a Arc<App>,
    caller: &'a Caller,
    mode: ProcessingOptions,
    new_alarms: &'a [NewAlarm],
) -> BoxFuture<'a, Result<Vec<(u64, Bytes)>, ApiError>> {
    Box::pin(async move {
        let principal = ownership::require(
            app,
            caller,
            Alarm::KIND.admin_role,
            new_alarms.iter().map(|new_alarm| new_alarm.object.source),
        )
        .await?;
        let _lock =
            app.object_locks.lock_all(new_alarms.iter().map(|new_alarm| new_alarm.object.source).collect()).await;
        Alarm::KIND.check_sources(app, principal, new_alarms.iter().map(|new_alarm| new_alarm.object.source))?;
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
    })
}

/// Raises an alarm that originates in the gateway. Full topics are skipped.
pub fn raise_internal<'a>(
    app: &'a Arc<App>,
    caller: &'a Caller,
    source: u64,
    kind: &'a str,
    text: &'a str,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let _lock = app.object_locks.lock(source).await;
        let mut transaction = AlarmTransaction::internal(app, caller);
        transaction.raise_internal(source, kind, text).await?;
        transaction.submit().await
    })
}

/// Raises an alarm that originates in the gateway, or updates the open one if its `fields` differ. `fields` is a JSON
/// object with at least `text`. Full topics are skipped.
pub fn put_internal<'a>(
    app: &'a Arc<App>,
    caller: &'a Caller,
    source: u64,
    kind: &'a str,
    fields: serde_json::Value,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let _lock = app.object_locks.lock(source).await;
        Alarm::KIND.check_sources(app, &caller.principal, std::iter::once(source))?;
        let mut transaction = AlarmTransaction::internal(app, caller);
        transaction.put_internal(source, kind, fields).await?;
        transaction.submit().await
    })
}

/// Clears an alarm that originated in the gateway, if it is open.
pub async fn clear_internal(app: &Arc<App>, caller: &Caller, source: u64, kind: &str) -> Result<(), ApiError> {
    let _lock = app.object_locks.lock(source).await;
    let mut transaction = AlarmTransaction::internal(app, caller);
    transaction.clear(source, kind).await?;
    transaction.submit().await
}
