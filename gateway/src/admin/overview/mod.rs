//! Overview.

use std::sync::Arc;

use crate::admin::AdminState;
use crate::http::routes::HttpRoute;

pub(super) fn routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    std::iter::empty()
}

#[derive(Default)]
pub(crate) struct History;

pub(crate) async fn record_history(_app: Arc<AdminState>) {
    std::future::pending().await
}

/// The overview as JSON text, with the parts that `user` may see.
pub(super) async fn snapshot(_app: &AdminState, _user: &crate::access::Principal) -> Result<String, crate::cumulocity::error::ApiError> {
    Ok("{}".to_owned())
}
