//! Tracks the resource usage and failures of each plugin, and decides when to quarantine it.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::host::cut;
use super::{Fault, PluginLimits};
use crate::base::clock::Clock;
use crate::base::message::SourceId;

/// What the instances of a plugin have used since it was loaded.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Usage {
    /// Calls, including failed ones and their retries.
    pub calls: u64,
    /// Live instances created for those calls.
    pub instances: u64,
    /// Messages filtered or transformed.
    pub messages: u64,
    /// Messages that a filter dropped.
    pub dropped: u64,
    /// Counts by fault kind: messages that got a fault, and failed calls whose messages were retried.
    pub faults: [u64; Fault::KINDS.len()],
    /// The CPU time of the calls, including the gateway's work around them.
    pub processor_time: Duration,
    /// The linear memory of the largest instance, in bytes.
    pub memory_bytes: u64,
    /// The latest fault that was caused by the plugin.
    pub last_fault: Option<LastFault>,
}

/// The most recent fault of a plugin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastFault {
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// [`Fault::kind`].
    pub kind: &'static str,
    /// The message of the fault, truncated.
    pub reason: Box<str>,
}

impl Usage {
    pub(super) fn add(&mut self, other: &Self) {
        self.calls += other.calls;
        self.instances += other.instances;
        self.messages += other.messages;
        self.dropped += other.dropped;
        for (sum, faults) in self.faults.iter_mut().zip(other.faults) {
            *sum += faults;
        }
        self.processor_time += other.processor_time;
        self.memory_bytes = self.memory_bytes.max(other.memory_bytes);
        let both = [self.last_fault.take(), other.last_fault.clone()];
        self.last_fault = both.into_iter().flatten().max_by_key(|fault| fault.time_ms);
    }
}

/// Once this many instances of a plugin have hit their limits, all its instances are treated as if they had.
const MOST_REMEMBERED: usize = 1000;

/// One tenant's use of one plugin.
#[derive(Default)]
pub(super) struct TenantUsage {
    calls: AtomicU64,
    instances: AtomicU64,
    messages: AtomicU64,
    dropped: AtomicU64,
    faults: [AtomicU64; Fault::KINDS.len()],
    processor_ns: AtomicU64,
    memory_bytes: AtomicU64,
    /// Whether `exceeded_limits` has entries. It is usually empty, and then the lock is skipped.
    any_used_up: AtomicBool,
    /// The hashes of the instances that have ever hit the time or memory limit of a call.
    used_up_limits: Mutex<HashSet<u64>>,
    failures: Mutex<Run>,
    refusals: Mutex<Refusals>,
    last_fault: Mutex<Option<LastFault>>,
}

/// Counts failures in a time window that starts with the first one.
#[derive(Default)]
struct Run {
    since: Option<Instant>,
    count: u32,
}

impl Run {
    /// Counts a failure. If that reaches the limit, resets the window and returns true.
    fn is_too_long(&mut self, limits: &PluginLimits, now: Instant) -> bool {
        let since = *self.since.get_or_insert(now);
        if now.saturating_duration_since(since) >= Duration::from_secs(limits.quarantine_seconds) {
            *self = Self { since: Some(now), count: 0 };
        }
        self.count += 1;
        let too_many = self.count >= limits.quarantine_faults;
        if too_many {
            *self = Self::default();
        }
        too_many
    }
}

/// Counts consecutive refusals, to tell a plugin that fails on everything from one that only refuses bad messages.
#[derive(Default)]
pub(super) struct Refusals {
    /// Refusals since the last success.
    run: Run,
    refused: Sources,
    /// Never reset.
    answered: Sources,
}

impl Refusals {
    pub(super) fn answered(&mut self, source: &SourceId) {
        (self.run, self.refused) = (Run::default(), Sources::None);
        self.answered.add(source);
    }

    /// Returns true if there have been too many consecutive refusals. Refusals of a single source do not count if the
    /// plugin has succeeded for another source, since one bad device may send, or have held, any number of messages.
    pub(super) fn refused(&mut self, source: &SourceId, limits: &PluginLimits, now: Instant) -> bool {
        self.refused.add(source);
        !self.refused.is_one_beside(&self.answered) && self.run.is_too_long(limits, now)
    }
}

/// Distinguishes no source, one source and several.
#[derive(Default)]
enum Sources {
    #[default]
    None,
    One(SourceId),
    Several,
}

impl Sources {
    fn add(&mut self, source: &SourceId) {
        match self {
            Self::None => *self = Self::One(source.clone()),
            Self::One(one) if one != source => *self = Self::Several,
            Self::One(_) | Self::Several => {}
        }
    }

