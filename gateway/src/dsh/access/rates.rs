//! The per-client publish rate limit, shared between MQTT and HTTP.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::tokens::MqttClaims;

/// Full buckets are not pruned until the map has at least this many entries.
const FEW: usize = 1_024;

/// A token bucket for each client. An idle client may send a burst of one second's worth of messages.
pub struct Rates {
    /// Time to refill one token.
    interval: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When each client's token bucket is full again.
    full: HashMap<Box<str>, Instant>,
    /// Reusable buffer for the lookup key.
    key: String,
    /// The map size at which full buckets are next pruned.
    many: usize,
}

impl Rates {
    /// Creates a limiter that allows each client `messages_per_second`.
    #[must_use]
    pub fn new(messages_per_second: u32) -> Self {
        let state = State { many: FEW, ..State::default() };
        Self { interval: Duration::from_secs(1) / messages_per_second.max(1), state: Mutex::new(state) }
    }

    /// Takes one token from the client's bucket.
    ///
    /// # Errors
    /// If the bucket is empty, takes nothing and returns the time until the next token is available.
    pub fn take(&self, client: &MqttClaims) -> Result<(), Duration> {
        self.take_at(&client.tenant, &client.client_id, Instant::now())
    }

    fn take_at(&self, tenant: &str, client_id: &str, now: Instant) -> Result<(), Duration> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let State { full, key, many } = &mut *state;
        if full.len() >= *many {
            full.retain(|_, full| *full > now);
            *many = FEW.max(2 * full.len());
        }
        key.clear();
        key.extend([tenant, "\0", client_id]);
        let full = match full.get_mut(key.as_str()) {
            Some(full) => full,
            None => full.entry(key.as_str().into()).or_insert(now),
        };
        let next = (*full).max(now) + self.interval;
        let excess = next.duration_since(now).saturating_sub(Duration::from_secs(1));
        // Tolerate rounding: the intervals may add up to slightly more than a second.
        if excess > self.interval / 2 {
            return Err(excess);
        }
        *full = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_its_messages_each_second() {
        for rate in [1, 3, 10, 7_000] {
            let (rates, start) = (Rates::new(rate), Instant::now());
            let taken = |at| (0..2 * rate).filter(|_| rates.take_at("t", "c", start + at).is_ok()).count();
            assert_eq!(taken(Duration::ZERO), rate as usize, "initial burst");
            assert_eq!(taken(Duration::from_secs(1)), rate as usize, "{rate}");
            assert_eq!(taken(Duration::from_secs(60)), rate as usize, "the burst is capped at one second");
        }
    }

    #[test]
    fn whoever_waits_as_long_as_told_is_let_in() {
        let (rates, mut now) = (Rates::new(10), Instant::now());
        let start = now;
        for _ in 0..100 {
            while let Err(wait) = rates.take_at("t", "c", now) {
                assert!(wait <= Duration::from_millis(100));
                now += wait;
            }
        }
        let taken = now - start;
        assert!(taken >= Duration::from_millis(8_900) && taken <= Duration::from_secs(9), "{taken:?}");
    }

    #[test]
    fn clients_do_not_share_and_are_forgotten() {
        let (rates, start) = (Rates::new(1), Instant::now());
        assert!(rates.take_at("t", "a", start).is_ok() && rates.take_at("t", "a", start).is_err());
        assert!(rates.take_at("t", "b", start).is_ok() && rates.take_at("u", "a", start).is_ok());
        for client in 0..10 * FEW {
            let at = start + Duration::from_millis(10 * client as u64);
            assert!(rates.take_at("t", &client.to_string(), at).is_ok());
        }
        let state = rates.state.lock().unwrap_or_else(PoisonError::into_inner);
        assert!(state.full.len() <= FEW, "{}", state.full.len());
    }
}
