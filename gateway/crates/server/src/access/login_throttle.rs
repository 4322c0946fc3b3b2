//! Backoff for failed logins.
//!
//! Attempts with the same key run one at a time, in order of arrival, and each waits for the delay caused by earlier
//! failures. So an attacker gains nothing from parallel connections. No attempt is rejected: a client with the right
//! password is delayed but never locked out. A queue holds at most one attempt per open connection.

use std::hash::Hash;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep_until};

use super::ClientConnection;

/// The number of failures that cause no delay, to allow for typos.
const TOLERATED_FAILURES: u32 = 10;
/// Each further failure adds this much to the delay, up to [`MAX_DELAY`].
const DELAY_STEP: Duration = Duration::from_millis(50);
/// Kept short, because legitimate clients behind the same address share the queue.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The failure count resets after this long without a new failure. A success does not reset it, or a client could
/// alternate its guesses with a valid login.
const RESET_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of tracked keys, at about 250 bytes each. The least recently used key is evicted.
const MAX_KEYS: NonZeroUsize = NonZeroUsize::new(8_192).expect("not zero");

/// Failure counts and queues by key.
pub(crate) struct LoginThrottle<K: Hash + Eq>(Mutex<LruCache<K, Arc<ThrottleEntry>>>);

#[derive(Default)]
struct ThrottleEntry {
    /// tokio's mutex is fair, so attempts run in order of arrival.
    queue: Arc<tokio::sync::Mutex<()>>,
    counts: Mutex<FailureCounts>,
}

#[derive(Default)]
struct FailureCounts {
    failures: u32,
    last_failure: Option<Instant>,
    /// Attempts that have no outcome yet.
    pending: u32,
}

/// One login attempt. Dropping it counts as a failure unless [`LoginAttempt::record_success`] was called, so a client
/// cannot avoid the count by disconnecting as soon as it can tell the outcome.
pub(crate) struct LoginAttempt {
    entry: Arc<ThrottleEntry>,
    is_failure: bool,
    /// Released after the failure is counted, so that the next attempt sees it.
    queue_guard: Option<OwnedMutexGuard<()>>,
}

impl<K: Hash + Eq> LoginThrottle<K> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::sparse(MAX_KEYS)))
    }

    /// Registers an attempt.
    pub(crate) fn begin(&self, key: K) -> LoginAttempt {
        let entry = lock(&self.0).get_or_insert(key, Arc::default).clone();
        lock(&entry.counts).pending += 1;
        LoginAttempt { entry, is_failure: true, queue_guard: None }
    }

    /// Whether `key` has exceeded the tolerated failures, counting attempts that may still fail.
    pub(super) fn is_throttled(&self, key: &K) -> bool {
        lock(&self.0).get(key).is_some_and(|entry| {
            let counts = lock(&entry.counts);
            counts.recent_failures().saturating_add(counts.pending) > TOLERATED_FAILURES
        })
    }
}

impl LoginAttempt {
    /// Waits for earlier attempts and for the backoff. Returns false if the client disconnects meanwhile.
    pub(crate) async fn wait(&mut self, peer: &ClientConnection) -> bool {
        let wait = async {
            self.queue_guard = Some(self.entry.queue.clone().lock_owned().await);
            // Read once, so that failures counted meanwhile cannot hold this attempt back forever.
            let deadline = lock(&self.entry.counts).backoff_end();
            if let Some(deadline) = deadline {
                sleep_until(deadline).await;
            }
        };
        tokio::select! {
            biased;
            () = wait => true,
            () = peer.closed() => false,
        }
    }

    /// Ends the attempt without counting a failure.
    pub(super) fn record_success(mut self) {
        self.is_failure = false;
    }

    /// The key's failure count, if it is high enough to delay this attempt.
    pub(crate) fn excess_failures(&self) -> Option<u32> {
        Some(lock(&self.entry.counts).recent_failures()).filter(|failures| *failures > TOLERATED_FAILURES)
    }
}

impl Drop for LoginAttempt {
    fn drop(&mut self) {
        let mut counts = lock(&self.entry.counts);
        counts.pending -= 1;
        if self.is_failure {
            counts.failures = counts.recent_failures().saturating_add(1);
            counts.last_failure = Some(Instant::now());
        }
    }
}

impl FailureCounts {
    fn recent_failures(&self) -> u32 {
        if self.last_failure.is_some_and(|last| last.elapsed() < RESET_AFTER) { self.failures } else { 0 }
    }

    fn backoff_end(&self) -> Option<Instant> {
        let steps = self.recent_failures().checked_sub(TOLERATED_FAILURES).filter(|steps| *steps > 0)?;
        Some(self.last_failure? + DELAY_STEP.saturating_mul(steps).min(MAX_DELAY))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::net::Ipv4Addr;

    use super::*;

    fn peer() -> ClientConnection {
        ClientConnection::new(Ipv4Addr::LOCALHOST.into())
    }

    #[test]
    fn delay_grows_to_the_maximum_and_resets() {
        let now = Instant::now();
        let delay = |failures, last: Instant| {
            FailureCounts { failures, last_failure: Some(last), pending: 0 }.backoff_end().map(|end| end - last)
        };
        assert_eq!(delay(TOLERATED_FAILURES, now), None);
        assert_eq!(delay(TOLERATED_FAILURES + 2, now), Some(2 * DELAY_STEP));
        assert_eq!(delay(u32::MAX, now), Some(MAX_DELAY));
        assert_eq!(delay(u32::MAX, now.checked_sub(RESET_AFTER).unwrap()), None);
    }

    #[test]
    fn only_pending_and_abandoned_attempts_count() {
        let throttle = LoginThrottle::new();
        let begin_many = || (0..=TOLERATED_FAILURES).map(|_| throttle.begin(1)).collect::<Vec<_>>();
        let pending = begin_many();
        assert!(throttle.is_throttled(&1) && !throttle.is_throttled(&2));
        pending.into_iter().for_each(LoginAttempt::record_success);
        assert!(!throttle.is_throttled(&1));
        drop(begin_many());
        throttle.begin(1).record_success();
        assert!(throttle.is_throttled(&1));
    }

    #[tokio::test(start_paused = true)]
    async fn parallel_failures_wait_for_each_other() {
        let throttle = LoginThrottle::new();
        let started = Instant::now();
        let fail = async |mut attempt: LoginAttempt| {
            assert!(attempt.wait(&peer()).await);
            started.elapsed().as_millis()
        };
        let times = futures_util::future::join_all((0..20).map(|_| fail(throttle.begin(1)))).await;
        assert_eq!(times[..11], [0; 11]);
        assert_eq!(times[11..], [50, 150, 300, 500, 750, 1_050, 1_400, 1_800, 2_250]);
    }

    #[test]
    fn key_count_is_bounded() {
        let throttle = LoginThrottle::new();
        (0..2 * MAX_KEYS.get()).for_each(|key| drop(throttle.begin(key)));
        assert_eq!(lock(&throttle.0).len(), MAX_KEYS.get());
    }

    #[tokio::test]
    async fn closed_connection_leaves_the_queue() {
        let throttle = LoginThrottle::new();
        let mut first = throttle.begin(1);
        assert!(first.wait(&peer()).await);
        let closed_peer = peer();
        drop(closed_peer.close_on_drop());
        assert!(!throttle.begin(1).wait(&closed_peer).await);
    }
}
