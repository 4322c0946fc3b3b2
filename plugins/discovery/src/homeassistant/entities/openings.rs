//! Covers, valves and locks.
//!
//! On means open or unlocked. A rule takes "off" for its safe state unless it declares one, and may send that late or
//! again, which must never open a door.

use super::parts::{Channel, Part, Parts, fixed_payload, optional_button, switch_writer, with_unit};
use super::single::entity;
use crate::command::CommandWriter;
use crate::homeassistant::options::Options;
use crate::scale::Scale;
use crate::state::{StateReader, ValueKind};
use crate::wit::{AnnouncedCommand, AnnouncedEntity, AnnouncedValue, Confirmation, SettableKind, TopicBinding};

/// A motor confirms a command only when it has arrived.
const TRAVEL_TIMEOUT_SECONDS: u32 = 120;

/// A valve is a cover that can have its position on its main topics. ESPHome's has it on those of a cover.
pub(super) fn add_cover(parts: &mut Parts<'_>, is_valve: bool) -> Result<(), String> {
    let options = parts.options;
    let scale = percent_scale(options, "position_closed", "position_open")?;
    let channel = if options.is("reports_position", "true") {
        Channel::new(["state_topic", "value_template", "command_topic", "command_template"])
    } else {
        Channel::new(["position_topic", "position_template", "set_position_topic", "set_position_template"])
    };
    parts.add("open", None, |value| open(options, value, &channel, scale));
    parts.add("position", Some("position"), |value| percentage(options, value, &channel, "position", scale));
    parts.add("tilt", Some("tilt"), |value| {
        let names = ["tilt_status_topic", "tilt_status_template", "tilt_command_topic", "tilt_command_template"];
        percentage(
            options,
            value,
            &Channel::new(names),
            "tilt_position",
            percent_scale(options, "tilt_min", "tilt_max")?,
        )
    });
    let stop = if is_valve { options.text("payload_stop")? } else { payload(options, "payload_stop", "STOP")? };
    parts.add("stop", Some("stop"), |value| optional_button(options, value, stop));
    Ok(())
}

fn percent_scale(options: &Options<'_>, closed_name: &str, open_name: &str) -> Result<Scale, String> {
    let closed = options.number(closed_name)?.unwrap_or(0.0);
    let open = options.number(open_name)?.unwrap_or(100.0);
    if (open - closed).abs() < 1.0 {
        return Err(format!("`{closed_name}` and `{open_name}` must differ"));
    }
    Ok(Scale::Percent(closed, open))
}

/// Returns `None` if the announcement disables the command with `null`.
fn payload(options: &Options<'_>, name: &str, default: &str) -> Result<Option<String>, String> {
    if options.is_null(name) { Ok(None) } else { options.text_or(name, default).map(Some) }
}

fn texts(options: &Options<'_>, names_and_defaults: &[(&str, &str)]) -> Result<Vec<String>, String> {
    names_and_defaults.iter().map(|(name, default)| options.text_or(name, default)).collect()
}

/// A late "open" would let anybody in. And such a motor often has one button, so that a repetition would stop it.
fn is_entrance(options: &Options<'_>) -> bool {
    ["door", "garage", "gate"].iter().any(|class| options.is("device_class", class))
}

fn open(
    options: &Options<'_>,
    value: AnnouncedValue,
    position: &Channel,
    scale: Scale,
) -> Result<Option<Part>, String> {
    let mut entity = AnnouncedEntity::new(value, read_open(options, position, scale)?);
    if let Some(topic) = options.topic("command_topic")?
        && let Some((open, close)) = open_and_close(options, scale)?
    {
        let is_optimistic = options.is("optimistic", "true") || is_entrance(options);
        let writer =
            if is_optimistic { CommandWriter::Optimistic(open, close) } else { CommandWriter::OnOff(open, close) };
        entity = with_travel_time(entity.with_command(topic, SettableKind::OnOff, &writer));
    }
    let exists = !entity.reads.is_empty() || entity.command.is_some();
    Ok(exists.then(|| Part::from(entity).with_labels("Open", "Closed")))
}

