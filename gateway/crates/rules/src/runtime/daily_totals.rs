//! Starts daily totals from history: for a new rule, and at a centre that learns of a site's replaced meter.
//!
//! History is read before the step, because a day of many devices takes seconds, and control must go on meanwhile.

use tidegate_core::devices::address::all_addresses;
use tidegate_core::error::ApiError;

use super::rule_set::{Definition, RuleSet};
use super::tenant::TenantRules;
use crate::logic::{CountedTotals, HardwareChange};
use crate::spec::{Name, Rule, ValueRef, ValueSource};
use crate::trial::count_today;

/// Whether `after` has a total that `before` has not been counting in the same unit.
fn has_new_total(before: Option<&Rule>, after: &Rule) -> bool {
    let was_counted = |new: &ValueSource| {
        let is_same = |old: &ValueSource| old.address == new.address && old.derivation == new.derivation;
        before.is_some_and(|before| {
            before.sources.iter().any(is_same) && before.unit_of(&new.address) == after.unit_of(&new.address)
        })
    };
    after.sources.iter().any(|source| source.is_daily() && !was_counted(source))
}

impl TenantRules {
    /// Counts the totals that an edit adds.
    pub(super) async fn count_new_totals(
        &self,
        [before, after]: [&RuleSet; 2],
        changed: &[Name],
    ) -> Vec<CountedTotals> {
        let mut counted = Vec::new();
        for name in changed {
            let Some(definition) = after.definitions.get(name) else { continue };
            let old = before.definitions.get(name).and_then(Definition::active);
            if definition.active().is_some_and(|new| has_new_total(old.map(|old| &**old), new)) {
                counted.extend(self.count(name, definition, after).await);
            }
        }
        counted
    }

    /// A site describes a replacement separately from its readings, so the new meter's readings may have been counted
    /// already, and the old meter's may still be in the site's queue.
    pub(super) async fn follow_hardware_change(&self, device: u64, time_ms: i64) -> Result<(), ApiError> {
        let _edit_guard = self.edit_lock.lock().await;
        let app = &self.context.app;
        let addresses = all_addresses(app, device);
        app.deferred_data.commit(self.tenant()).await;

        let set = self.committed();
        let may_be_device = |value: &ValueRef| value.is_wildcard() || addresses.contains(&value.device);
        let is_affected = |source: &ValueSource| source.is_daily() && may_be_device(&source.address);
        let mut counted = Vec::new();
        // A total starts from yesterday's last reading, so an earlier change is in none of them.
        if time_ms >= set.calendar.last_midnight(set.calendar.last_midnight(app.clock.now_ms()) - 1) {
            for (name, definition) in &set.definitions {
                if definition.active().is_some_and(|rule| rule.sources.iter().any(is_affected)) {
                    counted.extend(self.count(name, definition, &set).await);
                }
            }
        }

        let change = HardwareChange { addresses, time_ms };
        let mut steps = self.steps.lock().await;
        let mut live = self.begin_step(&mut steps).await?;
        for totals in &counted {
            live.engine.adopt_totals(totals, Some(&change));
        }
        live.engine.expect_new_hardware(&change);
        steps.live = Some(live);
        self.wake();
        Ok(())
    }

    /// Damaged history must not keep a rule from running, so its totals then start from the current values.
    async fn count(&self, name: &Name, definition: &Definition, set: &RuleSet) -> Option<CountedTotals> {
        let rule = Rule::new(name, &definition.spec).ok()?.into_totals();
        rule.restore_first_units(&definition.active()?.first_units());
        let counted = count_today(&self.context.app, self.tenant(), rule, &set.calendar).await;
        counted.inspect_err(|error| tracing::warn!(%error, rule = &**name, "today's totals cannot be read")).ok()
    }
}
