//! What the interface `control` and `discovery.add-details` pass to and from a plugin during one call.

use std::collections::HashMap;

use crate::TimerRequest;
use crate::model::settable::{Settable, SettableKind};
use crate::sandbox::bindings::discovery::tidegate::plugin::control as guest;
use crate::sandbox::bindings::discovery::tidegate::plugin::discovery::AnnouncementDetails;

/// What a plugin gets and reports through `control` during one call.
#[derive(Default)]
pub(crate) struct ControlCall {
    /// They wait for the next declaration or announcement.
    pub(crate) traits: TraitsByName,
    /// They wait for the next announcement.
    pub(crate) details: Option<AnnouncementDetails>,
    /// Set during `encode`.
    pub(crate) timer: Option<TimerRequest>,
    pub(crate) is_timer_read: bool,
    /// The commands that a driver could not verify.
    pub(crate) unconfirmed: Vec<u64>,
}

/// The traits of the values of one declaration or announcement.
#[derive(Default)]
pub(crate) struct TraitsByName(pub(crate) HashMap<String, guest::ValueTraits>);

impl TraitsByName {
    /// Adds the traits that fit the value, and returns the topics of its timer.
    pub(crate) fn apply(&mut self, settable: &mut Settable, is_driver: bool) -> Vec<String> {
        let Some(traits) = self.0.remove(&settable.name) else { return Vec::new() };
        if is_driver && traits.absolute {
            settable.at_most_once = settable.kind == SettableKind::Button;
        }
        let is_switch = settable.kind == SettableKind::OnOff;
        settable.is_optimistic = traits.optimistic && is_switch;
        settable.is_step_advisory = traits.advisory_step && settable.has_step();
        settable.enabled_by = traits.enabled_by.filter(|name| *name != settable.name);
        // A timer is renewed by repeating its command. A driver's commands have no timer request.
        let is_repeatable = !settable.at_most_once && !settable.is_optimistic;
        settable.has_timer = traits.timer && is_switch && is_repeatable && !is_driver;
        if settable.has_timer { traits.timer_topics } else { Vec::new() }
    }
}
