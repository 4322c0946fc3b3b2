//! The text that a driver remembers about its equipment. It is the input's `source_position`, which a change of the
//! plugin resets.

use std::time::Duration;

use tidegate_core::App;
use tidegate_store::StoreError;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::queue::InputQueue;

/// Limits the wear of flash memory.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct MemoryState {
    is_loaded: bool,
    current: String,
    stored: String,
}

impl MemoryState {
    fn unsaved(&self) -> Option<&String> {
        (self.is_loaded && self.current != self.stored).then_some(&self.current)
    }
}

/// Clones share the text.
#[derive(Clone, Default)]
pub(crate) struct DriverMemory(watch::Sender<MemoryState>);

impl DriverMemory {
    pub(super) fn get(&self) -> String {
        self.0.borrow().current.clone()
    }

    pub(super) fn set(&self, text: String) {
        self.0.send_modify(|state| state.current = text);
    }

    /// Reads the store only once.
    pub(crate) async fn load(&self, app: &App, queue: &InputQueue) -> Result<(), StoreError> {
        if self.0.borrow().is_loaded {
            return Ok(());
        }
        let query = sqlx::query_scalar("SELECT ifnull(source_position, '') FROM input WHERE id = ?");
        let stored: String = query.bind(queue.id.cast_signed()).fetch_optional(&app.store).await?.unwrap_or_default();
        self.0.send_replace(MemoryState { is_loaded: true, current: stored.clone(), stored });
        Ok(())
    }

    /// Stores changes until `stop` is cancelled, and then a last time.
    pub(crate) async fn keep_saving(&self, app: &App, queue: &InputQueue, stop: &CancellationToken) {
        let mut changes = self.0.subscribe();
        while stop.run_until_cancelled(changes.wait_for(|state| state.unsaved().is_some())).await.is_some() {
            self.save(app, queue).await;
            stop.run_until_cancelled(sleep(MIN_SAVE_INTERVAL)).await;
        }
        self.save(app, queue).await;
    }

    /// The writer logs a failure, and the text then stays unsaved.
    async fn save(&self, app: &App, queue: &InputQueue) {
        let Some(text) = self.0.borrow().unsaved().cloned() else { return };
        let statement = queue.rows().source_position_statement(Some(text.clone()));
        if app.writer.commit_bookkeeping(vec![statement]).await.is_ok() {
            self.0.send_modify(|state| state.stored = text);
        }
    }
}
