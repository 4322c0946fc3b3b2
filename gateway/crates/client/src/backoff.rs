//! How long to wait before a failed attempt is repeated.

use std::time::Duration;

use tidegate_base::net::backoff::{ExponentialBackoff, equal_jitter};

use crate::failure::ClientFailure;

/// Upper bound of the backoff after the first failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MIN_BACKOFF: Duration = Duration::from_millis(50);

impl ClientFailure {
    /// The delay after `attempts` consecutive failures: exponential backoff with full jitter, so that consumers that
    /// failed together do not retry together. A permanent failure waits at least half of `max_backoff`. `jitter` is a
    /// random number from 0 to 1.
    pub fn backoff(&self, attempts: u32, max_backoff: Duration, jitter: f64) -> Duration {
        let delay = if self.kind.is_permanent() {
            equal_jitter(max_backoff, jitter)
        } else {
            let bound = ExponentialBackoff::new(INITIAL_BACKOFF, max_backoff).delay_after(attempts.saturating_sub(1));
            bound.mul_f64(jitter).max(MIN_BACKOFF)
        };
        self.retry_after.map_or(delay, |requested| delay.max(requested + INITIAL_BACKOFF.mul_f64(jitter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::ClientFailureKind;

    const MAX_BACKOFF: Duration = Duration::from_secs(60);

    fn backoff_ms(attempts: u32, kind: ClientFailureKind, requested: Option<u64>, jitter: f64) -> u128 {
        let failure = ClientFailure { retry_after: requested.map(Duration::from_secs), ..ClientFailure::new(kind, "") };
        failure.backoff(attempts, MAX_BACKOFF, jitter).as_millis()
    }

    #[test]
    fn backoff_doubles_up_to_the_maximum_with_jitter() {
        let unavailable = |attempts, jitter| backoff_ms(attempts, ClientFailureKind::Unavailable, None, jitter);
        let bounds = [1, 2, 3, 7, 8, 9, u32::MAX].map(|attempts| unavailable(attempts, 1.0));
        assert_eq!(bounds, [500, 1_000, 2_000, 32_000, 60_000, 60_000, 60_000]);
        assert_eq!([0.0, 0.5].map(|jitter| unavailable(8, jitter)), [50, 30_000]);
    }

    #[test]
    fn permanent_failures_back_off_longest() {
        for kind in [ClientFailureKind::Refused, ClientFailureKind::Forbidden] {
            assert_eq!([0.0, 1.0].map(|jitter| backoff_ms(1, kind, None, jitter)), [30_000, 60_000]);
        }
    }

    #[test]
    fn retry_after_is_respected() {
        assert_eq!(backoff_ms(1, ClientFailureKind::Unavailable, Some(10), 0.5), 10_250);
        assert_eq!(backoff_ms(1, ClientFailureKind::Unavailable, Some(600), 0.0), 600_000);
        assert_eq!(backoff_ms(8, ClientFailureKind::Unavailable, Some(1), 1.0), 60_000);
        assert_eq!(backoff_ms(1, ClientFailureKind::Refused, Some(1), 0.0), 30_000);
    }
}
