//! Polls the quality of the values that rules read, because a value becomes stale without a message.
//!
//! Each poll reports all stale values again, because rules may have been loaded or edited since the last one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_core::error::ApiError;
use tokio::time::sleep;

use super::quality::FoundStale;
use super::tenant::TenantRules;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After a poll, the task also rests this many times as long as that has taken.
const REST_FACTOR: u32 = 50;
const MAX_REST: Duration = Duration::from_secs(30);

impl TenantRules {
    /// Never returns.
    pub(super) async fn follow_quality(self: Arc<Self>) {
        loop {
            let started = Instant::now();
            if let Err(error) = self.poll_quality().await {
                tracing::debug!(%error, "rules cannot read the quality of values; will retry");
            }
            sleep(POLL_INTERVAL + (started.elapsed() * REST_FACTOR).min(MAX_REST)).await;
        }
    }

    async fn poll_quality(&self) -> Result<(), ApiError> {
        let app = &self.context.app;
        // The table lacks the readings that a failing store refuses. `logic/failing_store.rs` covers that time.
        if app.writer.is_rejecting() || self.committed().active().next().is_none() {
            return Ok(());
        }
        let watched = self.published.read().watched.clone();
        let found = FoundStale::load(app, self.tenant(), &watched).await?;
        let mut steps = self.steps.lock().await;
        // Rules that are not in memory load all values anyway.
        let Some(live) = &mut steps.live else { return Ok(()) };
        live.add_quality(found, false).await?;
        if !live.events.is_empty() {
            self.wake();
        }
        Ok(())
    }
}
