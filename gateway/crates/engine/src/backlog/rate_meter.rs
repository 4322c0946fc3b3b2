//! A counter with an exponentially weighted rate over about the last minute.

use std::time::{Duration, Instant};

pub(crate) struct RateMeter {
    pub(super) total: u64,
    /// The sum of all counts, each decayed by its age.
    decaying_sum: f64,
    updated_at: Instant,
}

impl RateMeter {
    pub(super) fn new(now: Instant) -> Self {
        Self { total: 0, decaying_sum: 0.0, updated_at: now }
    }

    #[expect(clippy::cast_precision_loss, reason = "the rate is approximate")]
    pub(super) fn add(&mut self, count: u64, now: Instant) {
        self.decaying_sum = self.decayed_sum(now) + count as f64;
        self.updated_at = now;
        self.total += count;
    }

    /// Events per second.
    pub(super) fn rate(&self, now: Instant) -> f64 {
        self.decayed_sum(now) / TIME_CONSTANT.as_secs_f64()
    }

    fn decayed_sum(&self, now: Instant) -> f64 {
        let age = now.saturating_duration_since(self.updated_at).as_secs_f64();
        self.decaying_sum * (-age / TIME_CONSTANT.as_secs_f64()).exp()
    }
}

/// Time constant of the exponential decay.
pub(crate) const TIME_CONSTANT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_follows_a_steady_stream_and_decays() {
        let start = Instant::now();
        let mut meter = RateMeter::new(start);
        let after = |seconds: u64| start + Duration::from_secs(seconds);
        (1..=600).for_each(|second| meter.add(5, after(second)));
        assert_eq!(meter.total, 3_000);
        assert!((meter.rate(after(600)) - 5.0).abs() < 0.1, "{}", meter.rate(after(600)));
        assert!((meter.rate(after(660)) - 5.0 / std::f64::consts::E).abs() < 0.1);
        assert!(meter.rate(after(6_000)) < 1e-9);
    }
}