    /// Whether this is exactly one source, and `others` contains a different one.
    fn is_one_beside(&self, others: &Self) -> bool {
        match (self, others) {
            (Self::One(one), Self::One(other)) => one != other,
            (Self::One(_), Self::Several) => true,
            _ => false,
        }
    }
}

impl TenantUsage {
    pub(super) fn judged(&self, messages: usize, dropped: usize) {
        self.messages.fetch_add(messages as u64, Relaxed);
        self.dropped.fetch_add(dropped as u64, Relaxed);
    }

    pub(super) fn called(&self) {
        self.calls.fetch_add(1, Relaxed);
    }

    pub(super) fn started(&self) {
        self.instances.fetch_add(1, Relaxed);
    }

    pub(super) fn used(&self, processor_time: Duration) {
        self.processor_ns.fetch_add(u64::try_from(processor_time.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }

    pub(super) fn held(&self, memory_bytes: usize) {
        self.memory_bytes.fetch_max(memory_bytes as u64, Relaxed);
    }

    /// Permanently marks an instance as having hit the time or memory limit.
    pub(super) fn remember_used_up(&self, instance: u64) {
        let mut hashes = self.used_up_limits.lock().unwrap_or_else(PoisonError::into_inner);
        if hashes.len() < MOST_REMEMBERED {
            hashes.insert(instance);
        }
        self.any_used_up.store(true, Relaxed);
    }

    pub(super) fn has_used_up_limits(&self, instance: u64) -> bool {
        self.any_used_up.load(Relaxed) && {
            let hashes = self.used_up_limits.lock().unwrap_or_else(PoisonError::into_inner);
            hashes.contains(&instance) || hashes.len() >= MOST_REMEMBERED
        }
    }

    pub(super) fn faulted(&self, fault: &Fault, messages: usize) {
        let kind = Fault::KINDS.iter().position(|kind| *kind == fault.kind());
        self.faults[kind.expect("invariant: all kinds are known")].fetch_add(messages as u64, Relaxed);
        // These faults say nothing about the plugin itself.
        if !matches!(fault, Fault::Stopped | Fault::Quarantined(_) | Fault::Loading) {
            let (time_ms, reason) = (Clock::system().now_ms(), cut(&fault.to_string()).into());
            *self.last_fault() = Some(LastFault { time_ms, kind: fault.kind(), reason });
        }
    }

    fn last_fault(&self) -> MutexGuard<'_, Option<LastFault>> {
        self.last_fault.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a failed call. Returns true if there have been too many.
    pub(super) fn failed(&self, limits: &PluginLimits, now: Instant) -> bool {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).is_too_long(limits, now)
    }

    pub(super) fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            calls: self.calls.load(Relaxed),
            instances: self.instances.load(Relaxed),
            messages: self.messages.load(Relaxed),
            dropped: self.dropped.load(Relaxed),
            faults: std::array::from_fn(|kind| self.faults[kind].load(Relaxed)),
            processor_time: Duration::from_nanos(self.processor_ns.load(Relaxed)),
            memory_bytes: self.memory_bytes.load(Relaxed),
            last_fault: self.last_fault().clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_many_failures_within_a_time_are_too_many() {
        let limits = PluginLimits { quarantine_faults: 3, quarantine_seconds: 10, ..PluginLimits::default() };
        let usage = TenantUsage::default();
        let start = Instant::now();
        let at = |seconds| usage.failed(&limits, start + Duration::from_secs(seconds));
        assert_eq!([at(0), at(9), at(10), at(11), at(12)], [false, false, false, false, true]);
        assert_eq!([at(12), at(13), at(14)], [false, false, true], "the window is reset");
    }

    /// Whether the sequence triggers quarantine. Each word is a source, followed by `+` for a success or `-` for a
    /// refusal.
    fn is_too_much(messages: &str) -> bool {
        let limits = PluginLimits { quarantine_faults: 3, ..PluginLimits::default() };
        let (mut refusals, mut is_too_much) = (Refusals::default(), false);
        for message in messages.split(' ') {
            let (source, word) = message.split_at(1);
            match word {
                "+" => refusals.answered(&source.into()),
                _ => is_too_much |= refusals.refused(&source.into(), &limits, Instant::now()),
            }
        }
        is_too_much
    }

    #[test]
    fn refusals_count_in_a_row_and_those_of_one_source_among_others_not_at_all() {
        for messages in ["a- a- a-", "a- b- c-", "a+ a- a- a-", "a+ b+ a- b- a- b-", "a- a- a+ a- b- a-"] {
            assert!(is_too_much(messages), "{messages}");
        }
        for messages in ["a- a- a+ a- a-", "b+ a- a- a- a- a-", "a+ b+ a- a- a- a-", "b+ a- a- a- b+ c- c- c-"] {
            assert!(!is_too_much(messages), "{messages}");
        }
    }
}
