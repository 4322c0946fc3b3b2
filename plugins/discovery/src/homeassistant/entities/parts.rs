//! Builds the values of an entity that has several, such as a thermostat's target and mode.
//!
//! Their names are `OBJECT.PART`. The name of a sensor, switch or the like never has a dot, so no order of
//! announcements makes one of those take a suffix.

use readings::document::Kind;

use crate::announcement::display_text;
use crate::command::CommandWriter;
use crate::homeassistant::options::Options;
use crate::names::{label, value_name};
use crate::state::{StateReader, ValueKind};
use crate::template::{Datum, Template};
use crate::wit::{AnnouncedEntity, AnnouncedValue, Confirmation, EntityDetails, SettableKind, UnusableEntity};

/// A value, with what the gateway takes apart from it.
pub(super) struct Part {
    pub(super) entity: AnnouncedEntity,
    pub(super) details: EntityDetails,
}

impl From<AnnouncedEntity> for Part {
    fn from(entity: AnnouncedEntity) -> Self {
        let details =
            EntityDetails { on_label: None, off_label: None, is_color: false, on_at_most_once: false, rank: 0 };
        Self { entity, details }
    }
}

impl Part {
    pub(super) fn with_labels(mut self, on: &str, off: &str) -> Self {
        self.details.on_label = Some(on.to_owned());
        self.details.off_label = Some(off.to_owned());
        self
    }
}

/// The values of one entity.
pub(super) struct Parts<'a> {
    pub(super) options: &'a Options<'a>,
    platform: &'a str,
    object: &'a str,
    pub(super) usable: Vec<Part>,
    pub(super) unusable: Vec<UnusableEntity>,
}

impl<'a> Parts<'a> {
    pub(super) fn new(platform: &'a str, object: &'a str, options: &'a Options<'a>) -> Self {
        Self { options, platform, object, usable: Vec::new(), unusable: Vec::new() }
    }

    /// Adds a value that has its name already.
    pub(super) fn push(&mut self, part: impl Into<Part>) {
        self.usable.push(part.into());
    }

    /// Adds the value `key` if `build` returns one. Its failure does not cost the others. Without `what`, it is the
    /// entity's main value, and has the entity's label.
    pub(super) fn add<P: Into<Part>>(
        &mut self,
        key: &str,
        what: Option<&str>,
        build: impl FnOnce(AnnouncedValue) -> Result<Option<P>, String>,
    ) {
        // Two equal words would be shown as one, without a dot.
        let name = value_name(&[if self.object == key { self.platform } else { self.object }, key]);
        let value = AnnouncedValue::new(&name, &self.label(what), None);
        match build(AnnouncedValue { is_diagnostic: is_diagnostic(self.options), ..value }) {
            Ok(part) => self.usable.extend(part.map(Into::into)),
            Err(reason) => self.unusable.push(UnusableEntity { name, reason }),
        }
    }

    fn label(&self, what: Option<&str>) -> String {
        let field = |name| display_text(self.options.get(name));
        match (field("name"), what) {
            (Some(name), Some(what)) => format!("{name} {what}"),
            (Some(name), None) => name,
            (None, Some(what)) => label(what),
            (None, None) => label(field("device_class").as_deref().unwrap_or(self.platform)),
        }
    }

    /// Adds a text, which can be set if there are choices.
    pub(super) fn add_choice(&mut self, key: &str, channel: &Channel, choices: Vec<String>) {
        let options = self.options;
        self.add(key, Some(&key.replace('_', " ")), |value| {
            let accepts = (!choices.is_empty()).then_some(SettableKind::Choice(choices));
            let kind = if key == "preset" { ValueKind::Preset } else { ValueKind::Text };
            channel.entity(options, value, kind, accepts, CommandWriter::Template)
        });
    }
}

pub(super) fn is_diagnostic(options: &Options<'_>) -> bool {
    display_text(options.get("entity_category")).is_some() || options.is("enabled_by_default", "false")
}

/// The texts of a list, or `defaults` if it is absent.
pub(super) fn choices(options: &Options<'_>, name: &str, defaults: &[&str]) -> Vec<String> {
    if options.get(name).is_none() {
        return defaults.iter().map(|choice| (*choice).to_owned()).collect();
    }
    options.list(name).into_iter().map(|choice| Datum::from_json(choice).text).collect()
}

