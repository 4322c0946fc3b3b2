//! The settings `device`, `deviceFromTopic`, `trimDevice`, `idType` and `type`, and their templates.

use std::borrow::Cow;

use crate::RawMessage;
use crate::document::{Kind, Pointer, Value};
use crate::notices::Notices;
use crate::settings::Settings;
use crate::text::{excerpt, is_one_of};

/// The API's limit is the same number of characters.
const MAX_BYTES: usize = 256;
/// Each pointer costs a search of the payload.
const MAX_POINTERS: usize = 4;
/// As the last level of a topic, these words name a kind of message, and not a device.
const MESSAGE_KINDS: &[&str] =
    &["state", "status", "data", "telemetry", "sensor", "up", "json", "senml", "result", "reply", "response", "rpc"];
const NO_USER: &str = "the message has no user for {user}; only clients that log in to the gateway's broker have one";

#[derive(Debug, PartialEq, Eq)]
enum Part {
    Literal(String),
    Topic,
    ClientId,
    User,
    BaseName,
    /// Counted from 1.
    Wildcard(usize),
    /// An index into [`Target::pointers`].
    Pointer(usize),
}

/// The values of the placeholders.
#[derive(Debug, Clone, Copy)]
pub struct Placeholders<'a> {
    /// The message.
    pub message: &'a RawMessage<'a>,
    /// The value at each of [`Target::pointers`].
    pub values: &'a [Option<Value<'a>>],
    /// The device that the protocol names, such as SenML's base name. Empty if there is none.
    pub base_name: &'a str,
    /// The level of the topic that names the payload's value. Empty if the payload has its own names.
    pub value_name: &'a str,
}

/// Names the device and the type of decoded measurements.
#[derive(Debug)]
pub struct Target {
    /// By default, the base name, or else what the wildcards matched, or else the client id.
    device: Option<Vec<Part>>,
    /// Whether that default uses the wildcards.
    uses_wildcards: bool,
    kind: Vec<Part>,
    has_base_name: bool,
    trims_device: bool,
    /// The type of the device's external id, unless it is the gateway's default.
    pub id_type: Option<String>,
    /// The pointers in the templates.
    pub pointers: Vec<Pointer>,
}

impl Target {
    /// Reads the settings. `has_base_name` allows the placeholder `{baseName}`.
    ///
    /// # Errors
    /// Names the invalid field.
    pub fn parse(settings: &Settings, has_base_name: bool) -> Result<Self, String> {
        let mut pointers = Vec::new();
        let device = settings.text("device", |text| parse_template(text, has_base_name, &mut pointers))?;
        let kind = settings.text("type", |text| parse_template(text, has_base_name, &mut pointers))?;
        let kind = kind.unwrap_or_else(|| vec![Part::Literal("telemetry".to_owned())]);
        let id_type = settings.text("idType", |text| check_length(text).map(|()| text.to_owned()))?;
        let trims_device = settings.flag("trimDevice")?.unwrap_or(false);
        let uses_wildcards = settings.flag("deviceFromTopic")?.unwrap_or(true);
        Ok(Self { device, uses_wildcards, kind, has_base_name, trims_device, id_type, pointers })
    }

    /// Whether the device's id depends on the base name.
    #[must_use]
    pub fn device_has_base_name(&self) -> bool {
        self.has_base_name && self.device.as_ref().is_none_or(|parts| parts.contains(&Part::BaseName))
    }

    /// Whether the device's id can differ from the name that the protocol gives it.
    #[must_use]
    pub fn renames_device(&self) -> bool {
        self.device.is_some() || self.trims_device
    }

    /// Returns a source key that tells devices on the same topic apart, if the topic does not name them.
    #[must_use]
    pub fn source_key(&self) -> Option<String> {
        let mut key = if self.device_has_base_name() { " {/0/bn}".to_owned() } else { String::new() };
        for part in self.device.iter().flatten() {
            match part {
                Part::Pointer(index) => key.push_str(&format!(" {{{}}}", self.pointers[*index])),
                // The key is cut off at a limit, so the user goes before anything that the payload chooses.
                Part::User => key.insert_str(0, " {user}"),
                _ => {}
            }
        }
        (!key.is_empty()).then(|| format!("{{topic}}{key}"))
    }

    /// Returns the external id of the device.
    ///
    /// # Errors
    /// If a placeholder has no value, or the id is empty or too long.
    pub fn device(&self, placeholders: Placeholders<'_>, notices: &mut Notices<'_>) -> Result<String, String> {
        let parts = match &self.device {
            Some(parts) => parts.as_slice(),
            None => &[self.default_device(placeholders, notices)],
        };
        let device = self.render(parts, placeholders, self.trims_device).map_err(|error| format!("device: {error}"))?;
        if device.trim().len() < device.len() {
            notices.report("device:spaces", &|| {
                format!(
                    "the device {} has spaces around its name, which make it another device; set `trimDevice` to true",
                    excerpt(&device)
                )
            });
        }
        Ok(device)
    }