/// The states "closing" and "stopped" do not say whether it is open. The position does.
fn read_open(options: &Options<'_>, position: &Channel, scale: Scale) -> Result<Vec<TopicBinding>, String> {
    let position_topic = options.topic(&position.state_topic)?;
    let Some(topic) = options.topic("state_topic")?.or(position_topic.clone()) else { return Ok(Vec::new()) };
    let mut readers = Vec::new();
    if options.topic("state_topic")?.is_some() {
        let on = texts(options, &[("state_open", "open"), ("state_opening", "opening")])?;
        let off = texts(options, &[("state_closed", "closed")])?;
        readers.push((options.template("value_template")?, ValueKind::Words(on, off).in_field("state")));
    }
    let mut bindings = Vec::new();
    if let Some(position_topic) = position_topic {
        let source = options.template(&position.state_template);
        let kind = ValueKind::IsOpen(scale).in_field("position");
        if position_topic == topic {
            readers.push((source?, kind));
        } else if let Ok(source) = source {
            // An unsupported template is reported for the position, and the state works without it.
            bindings.push(StateReader::Secondary(source, kind).bind(position_topic));
        }
    }
    bindings.insert(0, StateReader::FirstOf(readers).bind(topic));
    Ok(bindings)
}

fn open_and_close(options: &Options<'_>, scale: Scale) -> Result<Option<(String, String)>, String> {
    if options.is("reports_position", "true") {
        let source = options.template("command_template")?;
        return Ok(Some((scale.render(&source, 100.0)?, scale.render(&source, 0.0)?)));
    }
    let payloads = payload(options, "payload_open", "OPEN")?.zip(payload(options, "payload_close", "CLOSE")?);
    let Some((open, close)) = payloads else { return Ok(None) };
    Ok(Some((fixed_payload(options, &open)?, fixed_payload(options, &close)?)))
}

/// `field` has the number if the state is a JSON object.
fn percentage(
    options: &Options<'_>,
    value: AnnouncedValue,
    channel: &Channel,
    field: &str,
    scale: Scale,
) -> Result<Option<AnnouncedEntity>, String> {
    let kind = ValueKind::Scaled(scale).in_field(field);
    let accepts = SettableKind::whole_numbers(0.0, 100.0, scale.unit());
    let writer = |source| CommandWriter::Scaled(source, scale);
    let mut entity = channel.entity(options, with_unit(value, scale.unit()), kind, Some(accepts), writer)?;
    if let Some(command) = entity.as_mut().and_then(|entity| entity.command.as_mut()) {
        command.settable.at_most_once = is_entrance(options);
    }
    Ok(entity.map(with_travel_time))
}

fn with_travel_time(mut entity: AnnouncedEntity) -> AnnouncedEntity {
    if let Some(AnnouncedCommand { settable, .. }) = &mut entity.command
        && settable.confirmation == Confirmation::Report
        && !settable.at_most_once
    {
        settable.timeout_seconds = Some(TRAVEL_TIMEOUT_SECONDS);
    }
    entity
}

pub(super) fn add_lock(parts: &mut Parts<'_>) {
    let options = parts.options;
    let needs_code = options.get("code_format").is_some();
    parts.add("unlocked", None, |value| unlocked(options, value, needs_code));
    parts.add("open", Some("open"), |value| {
        if needs_code {
            return Err("the lock needs a code, so it can only be read".to_owned());
        }
        optional_button(options, value, options.text("payload_open")?)
    });
}

fn unlocked(options: &Options<'_>, value: AnnouncedValue, needs_code: bool) -> Result<Option<Part>, String> {
    const NOT_LOCKED: [(&str, &str); 6] = [
        ("state_unlocked", "UNLOCKED"),
        ("state_unlocking", "UNLOCKING"),
        ("state_locking", "LOCKING"),
        ("state_open", "OPEN"),
        ("state_opening", "OPENING"),
        ("state_jammed", "JAMMED"),
    ];
    let kind = ValueKind::Words(texts(options, &NOT_LOCKED)?, texts(options, &[("state_locked", "LOCKED")])?);
    let mut lock = entity(value, options.topic("state_topic")?, options.template("value_template")?, kind);
    if !needs_code {
        let unlock = fixed_payload(options, &options.text_or("payload_unlock", "UNLOCK")?)?;
        let writer = switch_writer(options, unlock, fixed_payload(options, &options.text_or("payload_lock", "LOCK")?)?);
        lock = lock.with_command(options.required_topic("command_topic")?, SettableKind::OnOff, &writer);
    }
    let mut part = Part::from(lock).with_labels("Unlocked", "Locked");
    part.details.on_at_most_once = true;
    Ok(Some(part))
}
