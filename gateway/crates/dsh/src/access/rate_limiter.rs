//! The per-client publish rate limit, shared between MQTT and HTTP.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::tokens::MqttClaims;

/// Full buckets are not pruned until the map has at least this many entries.
const MIN_PRUNE_THRESHOLD: usize = 1_024;

/// A token bucket for each client. An idle client may send a burst of one second's worth of messages.
pub(crate) struct PublishRateLimiter {
    /// Time to refill one token.
    interval: Duration,
    state: Mutex<Buckets>,
}

#[derive(Default)]
struct Buckets {
    /// When each client's token bucket is full again.
    full_at: HashMap<Box<str>, Instant>,
    /// Reusable buffer for the lookup key.
    key: String,
    /// The map size at which full buckets are next pruned.
    prune_threshold: usize,
}

impl PublishRateLimiter {
    /// Creates a limiter that allows each client `messages_per_second`.
    #[must_use]
    pub(crate) fn new(messages_per_second: u32) -> Self {
        let state = Buckets { prune_threshold: MIN_PRUNE_THRESHOLD, ..Buckets::default() };
        Self { interval: Duration::from_secs(1) / messages_per_second.max(1), state: Mutex::new(state) }
    }

    /// Takes one token from the client's bucket.
    ///
    /// # Errors
    /// If the bucket is empty, takes nothing and returns the time until the next token is available.
    pub(crate) fn try_acquire(&self, client: &MqttClaims) -> Result<(), Duration> {
        self.try_acquire_at(&client.tenant, &client.client_id, Instant::now())
    }

    fn try_acquire_at(&self, tenant: &str, client_id: &str, now: Instant) -> Result<(), Duration> {
        let mut state = self.state.lock();
        let Buckets { full_at, key, prune_threshold } = &mut *state;
        if full_at.len() >= *prune_threshold {
            full_at.retain(|_, full_at| *full_at > now);
            *prune_threshold = MIN_PRUNE_THRESHOLD.max(2 * full_at.len());
        }
        key.clear();
        key.extend([tenant, "\0", client_id]);
        let full_at = match full_at.get_mut(key.as_str()) {
            Some(full_at) => full_at,
            None => full_at.entry(key.as_str().into()).or_insert(now),
        };
        let next_full_at = (*full_at).max(now) + self.interval;
        let excess = next_full_at.duration_since(now).saturating_sub(Duration::from_secs(1));
        // Tolerate rounding: the intervals may add up to slightly more than a second.
        if excess > self.interval / 2 {
            return Err(excess);
        }
        *full_at = next_full_at;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_refills_every_second() {
        for rate in [1, 3, 10, 7_000] {
            let (limiter, start) = (PublishRateLimiter::new(rate), Instant::now());
            let accepted =
                |elapsed| (0..2 * rate).filter(|_| limiter.try_acquire_at("t", "c", start + elapsed).is_ok()).count();
            assert_eq!(accepted(Duration::ZERO), rate as usize, "initial burst");
            assert_eq!(accepted(Duration::from_secs(1)), rate as usize, "{rate}");
            assert_eq!(accepted(Duration::from_secs(60)), rate as usize, "the burst is capped at one second");
        }
    }

    #[test]
    fn acquire_succeeds_after_the_returned_delay() {
        let (limiter, mut now) = (PublishRateLimiter::new(10), Instant::now());
        let start = now;
        for _ in 0..100 {
            while let Err(wait) = limiter.try_acquire_at("t", "c", now) {
                assert!(wait <= Duration::from_millis(100));
                now += wait;
            }
        }
        let elapsed = now - start;
        assert!(elapsed >= Duration::from_millis(8_900) && elapsed <= Duration::from_secs(9), "{elapsed:?}");
    }

    #[test]
    fn buckets_are_per_client_and_pruned() {
        let (limiter, start) = (PublishRateLimiter::new(1), Instant::now());
        assert!(limiter.try_acquire_at("t", "a", start).is_ok() && limiter.try_acquire_at("t", "a", start).is_err());
        assert!(limiter.try_acquire_at("t", "b", start).is_ok() && limiter.try_acquire_at("u", "a", start).is_ok());
        for client in 0..10 * MIN_PRUNE_THRESHOLD {
            let now = start + Duration::from_millis(10 * client as u64);
            assert!(limiter.try_acquire_at("t", &client.to_string(), now).is_ok());
        }
        let state = limiter.state.lock();
        assert!(state.full_at.len() <= MIN_PRUNE_THRESHOLD, "{}", state.full_at.len());
    }
}
