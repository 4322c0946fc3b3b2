//! The host side of the interface `commands`.
//!
//! A mistake during `configure` refuses the settings. During `decode` it gives a notice and not a fault, so that the
//! message's measurements are still stored.

use tidegate_base::json::is_too_long;
use wasmtime::Result;

use super::control_call::TraitsByName;
use super::functions::{HostState, truncate};
use crate::model::settable::{
    CommandAcknowledgement, CommandSupport, Confirmation, Settable, SettableDeclaration, SettableKind,
};
use crate::sandbox::bindings::decoder::tidegate::plugin::notices;
use crate::sandbox::bindings::script::tidegate::plugin::commands;

const MAX_TOPICS: usize = 64;
const MAX_FILTER_BYTES: usize = 1024;
const MAX_CONTEXT_BYTES: usize = 1024;
/// The limit on declarations per message, and also on acknowledgements.
const MAX_PER_MESSAGE: usize = 64;

impl HostState {
    /// Has an effect only during `configure`, and only until the first error.
    pub(crate) fn change_command_support(&mut self, change: impl FnOnce(&mut CommandSupport) -> Result<(), String>) {
        if let Some(Ok(support)) = &mut self.command_support
            && let Err(reason) = change(support)
        {
            self.command_support = Some(Err(reason));
        }
    }

    fn convert_settables(&mut self, values: Vec<commands::Settable>) -> Vec<Settable> {
        let mut traits = std::mem::take(&mut self.control.traits);
        let mut settables: Vec<_> = values.into_iter().map(from_guest).collect();
        for settable in &mut settables {
            // Nobody knows what a repeated write does to equipment, unless the driver says so.
            settable.at_most_once |= self.is_driver;
            traits.apply(settable, self.is_driver);
        }
        settables
    }

    pub(crate) fn report_left_out(&mut self, what: &str, reason: &str) -> Result<()> {
        notices::Host::report(self, format!("commands:{what}"), format!("{what} are left out, because {reason}"))
    }
}

impl commands::Host for HostState {
    fn declare_topic(&mut self, filter: String) -> Result<()> {
        if !self.is_driver {
            self.change_command_support(|support| add_filter(&mut support.topics, filter, "commands"));
        }
        Ok(())
    }

    fn declare_defaults(&mut self, values: Vec<commands::Settable>) -> Result<()> {
        let defaults = self.convert_settables(values);
        self.change_command_support(|support| {
            support.defaults = defaults;
            Settable::check_list(&support.defaults)
        });
        Ok(())
    }

    fn declare(
        &mut self,
        external_id: String,
        external_id_type: Option<String>,
        values: Option<Vec<commands::Settable>>,
        context: String,
    ) -> Result<()> {
        if self.raw_message.is_none() {
            return Ok(());
        }
        let values = values.map(|values| self.convert_settables(values));
        self.control.traits = TraitsByName::default();
        let declaration = SettableDeclaration { external_id, external_id_type, values, context };
        if let Err(reason) = check_declaration(&declaration, self.declarations.len()) {
            return self.report_left_out("settable values", &reason);
        }
        self.declarations.push(declaration);
        Ok(())
    }

    fn acknowledge(
        &mut self,
        external_id: String,
        external_id_type: Option<String>,
        id: u64,
        failure: Option<String>,
    ) -> Result<()> {
        if self.raw_message.is_none() {
            return Ok(());
        }
        if let Err(reason) = check_entry(&external_id, external_id_type.as_deref(), self.acknowledgements.len()) {
            return self.report_left_out("acknowledgements", &reason);
        }
        let failure = failure.map(|reason| truncate(&reason).to_owned());
        self.acknowledgements.push(CommandAcknowledgement { external_id, external_id_type, id, failure });
        Ok(())
    }
}

pub(crate) fn add_filter(filters: &mut Vec<String>, filter: String, purpose: &str) -> Result<(), String> {
    if filters.contains(&filter) {
        return Ok(());
    }
    if filters.len() == MAX_TOPICS || filter.len() > MAX_FILTER_BYTES {
        return Err(format!("{purpose} can have at most {MAX_TOPICS} topics of {MAX_FILTER_BYTES} bytes each"));
    }
    filters.push(filter);
    Ok(())
}

fn check_entry(external_id: &str, id_type: Option<&str>, earlier_entries: usize) -> Result<(), String> {
    if earlier_entries == MAX_PER_MESSAGE {
        return Err(format!("a message can report them at most {MAX_PER_MESSAGE} times"));
    }
    if is_too_long(external_id) || id_type.is_some_and(is_too_long) {
        return Err("the device's id has more than 256 characters".to_owned());
    }
    Ok(())
}

fn check_declaration(declaration: &SettableDeclaration, earlier_entries: usize) -> Result<(), String> {
    check_entry(&declaration.external_id, declaration.external_id_type.as_deref(), earlier_entries)?;
    if declaration.context.len() > MAX_CONTEXT_BYTES {
        return Err(format!("their context has more than {MAX_CONTEXT_BYTES} bytes"));
    }
    Settable::check_list(declaration.values.as_deref().unwrap_or_default())
}

pub(crate) fn from_guest(settable: commands::Settable) -> Settable {
    let commands::Settable { name, kind, at_most_once, confirmation, timeout_seconds, requires } = settable;
    let kind = match kind {
        commands::SettableKind::OnOff => SettableKind::OnOff,
        commands::SettableKind::Number(commands::NumberRange { min, max, step, unit }) => {
            SettableKind::Number { min, max, step, unit }
        }
        commands::SettableKind::Choice(choices) => SettableKind::Choice { choices },
        commands::SettableKind::Text => SettableKind::Text,
        commands::SettableKind::Button => SettableKind::Button,
    };
    let confirmation = match confirmation {
        commands::Confirmation::Report => Confirmation::Report,
        commands::Confirmation::Acknowledgement => Confirmation::Acknowledgement,
        commands::Confirmation::Sending => Confirmation::Sending,
    };
    let at_most_once = at_most_once || kind == SettableKind::Button;
    Settable { at_most_once, confirmation, timeout_seconds, requires, ..Settable::new(name, kind) }
}
