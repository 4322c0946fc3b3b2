//! The delays between the attempts of anything that is retried with exponential backoff.

use std::time::Duration;

/// A delay that grows with each consecutive failure, up to a limit.
#[derive(Clone, Copy, Debug)]
pub struct ExponentialBackoff {
    initial: Duration,
    max: Duration,
    factor: f64,
    /// How often the delay has grown.
    steps: u32,
}

impl ExponentialBackoff {
    /// A delay that starts at `initial` and doubles. It never exceeds `max`, even if `initial` does.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, factor: 2.0, steps: 0 }
    }

    /// Multiplies the delay by `factor` instead of doubling it.
    pub const fn with_factor(self, factor: f64) -> Self {
        Self { factor, ..self }
    }

    /// The current delay.
    pub fn delay(&self) -> Duration {
        self.delay_after(self.steps)
    }

    /// The delay once it has grown `steps` times, for callers that count the failures themselves.
    pub fn delay_after(&self, steps: u32) -> Duration {
        let exponent = i32::try_from(steps).unwrap_or(i32::MAX);
        let seconds = self.initial.as_secs_f64() * self.factor.powi(exponent);
        // After many failures, the product is too large for a `Duration`.
        Duration::try_from_secs_f64(seconds).map_or(self.max, |delay| delay.min(self.max))
    }

    /// Makes the delay one step longer.
    pub fn grow(&mut self) {
        self.steps = self.steps.saturating_add(1);
    }

    /// Whether the delay has grown since the start or the last reset.
    pub fn has_grown(&self) -> bool {
        self.steps > 0
    }

    /// Returns to the initial delay.
    pub fn reset(&mut self) {
        self.steps = 0;
    }
}

/// Returns between half of `delay` and all of it, so that parties that failed together do not retry together. `jitter`
/// is a random number from 0 to 1.
pub fn equal_jitter(delay: Duration, jitter: f64) -> Duration {
    delay.mul_f64(0.5 + jitter / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delay_doubles_up_to_the_limit_until_it_is_reset() {
        let mut backoff = ExponentialBackoff::new(SECOND, 5 * SECOND);
        for seconds in [1, 2, 4, 5, 5] {
            assert_eq!(backoff.delay(), seconds * SECOND);
            backoff.grow();
        }
        assert!(backoff.has_grown());
        backoff.reset();
        assert!(!backoff.has_grown());
        assert_eq!(backoff.delay(), SECOND);
    }

    #[test]
    fn limit_always_holds() {
        let backoff = ExponentialBackoff::new(2 * SECOND, SECOND);
        assert_eq!([0, 64, 2_000, u32::MAX].map(|steps| backoff.delay_after(steps)), [SECOND; 4]);
    }
}
