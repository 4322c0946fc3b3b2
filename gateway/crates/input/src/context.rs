//! What all inputs share.

use std::sync::Arc;

use tidegate_core::App;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::sources::stream_source::StreamSource;
use crate::command::link::SiteDirectory;

/// The parts of the gateway that inputs use.
pub struct InputContext {
    /// The devices, the pipeline, the broker and the store.
    pub app: Arc<App>,
    /// For inputs that read a stream.
    pub streams: Option<Arc<dyn StreamSource>>,
    /// Routes the commands for the devices of sites.
    pub sites: Option<Arc<dyn SiteDirectory>>,
    /// The prefix of the `self` links in decoded objects.
    pub base_url: String,
    /// Cancelled at shutdown, before the pipeline stops.
    pub stopping: CancellationToken,
    /// The background tasks of all inputs, which shutdown waits for.
    pub tasks: TaskTracker,
}

impl InputContext {
    /// A context without streams and sites.
    pub fn new(app: Arc<App>, base_url: String) -> Self {
        Self {
            app,
            streams: None,
            sites: None,
            base_url,
            stopping: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }
}
