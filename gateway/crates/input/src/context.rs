//! What all inputs share.

use std::sync::Arc;

use tidegate_core::App;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::sources::stream_source::StreamSource;

/// The parts of the gateway that inputs use.
pub struct InputContext {
    /// The devices, the pipeline, the broker and the store.
    pub app: Arc<App>,
    /// For inputs that read a stream.
    pub streams: Arc<dyn StreamSource>,
    /// The prefix of the `self` links in decoded objects.
    pub base_url: String,
    /// Cancelled at shutdown, before the pipeline stops.
    pub stopping: CancellationToken,
    /// The background tasks of all inputs, which shutdown waits for.
    pub tasks: TaskTracker,
}
