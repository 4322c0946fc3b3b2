//! A *use* is one plugin version with its settings, in one input, rule, output or subscription. Faults, quarantine and
//! CPU time belong to it, so that a mistake in one item does not harm another.
//!
//! The position within the item is not part of a use's identity, so it keeps its history when other plugins are added
//! or when its canary is promoted. Equal stateless uses can still share an instance and a call (`shared_call`).

pub(crate) mod registry;
pub(crate) mod shared_call;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tidegate_base::message::Tenant;

use crate::faults::exhaustion::ExhaustedResource;
use crate::faults::failure_tracker::FailureTracker;
use crate::faults::usage_and_failures::UsageCounters;
use crate::workers::pace::Pace;
use crate::{MemoryOwner, PluginFault, PluginId, PluginUsage, QuarantineEntry};

/// [`PluginUse::recent_faults`] starts again after this time without a fault.
const RECENT_FAULT_PERIOD: Duration = Duration::from_mins(15);

/// The item that a plugin is configured for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum UseItem {
    /// A subscription or an output, by the id of its route.
    Subscription(u64),
    /// An output that forwards the audit log.
    AuditOutput(u64),
    /// A subscription of NGSI-LD, by the id of its route.
    NgsiSubscription(u64),
    /// An input, by its id.
    Input(u64),
    /// A rule, by its name.
    Rule(Arc<str>),
    /// No item. Such a use is not listed, and its quarantine is not stored.
    Trial,
}

impl From<u64> for UseItem {
    fn from(subscription: u64) -> Self {
        Self::Subscription(subscription)
    }
}

impl UseItem {
    /// The id of the route, for all kinds of subscriptions and outputs.
    #[must_use]
    pub fn route_id(&self) -> Option<u64> {
        match self {
            Self::Subscription(id) | Self::AuditOutput(id) | Self::NgsiSubscription(id) => Some(*id),
            Self::Input(_) | Self::Rule(_) | Self::Trial => None,
        }
    }

    /// The id of the route or input. It is 0 for a rule or a trial.
    #[must_use]
    pub fn id(&self) -> u64 {
        if let Self::Input(id) = self { *id } else { self.route_id().unwrap_or(0) }
    }
}

/// Identifies a use, also across restarts.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct UseKey {
    /// The tenant of the item.
    pub tenant: Tenant,
    /// The item.
    pub item: UseItem,
    /// The plugin and its version.
    pub plugin: PluginId,
    /// Stands for the settings. See [`crate::PluginInstance::fingerprint`].
    pub fingerprint: u32,
}

/// The faults of a use since it last worked without any for 15 minutes.
#[derive(Clone, Copy, Debug)]
pub struct RecentFaults {
    /// The number of messages or calls on which the plugin has failed.
    pub count: u64,
    /// How many of them exceeded the time limit.
    pub timeouts: u64,
    last: Instant,
}

/// The counters and the failures of one use.
pub struct PluginUse {
    key: UseKey,
    pub(crate) counters: UsageCounters,
    failures: Mutex<FailureTracker>,
    quarantine: Mutex<Option<QuarantineEntry>>,
    /// Whether `quarantine` has an entry. This is read for every message.
    is_quarantined: AtomicBool,
    pub(crate) pace: Pace,
    recent_faults: Mutex<Option<RecentFaults>>,
    exhausted: Mutex<Option<(ExhaustedResource, Instant)>>,
    /// The kind of a fault that has been counted before its retry.
    retried_fault: Mutex<Option<&'static str>>,
}

impl PluginUse {
    pub(crate) fn new(key: UseKey) -> Self {
        Self {
            key,
            counters: UsageCounters::default(),
            failures: Mutex::default(),
            quarantine: Mutex::default(),
            is_quarantined: AtomicBool::new(false),
            pace: Pace::default(),
            recent_faults: Mutex::default(),
            exhausted: Mutex::default(),
            retried_fault: Mutex::default(),
        }
    }

    /// The identity.
    #[must_use]
    pub fn key(&self) -> &UseKey {
        &self.key
    }

    /// The tenant of the item.
    #[must_use]
    pub fn tenant(&self) -> &Tenant {
        &self.key.tenant
    }

