//! What all inputs share.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::sources::stream_source::StreamSource;
use crate::core::App;

/// The parts of the gateway that inputs use.
pub(crate) struct InputContext {
    pub(crate) app: Arc<App>,
    pub(crate) streams: Arc<dyn StreamSource>,
    /// The prefix of the `self` links in decoded objects.
    pub(crate) base_url: String,
    /// Cancelled at shutdown, before the pipeline stops.
    pub(crate) stopping: CancellationToken,
    pub(crate) tasks: TaskTracker,
}
