//! Counts the messages, faults and CPU time of plugins.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidegate_base::clock::Clock;

use crate::PluginFault;
use crate::host::functions::truncate;

/// The resources that a plugin's instances have used since the plugin was loaded.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct PluginUsage {
    /// Calls, including failed ones and their retries.
    pub calls: u64,
    /// Live instances created for those calls.
    pub instances: u64,
    /// Messages filtered or transformed.
    pub messages: u64,
    /// Messages that a filter dropped.
    pub dropped: u64,
    /// Messages that a processor counted as late.
    pub late: u64,
    /// Whether the plugin is known to keep state in its instance, where a restart or a crash loses it.
    pub has_instance_state: bool,
    /// Counts by fault kind: messages that got a fault, and failed calls whose messages were retried.
    pub faults: [u64; PluginFault::KINDS.len()],
    /// The CPU time of the calls, including the gateway's work around them.
    pub cpu_time: Duration,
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
    /// [`PluginFault::kind`].
    pub kind: &'static str,
    /// The message of the fault, truncated.
    pub reason: Box<str>,
}

impl PluginUsage {
    /// The faults of calls, without the messages for which the plugin was not called.
    #[must_use]
    pub fn own_faults(&self) -> u64 {
        let by_kind = PluginFault::KINDS.into_iter().zip(self.faults);
        let is_from_call = |kind: &str| !matches!(kind, "stopped" | "quarantined" | "unavailable" | "loading");
        by_kind.filter(|(kind, _)| is_from_call(kind)).map(|(_, count)| count).sum()
    }

    /// The average CPU time for one message.
    #[must_use]
    pub fn cpu_time_per_message(&self) -> Duration {
        self.cpu_time.div_f64(self.messages.max(1) as f64)
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.calls += other.calls;
        self.instances += other.instances;
        self.messages += other.messages;
        self.dropped += other.dropped;
        self.late += other.late;
        self.has_instance_state |= other.has_instance_state;
        for (sum, faults) in self.faults.iter_mut().zip(other.faults) {
            *sum += faults;
        }
        self.cpu_time += other.cpu_time;
        self.memory_bytes = self.memory_bytes.max(other.memory_bytes);
        let last_faults = [self.last_fault.take(), other.last_fault.clone()];
        self.last_fault = last_faults.into_iter().flatten().max_by_key(|fault| fault.time_ms);
    }
}

/// The counters of one use, or of all uses of a plugin in one tenant.
#[derive(Default)]
pub(crate) struct UsageCounters {
    calls: AtomicU64,
    instances: AtomicU64,
    messages: AtomicU64,
    dropped: AtomicU64,
    late: AtomicU64,
    has_instance_state: AtomicBool,
    faults: [AtomicU64; PluginFault::KINDS.len()],
    cpu_ns: AtomicU64,
    memory_bytes: AtomicU64,
    last_fault: Mutex<Option<LastFault>>,
}

impl UsageCounters {
    pub(crate) fn record_messages(&self, messages: usize, dropped: usize) {
        self.messages.fetch_add(messages as u64, Relaxed);
        self.dropped.fetch_add(dropped as u64, Relaxed);
    }

    pub(crate) fn record_late(&self) {
        self.late.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_instance_state(&self) {
        self.has_instance_state.store(true, Relaxed);
    }

    pub(crate) fn has_instance_state(&self) -> bool {
        self.has_instance_state.load(Relaxed)
    }

    pub(crate) fn record_call(&self) {
        self.calls.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_instantiation(&self) {
        self.instances.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_cpu_time(&self, cpu_time: Duration) {
        self.cpu_ns.fetch_add(u64::try_from(cpu_time.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }

    pub(crate) fn record_memory(&self, memory_bytes: usize) {
        self.memory_bytes.fetch_max(memory_bytes as u64, Relaxed);
    }

    /// The linear memory of the largest instance, or 0 before the first call.
    pub(crate) fn memory_bytes(&self) -> usize {
        usize::try_from(self.memory_bytes.load(Relaxed)).unwrap_or(usize::MAX)
    }

    pub(crate) fn record_fault(&self, fault: &PluginFault, messages: usize) {
        let kind = PluginFault::KINDS.iter().position(|kind| *kind == fault.kind());
        self.faults[kind.expect("invariant: all kinds are known")].fetch_add(messages as u64, Relaxed);
        // These faults say nothing about the plugin itself.
        if !matches!(fault, PluginFault::Stopped | PluginFault::Quarantined(_) | PluginFault::Loading) {
            let (time_ms, reason) = (Clock::system().now_ms(), truncate(&fault.to_string()).into());
            *self.last_fault() = Some(LastFault { time_ms, kind: fault.kind(), reason });
        }
    }

    fn last_fault(&self) -> MutexGuard<'_, Option<LastFault>> {
        self.last_fault.lock()
    }

    pub(crate) fn snapshot(&self) -> PluginUsage {
        PluginUsage {
            calls: self.calls.load(Relaxed),
            instances: self.instances.load(Relaxed),
            messages: self.messages.load(Relaxed),
            dropped: self.dropped.load(Relaxed),
            late: self.late.load(Relaxed),
            has_instance_state: self.has_instance_state(),
            faults: std::array::from_fn(|kind| self.faults[kind].load(Relaxed)),
            cpu_time: Duration::from_nanos(self.cpu_ns.load(Relaxed)),
            memory_bytes: self.memory_bytes.load(Relaxed),
            last_fault: self.last_fault().clone(),
        }
    }
}
