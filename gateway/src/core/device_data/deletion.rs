//! Deletes measurements, events and operations.

use super::filter::ObjectFilter;
use super::list;
use super::list::DeleteCursor;
use super::object_kind::DeviceObject;
use crate::base::message::{Action, Tenant};
use crate::core::App;
use crate::core::error::ApiError;
use crate::core::fields::deletion_body;
use crate::core::processing_mode::ProcessingOptions;
use crate::http::request::acquire_list_connection;
use crate::store::WriteEffect;

const ROWS_PER_DELETE: u32 = 1000;

/// Deletes one object and publishes its deletion, according to `mode`.
pub(crate) async fn delete_object<T: DeviceObject>(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    id: Option<u64>,
) -> Result<(), ApiError> {
    let _lock = app.object_locks.lock(T::KIND.id(id)?).await;
    let object: T = T::KIND.load(app, tenant, id).await?;
    let (id, source, kind) = object.identity();
    let mut request = mode.clone().into_request();
    let kind = kind.map(Box::from);
    request.messages.push(T::KIND.build_message(tenant, Action::Delete, source, kind, "".into(), deletion_body(id)));
    if mode.stores() {
        request.change.effect = WriteEffect::Frees;
        request.change.statements.push(T::KIND.delete_statement(&[id]));
    }
    app.pipeline.submit(tenant, request).await?;
    Ok(())
}

/// Deletes all objects that match `filter`, without notifications. Objects created in the meantime are kept.
pub(crate) async fn delete_matching<T: DeviceObject>(
    app: &App,
    tenant: &Tenant,
    mode: ProcessingOptions,
    filter: ObjectFilter,
) -> Result<(), ApiError> {
    let mut cursor = DeleteCursor::new::<T>(filter.clone(), app.ids.allocate(1, &app.writer).await?);
    while mode.stores() {
        let mut store = acquire_list_connection(app).await?;
        let mut ids = cursor.next::<T>(&mut *store, tenant.as_str(), ROWS_PER_DELETE).await?;
        drop(store);
        if ids.is_empty() {
            break;
        }
        let _lock;
        // Check again under the lock, because a PENDING operation may have started in the meantime.
        if !filter.statuses.is_empty() {
            _lock = app.object_locks.lock_all(ids.iter().copied().collect()).await;
            ids = list::matching_ids::<T>(&app.store, tenant.as_str(), &filter, &ids).await?;
        }
        app.writer.delete_rows(vec![T::KIND.delete_statement(&ids)]).await?;
    }
    Ok(())
}
