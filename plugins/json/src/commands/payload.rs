//! The payload of a command. In a JSON template, text is escaped, so that it cannot add or change a field.

use readings::text::{push_number, push_string};

use super::template::{NameLookup, Placeholder, Template};

const MAX_BYTES: usize = 4096;

/// What a command sets a value to.
#[derive(Debug, Clone, Copy)]
pub enum CommandValue<'a> {
    /// On or off.
    OnOff(bool),
    /// A finite number.
    Number(f64),
    /// A text or a choice.
    Text(&'a str),
}

/// What a command fills in, apart from the names of its device.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arguments<'a> {
    pub(super) id: u64,
    pub(super) value: Option<CommandValue<'a>>,
    /// Only the payload that starts a timer uses it.
    pub(super) duration_ms: u32,
}

/// Where a placeholder stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    PlainText,
    JsonValue,
    JsonString,
}

#[derive(Debug)]
pub(super) struct PayloadTemplate {
    template: Template,
    /// One for each placeholder.
    positions: Vec<Position>,
}

impl PayloadTemplate {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("has more than {MAX_BYTES} bytes"));
        }
        let template = Template::parse(text)?;
        let is_json = template.literals().next().is_some_and(|start| start.trim_start().starts_with(['{', '[', '"']));
        if !is_json {
            return Ok(Self { positions: vec![Position::PlainText; template.parts.len()], template });
        }
        let payload = Self { positions: json_positions(&template), template };
        let arguments = Arguments { id: 1, value: Some(CommandValue::Text("x")), duration_ms: 1000 };
        let sample = payload.render(arguments, &|_| Ok("x"))?;
        match serde_json::from_str::<serde_json::Value>(&sample) {
            Ok(_) => Ok(payload),
            Err(_) => Err("starts like JSON, but is not valid JSON; check its quotes and braces".to_owned()),
        }
    }

    pub(super) fn has_value(&self) -> bool {
        self.template.placeholders().any(|placeholder| placeholder == Placeholder::Value)
    }

    pub(super) fn has_quoted_value(&self) -> bool {
        let mut placeholders = self.template.placeholders().zip(&self.positions);
        placeholders.any(|found| found == (Placeholder::Value, &Position::JsonString))
    }

    fn render(&self, arguments: Arguments<'_>, name_of: NameLookup<'_, '_>) -> Result<String, String> {
        let Arguments { id, value, duration_ms } = arguments;
        let mut payload = String::new();
        for ((literal, placeholder), position) in self.template.parts.iter().zip(&self.positions) {
            payload.push_str(literal);
            match (placeholder, value) {
                (Placeholder::Id, _) => payload.push_str(&id.to_string()),
                (Placeholder::Seconds, _) => push_number(f64::from(duration_ms) / 1000.0, &mut payload),
                (Placeholder::Milliseconds, _) => payload.push_str(&duration_ms.to_string()),
                (Placeholder::Value, Some(CommandValue::Number(number))) => push_number(number, &mut payload),
                (Placeholder::Value, Some(CommandValue::Text(text))) => push_text(text, *position, &mut payload),
                (Placeholder::Value, _) => return Err("the value must be a number or text".to_owned()),
                _ => push_text(name_of(*placeholder)?, *position, &mut payload),
            }
        }
        Ok(payload + &self.template.end)
    }
}

fn json_positions(template: &Template) -> Vec<Position> {
    let mut positions = Vec::new();
    let mut is_in_string = false;
    for (literal, _) in &template.parts {
        let mut is_escaped = false;
        for byte in literal.bytes() {
            if byte == b'"' && !is_escaped {
                is_in_string = !is_in_string;
            }
            is_escaped = byte == b'\\' && !is_escaped;
        }
        positions.push(if is_in_string { Position::JsonString } else { Position::JsonValue });
    }
    positions
}

fn push_text(text: &str, position: Position, payload: &mut String) {
    match position {
        Position::PlainText => payload.push_str(text),
        Position::JsonValue => push_string(text, payload),
        Position::JsonString => {
            let mut quoted = String::new();
            push_string(text, &mut quoted);
            payload.push_str(&quoted[1..quoted.len() - 1]);
        }
    }
}

#[derive(Debug)]
pub(super) enum Payload {
    OnOff { on: PayloadTemplate, off: PayloadTemplate },
    Single(PayloadTemplate),
}

impl Payload {
    pub(super) fn placeholders(&self) -> Vec<Placeholder> {
        match self {
            Self::OnOff { on, off } => on.template.placeholders().chain(off.template.placeholders()).collect(),
            Self::Single(payload) => payload.template.placeholders().collect(),
        }
    }

    pub(super) fn has_duration(&self) -> bool {
        self.placeholders().iter().any(|used| matches!(used, Placeholder::Seconds | Placeholder::Milliseconds))
    }

    pub(super) fn render(&self, arguments: Arguments<'_>, name_of: NameLookup<'_, '_>) -> Result<String, String> {
        let template = match (self, arguments.value) {
            (Self::OnOff { on, .. }, Some(CommandValue::OnOff(true))) => on,
            (Self::OnOff { off, .. }, Some(CommandValue::OnOff(false))) => off,
            (Self::OnOff { .. }, _) => return Err("the value must be on or off".to_owned()),
            (Self::Single(template), _) => template,
        };
        template.render(arguments, name_of)
    }
}
