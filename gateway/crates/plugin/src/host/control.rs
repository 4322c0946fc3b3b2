//! The host side of the interface `control`.

use wasmtime::Result;

use super::control_call::TraitsByName;
use super::functions::HostState;
use crate::TimerRequest;
use crate::model::announcement::MAX_ENTITIES;
use crate::sandbox::bindings::discovery::tidegate::plugin::control as guest;

/// The limit for one call of a driver.
const MAX_UNCONFIRMED_COMMANDS: usize = 64;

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
    use crate::model::settable::{Settable, SettableKind};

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
