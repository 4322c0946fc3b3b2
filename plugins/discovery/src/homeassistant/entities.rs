//! The kinds of entities, with Home Assistant's defaults.

use readings::document::Kind;
use readings::text::{excerpt, is_one_of};

use super::options::Options;
use crate::announcement::{display_text, shorten};
use crate::command::CommandWriter;
use crate::names::{label, value_name};
use crate::state::{StateReader, ValueKind};
use crate::template::{Datum, IDENTITY, Template};
use crate::wit::{AnnouncedEntity, AnnouncedValue, NumberRange, SettableKind, ValueClass, ValueFacts};

const MAX_DECIMALS: u8 = 15;

/// Returns one entity, or two for a light with a brightness.
pub(super) fn read(platform: &str, name: &str, options: &Options<'_>) -> Result<Vec<AnnouncedEntity>, String> {
    let value = describe(name, options);
    let entity = match platform {
        "sensor" => sensor(value, options),
        "binary_sensor" => binary_sensor(value, options),
        "switch" => switch(value, options, options.template("value_template")?),
        "number" => number(value, options),
        "select" => select(value, options),
        "text" if options.is("mode", "password") => Err("it is a password, which would be stored and shown".to_owned()),
        "text" => settable(value, options, ValueKind::Text, SettableKind::Text),
        "button" => button(value, options),
        "light" => return light(value, options),
        _ => Err(format!("entities of the kind {} are not supported", excerpt(platform))),
    };
    Ok(vec![entity?])
}

/// Returns `None` if the entity has neither a class nor an expiry. An odd option must not cost the entity.
pub(super) fn facts(platform: &str, name: &str, options: &Options<'_>) -> Option<ValueFacts> {
    let class = match (platform, display_text(options.get("state_class")).as_deref()) {
        ("sensor", Some("total" | "total_increasing")) => Some(ValueClass::Counter),
        ("sensor", Some("measurement")) => Some(ValueClass::Gauge),
        ("sensor", _) if options.is("device_class", "enum") => Some(ValueClass::State),
        ("select", _) => Some(ValueClass::State),
        _ => None,
    };
    let expiry = options.number("expire_after").unwrap_or_default().filter(|seconds| *seconds > 0.0);
    let max_age_seconds = expiry.map(|seconds| seconds.ceil() as u32);
    (class.is_some() || max_age_seconds.is_some()).then(|| ValueFacts { name: name.to_owned(), class, max_age_seconds })
}

fn describe(name: &str, options: &Options<'_>) -> AnnouncedValue {
    let field = |name| display_text(options.get(name));
    let label = field("name").unwrap_or_else(|| label(name));
    let decimals = options.number("suggested_display_precision").unwrap_or_default();
    AnnouncedValue {
        is_diagnostic: field("entity_category").is_some() || options.is("enabled_by_default", "false"),
        decimals: decimals.map(|decimals| (decimals as u8).min(MAX_DECIMALS)),
        ..AnnouncedValue::new(name, &label, field("unit_of_measurement").as_deref())
    }
}

