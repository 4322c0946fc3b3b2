//! Records the chunks that could not be decoded, for the log, the metrics and `tidegate status`.
//!
//! Unlike a damaged page (`reads/read_faults.rs`), a damaged chunk affects no other data. So it neither fails the
//! readiness check nor starts a recovery. The list is global, since a process has one database.

use std::fmt;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_base::telemetry::LogThrottle;
use tidegate_base::time::timestamps::format_ms;

use super::ChunkError;

/// Further chunks are only logged.
const MAX_RECORDED: usize = 100;
const MAX_LOG_LINES_PER_MINUTE: u32 = 10;
/// The status must be available even if the disk hangs.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

static RECORDED: Mutex<Vec<DamagedChunk>> = Mutex::new(Vec::new());
static LOG_THROTTLE: LazyLock<LogThrottle> =
    LazyLock::new(|| LogThrottle::with_window(MAX_LOG_LINES_PER_MINUTE, Duration::from_secs(60)));

/// The device and the times that a chunk covers, which is how messages identify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChunkExtent {
    pub(crate) source: u64,
    pub(crate) first_ms: i64,
    pub(crate) last_ms: i64,
}

impl fmt::Display for ChunkExtent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "device id:{} from {} to {}", self.source, format_ms(self.first_ms), format_ms(self.last_ms))
    }
}

/// A stored chunk that cannot be decoded. Its message names the device, the time range, the cause and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedChunk {
    extent: ChunkExtent,
    cause: ChunkError,
}

impl DamagedChunk {
    /// The id of its device.
    pub fn source(&self) -> u64 {
        self.extent.source
    }

    /// Whether it may have measurements of this period.
    pub fn overlaps(&self, period: &std::ops::Range<i64>) -> bool {
        self.extent.first_ms < period.end && self.extent.last_ms >= period.start
    }
}

impl fmt::Display for DamagedChunk {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the history of {} ", self.extent)?;
        match self.cause {
            ChunkError::Version(_) => out.write_str("was sealed by a newer version of Tidegate: upgrade to read it"),
            cause => write!(
                out,
                "is damaged ({cause}): check the disk, then stop the gateway and run `tidegate recover`, or restore a \
                 backup"
            ),
        }
    }
}

impl std::error::Error for DamagedChunk {}

/// Reports that the chunk of `source` with these first and last times cannot be decoded. Repeated reports are cheap.
pub fn report_damaged_chunk(source: u64, first_ms: i64, last_ms: i64, error: ChunkError) -> DamagedChunk {
    let chunk = DamagedChunk { extent: ChunkExtent { source, first_ms, last_ms }, cause: error };
    let is_new = record(&mut RECORDED.lock(), chunk);
    if is_new && let Some(suppressed) = LOG_THROTTLE.try_pass(Instant::now()) {
        tracing::error!(suppressed, "{chunk}");
    }
    chunk
}

/// Returns false if the chunk was already recorded.
fn record(recorded: &mut Vec<DamagedChunk>, chunk: DamagedChunk) -> bool {
    let is_new = recorded.iter().all(|known| known.extent != chunk.extent);
    if is_new && recorded.len() < MAX_RECORDED {
        recorded.push(chunk);
    }
    is_new
}

/// The chunks that were reported since startup, in the order of their discovery.
pub fn damaged_chunks() -> Vec<DamagedChunk> {
    RECORDED.lock().clone()
}

/// Whether a chunk with this source and these times was reported. Its measurements are still readable if only its
/// summary is damaged.
#[must_use]
pub fn is_reported_as_damaged(source: u64, first_ms: i64, last_ms: i64) -> bool {
    RECORDED.lock().iter().any(|known| known.extent == ChunkExtent { source, first_ms, last_ms })
}

/// Removes the chunks that no longer exist from [`damaged_chunks`], so that the warning ends without a restart.
pub async fn refresh_damaged_chunks(store: &SqlitePool) {
    const FIND: &str = "SELECT 1 FROM measurement_chunk WHERE source = ? AND first_time = ? AND last_time = ?";
    let deadline = tokio::time::Instant::now() + LOOKUP_TIMEOUT;
    for DamagedChunk { extent, .. } in damaged_chunks() {
        let query = sqlx::query(FIND).bind(extent.source.cast_signed()).bind(extent.first_ms).bind(extent.last_ms);
        let Ok(Ok(row)) = tokio::time::timeout_at(deadline, query.fetch_optional(store)).await else { return };
        if row.is_none() {
            RECORDED.lock().retain(|known| known.extent != extent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_chunk_is_recorded_once_up_to_the_limit() {
        let chunk = |source| DamagedChunk {
            extent: ChunkExtent { source, first_ms: 0, last_ms: 1 },
            cause: ChunkError::Checksum,
        };
        let mut recorded = Vec::new();
        for source in 0..2 * MAX_RECORDED as u64 {
            assert!(record(&mut recorded, chunk(source)));
            assert!(!record(&mut recorded, chunk(0)));
        }
        assert_eq!(recorded.len(), MAX_RECORDED);
    }
}
