//! Limits the rate of an output's requests and publications.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Timers fire up to a millisecond late. Without this allowance, each delay would lower the rate.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// Spaces events evenly. It allows no burst after an idle period, because some endpoints discard a burst.
pub struct Pacer {
    interval: Duration,
    next: Mutex<Instant>,
}

impl Pacer {
    pub(super) fn new(per_second: u32) -> Self {
        Self { interval: Duration::from_secs(1) / per_second, next: Mutex::new(Instant::now()) }
    }

    /// Waits until the next event is allowed.
    pub(super) async fn wait(&self) {
        let now = Instant::now();
        let due = {
            let mut next = self.next.lock();
            let due = if *next + TIMER_SLACK < now { now } else { *next };
            *next = due + self.interval;
            due
        };
        if due > now {
            sleep_until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn events_are_evenly_spaced_even_after_an_idle_period() {
        let pacer = Pacer::new(5);
        for _ in 0..2 {
            let started = Instant::now();
            for number in 0..11 {
                pacer.wait().await;
                assert_eq!(started.elapsed(), Duration::from_millis(200 * number));
            }
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
    }
}
