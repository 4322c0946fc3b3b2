//! One entry of the setting `commands`. Its fields decide which kind of value it sets.

use readings::settings::Settings;
use readings::text::boolean;
use serde_json::Value;

use super::payload::{Payload, PayloadTemplate};
use super::template::Placeholder;
use super::timer::{Timer, TimerRequest};
use super::topic::Topic;

const FIELDS: &[&str] = &[
    "topic",
    "payload",
    "on",
    "off",
    "min",
    "max",
    "step",
    "unit",
    "choices",
    "text",
    "devices",
    "requires",
    "confirmation",
    "atMostOnce",
    "timeoutSeconds",
    "timer",
];
pub(super) const VALUE: &str = "{value}";
/// The device of each message is compared with all entries of `devices`.
const MAX_DEVICES: usize = 256;

/// What a value can be set to. The gateway checks the range and the choices.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "the fields are those of the setting")]
pub enum CommandKind {
    OnOff { on: String, off: String },
    Number { min: Option<f64>, max: Option<f64>, step: Option<f64>, unit: Option<String> },
    Choice(Vec<String>),
    Text,
    Button,
}

/// What makes a command successful.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confirmation {
    /// The device reports the value, or replies.
    Report,
    /// The device replies.
    Acknowledgement,
    /// The command has been sent.
    Sending,
}

/// A value that can be set.
#[derive(Debug)]
pub struct Command {
    /// The name under which devices report the value.
    pub name: String,
    /// What it can be set to.
    pub kind: CommandKind,
    /// What makes the command successful.
    pub confirmation: Confirmation,
    /// Whether sending the command again would repeat its effect.
    pub at_most_once: bool,
    /// The time until the command fails.
    pub timeout_seconds: Option<u32>,
    /// Only devices that have this value offer the command.
    pub requires: Option<String>,
    pub(super) devices: Option<Vec<String>>,
    topic: Topic,
    payload: Payload,
    timer: Option<Timer>,
}

