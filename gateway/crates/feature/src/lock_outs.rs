//! Lets an administrator lock somebody out while the store is full or degraded, which can last for months.
//!
//! In the degraded mode, the change is committed in memory, and saved when the disk works again. It takes effect at once.
//! But a power cut would undo it, so the request is not acknowledged: it gets a 503 that says so.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use axum::routing::MethodFilter;
use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tidegate_core::error::ApiError;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_server::http::methods::{Interceptor, NextHandler};
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::http::shared_state::{HandlerState, SharedState};

/// The paths at which a DELETE ends a login.
const LOGINS: [&str; 4] = [
    "/user/{tenant}/users/{id}",
    "/tidegate/v1/sessions/{id}",
    "/tidegate/v1/api-clients/{id}",
    "/tidegate/v1/sites/{name}/key",
];

const NOT_STORED: &str = "The change is in effect, but only in memory, because the gateway runs in the degraded mode. It \
                          is saved when the disk works again. Check it after the gateway's next start, and repeat it if \
                          it was lost.";

/// Runs a change that only takes access away.
pub async fn lock_out(app: &SharedState, change: impl Future<Output = Result<(), ApiError>>) -> Result<(), ApiError> {
    StoreAdmission::despite_faults().enter(change).await?;
    check_stored(app)
}

/// Makes a route that ends a login work like [`lock_out`].
pub(crate) fn admitting_lock_outs<S: HandlerState + Clone>(
    route: HttpRoute<S>,
    app: &Arc<SharedState>,
) -> HttpRoute<S> {
    route.intercept(&|path, method| {
        if method != MethodFilter::DELETE || !LOGINS.contains(&path) {
            return None;
        }
        let app = app.clone();
        let interceptor: Interceptor = Arc::new(move |request, next| end_login(app.clone(), request, next));
        Some(interceptor)
    })
}

fn end_login(app: Arc<SharedState>, request: Request, next: NextHandler) -> BoxFuture<'static, Response> {
    Box::pin(async move {
        let response = StoreAdmission::despite_faults().enter(next(request)).await;
        match check_stored(&app) {
            Err(error) if response.status().is_success() => error.into_response(),
            _ => response,
        }
    })
}

fn check_stored(app: &SharedState) -> Result<(), ApiError> {
    if app.writer.is_degraded() {
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "general/NotStored", NOT_STORED));
    }
    Ok(())
}
