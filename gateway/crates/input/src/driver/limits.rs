//! The rate limits of drivers, for each input and for all together. A driver above a limit is slowed down.
//!
//! Usage is charged afterwards, and the driver waits until it is paid off. Each driver has one charge outstanding, so
//! at a shared limit they are served in rotation. There is no limit per tenant, since only operators create drivers.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// An idle driver may use the allowance of this period at once.
const BURST: Duration = Duration::from_secs(1);

struct RateLimit {
    unit: &'static str,
    per_input: u32,
    in_sum: u32,
}

/// Per second, in the order of the fields of [`DriverUsage`].
const LIMITS: [RateLimit; 4] = [
    RateLimit { unit: "calls", per_input: 2_000, in_sum: 20_000 },
    RateLimit { unit: "messages", per_input: 1_000, in_sum: 10_000 },
    RateLimit { unit: "bytes", per_input: 2 << 20, in_sum: 8 << 20 },
    RateLimit { unit: "connections", per_input: 1, in_sum: 200 },
];

#[derive(Clone, Copy, Default)]
pub(crate) struct DriverUsage {
    pub(crate) calls: usize,
    pub(crate) messages: usize,
    /// Received, sent, and in messages.
    pub(crate) bytes: usize,
    pub(crate) connections: usize,
}

pub(crate) struct Throttle {
    pub(crate) until: Instant,
    pub(crate) reason: String,
}

/// For each of [`LIMITS`], when its token bucket is full again.
#[derive(Default)]
pub(crate) struct DriverRates([Option<Instant>; LIMITS.len()]);

impl DriverRates {
    /// Charges one input and the sum. Returns the longest delay, if there is any.
    pub(crate) fn charge(&mut self, sum: &Mutex<Self>, usage: DriverUsage, now: Instant) -> Option<Throttle> {
        let amounts = [usage.calls, usage.messages, usage.bytes, usage.connections];
        let mut sum = sum.lock();
        let mut longest: Option<Throttle> = None;
        for (index, limit) in LIMITS.iter().enumerate().filter(|(index, _)| amounts[*index] > 0) {
            for (bucket, rate, scope) in [
                (&mut self.0[index], limit.per_input, "one driver"),
                (&mut sum.0[index], limit.in_sum, "all drivers together"),
            ] {
                let cost = Duration::from_secs(amounts[index] as u64) / rate;
                let full_at = bucket.map_or(now, |full_at| full_at.max(now)) + cost;
                *bucket = Some(full_at);
                if full_at > longest.as_ref().map_or(now, |longest| longest.until) + BURST {
                    let reason = format!("the limit of {rate} {} a second for {scope}", limit.unit);
                    longest = Some(Throttle { until: full_at - BURST, reason });
                }
            }
        }
        longest
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn usage(index: usize, amount: u32) -> DriverUsage {
        let [calls, messages, bytes, connections] =
            [0, 1, 2, 3].map(|at| if at == index { amount as usize } else { 0 });
        DriverUsage { calls, messages, bytes, connections }
    }

    #[test]
    fn each_limit_delays_only_the_driver_that_exceeds_it() {
        let now = Instant::now();
        for (index, limit) in LIMITS.iter().enumerate() {
            let sum = Mutex::default();
            let mut own = DriverRates::default();
            let allowance = usage(index, limit.per_input);
            assert!(own.charge(&sum, allowance, now).is_none());
            let throttle = own.charge(&sum, allowance, now).unwrap();
            assert_eq!(throttle.until, now + Duration::from_secs(1));
            assert!(throttle.reason.ends_with(&format!("{} a second for one driver", limit.unit)));
            assert!(DriverRates::default().charge(&sum, allowance, now).is_none());
            assert!(own.charge(&sum, allowance, now + Duration::from_secs(2)).is_none());
        }
    }

    #[test]
    fn each_limit_covers_the_sum() {
        let now = Instant::now();
        for (index, limit) in LIMITS.iter().enumerate() {
            let sum = Mutex::default();
            let charge_another = || DriverRates::default().charge(&sum, usage(index, limit.per_input), now);
            assert!((0..limit.in_sum / limit.per_input).all(|_| charge_another().is_none()));
            assert!(charge_another().unwrap().reason.ends_with("all drivers together"));
        }
    }
}
