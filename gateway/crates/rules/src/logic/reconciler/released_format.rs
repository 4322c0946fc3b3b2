//! Converts the last commands that version 0.3.0 stored in the state of each instance.

use serde::Deserialize;
use tidegate_plugin::DeviceValue;

use super::Reconciler;
use super::desired_value::{DesiredValue, Lifetime, Phase};
use crate::logic::firing::{Cause, DeliveryOptions, Effect};
use crate::logic::index::InstanceKey;
use crate::logic::state::InstanceState;
use crate::spec::{Branch, ValueRef, is_off};

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(in crate::logic) struct ReleasedCommand {
    target: ValueRef,
    to: DeviceValue,
    timeout_ms: Option<i64>,
    branch: Branch,
    validity: Validity,
    #[serde(default)]
    delivery: Delivery,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
enum Validity {
    Moment,
    UntilTransition,
    /// An off action that does not depend on a state.
    UntilReplaced,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
enum Delivery {
    /// Pending or confirmed. A pending command still gets its result.
    #[default]
    Sent,
    Unverified,
    AwaitsDevice,
    AwaitsReading,
    AwaitsRetry,
}

impl Reconciler {
    /// Moves the commands out of a stored state.
    pub(in crate::logic) fn import_released(&mut self, owner: &InstanceKey, state: &mut InstanceState, now_ms: i64) {
        let failed = std::mem::take(&mut state.released_failures);
        for released in std::mem::take(&mut state.released_commands) {
            let ReleasedCommand { target, to, timeout_ms, branch, validity, delivery } = released;
            let is_failing = failed.contains(&target);
            let is_safe = validity == Validity::UntilReplaced || is_off(&to);
            let options = DeliveryOptions { is_safe, ..DeliveryOptions::default() };
            let lifetime = if validity == Validity::UntilTransition { Lifetime::State } else { Lifetime::Command };
            let command = Effect::Set { target, to, unit: None, timeout_ms, options };
            // Only a rule with a state has stored when it decided.
            let requested_ms = state.since_ms.unwrap_or(0);
            let mut desired = DesiredValue::new(command, owner.clone(), branch, lifetime, requested_ms);
            desired.is_failing = is_failing;
            desired.phase = match delivery {
                _ if validity == Validity::Moment && (is_safe || is_failing) => Phase::Ended,
                Delivery::Sent if is_failing => Phase::Failed,
                Delivery::Sent | Delivery::Unverified => Phase::Settled,
                Delivery::AwaitsDevice | Delivery::AwaitsRetry => Phase::Failed,
                Delivery::AwaitsReading => Phase::Due,
            };
            self.restore(desired, now_ms);
        }
        for value in failed {
            self.clear_alarm_if_unused(owner.clone(), Branch::of(state.is_active), &value, Cause::Replaced);
        }
    }
}
