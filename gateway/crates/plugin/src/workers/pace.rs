//! Decides whether a use is *slow*: whether others would notice if they had to wait for its calls.
//!
//! A use has an allowance of CPU time for each message, and a larger one after a break, which covers cold caches and a
//! new instance. What it needs beyond that is its debt. So a use is not slow because it gets many messages, and several
//! slow uses cannot hide each other, as they could if each were measured against its share of the CPU.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// About ten times the cost of an ordinary script.
const ALLOWANCE_PER_MESSAGE: Duration = Duration::from_micros(250);
/// A call also gets the time since the previous one, up to this limit.
const MAX_ALLOWANCE_AFTER_BREAK: Duration = Duration::from_millis(5);
/// On a busy machine, a call can last this multiple of its CPU time. That waiting must not count as a break.
const BUSY_MACHINE_SLOWDOWN: u32 = 4;
/// A use with more debt is slow.
const SLOW_DEBT: Duration = Duration::from_millis(15);
const MAX_DEBT: Duration = Duration::from_millis(100);
/// A use stays slow for at least this long, so that one that hangs now and then does not delay the others each time.
const MIN_SLOW_TIME: Duration = Duration::from_mins(1);

/// The meter of one use.
#[derive(Default, Debug)]
pub(crate) struct Pace {
    /// Read for every message, so it needs no lock.
    is_slow: AtomicBool,
    state: Mutex<PaceState>,
}

#[derive(Default, Debug)]
struct PaceState {
    debt: Duration,
    last_call_end: Option<Instant>,
    slow_until: Option<Instant>,
}

impl Pace {
    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Relaxed)
    }

    /// Whether a call has needed no more than the allowance for its messages.
    pub(crate) fn is_quick(cpu_time: Duration, messages: usize) -> bool {
        cpu_time <= allowance_for(messages)
    }

    /// Records a call that has ended at `now`. Only a call can end the slowness, because a break proves nothing.
    pub(crate) fn record(&self, cpu_time: Duration, messages: usize, now: Instant) {
        let mut state = self.state.lock();
        let call_time = cpu_time * BUSY_MACHINE_SLOWDOWN;
        let idle =
            state.last_call_end.replace(now).map(|end| now.saturating_duration_since(end).saturating_sub(call_time));
        let allowance = allowance_for(messages) + idle.unwrap_or(Duration::MAX).min(MAX_ALLOWANCE_AFTER_BREAK);
        state.debt = (state.debt + cpu_time).saturating_sub(allowance).min(MAX_DEBT);
        if state.debt > SLOW_DEBT && cpu_time > allowance {
            state.slow_until = Some(now + MIN_SLOW_TIME);
        } else if state.debt.is_zero() {
            state.slow_until.take_if(|until| *until <= now);
        }
        self.is_slow.store(state.slow_until.is_some(), Relaxed);
    }

    /// Makes the use slow without a call of its own.
    pub(crate) fn mark_slow(&self, now: Instant) {
        self.state.lock().slow_until = Some(now + MIN_SLOW_TIME);
        self.is_slow.store(true, Relaxed);
    }
}

fn allowance_for(messages: usize) -> Duration {
    ALLOWANCE_PER_MESSAGE.saturating_mul(u32::try_from(messages).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Calls(Pace, Instant);

    impl Calls {
        fn new() -> Self {
            Self(Pace::default(), Instant::now())
        }

        /// Makes calls of one message with this break before each. Returns the number after which the use was slow.
        fn slow_after(&mut self, cpu_us: u64, break_us: u64) -> Option<usize> {
            (1..=10_000).find(|_| self.call(cpu_us, break_us))
        }

        fn call(&mut self, cpu_us: u64, break_us: u64) -> bool {
            self.1 += Duration::from_micros(cpu_us + break_us);
            self.0.record(Duration::from_micros(cpu_us), 1, self.1);
            self.0.is_slow()
        }
    }

    #[test]
    fn only_costly_messages_make_a_use_slow() {
        assert_eq!(Calls::new().slow_after(200, 0), None, "a busy use");
        assert_eq!(Calls::new().slow_after(4_000, 1_000_000), None, "cold calls on a small box");
        assert_eq!(Calls::new().slow_after(50_000, 0), Some(1));
        assert_eq!(Calls::new().slow_after(13_000, 0), Some(2));
        assert_eq!(Calls::new().slow_after(13_000, 1_000_000), Some(2));
        assert_eq!(Calls::new().slow_after(1_000, 0), Some(22));
        assert_eq!(Calls::new().slow_after(4_000, 9_000), Some(6), "calls that wait for the CPU");
    }

    #[test]
    fn use_recovers_after_a_minute_of_quick_calls() {
        let mut calls = Calls::new();
        assert!(calls.call(50_000, 0));
        assert!((0..59).all(|_| calls.call(20, 1_000_000)));
        assert!(!calls.call(20, 1_000_000));

        assert!(calls.call(50_000, 0));
        assert!(calls.call(50_000, 3_600_000_000), "a break is no recovery");
    }
}
