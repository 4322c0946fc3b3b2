//! A counter with an exponentially weighted rate over about the last minute.

use std::time::{Duration, Instant};

pub(crate) struct Meter {
    pub(super) total: u64,
    /// The sum of all counts, each decayed by its age.
    fading: f64,
    at: Instant,
}

impl Meter {
    pub(super) fn new(now: Instant) -> Self {
        Self { total: 0, fading: 0.0, at: now }
    }

    #[expect(clippy::cast_precision_loss, reason = "the rate is approximate")]
    pub(super) fn add(&mut self, count: u64, now: Instant) {
        self.fading = self.faded(now) + count as f64;
        self.at = now;
        self.total += count;
    }

    /// Events per second.
    pub(super) fn rate(&self, now: Instant) -> f64 {
        self.faded(now) / LOOK_BACK.as_secs_f64()
    }

    fn faded(&self, now: Instant) -> f64 {
        let age = now.saturating_duration_since(self.at).as_secs_f64();
        self.fading * (-age / LOOK_BACK.as_secs_f64()).exp()
    }
}

/// Time constant of the exponential decay.
pub(crate) const LOOK_BACK: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_stream_has_its_rate_and_silence_fades() {
        let start = Instant::now();
        let mut meter = Meter::new(start);
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        (1..=600).for_each(|second| meter.add(5, at(second)));
        assert_eq!(meter.total, 3_000);
        assert!((meter.rate(at(600)) - 5.0).abs() < 0.1, "{}", meter.rate(at(600)));
        assert!((meter.rate(at(660)) - 5.0 / std::f64::consts::E).abs() < 0.1);
        assert!(meter.rate(at(6_000)) < 1e-9);
    }
}
