//! Thermostats and fans.

use super::parts::{Channel, ON_AND_OFF, Parts, choices, with_unit};
use crate::command::CommandWriter;
use crate::homeassistant::options::Options;
use crate::scale::Scale;
use crate::state::ValueKind;
use crate::wit::{AnnouncedEntity, AnnouncedValue, NumberRange, SettableKind};

const DEFAULT_MODES: [&str; 6] = ["auto", "off", "cool", "heat", "dry", "fan_only"];
const DEFAULT_FAN_MODES: [&str; 4] = ["auto", "low", "medium", "high"];

pub(super) fn add_thermostat(parts: &mut Parts<'_>) -> Result<(), String> {
    let options = parts.options;
    let (unit, min, max) = if options.is("temperature_unit", "F") { ("°F", 44.6, 95.0) } else { ("°C", 7.0, 35.0) };
    let temperatures = NumberRange {
        min: options.number("min_temp")?.or(Some(min)),
        max: options.number("max_temp")?.or(Some(max)),
        step: options.number("temp_step")?.or(Some(1.0)),
        unit: Some(unit.to_owned()),
    };
    let humidities = NumberRange {
        min: options.number("min_humidity")?.or(Some(30.0)),
        max: options.number("max_humidity")?.or(Some(99.0)),
        step: Some(1.0),
        unit: Some("%".to_owned()),
    };
    for (key, what, channel, range) in [
        ("target", "target temperature", setting(options, "temperature"), &temperatures),
        ("target_low", "lower target temperature", setting(options, "temperature_low"), &temperatures),
        ("target_high", "upper target temperature", setting(options, "temperature_high"), &temperatures),
        ("target_humidity", "target humidity", setting(options, "target_humidity"), &humidities),
        ("temperature", "current temperature", reading(options, "current_temperature"), &temperatures),
        ("humidity", "current humidity", reading(options, "current_humidity"), &humidities),
    ] {
        parts.add(key, Some(what), |value| number(options, &channel, value, range.clone()));
    }

    parts.add_choice("mode", &setting(options, "mode"), choices(options, "modes", &DEFAULT_MODES));
    parts.add_choice("fan_mode", &setting(options, "fan_mode"), choices(options, "fan_modes", &DEFAULT_FAN_MODES));
    for key in ["swing_mode", "swing_horizontal_mode"] {
        parts.add_choice(key, &setting(options, key), choices(options, &format!("{key}s"), &["on", "off"]));
    }
    // An announcement must leave out the choice that ends a preset.
    let mut presets = choices(options, "preset_modes", &[]);
    if !presets.iter().any(|preset| preset == "none") {
        presets.push("none".to_owned());
    }
    parts.add_choice("preset", &with_shared_template(options, Channel::prefixed("preset_mode")), presets);
    // Home Assistant calls it the action, which here means a button's press.
    parts.add_choice("activity", &reading(options, "action"), Vec::new());
    let power = Channel::new(["", "", "power_command_topic", "power_command_template"]);
    parts.add("on", Some("power"), |value| power.switch(options, value, ON_AND_OFF));
    Ok(())
}

fn setting(options: &Options<'_>, prefix: &str) -> Channel {
    with_shared_template(
        options,
        Channel { state_template: format!("{prefix}_state_template"), ..Channel::prefixed(prefix) },
    )
}

fn reading(options: &Options<'_>, prefix: &str) -> Channel {
    with_shared_template(options, Channel::new([&format!("{prefix}_topic"), &format!("{prefix}_template"), "", ""]))
}

/// A thermostat's `value_template` applies to each topic that has no template of its own.
fn with_shared_template(options: &Options<'_>, mut channel: Channel) -> Channel {
    if options.get(&channel.state_template).is_none() {
        "value_template".clone_into(&mut channel.state_template);
    }
    channel
}

fn number(
    options: &Options<'_>,
    channel: &Channel,
    value: AnnouncedValue,
    range: NumberRange,
) -> Result<Option<AnnouncedEntity>, String> {
    let value = with_unit(value, range.unit.as_deref());
    let kind = ValueKind::Number(range.unit.clone());
    channel.entity(options, value, kind, Some(SettableKind::Number(range)), CommandWriter::Template)
}

pub(super) fn add_fan(parts: &mut Parts<'_>) {
    let options = parts.options;
    let power = Channel::new(["state_topic", "state_value_template", "command_topic", "command_template"]);
    parts.add("on", None, |value| power.switch(options, value, ON_AND_OFF));
    parts.add("speed", Some("speed"), |value| speed(options, value));
    parts.add_choice("preset", &Channel::prefixed("preset_mode"), choices(options, "preset_modes", &[]));
    parts.add_choice("direction", &Channel::prefixed("direction"), vec!["forward".to_owned(), "reverse".to_owned()]);
    let payloads = [("payload_oscillation_on", "oscillate_on"), ("payload_oscillation_off", "oscillate_off")];
    parts.add("oscillating", Some("oscillation"), |value| {
        Channel::prefixed("oscillation").switch(options, value, payloads)
    });
}

/// In the fan's own steps. As a percentage, most speeds of a fan with three steps would never be confirmed.
fn speed(options: &Options<'_>, value: AnnouncedValue) -> Result<Option<AnnouncedEntity>, String> {
    let min = options.number("speed_range_min")?.unwrap_or(1.0);
    let max = options.number("speed_range_max")?.unwrap_or(100.0);
    let unit = matches!(max, 100.0).then_some("%");
    let kind = ValueKind::Number(unit.map(str::to_owned));
    let accepts = SettableKind::whole_numbers(min, max, unit);
    let writer = |source| CommandWriter::Scaled(source, Scale::Steps);
    Channel::prefixed("percentage").entity(options, with_unit(value, unit), kind, Some(accepts), writer)
}