    fn default_device(&self, placeholders: Placeholders<'_>, notices: &mut Notices<'_>) -> Part {
        let Placeholders { message, base_name, value_name, .. } = placeholders;
        if !base_name.is_empty() {
            return Part::BaseName;
        }
        let matched = message.wildcards.iter().flat_map(|levels| levels.split('/'));
        let mut levels: Vec<_> = matched.filter(|level| !level.is_empty()).collect();
        if levels.is_empty() || !self.uses_wildcards {
            return Part::ClientId;
        }
        if matches!(levels[..], [_, .., last] if is_one_of(last, MESSAGE_KINDS) && last != value_name) {
            levels.pop();
        }
        match levels[..] {
            [_, .., last] if last == value_name => levels.truncate(levels.len() - 1),
            [only] if only == value_name && only != message.client_id => notices.report("device:wildcard", &|| {
                format!(
                    "the topic's level {} names both the device and its value; set `device` to `{{1}}` if each topic \
                     is a device, or else to the name of their common device",
                    excerpt(only)
                )
            }),
            _ => {}
        }
        Part::Literal(levels.join("/"))
    }

    /// Returns the type of the measurement.
    ///
    /// # Errors
    /// If a placeholder has no value, or the type is empty or too long.
    pub fn kind(&self, placeholders: Placeholders<'_>) -> Result<String, String> {
        self.render(&self.kind, placeholders, false).map_err(|error| format!("type: {error}"))
    }

    fn render(&self, parts: &[Part], placeholders: Placeholders<'_>, trims: bool) -> Result<String, String> {
        let mut text = String::new();
        for part in parts {
            let value = self.value_of(part, placeholders)?;
            text.push_str(if trims && !matches!(part, Part::Literal(_) | Part::User) { value.trim() } else { &value });
            if text.len() > MAX_BYTES {
                break;
            }
        }
        if trims && !parts.contains(&Part::User) {
            text = text.trim().to_owned();
        }
        check_length(&text).map(|()| text)
    }

    fn value_of<'a>(&self, part: &'a Part, placeholders: Placeholders<'a>) -> Result<Cow<'a, str>, String> {
        let Placeholders { message, values, base_name, .. } = placeholders;
        match part {
            Part::Literal(literal) => Ok(literal.into()),
            Part::Topic => Ok(message.topic.into()),
            Part::ClientId => Ok(message.client_id.into()),
            Part::User => message.host.user().map(Cow::Owned).ok_or_else(|| NO_USER.to_owned()),
            Part::BaseName if base_name.is_empty() => Err("the record has no base name".to_owned()),
            Part::BaseName => Ok(base_name.into()),
            Part::Wildcard(number) => match message.wildcards.get(number - 1) {
                Some(level) => Ok(level.into()),
                None => Err(format!("the input's topic filter has no wildcard for {{{number}}}")),
            },
            Part::Pointer(index) => match values[*index].filter(|value| is_name(*value)) {
                Some(value) => Ok(value.text()),
                None => Err(format!("the payload has no string or number at {}", self.pointers[*index])),
            },
        }
    }
}

/// Accepts an id such as `007`, but not `NaN` or `None`.
fn is_name(value: Value<'_>) -> bool {
    match value.kind() {
        Kind::String | Kind::Number => true,
        Kind::Unquoted => value.raw().starts_with(|char: char| char.is_ascii_digit()),
        _ => false,
    }
}

fn check_length(text: &str) -> Result<(), String> {
    if (1..=MAX_BYTES).contains(&text.len()) { Ok(()) } else { Err(format!("must have 1 to {MAX_BYTES} bytes")) }
}

fn parse_template(mut text: &str, has_base_name: bool, pointers: &mut Vec<Pointer>) -> Result<Vec<Part>, String> {
    check_length(text)?;
    let mut parts = Vec::new();
    while let Some((literal, rest)) = text.split_once('{') {
        let (name, rest) = rest.split_once('}').ok_or("a `{` is not closed")?;
        parts.push(Part::Literal(literal.to_owned()));
        parts.push(match (name, name.parse()) {
            ("topic", _) => Part::Topic,
            ("clientId", _) => Part::ClientId,
            ("user", _) => Part::User,
            ("baseName", _) if has_base_name => Part::BaseName,
            (_, Ok(number @ 1..)) => Part::Wildcard(number),
            _ if name.starts_with('/') => {
                pointers.push(Pointer::parse(name)?);
                Part::Pointer(pointers.len() - 1)
            }
            _ => {
                let more = if has_base_name { "{baseName}, " } else { "" };
                return Err(format!(
                    "unknown placeholder {{{name}}}; use {more}{{user}}, {{clientId}}, {{topic}}, {{1}} or {{/json/pointer}}"
                ));
            }
        });
        text = rest;
    }
    if pointers.len() > MAX_POINTERS {
        return Err(format!("the templates have more than {MAX_POINTERS} pointers"));
    }
    parts.push(Part::Literal(text.to_owned()));
    Ok(parts)
}
