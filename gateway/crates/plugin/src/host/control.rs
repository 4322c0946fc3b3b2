//! The host side of the interface `control`.

use std::collections::HashMap;

use wasmtime::Result;

use super::functions::HostState;
use crate::TimerRequest;
use crate::model::announcement::MAX_ENTITIES;
use crate::model::settable::{Settable, SettableKind};
use crate::sandbox::bindings::discovery::tidegate::plugin::control as guest;

/// The limit for one call of a driver.
const MAX_UNCONFIRMED_COMMANDS: usize = 64;

/// What a plugin gets and reports through `control` during one call.
#[derive(Default)]
pub(crate) struct ControlCall {
    /// They wait for the next declaration or announcement.
    pub(crate) traits: TraitsByName,
    /// Set during `encode`.
    pub(crate) timer: Option<TimerRequest>,
    pub(crate) is_timer_read: bool,
    /// The commands that a driver could not verify.
    pub(crate) unconfirmed: Vec<u64>,
}

/// The traits of the values of one declaration or announcement.
#[derive(Default)]
pub(crate) struct TraitsByName(HashMap<String, guest::ValueTraits>);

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

impl guest::Host for HostState {
    fn add_traits(&mut self, traits: Vec<guest::ValueTraits>) -> Result<()> {
        let by_name = traits.into_iter().take(MAX_ENTITIES).map(|traits| (traits.name.clone(), traits));
        self.control.traits = TraitsByName(by_name.collect());
        Ok(())
    }

    fn requested_timer(&mut self) -> Result<Option<guest::TimerRequest>> {
        self.control.is_timer_read = true;
        Ok(self.control.timer.map(|timer| match timer {
            TimerRequest::Start { duration_ms } => guest::TimerRequest::Start(duration_ms),
            TimerRequest::Cancel => guest::TimerRequest::Cancel,
        }))
    }

    fn report_unconfirmed(&mut self, id: u64) -> Result<()> {
        if self.control.unconfirmed.len() < MAX_UNCONFIRMED_COMMANDS {
            self.control.unconfirmed.push(id);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_all_traits(mut settable: Settable, optimistic: bool, is_driver: bool) -> (Settable, Vec<String>) {
        let traits = guest::ValueTraits {
            name: "a".to_owned(),
            absolute: true,
            optimistic,
            advisory_step: true,
            enabled_by: Some("a".to_owned()),
            timer: true,
            timer_topics: vec!["timer".to_owned()],
        };
        let topics = TraitsByName([("a".to_owned(), traits)].into()).apply(&mut settable, is_driver);
        (settable, topics)
    }

    #[test]
    fn traits_that_do_not_fit_are_ignored() {
        let switch = Settable::new("a".to_owned(), SettableKind::OnOff);
        let toggle = Settable { at_most_once: true, ..switch.clone() };
        let button = Settable::new("a".to_owned(), SettableKind::Button);
        let timed = Settable { has_timer: true, ..switch.clone() };
        let optimistic = Settable { is_optimistic: true, ..switch.clone() };
        assert_eq!(with_all_traits(switch.clone(), false, false), (timed, vec!["timer".to_owned()]));
        assert_eq!(with_all_traits(switch.clone(), true, false), (optimistic, Vec::new()));
        assert_eq!(with_all_traits(toggle.clone(), false, false), (toggle.clone(), Vec::new()));
        assert_eq!(with_all_traits(toggle, false, true), (switch, Vec::new()));
        assert_eq!(with_all_traits(button.clone(), true, true), (button, Vec::new()));
    }
}