pub(super) fn with_unit(value: AnnouncedValue, unit: Option<&str>) -> AnnouncedValue {
    AnnouncedValue { unit: unit.map(str::to_owned), ..value }
}

/// The names of the options through which a value is read and set. An empty name is that of no option.
pub(super) struct Channel {
    pub(super) state_topic: String,
    pub(super) state_template: String,
    pub(super) command_topic: String,
    pub(super) command_template: String,
}

impl Channel {
    pub(super) fn new(names: [&str; 4]) -> Self {
        let [state_topic, state_template, command_topic, command_template] = names.map(str::to_owned);
        Self { state_topic, state_template, command_topic, command_template }
    }

    /// The usual names, such as `rgb_state_topic` and `rgb_value_template`.
    pub(super) fn prefixed(prefix: &str) -> Self {
        Self {
            state_topic: format!("{prefix}_state_topic"),
            state_template: format!("{prefix}_value_template"),
            command_topic: format!("{prefix}_command_topic"),
            command_template: format!("{prefix}_command_template"),
        }
    }

    /// Returns `None` if the value can be neither read nor set. `writer` gets the command's template.
    pub(super) fn entity(
        &self,
        options: &Options<'_>,
        value: AnnouncedValue,
        kind: ValueKind,
        accepts: Option<SettableKind>,
        writer: impl FnOnce(String) -> CommandWriter,
    ) -> Result<Option<AnnouncedEntity>, String> {
        let mut entity = AnnouncedEntity::new(value, Vec::new());
        if let Some(topic) = options.topic(&self.state_topic)? {
            entity.reads.push(StateReader::Template(options.template(&self.state_template)?, kind).bind(topic));
        }
        if let Some((topic, accepts)) = options.topic(&self.command_topic)?.zip(accepts) {
            entity = entity.with_command(topic, accepts, &writer(options.template(&self.command_template)?));
        }
        if let Some(command) = entity.command.as_mut().filter(|_| options.is("optimistic", "true")) {
            command.settable.confirmation = Confirmation::Sending;
        }
        Ok((!entity.reads.is_empty() || entity.command.is_some()).then_some(entity))
    }

    /// An on/off value, with the names of the options for its payloads and their defaults.
    pub(super) fn switch(
        &self,
        options: &Options<'_>,
        value: AnnouncedValue,
        [on, off]: [(&str, &str); 2],
    ) -> Result<Option<AnnouncedEntity>, String> {
        let on = options.text_or(on.0, on.1)?;
        let off = options.text_or(off.0, off.1)?;
        let source = options.template(&self.command_template)?;
        let writer = switch_writer(options, render(&source, &on)?, render(&source, &off)?);
        self.entity(options, value, ValueKind::OnOff(on, off), Some(SettableKind::OnOff), |_| writer)
    }
}

pub(super) const ON_AND_OFF: [(&str, &str); 2] = [("payload_on", "ON"), ("payload_off", "OFF")];

/// ESPHome announces a state topic even for a switch that only runs an action, and never reports it as on.
pub(super) fn switch_writer(options: &Options<'_>, on: String, off: String) -> CommandWriter {
    if options.is("optimistic", "true") { CommandWriter::Optimistic(on, off) } else { CommandWriter::OnOff(on, off) }
}

/// Returns what a command's template makes of a fixed payload. A lock's template may ask for the code.
fn render(source: &str, payload: &str) -> Result<String, String> {
    let variables = [("code", Datum::new(Kind::Null, "None"))];
    Template::parse(source)?.write_with(&Datum::new(Kind::String, payload), &variables)
}

pub(super) fn fixed_payload(options: &Options<'_>, payload: &str) -> Result<String, String> {
    render(&options.template("command_template")?, payload)
}

/// A button that sends `payload` to the `command_topic`, if the entity has both.
pub(super) fn optional_button(
    options: &Options<'_>,
    value: AnnouncedValue,
    payload: Option<String>,
) -> Result<Option<AnnouncedEntity>, String> {
    let Some((topic, payload)) = options.topic("command_topic")?.zip(payload) else { return Ok(None) };
    let writer = CommandWriter::Fixed(fixed_payload(options, &payload)?);
    Ok(Some(AnnouncedEntity::new(value, Vec::new()).with_command(topic, SettableKind::Button, &writer)))
}
