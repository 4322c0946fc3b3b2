//! What all inputs share.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cumulocity::App;
use crate::dsh::DshState;

/// The parts of the gateway that inputs use.
pub(crate) struct InputContext {
    pub(crate) app: Arc<App>,
    pub(crate) dsh: Arc<DshState>,
    /// The prefix of the `self` links in decoded objects.
    pub(crate) base_url: String,
    /// Cancelled at shutdown, before the pipeline stops.
    pub(crate) stopping: CancellationToken,
    pub(crate) tasks: TaskTracker,
}
