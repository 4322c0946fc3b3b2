//! Deletes events and operations. For measurements, see `measurements/deletion.rs`.

use tidegate_base::message::{Action, Tenant};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_server::http::request::acquire_list_connection;
use tidegate_store::WriteEffect;

use super::filter::ObjectFilter;
use super::list;
use super::list::DeleteCursor;
use super::object_kind::{DeviceObject, ObjectKind};
use super::table_mapping::StoredObject;
use crate::App;
use crate::api::Api;
use crate::devices::site_deletions::{DeletedKind, SiteDeletion};
use crate::error::ApiError;
use crate::fields::deletion_body;
use crate::processing_mode::ProcessingOptions;

pub(crate) const ROWS_PER_DELETE: u32 = 1000;

/// An object that clients can delete.
pub trait DeletableObject {
    /// Deletes one object and publishes its deletion, according to `mode`.
    fn delete_one(
        app: &App,
        tenant: &Tenant,
        mode: ProcessingOptions,
        id: u64,
    ) -> impl Future<Output = Result<(), ApiError>> + Send;

    /// Deletes all objects that match `filter`, without notifications. Objects created in the meantime are kept.
    fn delete_matching(
        app: &App,
        tenant: &Tenant,
        mode: ProcessingOptions,
        filter: ObjectFilter,
    ) -> impl Future<Output = Result<(), ApiError>> + Send;
}

/// Builds the request that deletes an object's row and publishes its deletion, according to `mode`.
pub(crate) fn deletion_request(
    object_kind: &ObjectKind,
    tenant: &Tenant,
    mode: &ProcessingOptions,
    (id, source, kind): (u64, u64, Option<&str>),
) -> PipelineRequest {
    let mut request = mode.clone().into_request();
    let kind = kind.map(Box::from);
    request.messages.push(object_kind.build_message(
        tenant,
        Action::Delete,
        source,
        kind,
        "".into(),
        deletion_body(id),
    ));
    if mode.stores() {
        request.change.effect = WriteEffect::Frees;
        request.change.statements.push(object_kind.delete_statement(&[id]));
    }
    request
}

impl<T: DeviceObject + StoredObject> DeletableObject for T {
    async fn delete_one(app: &App, tenant: &Tenant, mode: ProcessingOptions, id: u64) -> Result<(), ApiError> {
        let _lock = app.object_locks.lock(id).await;
        let object: T = T::KIND.load(app, tenant, Some(id)).await?;
        let mut request = deletion_request(T::KIND, tenant, &mode, object.identity());
        if let Some(time_ms) = object.event_time_ms().filter(|_| mode.stores()) {
            let (_, source, _) = object.identity();
            let deletion = SiteDeletion { device: Some(source), kind: DeletedKind::Events, times: time_ms..=time_ms };
            request.change.statements.extend(deletion.statement(app, tenant));
        }
        app.pipeline.submit(tenant, request).await?;
        Ok(())
    }

    async fn delete_matching(
        app: &App,
        tenant: &Tenant,
        mode: ProcessingOptions,
        filter: ObjectFilter,
    ) -> Result<(), ApiError> {
        let mut cursor = DeleteCursor::new::<T>(filter.clone(), app.ids.allocate(1, &app.writer).await?);
        if mode.stores() && T::KIND.api == Api::Events {
            let times = filter.time.from_ms.unwrap_or(i64::MIN)..=filter.time.to_ms.unwrap_or(i64::MAX);
            SiteDeletion { device: filter.source, kind: DeletedKind::Events, times }.record(app, tenant).await?;
        }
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
}
