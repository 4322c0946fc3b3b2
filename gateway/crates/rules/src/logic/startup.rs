//! What a start means for the stored states.

use bytes::Bytes;

use super::engine::RuleEngine;
use super::reconciler::Doubt;

impl RuleEngine {
    /// Adds the stored desired values. Call it before the rules are inserted.
    pub(crate) fn restore_desired<'a>(&mut self, stored: impl Iterator<Item = &'a Bytes>, now_ms: i64) {
        for bytes in stored {
            match serde_json::from_slice(bytes) {
                Ok(desired) => self.environment.reconciler.restore(desired, now_ms),
                Err(error) => tracing::error!(%error, "a stored desired value is damaged"),
            }
        }
    }

    pub(super) fn review_after_start(&mut self, doubt: Doubt, is_clock_trusted: bool) {
        let now_ms = self.environment.now_ms;
        let is_restored = doubt == Doubt::AnyValue;
        let may_have_fired = is_restored || doubt == Doubt::UnrecordedRun;
        if may_have_fired || !is_clock_trusted {
            self.retain_waiting(|step| {
                step.is_outdated = true;
                true
            });
        }
        // A rule that is damaged or no longer valid does not run.
        let owners = self.environment.reconciler.table.owners();
        let mut ended: Vec<_> = owners.filter(|owner| !self.has_instance(owner)).cloned().collect();
        ended.sort_unstable();
        self.environment.reconciler.review(doubt, now_ms);
        for owner in ended {
            self.environment.reconciler.abandon(&owner, |_| true, now_ms);
        }
        let mut keys = Vec::new();
        for running in self.rules.values_mut() {
            running.may_have_fired = may_have_fired;
            keys.extend(running.keys(None));
        }
        keys.sort_unstable();
        for key in keys {
            self.step(&key, &[], |step| {
                step.instance.state.must_secure |= may_have_fired && step.instance.is_unfired(step.rule);
                step.instance.restored_ms = is_restored.then_some(now_ms);
                // The outage may have been much longer than the clock shows.
                for delayed in step.instance.state.delayed.iter_mut().filter(|_| !is_clock_trusted) {
                    delayed.effect.update_options(|options| options.must_be_repeatable = true);
                }
                step.confirm_state_if_current();
            });
        }
    }
}