impl Command {
    pub(super) fn parse(name: &str, fields: &Value) -> Result<Self, String> {
        if !fields.is_object() {
            return Err(r#"must be an object such as {"topic":"cmnd/{device}/POWER","on":"ON","off":"OFF"}"#.to_owned());
        }
        let fields = Settings::parse(&fields.to_string(), FIELDS)?;
        let topic = fields.text("topic", Topic::parse)?.ok_or("needs a `topic`, such as `cmnd/{device}/POWER`")?;
        let (kind, payload) = parse_kind_and_payload(&fields)?;
        let is_button = kind == CommandKind::Button;
        if payload.has_duration() {
            return Err("payload: only `timer.start` has a duration".to_owned());
        }
        let at_most_once = fields.flag("atMostOnce")?.unwrap_or(false) || is_button;
        let timer = fields.read("timer", |timer: Value| Timer::parse(&timer, &kind))?;
        if timer.is_some() && at_most_once {
            return Err("timer: is renewed by repeating the command; remove it or `atMostOnce`".to_owned());
        }
        let has_id =
            payload.placeholders().contains(&Placeholder::Id) && timer.iter().all(Timer::has_id_in_every_message);
        let confirmation = parse_confirmation(&fields, is_button, has_id)?;
        let devices = fields.read("devices", check_devices)?;
        let requires_itself = confirmation == Confirmation::Report && devices.is_none();
        Ok(Self {
            name: name.to_owned(),
            kind,
            confirmation,
            at_most_once,
            timeout_seconds: fields.read("timeoutSeconds", Ok)?,
            requires: fields.read("requires", Ok)?.or_else(|| requires_itself.then(|| name.to_owned())),
            devices,
            topic,
            payload,
            timer,
        })
    }

    /// Whether the device can switch the value back by itself.
    #[must_use]
    pub fn has_timer(&self) -> bool {
        self.timer.is_some()
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &Topic> {
        let of_timer = self.timer.iter().flat_map(Timer::messages).flat_map(|message| &message.topic);
        of_timer.chain([&self.topic])
    }

    pub(super) fn placeholders(&self) -> impl Iterator<Item = Placeholder> {
        let of_timer = self.timer.iter().flat_map(Timer::messages).map(|message| &message.payload);
        let in_payloads = of_timer.chain([&self.payload]).flat_map(Payload::placeholders);
        self.topics().flat_map(|topic| topic.0.placeholders()).chain(in_payloads)
    }

    /// Returns the templates of the message that carries out a request.
    pub(super) fn templates(&self, request: Option<TimerRequest>) -> Result<(&Topic, &Payload), String> {
        let message = match (request, &self.timer) {
            (Some(TimerRequest::Start(_)), None) => return Err("its entry in `commands` needs a `timer`".to_owned()),
            (Some(TimerRequest::Start(_)), Some(timer)) => Some(&timer.start),
            (Some(TimerRequest::Cancel), Some(timer)) => timer.cancel.as_ref(),
            _ => None,
        };
        let Some(message) = message else { return Ok((&self.topic, &self.payload)) };
        Ok((message.topic.as_ref().unwrap_or(&self.topic), &message.payload))
    }

    pub(super) fn is_for(&self, device: &str) -> bool {
        let matches = |pattern: &String| match pattern.split_once('*') {
            Some((start, end)) => device.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
            None => pattern == device,
        };
        self.devices.as_ref().is_none_or(|patterns| patterns.iter().any(matches))
    }

    /// Returns a reported text as the command spells it, if the command sets text.
    pub(crate) fn read_text<'a>(&'a self, text: &'a str) -> Option<&'a str> {
        match &self.kind {
            CommandKind::Choice(choices) if !choices.iter().any(|choice| choice == text) => {
                Some(choices.iter().find(|choice| choice.eq_ignore_ascii_case(text)).map_or(text, String::as_str))
            }
            CommandKind::Choice(_) | CommandKind::Text => Some(text),
            _ => None,
        }
    }

    /// Reads a reported text, if the command is a switch.
    pub(crate) fn read_on_off(&self, text: &str) -> Option<bool> {
        match &self.kind {
            CommandKind::OnOff { on, .. } if on.eq_ignore_ascii_case(text) => Some(true),
            CommandKind::OnOff { off, .. } if off.eq_ignore_ascii_case(text) => Some(false),
            CommandKind::OnOff { .. } => boolean(text),
            _ => None,
        }
    }
}

fn parse_kind_and_payload(fields: &Settings) -> Result<(CommandKind, Payload), String> {
    let kind = parse_explicit_kind(fields)?;
    let written: Option<String> = fields.read("payload", Ok)?;
    if kind.is_none() && written.is_none() {
        return Err("needs `on` and `off`, a `payload`, `min` and `max`, `choices` or `text`".to_owned());
    }
    let text = written.as_deref().unwrap_or(VALUE);
    let template = PayloadTemplate::parse(text).map_err(|error| format!("payload: {error}"))?;
    let kind = match kind {
        Some(_) if !template.has_value() => return Err(format!("payload: needs the placeholder {VALUE}")),
        Some(kind) => kind,
        None if template.has_quoted_value() => CommandKind::Text,
        None if template.has_value() => CommandKind::Number { min: None, max: None, step: None, unit: None },
        None => CommandKind::Button,
    };
    let CommandKind::OnOff { on, off } = &kind else { return Ok((kind, Payload::Single(template))) };
    let payload = switch_payload(text, on, off)?;
    Ok((kind, payload))
}

pub(super) fn switch_payload(text: &str, on: &str, off: &str) -> Result<Payload, String> {
    Ok(Payload::OnOff { on: insert_word(text, "on", on)?, off: insert_word(text, "off", off)? })
}

/// Returns the payload for the field `on` or `off`.
fn insert_word(payload: &str, field: &str, word: &str) -> Result<PayloadTemplate, String> {
    if word.contains(VALUE) || payload.matches(VALUE).count() > 1 {
        return Err(format!("{field}: a switch can have {VALUE} only once, in `payload`"));
    }
    PayloadTemplate::parse(&payload.replace(VALUE, word)).map_err(|error| format!("{field}: {error}"))
}

fn parse_explicit_kind(fields: &Settings) -> Result<Option<CommandKind>, String> {
    let choice = fields.read("choices", |choices| Ok(CommandKind::Choice(choices)))?;
    let text = fields.flag("text")?.unwrap_or(false).then_some(CommandKind::Text);
    let mut kinds = [parse_switch(fields)?, parse_range(fields)?, choice, text].into_iter().flatten();
    match (kinds.next(), kinds.next()) {
        (kind, None) => Ok(kind),
        _ => Err("can have only one of these: `on` and `off`, a range or unit, `choices`, `text`".to_owned()),
    }
}

fn parse_switch(fields: &Settings) -> Result<Option<CommandKind>, String> {
    let to_text = |value: Value| Ok(value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    match (fields.read("on", to_text)?, fields.read("off", to_text)?) {
        (None, None) => Ok(None),
        (Some(on), Some(off)) if on != off => Ok(Some(CommandKind::OnOff { on, off })),
        _ => Err("needs both `on` and `off`, and they must differ; for a toggle, give only a `payload`".to_owned()),
    }
}

fn parse_range(fields: &Settings) -> Result<Option<CommandKind>, String> {
    let min = fields.read("min", Ok)?;
    let max = fields.read("max", Ok)?;
    let step = fields.read("step", Ok)?;
    let unit = fields.read("unit", Ok)?;
    let is_given = min.is_some() || max.is_some() || step.is_some() || unit.is_some();
    Ok(is_given.then_some(CommandKind::Number { min, max, step, unit }))
}

fn parse_confirmation(fields: &Settings, is_button: bool, has_id: bool) -> Result<Confirmation, String> {
    let given = fields.text("confirmation", |text| match text {
        "report" if is_button => Err("a button has no value to report; use `acknowledgement` or `sending`".to_owned()),
        "report" => Ok(Confirmation::Report),
        "acknowledgement" if has_id => Ok(Confirmation::Acknowledgement),
        "acknowledgement" => Err("the payload needs {id}, so that the device can refer to the command".to_owned()),
        "sending" => Ok(Confirmation::Sending),
        _ => Err("must be `report`, `acknowledgement` or `sending`".to_owned()),
    })?;
    Ok(given.unwrap_or(match (is_button, has_id) {
        (false, _) => Confirmation::Report,
        (true, true) => Confirmation::Acknowledgement,
        (true, false) => Confirmation::Sending,
    }))
}

fn check_devices(patterns: Vec<String>) -> Result<Vec<String>, String> {
    if !(1..=MAX_DEVICES).contains(&patterns.len()) || patterns.iter().any(|name| name.matches('*').count() > 1) {
        return Err(format!("must have 1 to {MAX_DEVICES} names, each with at most one `*`"));
    }
    Ok(patterns)
}
