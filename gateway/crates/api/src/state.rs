//! What the handlers remember between requests.

use std::sync::Arc;

use tidegate_base::locks::KeyedSemaphore;
use tidegate_base::message::Tenant;
use tidegate_rules::trial::TrialPermits;
use tidegate_server::http::stream_limits::OpenStreams;

use crate::overview::OverviewState;

pub(crate) struct ApiState {
    /// Limits concurrent trials of rules.
    pub(crate) rule_trials: TrialPermits,
    /// Limits concurrent trials of plugins.
    pub(crate) trial_permits: KeyedSemaphore<Tenant>,
    pub(crate) live_streams: Arc<OpenStreams>,
    /// The running replays into a response.
    pub(crate) replay_streams: Arc<OpenStreams>,
    pub(crate) history_queries: Arc<OpenStreams>,
    /// The traffic of the last hour, and cached totals.
    pub(crate) overview: OverviewState,
}
