//! Makes the allocator keep freed memory while the broker is busy.
//!
//! An idle gateway returns each freed page to the system at once, until the writer's next commit. Live messages need no
//! commit, so every burst would have to fault its buffers in again.

use tidegate_base::process::memory::HeapRetention;

/// The broker is busy if it handles this many publications and deliveries within [`PERIOD_MS`].
const BUSY_PACKETS: usize = 1_024;
const PERIOD_MS: i64 = 1_000;

#[derive(Default)]
pub(crate) struct TrafficMeter {
    packets: usize,
    counting_since_ms: i64,
    /// The retention and when to drop it.
    retention: Option<(HeapRetention, i64)>,
}

impl TrafficMeter {
    /// Counts a publication. Returns whether the broker has just become busy.
    pub(crate) fn record(&mut self, receivers: usize, now_ms: i64) -> bool {
        self.packets += 1 + receivers;
        if self.packets < BUSY_PACKETS {
            return false;
        }
        let is_busy = now_ms - self.counting_since_ms <= PERIOD_MS;
        self.packets = 0;
        self.counting_since_ms = now_ms;
        if !is_busy {
            return false;
        }
        let was_idle = self.retention.is_none();
        let retention = self.retention.take().map_or_else(HeapRetention::acquire, |(retention, _)| retention);
        self.retention = Some((retention, now_ms + 2 * PERIOD_MS));
        was_idle
    }

    /// When the commit task must call [`TrafficMeter::take_expired_retention`].
    pub(crate) fn release_at_ms(&self) -> Option<i64> {
        self.retention.as_ref().map(|(_, due_ms)| *due_ms)
    }

    pub(crate) fn take_expired_retention(&mut self, now_ms: i64) -> Option<HeapRetention> {
        let (retention, _) = self.retention.take_if(|(_, due_ms)| *due_ms <= now_ms)?;
        Some(retention)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_heavy_traffic_keeps_memory_and_postpones_its_release() {
        let mut meter = TrafficMeter::default();
        assert!(!(0..10_000).any(|number| meter.record(1, 10 * number)));
        assert_eq!(meter.release_at_ms(), None);
        let starts = (100_000..110_000).filter(|now_ms| meter.record(3, *now_ms)).count();
        assert_eq!(starts, 1);
        assert!(meter.take_expired_retention(110_999).is_none());
        assert!(meter.take_expired_retention(112_000).is_some());
        assert_eq!(meter.release_at_ms(), None);
    }
}
