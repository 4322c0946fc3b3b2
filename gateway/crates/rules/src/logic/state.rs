//! The part of an instance that survives a restart.
//!
//! # Stored format
//!
//! The JSON array `[fingerprint, state]` without the fields that have their default, or no bytes if all do. Fields may
//! be added but never renamed.
//!
//! Timers are derived from the state and the rule, so an edit of a duration applies to a running timer. A delayed
//! action is stored with its values, so it outlives an edit of the rule's actions.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::firing::{Effect, is_default};
use super::reconciler::ReleasedCommand;
use super::totals::DailyTotal;
use crate::spec::{Branch, Name, Severity, ValueRef, name_as_text};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct InstanceState {
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_active: bool,
    /// When `is_active` was last decided.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) since_ms: Option<i64>,
    /// Since when the condition has been true, for `for`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) true_since_ms: Option<i64>,
    /// For how many messages the condition has been true, for `times`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) true_count: u32,
    /// A change of `is_active` waits for a minimum time, the cooldown or the rate limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_postponed: bool,
    /// When `then` last ran, for `cooldown`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) fired_ms: Option<i64>,
    /// The start of the current interval of `repeat`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) repeated_ms: Option<i64>,
    /// The time up to which `at` or `every` has been handled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) scheduled_ms: Option<i64>,
    /// The last manual change, while it suspends the rule.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) overridden_ms: Option<i64>,
    /// The targets may differ from what the current branch sets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) must_resume: bool,
    /// The targets that were switched off because commands would no longer reach them. The rule asks for them again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) secured: Vec<ValueRef>,
    /// The running targets that were switched off for that reason, until the rule next sets them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) interruptions: Vec<Interruption>,
    /// After a restore or a reboot, the targets may be in any state although the rule seems never to have fired.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) must_secure: bool,
    /// A backlog has changed the state, and the actions that are not harmless wait for a live reading.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) has_withheld_actions: bool,
    /// The last reading was part of a backlog, and the rule has not been evaluated for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) has_backlog: bool,
    /// The alarm of this activation has been acknowledged, so `repeat` leaves it out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_acknowledged: bool,
    /// How urgent the safe state was at the last evaluation, while a person has changed one of its targets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) urgency: Option<Urgency>,
    /// Ordered by the time at which they are due.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) delayed: Vec<DelayedAction>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) alarms: Vec<OpenAlarm>,
    /// Only version 0.3.0 wrote these two. The reconciler takes them over when the state is loaded.
    #[serde(rename = "held", default, skip_serializing)]
    pub(crate) released_commands: Vec<ReleasedCommand>,
    #[serde(rename = "failed", default, skip_serializing)]
    pub(crate) released_failures: Vec<ValueRef>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) totals: Vec<DailyTotal>,
    /// The units that the rule has taken from first readings. One of its instances keeps them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) first_units: BTreeMap<String, String>,
    /// Base64.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) plugin_state: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) plugin_wake_ms: Option<i64>,
}

/// Why a rule is in its safe state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Urgency {
    /// The values lie between `when` and `until`, so the rule only keeps its state.
    BetweenThresholds,
    /// The values call for the safe state.
    AtThreshold,
    /// A value is too old or unavailable.
    Unknown,
}

/// A running target was switched off for a change of the set-up, while its rule stayed in its state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Interruption {
    pub(crate) target: ValueRef,
    pub(crate) off_ms: i64,
    /// False if a person had taken the target over, or the rule's decision waited for a live reading.
    pub(crate) was_on: bool,
}

/// An action that a firing has decided on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct DelayedAction {
    pub(crate) effect: Effect,
    pub(crate) branch: Branch,
    /// The index among the rule's actions, unless the rule has been edited since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) action: Option<usize>,
    pub(crate) decided_ms: i64,
    pub(crate) after_ms: i64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) ends_sequence: bool,
    /// Only for a `set` that a user has run: the addresses under which other rules may enforce its device's values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) run_addresses: Vec<String>,
}

impl DelayedAction {
    pub(super) fn due_ms(&self) -> i64 {
        self.decided_ms + self.after_ms
    }

    /// Whether dropping the action could leave something running.
    pub(super) fn is_safe(&self) -> bool {
        match &self.effect {
            Effect::Set { options, .. } | Effect::Publish { options, .. } => options.is_safe,
            Effect::Store { .. } => self.effect.switches_off(),
            Effect::ClearAlarm { .. } => true,
            Effect::Alarm { .. } | Effect::Event { .. } => false,
        }
    }
}

/// An action with a long text counts as several timers, so that their limit also bounds memory.
pub(super) fn count_timers(actions: &[DelayedAction]) -> usize {
    const TEXT_BYTES_PER_TIMER: usize = 256;
    let text_bytes = |effect: &Effect| match effect {
        Effect::Publish { topic, payload, .. } => topic.len() + payload.len(),
        Effect::Alarm { text, .. } | Effect::Event { text, .. } => text.len(),
        Effect::Set { to, .. } | Effect::Store { to, .. } => to.text_bytes(),
        Effect::ClearAlarm { .. } => 0,
    };
    let delayed = actions.iter().filter(|action| action.after_ms > 0);
    let address_bytes = |action: &DelayedAction| action.run_addresses.iter().map(String::len).sum::<usize>();
    delayed.map(|action| 1 + (text_bytes(&action.effect) + address_bytes(action)) / TEXT_BYTES_PER_TIMER).sum()
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct OpenAlarm {
    #[serde(with = "name_as_text")]
    pub(crate) device: Name,
    pub(crate) severity: Severity,
    /// The other branch clears the alarm.
    pub(crate) branch: Branch,
}

impl InstanceState {
    pub(super) fn encode(&self, fingerprint: u32) -> Bytes {
        if is_default(self) {
            return Bytes::new();
        }
        let json = serde_json::to_vec(&(fingerprint, self)).expect("invariant: a state is serializable");
        json.into_boxed_slice().into()
    }

    /// Also returns the fingerprint of the rule that the state belongs to.
    pub(super) fn decode(bytes: &[u8]) -> serde_json::Result<(u32, Self)> {
        serde_json::from_slice(bytes)
    }

    /// The past times from which durations are measured.
    pub(super) fn start_times(&mut self) -> impl Iterator<Item = &mut i64> {
        let own = [
            &mut self.since_ms,
            &mut self.true_since_ms,
            &mut self.fired_ms,
            &mut self.repeated_ms,
            &mut self.overridden_ms,
        ];
        let decisions = self.delayed.iter_mut().map(|delayed| &mut delayed.decided_ms);
        let interruptions = self.interruptions.iter_mut().map(|interruption| &mut interruption.off_ms);
        own.into_iter().flatten().chain(decisions).chain(interruptions)
    }

    /// Forgets a change of `is_active` that has begun.
    pub(super) fn reset_pending(&mut self) {
        self.true_since_ms = None;
        self.true_count = 0;
        self.is_postponed = false;
    }
}
