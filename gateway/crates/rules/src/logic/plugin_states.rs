//! Limits the state of each rule's plugin, so that one rule cannot make another one fail.

use tidegate_base::config::Config;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_engine::state_limits::{StateCharge, StateLimits, StateUsage};
use tidegate_plugin::{PluginFault, StateAccount};

use crate::spec::Name;

/// What the plugin states of the instances use, by rule.
pub(crate) struct PluginStates {
    pub(crate) limits: StateLimits,
    by_rule: FastHashMap<Name, RuleUsage>,
}

#[derive(Default)]
struct RuleUsage {
    usage: StateUsage,
    /// A trial has none.
    charge: Option<StateCharge>,
}

impl Default for PluginStates {
    fn default() -> Self {
        Self { limits: StateLimits::from(&Config::default()), by_rule: FastHashMap::default() }
    }
}

/// An instance keeps its state twice: as a field, and in its stored form.
fn usage_of(encoded: &str) -> StateUsage {
    if encoded.is_empty() { StateUsage::default() } else { StateUsage::of_state(0, 2 * encoded.len()) }
}

impl PluginStates {
    /// Charges the rule's states to the memory budget from now on.
    pub(crate) fn set_account(&mut self, rule: &Name, account: Option<StateAccount>) {
        let entry = self.by_rule.entry(rule.clone()).or_default();
        entry.charge = account.map(|account| StateCharge::new(account, entry.usage));
        self.change(rule, StateUsage::default());
    }

    pub(super) fn add(&mut self, rule: &Name, encoded: &str) {
        if !encoded.is_empty() {
            self.change(rule, usage_of(encoded));
        }
    }

    pub(super) fn subtract(&mut self, rule: &Name, encoded: &str) {
        if !encoded.is_empty() {
            self.change(rule, StateUsage::default() - usage_of(encoded));
        }
    }

    fn change(&mut self, rule: &Name, growth: StateUsage) {
        let entry = self.by_rule.entry(rule.clone()).or_default();
        entry.usage += growth;
        if let Some(charge) = &entry.charge {
            charge.set(entry.usage);
        } else if entry.usage.entries == 0 {
            self.by_rule.remove(rule);
        }
    }

    /// Checks that an instance may replace its state, which must have been subtracted.
    pub(super) fn admit(&self, rule: &Name, before: &str, after: &str) -> Result<(), PluginFault> {
        let entry = self.by_rule.get(rule);
        let mut usage = entry.map(|entry| entry.usage).unwrap_or_default();
        usage += usage_of(before);
        let growth = usage_of(after) - usage_of(before);
        match entry.and_then(|entry| entry.charge.as_ref()) {
            Some(charge) => charge.admit(self.limits, usage, growth),
            None => self.limits.check(usage, growth),
        }
    }
}
