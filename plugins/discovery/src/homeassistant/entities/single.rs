//! The kinds of entities that are one value.

use readings::text::is_one_of;

use super::parts::{Part, choices, fixed_payload, optional_button, switch_writer};
use crate::announcement::display_text;
use crate::command::CommandWriter;
use crate::homeassistant::options::Options;
use crate::names::label;
use crate::state::{StateReader, ValueKind};
use crate::template::IDENTITY;
use crate::wit::{AnnouncedEntity, AnnouncedValue, NumberRange, SettableKind};

const DOOR_LABELS: (&str, &str) = ("Open", "Closed");

pub(super) fn entity(
    value: AnnouncedValue,
    topic: Option<String>,
    template: String,
    kind: ValueKind,
) -> AnnouncedEntity {
    let binding = topic.map(|topic| StateReader::Template(template, kind).bind(topic));
    AnnouncedEntity::new(value, binding.into_iter().collect())
}

fn read_only(value: AnnouncedValue, options: &Options<'_>, kind: ValueKind) -> Result<AnnouncedEntity, String> {
    Ok(entity(value, Some(options.required_topic("state_topic")?), options.template("value_template")?, kind))
}

fn settable(
    value: AnnouncedValue,
    options: &Options<'_>,
    kind: ValueKind,
    accepts: SettableKind,
) -> Result<AnnouncedEntity, String> {
    let entity = entity(value, options.topic("state_topic")?, options.template("value_template")?, kind);
    let writer = CommandWriter::Template(options.template("command_template")?);
    Ok(entity.with_command(options.required_topic("command_topic")?, accepts, &writer))
}

pub(super) fn sensor(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    let kind = if value.unit.is_some() {
        ValueKind::Number(value.unit.clone())
    } else if ["enum", "date", "timestamp"].iter().any(|class| options.is("device_class", class)) {
        ValueKind::Text
    } else if value.decimals.is_some() || display_text(options.get("state_class")).is_some() {
        ValueKind::Number(None)
    } else if is_identifier(&value.name) && options.template("value_template")? == IDENTITY {
        ValueKind::Text
    } else {
        ValueKind::NumberOrText
    };
    read_only(value, options, kind)
}

/// A bare payload has no quotes that would tell the version `2.10` or the card `1234` from a number, so the name decides.
fn is_identifier(name: &str) -> bool {
    const WORDS: &[&str] =
        &["version", "ver", "firmware", "fw", "id", "uid", "rfid", "card", "serial", "barcode", "imei", "iccid"];
    let last_word = name.rsplit(['_', '-']).find(|word| !word.eq_ignore_ascii_case("number"));
    last_word.is_some_and(|word| is_one_of(word, WORDS))
}

pub(super) fn binary_sensor(value: AnnouncedValue, options: &Options<'_>) -> Result<Part, String> {
    if options.get("off_delay").is_some() {
        return Err("`off_delay` is not supported, so the value would stay on".to_owned());
    }
    let on_text = options.text_or("payload_on", "ON")?;
    let off_text = options.text_or("payload_off", "OFF")?;
    let class = display_text(options.get("device_class")).unwrap_or_default();
    let labels = state_labels(&class);
    // A `contact` is on when it is closed, as in Zigbee2MQTT's messages and so with the decoder `json`. The
    // announcement of a door has the opposite meaning.
    let is_door = labels == Some(DOOR_LABELS) || on_text.eq_ignore_ascii_case("false");
    let is_inverted = value.name == "contact" && is_door && !options.is_contact_on_when_open;
    let kind = if is_inverted { ValueKind::OnOff(off_text, on_text) } else { ValueKind::OnOff(on_text, off_text) };
    let mut entity = read_only(value, options, kind)?;
    let Some((on, off)) = labels.map(|(on, off)| if is_inverted { (off, on) } else { (on, off) }) else {
        return Ok(entity.into());
    };
    // Zigbee2MQTT calls a door `contact`, and "Contact: Open" would be a riddle.
    entity.value.label = display_text(options.get("name")).or_else(|| Some(label(&class)));
    Ok(Part::from(entity).with_labels(on, off))
}

/// The words for on and for off.
fn state_labels(device_class: &str) -> Option<(&'static str, &'static str)> {
    Some(match device_class {
        "door" | "garage_door" | "opening" | "window" => DOOR_LABELS,
        "lock" => ("Unlocked", "Locked"),
        "battery" => ("Low", "Normal"),
        "battery_charging" => ("Charging", "Not charging"),
        "cold" => ("Cold", "Normal"),
        "heat" => ("Hot", "Normal"),
        "connectivity" => ("Connected", "Disconnected"),
        "plug" => ("Plugged in", "Unplugged"),
        "light" => ("Light", "Dark"),
        "moisture" => ("Wet", "Dry"),
        "moving" => ("Moving", "Still"),
        "running" => ("Running", "Not running"),
        "power" => ("On", "Off"),
        "presence" => ("Present", "Away"),
        "problem" => ("Problem", "OK"),
        "safety" => ("Unsafe", "Safe"),
        "update" => ("Available", "Up to date"),
        "carbon_monoxide" | "gas" | "motion" | "occupancy" | "smoke" | "sound" | "tamper" | "vibration" => {
            ("Detected", "Clear")
        }
        _ => return None,
    })
}

pub(super) fn switch(
    value: AnnouncedValue,
    options: &Options<'_>,
    template: String,
) -> Result<AnnouncedEntity, String> {
    let on = options.text_or("payload_on", "ON")?;
    let off = options.text_or("payload_off", "OFF")?;
    let kind = ValueKind::OnOff(options.text_or("state_on", &on)?, options.text_or("state_off", &off)?);
    let writer = switch_writer(options, fixed_payload(options, &on)?, fixed_payload(options, &off)?);
    let entity = entity(value, options.topic("state_topic")?, template, kind);
    Ok(entity.with_command(options.required_topic("command_topic")?, SettableKind::OnOff, &writer))
}

pub(super) fn number(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    let range = NumberRange {
        min: options.number("min")?.or(Some(0.0)),
        max: options.number("max")?.or(Some(100.0)),
        step: options.number("step")?,
        unit: value.unit.clone(),
    };
    settable(value, options, ValueKind::Number(range.unit.clone()), SettableKind::Number(range))
}

pub(super) fn select(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    settable(value, options, ValueKind::Text, SettableKind::Choice(choices(options, "options", &[])))
}

pub(super) fn text(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    if options.is("mode", "password") {
        return Err("it is a password, which would be stored and shown".to_owned());
    }
    settable(value, options, ValueKind::Text, SettableKind::Text)
}

pub(super) fn button(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    let button = optional_button(options, value, Some(options.text_or("payload_press", "PRESS")?))?;
    button.ok_or_else(|| "it has no `command_topic`".to_owned())
}
