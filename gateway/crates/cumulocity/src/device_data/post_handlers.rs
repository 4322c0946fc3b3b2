//! The POST handler that the APIs of measurements and events share.

use axum::extract::{Request, State};
use axum::response::Response;
use tidegate_core::AppState;
use tidegate_core::device_data::ingest::prepare;
use tidegate_core::device_data::ingestible::Ingestible;
use tidegate_core::device_data::submission::submit;
use tidegate_core::error::ApiError;
use tidegate_server::http::caller::Caller;

use super::object_api::ApiObject;
use crate::request::WriteRequest;

/// POST: creates one object or many.
pub(crate) async fn create<T: Ingestible + ApiObject>(
    State(app): AppState,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let (WriteRequest { headers, mode, body: mut new }, _reservation) = T::API.receive(&app, request, T::parse).await?;
    let prepared = prepare::<T>(&app, &caller, mode, new.as_mut_slice()).await;
    let (engine_request, created_objects) = prepared.map_err(|error| new.locate_error(error))?;
    // Build the response now, while the data is in the CPU cache. After the commit, the task may resume on another CPU.
    let response = T::API.created_response(&caller, &headers, &new, &created_objects);
    drop((headers, new, created_objects));
    submit(&app, &caller, engine_request).await?;
    Ok(response)
}
