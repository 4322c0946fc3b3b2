//! A plugin with its settings, in one tenant.

use std::fmt;
use std::hash::{BuildHasher as _, Hash, Hasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use super::answer::{Fault, Verdict};
use super::live_instances::Place;
use super::usage::TenantUsage;
use super::{Plugin, Usage};
use crate::base::message::{SourceId, Tenant};

/// A plugin with its settings, in one tenant. Subscriptions with the same plugin, settings and tenant share one live
/// instance. A stateful plugin instead gets one per subscription, and holds a permit from the limit on stateful
/// instances.
#[derive(Clone)]
pub struct Instance(
    pub(super) Arc<Key>,
    #[expect(dead_code, reason = "held so that the permit is released on drop")] Option<Arc<Place>>,
);

pub(super) struct Key {
    pub(super) hash: u64,
    pub(super) tenant: Tenant,
    pub(super) plugin: Plugin,
    /// JSON text; empty if a script is only to be compiled.
    pub(super) settings: Box<str>,
    /// The subscription that owns the instance, if it keeps state.
    pub(super) owner: Option<u64>,
    /// The tenant's total usage of the plugin.
    pub(super) usage: Arc<TenantUsage>,
    /// The usage by the subscription that this handle was configured for. Equal instances of other subscriptions have
    /// their own.
    pub(super) own: TenantUsage,
    /// Whether the verdict depends only on the API, action and type of a message.
    pub(super) kind_decides: bool,
    /// Whether configuring it may take longer than the time limit of a call.
    pub(super) slow: bool,
}

impl Instance {
    pub(super) fn new(key: Key, place: Option<Place>) -> Self {
        Self(Arc::new(key), place.map(Arc::new))
    }

    /// A handle for use as a lookup key, which does not hold the permit.
    pub(super) fn without_place(&self) -> Self {
        Self(Arc::clone(&self.0), None)
    }

    /// The plugin.
    #[must_use]
    pub fn plugin(&self) -> &Plugin {
        &self.0.plugin
    }

    /// The tenant that uses the instance.
    #[must_use]
    pub fn tenant(&self) -> &Tenant {
        &self.0.tenant
    }

    /// Whether a call of this instance has ever hit the time or memory limit.
    pub(crate) fn has_used_up_limits(&self) -> bool {
        self.0.usage.has_used_up_limits(self.0.hash)
    }

    /// The settings text.
    #[must_use]
    pub fn settings(&self) -> &str {
        &self.0.settings
    }

    /// Records a result for this handle's subscription, with its share of the call's CPU time.
    pub fn count<T: Clone + Into<Verdict>>(&self, answer: &Result<T, Fault>, processor_time: Duration) {
        let dropped = answer.clone().is_ok_and(|answer| answer.into() == Verdict::Drop);
        self.0.own.judged(1, usize::from(dropped));
        if let Err(fault) = answer {
            self.0.own.faulted(fault, 1);
        }
        self.0.own.used(processor_time);
    }

    /// Adds a result to the plugin's usage once more, because one call served several subscriptions.
    pub fn count_again<T: Clone + Into<Verdict>>(&self, answer: &Result<T, Fault>) {
        let dropped = answer.clone().is_ok_and(|answer| answer.into() == Verdict::Drop);
        self.0.usage.judged(1, usize::from(dropped));
        if let Err(fault) = answer {
            self.0.usage.faulted(fault, 1);
        }
    }

    /// Records a verdict that came from the cache, for a message from `source`.
    pub fn count_known(&self, passes: bool, source: &SourceId) {
        self.0.own.judged(1, usize::from(!passes));
        self.0.usage.judged(1, usize::from(!passes));
        self.0.usage.refusals().answered(source);
    }

    /// Records that the cache dropped a message from `source` for several subscriptions. Counts it for the plugin, but
    /// not for each subscription.
    pub fn count_dropped_for(&self, subscriptions: usize, source: &SourceId) {
        self.0.usage.judged(subscriptions, subscriptions);
        self.0.usage.refusals().answered(source);
    }

    /// The usage by this handle's subscription. Excludes calls and memory, which equal instances share.
    #[must_use]
    pub fn own_usage(&self) -> Usage {
        self.0.own.usage()
    }

    pub(super) fn keeps_state(&self) -> bool {
        self.0.owner.is_some()
    }
}

impl Key {
    pub(super) fn new(
        hasher: &RandomState,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        owner: Option<u64>,
    ) -> Self {
        Self {
            hash: hasher.hash_one((tenant, plugin, settings, owner)),
            tenant: tenant.clone(),
            plugin: plugin.clone(),
            settings: settings.into(),
            owner,
            usage: plugin.0.usage_of(tenant),
            own: TenantUsage::default(),
            kind_decides: false,
            slow: false,
        }
    }
}

impl PartialEq for Instance {
    fn eq(&self, other: &Self) -> bool {
        fn content(Instance(key, _): &Instance) -> (u64, Option<u64>, &Plugin, &Tenant, &str) {
            (key.hash, key.owner, &key.plugin, &key.tenant, &key.settings)
        }
        Arc::ptr_eq(&self.0, &other.0) || content(self) == content(other)
    }
}

impl Eq for Instance {}

impl Hash for Instance {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0.hash);
    }
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.plugin().id(), self.tenant())
    }
}
