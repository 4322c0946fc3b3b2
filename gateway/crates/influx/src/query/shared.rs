//! What all queries share.

use std::sync::Arc;

use tidegate_core::App;
use tidegate_core::history::slices::SliceFinder;
use tidegate_server::http::stream_limits::OpenStreams;

use super::own::registry::OwnIndexes;
use super::waiting::WaitingQueries;

pub(crate) struct QueryState {
    pub(super) running: Arc<OpenStreams>,
    /// Writers send `CREATE DATABASE` first, and must not queue behind dashboards.
    pub(super) creating: Arc<OpenStreams>,
    pub(super) waiting: WaitingQueries,
    pub(super) slices: SliceFinder,
    pub(crate) own_indexes: OwnIndexes,
}

impl QueryState {
    pub(crate) fn new(app: &App) -> Self {
        Self {
            running: Arc::default(),
            creating: Arc::default(),
            waiting: WaitingQueries::default(),
            slices: SliceFinder::new(&app.long_reads),
            own_indexes: OwnIndexes::default(),
        }
    }
}