    /// The item.
    #[must_use]
    pub fn item(&self) -> &UseItem {
        &self.key.item
    }

    /// The plugin and its version.
    #[must_use]
    pub fn plugin(&self) -> &PluginId {
        &self.key.plugin
    }

    /// The name under which the memory budget knows this use.
    #[must_use]
    pub fn memory_owner(&self) -> MemoryOwner {
        MemoryOwner { tenant: self.tenant().clone(), item: self.item().clone(), plugin: self.plugin().name.clone() }
    }

    /// The messages, faults and CPU time. Excludes calls and memory, which equal uses share.
    #[must_use]
    pub fn usage(&self) -> PluginUsage {
        self.counters.snapshot()
    }

    /// `None` if the plugin has not failed in the 15 minutes before `now`, or has been released since.
    #[must_use]
    pub fn recent_faults(&self, now: Instant) -> Option<RecentFaults> {
        self.recent_faults.lock().filter(|faults| now.saturating_duration_since(faults.last) < RECENT_FAULT_PERIOD)
    }

    /// What the plugin has used up in the 15 minutes before `now`, even if no message has failed because of that.
    #[must_use]
    pub fn exhausted_resource(&self, now: Instant) -> Option<ExhaustedResource> {
        let (resource, time) = (*self.exhausted.lock())?;
        (now.saturating_duration_since(time) < RECENT_FAULT_PERIOD).then_some(resource)
    }

    pub(crate) fn record_exhaustion(&self, resource: ExhaustedResource) {
        *self.exhausted.lock() = Some((resource, Instant::now()));
    }

    /// Counts the fault of a call whose messages are retried. If a retry fails in the same way, that is not counted again.
    pub(crate) fn record_retried_fault(&self, fault: &PluginFault) {
        self.counters.record_fault(fault, 1);
        *self.retried_fault.lock() = Some(fault.kind());
    }

    pub(crate) fn record_fault(&self, fault: &PluginFault) {
        // A placeholder has the same use as the plugin that it stands in for.
        if *fault == PluginFault::Loading {
            return;
        }
        let is_counted = self.retried_fault.lock().take_if(|kind| *kind == fault.kind()).is_some();
        if !is_counted {
            self.counters.record_fault(fault, 1);
        }
        if let Some(resource) = ExhaustedResource::of(fault) {
            self.record_exhaustion(resource);
        }
        if fault.is_from_call() {
            let last = Instant::now();
            let earlier = self.recent_faults(last);
            let mut faults = earlier.unwrap_or(RecentFaults { count: 0, timeouts: 0, last });
            faults.count += 1;
            faults.timeouts += u64::from(*fault == PluginFault::Deadline);
            *self.recent_faults.lock() = Some(RecentFaults { last, ..faults });
        }
    }

    /// Gives every source another chance.
    pub(crate) fn forget_failures(&self) {
        self.failures().forget_failures();
        *self.recent_faults.lock() = None;
        *self.exhausted.lock() = None;
    }

    pub(crate) fn failures(&self) -> MutexGuard<'_, FailureTracker> {
        self.failures.lock()
    }

    /// Whether the use takes so long for its messages, or has so recently hit the time or memory limit, that nobody else
    /// should wait for it. Its calls then run on other threads than those of the quick uses.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.pace.is_slow()
    }

    /// Whether the use is in quarantine, or has had a fault recently.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.is_quarantined() || self.recent_faults(Instant::now()).is_some()
    }

    /// Why and since when the use is in quarantine, if it is.
    #[must_use]
    pub fn quarantine(&self) -> Option<QuarantineEntry> {
        if self.is_quarantined() { self.quarantine.lock().clone() } else { None }
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.is_quarantined.load(Relaxed)
    }

    /// Starts or ends the quarantine, unless it is already so. `on_change` runs under the lock, so that changes are
    /// reported in order. Returns whether it ran.
    fn set_quarantine(&self, entry: Option<QuarantineEntry>, on_change: impl FnOnce()) -> bool {
        let mut current = self.quarantine.lock();
        let is_change = current.is_some() != entry.is_some();
        if is_change {
            self.is_quarantined.store(entry.is_some(), Relaxed);
            *current = entry;
            on_change();
        }
        is_change
    }
}
