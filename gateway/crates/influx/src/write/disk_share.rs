//! Reserves the last tenth of the store for other data. A collector can send its points again, but a sensor often cannot.

use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::config::FullStorePolicy;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_store::DatabaseSize;
use tokio::time::Instant;

/// Points are refused once the store has used this percentage of its capacity.
const MAX_FILL_PERCENT: u64 = 90;
/// Other data fills the store too, so its size is read again after this time.
const SIZE_CACHE_TTL: Duration = Duration::from_secs(1);

/// The space that was left for points when the size was last read, less what has been admitted since.
#[derive(Default)]
pub(super) struct DiskShare(Mutex<Option<(Instant, u64)>>);

impl DiskShare {
    /// Admits a batch that takes at most `bytes`.
    pub(super) async fn admit(&self, app: &App, bytes: usize) -> Result<(), ApiError> {
        // Eviction then makes space, and takes it from the largest owner.
        if app.config.retention.when_full == FullStorePolicy::DeleteOldest || self.try_reserve_cached(bytes as u64) {
            return Ok(());
        }
        let size = DatabaseSize::measure(&app.store).await?;
        let limit = size.capacity(&app.config.store) / 100 * MAX_FILL_PERCENT;
        let Some(free_bytes) = limit.checked_sub(size.used()) else {
            let message = format!(
                "the store is {MAX_FILL_PERCENT} % full, and the rest is kept for equipment; raise store.max_bytes, \
                 free disk space, or set a shorter retention time"
            );
            return Err(Problem::new(ProblemKind::StoreFull, message).into());
        };
        *self.0.lock() = Some((Instant::now(), free_bytes.saturating_sub(bytes as u64)));
        Ok(())
    }

    fn try_reserve_cached(&self, bytes: u64) -> bool {
        match &mut *self.0.lock() {
            Some((measured_at, free_bytes)) if measured_at.elapsed() < SIZE_CACHE_TTL && *free_bytes >= bytes => {
                *free_bytes -= bytes;
                true
            }
            _ => false,
        }
    }
}
