//! The placeholders in the topics and payloads of commands.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Placeholder {
    Value,
    Id,
    Device,
    /// The duration of a timer.
    Seconds,
    Milliseconds,
    /// Counted from 1.
    Wildcard(usize),
}

/// Returns the text of [`Placeholder::Device`] or [`Placeholder::Wildcard`].
pub(super) type NameLookup<'a, 'b> = &'a dyn Fn(Placeholder) -> Result<&'b str, String>;

impl Placeholder {
    /// Whether it names the device, and so is the same for all its commands.
    pub(super) fn is_name(self) -> bool {
        matches!(self, Self::Device | Self::Wildcard(_))
    }

    fn parse(name: &str) -> Result<Self, String> {
        match (name, name.parse()) {
            ("value", _) => Ok(Self::Value),
            ("id", _) => Ok(Self::Id),
            ("device", _) => Ok(Self::Device),
            ("seconds", _) => Ok(Self::Seconds),
            ("milliseconds", _) => Ok(Self::Milliseconds),
            (_, Ok(number @ 1..)) => Ok(Self::Wildcard(number)),
            _ => Err(format!(
                "unknown placeholder {{{name}}}; use {{device}} or {{1}}, and in a payload also {{value}} or {{id}}"
            )),
        }
    }
}

impl fmt::Display for Placeholder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value => formatter.write_str("{value}"),
            Self::Id => formatter.write_str("{id}"),
            Self::Device => formatter.write_str("{device}"),
            Self::Seconds => formatter.write_str("{seconds}"),
            Self::Milliseconds => formatter.write_str("{milliseconds}"),
            Self::Wildcard(number) => write!(formatter, "{{{number}}}"),
        }
    }
}

/// Text with placeholders.
#[derive(Debug)]
pub(super) struct Template {
    /// Each placeholder, with the text before it.
    pub(super) parts: Vec<(String, Placeholder)>,
    pub(super) end: String,
}

impl Template {
    /// Only braces around a word are a placeholder, so that those of JSON need no escaping.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut literal_start = 0;
        for (start, _) in text.match_indices('{') {
            let rest = &text[start + 1..];
            let length = rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count();
            if length > 0 && rest[length..].starts_with('}') {
                parts.push((text[literal_start..start].to_owned(), Placeholder::parse(&rest[..length])?));
                literal_start = start + length + 2;
            }
        }
        Ok(Self { parts, end: text[literal_start..].to_owned() })
    }

    pub(super) fn placeholders(&self) -> impl Iterator<Item = Placeholder> {
        self.parts.iter().map(|(_, placeholder)| *placeholder)
    }

    pub(super) fn literals(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().map(|(literal, _)| literal.as_str()).chain([self.end.as_str()])
    }
}