fn entity(value: AnnouncedValue, topic: Option<String>, template: String, kind: ValueKind) -> AnnouncedEntity {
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

fn sensor(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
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

fn binary_sensor(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    if options.get("off_delay").is_some() {
        return Err("`off_delay` is not supported, so the value would stay on".to_owned());
    }
    let kind = ValueKind::OnOff(options.text_or("payload_on", "ON")?, options.text_or("payload_off", "OFF")?);
    let label = label_of_on(options).or(value.label);
    read_only(AnnouncedValue { label, ..value }, options, kind)
}

/// Says what "on" means, because "Contact: off" reads as an open door, but is a closed one.
fn label_of_on(options: &Options<'_>) -> Option<String> {
    let class = display_text(options.get("device_class"))?;
    let meaning = match class.as_str() {
        "door" | "garage_door" | "opening" | "window" => "open",
        "lock" => "unlocked",
        "battery" => "low",
        "battery_charging" => "charging",
        "connectivity" | "plug" => "connected",
        "safety" => "at risk",
        "update" => "available",
        "cold" | "moving" | "problem" | "running" => &class,
        "carbon_monoxide" | "gas" | "heat" | "light" | "moisture" | "motion" | "occupancy" | "power" | "presence"
        | "smoke" | "sound" | "tamper" | "vibration" => "detected",
        _ => return None,
    };
    let subject = display_text(options.get("name")).unwrap_or_else(|| label(&class));
    let is_clear = subject.split(' ').any(|word| word.eq_ignore_ascii_case(meaning));
    if is_clear { Some(subject) } else { shorten(&format!("{subject} {meaning}")) }
}

fn switch(value: AnnouncedValue, options: &Options<'_>, template: String) -> Result<AnnouncedEntity, String> {
    let on = options.text_or("payload_on", "ON")?;
    let off = options.text_or("payload_off", "OFF")?;
    let kind = ValueKind::OnOff(options.text_or("state_on", &on)?, options.text_or("state_off", &off)?);
    let writer = switch_writer(options, fixed_payload(options, &on)?, fixed_payload(options, &off)?);
    let entity = entity(value, options.topic("state_topic")?, template, kind);
    Ok(entity.with_command(options.required_topic("command_topic")?, SettableKind::OnOff, &writer))
}

/// ESPHome announces a state topic even for a switch that only runs an action, and never reports it as on.
fn switch_writer(options: &Options<'_>, on: String, off: String) -> CommandWriter {
    if options.is("optimistic", "true") { CommandWriter::Optimistic(on, off) } else { CommandWriter::OnOff(on, off) }
}

fn fixed_payload(options: &Options<'_>, value: &str) -> Result<String, String> {
    Template::parse(&options.template("command_template")?)?.write(&Datum::new(Kind::String, value))
}

fn number(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    let range = NumberRange {
        min: options.number("min")?.or(Some(0.0)),
        max: options.number("max")?.or(Some(100.0)),
        step: options.number("step")?,
        unit: value.unit.clone(),
    };
    settable(value, options, ValueKind::Number(range.unit.clone()), SettableKind::Number(range))
}

fn select(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    let choices = options.list("options").into_iter().map(|choice| Datum::from_json(choice).text).collect();
    settable(value, options, ValueKind::Text, SettableKind::Choice(choices))
}

fn button(value: AnnouncedValue, options: &Options<'_>) -> Result<AnnouncedEntity, String> {
    let writer = CommandWriter::Fixed(fixed_payload(options, &options.text_or("payload_press", "PRESS")?)?);
    let topic = options.required_topic("command_topic")?;
    Ok(AnnouncedEntity::new(value, Vec::new()).with_command(topic, SettableKind::Button, &writer))
}

fn light(value: AnnouncedValue, options: &Options<'_>) -> Result<Vec<AnnouncedEntity>, String> {
    match options.text_or("schema", "basic")?.as_str() {
        "json" => json_light(value, options),
        "basic" | "default" => basic_light(value, options),
        schema => Err(format!("lights with the schema {} are not supported", excerpt(schema))),
    }
}

fn json_light(value: AnnouncedValue, options: &Options<'_>) -> Result<Vec<AnnouncedEntity>, String> {
    let state_topic = options.topic("state_topic")?;
    let command_topic = options.required_topic("command_topic")?;
    let (brightness, range) = describe_brightness(&value, options)?;

    let kind = ValueKind::OnOff("ON".to_owned(), "OFF".to_owned());
    let writer = switch_writer(options, r#"{"state":"ON"}"#.to_owned(), r#"{"state":"OFF"}"#.to_owned());
    let light = entity(value, state_topic.clone(), "{{value_json.state}}".to_owned(), kind);
    let light = light.with_command(command_topic.clone(), SettableKind::OnOff, &writer);
    let has_dimmable_mode = options.list("supported_color_modes").iter().any(|mode| mode.text() != "onoff");
    if !has_dimmable_mode && !options.is("brightness", "true") {
        return Ok(vec![light]);
    }

    let writer = CommandWriter::Template(r#"{"state":"ON","brightness":{{value}}}"#.to_owned());
    let brightness = entity(brightness, state_topic, "{{value_json.brightness}}".to_owned(), ValueKind::Number(None));
    Ok(vec![light, brightness.with_command(command_topic, range, &writer)])
}

fn basic_light(value: AnnouncedValue, options: &Options<'_>) -> Result<Vec<AnnouncedEntity>, String> {
    if options.is("on_command_type", "brightness") {
        return Err("lights that are switched on by a brightness (`on_command_type`) are not supported".to_owned());
    }
    let (brightness, range) = describe_brightness(&value, options)?;
    let light = switch(value, options, options.template("state_value_template")?)?;
    let Some(command_topic) = options.topic("brightness_command_topic")? else { return Ok(vec![light]) };

    let template = options.template("brightness_value_template")?;
    let writer = CommandWriter::Template(options.template("brightness_command_template")?);
    let brightness = entity(brightness, options.topic("brightness_state_topic")?, template, ValueKind::Number(None));
    Ok(vec![light, brightness.with_command(command_topic, range, &writer)])
}

fn describe_brightness(
    light: &AnnouncedValue,
    options: &Options<'_>,
) -> Result<(AnnouncedValue, SettableKind), String> {
    let name = if light.name == "light" { "brightness".to_owned() } else { format!("{}_brightness", light.name) };
    let value = AnnouncedValue::new(&value_name(&[&name]), &label(&name), None);
    // A light that is set to 0 switches off and keeps its brightness, so the command would never be confirmed.
    let range = SettableKind::whole_numbers(1.0, options.number("brightness_scale")?.unwrap_or(255.0), None);
    Ok((AnnouncedValue { is_diagnostic: light.is_diagnostic, ..value }, range))
}
