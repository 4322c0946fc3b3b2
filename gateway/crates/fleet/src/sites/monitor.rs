//! Notices silent sites, and saves what the centre must know about them after a restart.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::process::fault_points;
use tidegate_base::time::timestamps::HOUR_MS;
use tidegate_store::{Statement, Value};
use tokio::time::sleep;

use super::presence::SiteState;
use super::registry::Sites;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the commits from flapping links. It is shorter than the delay of an alarm, so the state is saved first.
const MIN_SAVE_INTERVAL_MS: i64 = 20_000;

impl Sites {
    /// Runs until the gateway stops. Start it with the listeners, because silence counts from then.
    pub fn monitor(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let loops = async {
                self.wait_for_first_site().await;
                // Separate loops, so that a stalled disk does not keep old values current.
                tokio::join!(self.keep_checking(), self.keep_saving())
            };
            self.app.stopping.run_until_cancelled(loops).await;
            self.save(true).await;
        })
    }

    async fn keep_checking(&self) {
        loop {
            for site in self.list() {
                let mut record = site.record.lock();
                if record.snapshot.presence.check_overdue(&self.app.clock) {
                    record.set_state(SiteState::Silent, &self.app);
                    tracing::warn!(site = &*site.name, "a site has stopped responding");
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn keep_saving(&self) {
        let mut next_save_ms = self.app.clock.monotonic_ms();
        let mut next_full_save_ms = next_save_ms + HOUR_MS;
        loop {
            sleep(CHECK_INTERVAL).await;
            let now_ms = self.app.clock.monotonic_ms();
            if now_ms >= next_full_save_ms {
                next_full_save_ms = now_ms + HOUR_MS;
                self.save(true).await;
            } else if now_ms >= next_save_ms && self.save(false).await {
                next_save_ms = now_ms + MIN_SAVE_INTERVAL_MS;
            }
            fault_points::point("site-snapshots-checked");
        }
    }

    /// Stores the snapshots of all sites, or of those that need it, in one commit. Returns whether there were any.
    async fn save(&self, saves_all: bool) -> bool {
        let mut saved = Vec::new();
        let mut statements = Vec::new();
        for site in self.list() {
            let mut record = site.record.lock();
            if saves_all || record.needs_save {
                record.needs_save = false;
                let snapshot = serde_json::to_string(&record.snapshot).expect("invariant: a snapshot serializes");
                let values = vec![Value::Text(snapshot), Value::Int(site.id.cast_signed())];
                statements.push(Statement { sql: "UPDATE site SET snapshot = ? WHERE id = ?", values });
                saved.push(site.clone());
            }
        }
        if saved.is_empty() {
            return false;
        }
        if let Err(error) = self.app.writer.commit_bookkeeping(statements).await {
            tracing::debug!(%error, "failed to save the states of sites");
            for site in saved {
                site.record.lock().needs_save = true;
            }
        }
        true
    }
}
