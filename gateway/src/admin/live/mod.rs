//! Live.

use std::sync::Arc;

use crate::admin::AdminState;
use crate::http::routes::HttpRoute;

pub(super) fn routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    std::iter::empty()
}

#[derive(Default)]
pub(crate) struct LiveStreams;
