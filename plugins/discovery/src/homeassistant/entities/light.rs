//! Lights, in the default schema and in JSON.

use readings::text::excerpt;

use super::parts::{Channel, Part, Parts, fixed_payload, switch_writer, with_unit};
use super::single::{entity, switch};
use crate::color::ColorSpace;
use crate::command::CommandWriter;
use crate::homeassistant::options::Options;
use crate::names::{label, value_name};
use crate::scale::Scale;
use crate::state::{StateReader, ValueKind};
use crate::wit::{AnnouncedEntity, AnnouncedValue, SettableKind};

const DEFAULT_KELVIN: [f64; 2] = [2000.0, 6535.0];

/// `value` describes the light's on/off value.
pub(super) fn add(parts: &mut Parts<'_>, value: AnnouncedValue) -> Result<(), String> {
    match parts.options.text_or("schema", "basic")?.as_str() {
        "json" => add_json(parts, value),
        "basic" | "default" => add_basic(parts, value),
        schema => Err(format!("lights with the schema {} are not supported", excerpt(schema))),
    }
}

fn add_json(parts: &mut Parts<'_>, value: AnnouncedValue) -> Result<(), String> {
    let options = parts.options;
    let state_topic = options.topic("state_topic")?;
    let command_topic = options.required_topic("command_topic")?;
    let (brightness, range) = describe_brightness(&value, options)?;
    let modes = options.list("supported_color_modes");
    // Before there were modes, each had an option of its name.
    let supports = |name: &str| modes.iter().any(|mode| mode.text() == name) || options.is(name, "true");

    let kind = ValueKind::OnOff("ON".to_owned(), "OFF".to_owned());
    let writer = switch_writer(options, r#"{"state":"ON"}"#.to_owned(), r#"{"state":"OFF"}"#.to_owned());
    let light = entity(value, state_topic.clone(), "{{value_json.state}}".to_owned(), kind);
    parts.push(light.with_command(command_topic.clone(), SettableKind::OnOff, &writer));
    if modes.iter().any(|mode| mode.text() != "onoff") || options.is("brightness", "true") {
        let writer = CommandWriter::Template(r#"{"state":"ON","brightness":{{value}}}"#.to_owned());
        let template = "{{value_json.brightness}}".to_owned();
        let brightness = entity(brightness, state_topic.clone(), template, ValueKind::Number(None));
        parts.push(brightness.with_command(command_topic.clone(), range, &writer));
    }

    let in_field = |value, field: &str, kind| {
        let reader = StateReader::Field(vec![field.to_owned()], kind);
        AnnouncedEntity::new(value, state_topic.iter().map(|topic| reader.bind(topic.clone())).collect())
    };
    if supports("color_temp") {
        parts.add("color_temperature", Some("colour temperature"), |value| {
            let (scale, accepts) = color_temperatures(options)?;
            let writer = CommandWriter::Scaled(r#"{"state":"ON","color_temp":{{value}}}"#.to_owned(), scale);
            let entity = in_field(with_unit(value, Some("K")), "color_temp", kelvin(scale));
            Ok(Some(entity.with_command(command_topic.clone(), accepts, &writer)))
        });
    }
    if let Some((_, space)) = ColorSpace::ALL.into_iter().find(|(name, _)| supports(name)) {
        let fields: Vec<_> =
            space.coordinates().iter().map(|(key, name)| format!(r#""{key}":{{{{{name}}}}}"#)).collect();
        let writer = CommandWriter::Color(format!(r#"{{"state":"ON","color":{{{}}}}}"#, fields.join(",")), space);
        parts.add("color", Some("colour"), |value| {
            let entity = in_field(value, "color", ValueKind::Color(space));
            Ok(Some(color(entity.with_command(command_topic.clone(), SettableKind::Text, &writer))))
        });
    }
    Ok(())
}

fn add_basic(parts: &mut Parts<'_>, value: AnnouncedValue) -> Result<(), String> {
    let options = parts.options;
    let (brightness, range) = describe_brightness(&value, options)?;
    let mut light = switch(value, options, options.template("state_value_template")?)?;
    let brightness_topic = options.topic("brightness_command_topic")?;
    if let Some(topic) = brightness_topic.clone().filter(|_| options.is("on_command_type", "brightness")) {
        light = switch_by_brightness(light, options, topic)?;
    }
    parts.push(light);
    if let Some(topic) = brightness_topic {
        let template = options.template("brightness_value_template")?;
        let writer = CommandWriter::Template(options.template("brightness_command_template")?);
        let brightness =
            entity(brightness, options.topic("brightness_state_topic")?, template, ValueKind::Number(None));
        parts.push(brightness.with_command(topic, range, &writer));
    }

    parts.add("color_temperature", Some("colour temperature"), |value| {
        let (scale, accepts) = color_temperatures(options)?;
        let writer = |source| CommandWriter::Scaled(source, scale);
        Channel::prefixed("color_temp").entity(
            options,
            with_unit(value, Some("K")),
            kelvin(scale),
            Some(accepts),
            writer,
        )
    });
    let is_announced = |name: &str| options.get(&Channel::prefixed(name).command_topic).is_some();
    if let Some((name, space)) = ColorSpace::ALL.into_iter().find(|(name, _)| is_announced(name)) {
        parts.add("color", Some("colour"), |value| {
            let writer = |source| CommandWriter::Color(source, space);
            let kind = ValueKind::Color(space);
            Ok(Channel::prefixed(name).entity(options, value, kind, Some(SettableKind::Text), writer)?.map(color))
        });
    }
    Ok(())
}

/// A Z-Wave dimmer has no command for "on", so it gets the full brightness. A value has only one command topic.
fn switch_by_brightness(
    light: AnnouncedEntity,
    options: &Options<'_>,
    topic: String,
) -> Result<AnnouncedEntity, String> {
    if options.required_topic("command_topic")? != topic {
        return Err("with `on_command_type: brightness`, both command topics must be the same".to_owned());
    }
    let on = Scale::Steps.render(&options.template("brightness_command_template")?, max_brightness(options)?)?;
    let off = fixed_payload(options, &options.text_or("payload_off", "OFF")?)?;
    Ok(light.with_command(topic, SettableKind::OnOff, &switch_writer(options, on, off)))
}

fn max_brightness(options: &Options<'_>) -> Result<f64, String> {
    Ok(options.number("brightness_scale")?.unwrap_or(255.0))
}

fn describe_brightness(
    light: &AnnouncedValue,
    options: &Options<'_>,
) -> Result<(AnnouncedValue, SettableKind), String> {
    let name = if light.name == "light" { "brightness".to_owned() } else { format!("{}_brightness", light.name) };
    let value = AnnouncedValue::new(&value_name(&[&name]), &label(&name), None);
    // A light that is set to 0 switches off and keeps its brightness, so the command would never be confirmed.
    let range = SettableKind::whole_numbers(1.0, max_brightness(options)?, None);
    Ok((AnnouncedValue { is_diagnostic: light.is_diagnostic, ..value }, range))
}

/// Returns the light's scale, and its range in kelvin.
fn color_temperatures(options: &Options<'_>) -> Result<(Scale, SettableKind), String> {
    let limit = |mireds: &str, kelvin: &str, default: f64| -> Result<f64, String> {
        let converted = options.number(mireds)?.and_then(|mireds| Scale::Mireds.read(mireds));
        Ok(converted.or(options.number(kelvin)?).unwrap_or(default))
    };
    let min = limit("max_mireds", "min_kelvin", DEFAULT_KELVIN[0])?;
    let max = limit("min_mireds", "max_kelvin", DEFAULT_KELVIN[1])?;
    if !(1.0..=max).contains(&min) {
        return Err(format!("its range, {min} to {max} K, is invalid"));
    }
    let scale = if options.is("color_temp_kelvin", "true") { Scale::Steps } else { Scale::Mireds };
    Ok((scale, SettableKind::whole_numbers(min, max, Some("K"))))
}

fn kelvin(scale: Scale) -> ValueKind {
    match scale {
        Scale::Mireds => ValueKind::Scaled(scale),
        _ => ValueKind::Number(Some("K".to_owned())),
    }
}

fn color(entity: AnnouncedEntity) -> Part {
    let mut part = Part::from(entity);
    part.details.is_color = true;
    part
}
