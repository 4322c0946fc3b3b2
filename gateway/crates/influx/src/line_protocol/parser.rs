//! Parses one line. The errors start with InfluxDB's words, which users search for.

use std::borrow::Cow;

use tidegate_influxql::FieldType;

use super::framing::{name_length, string_length};
use super::precision::Precision;

const MAX_LINE_BYTES: usize = 128 << 10;
pub(crate) const MAX_TAGS: usize = 100;
const MAX_FIELDS: usize = 1000;
/// A plain decimal up to this length cannot overflow, and is stored with the sender's digits.
const MAX_PLAIN_FLOAT_BYTES: usize = 32;

/// The characters that a backslash escapes. Before any other, it stands for itself.
const NAME_ESCAPES: &[char] = &[',', ' ', '=', '"'];
const TAG_ESCAPES: &[char] = &[',', ' ', '='];
const STRING_ESCAPES: &[char] = &['"', '\\'];

type ParseResult<T> = Result<T, &'static str>;

/// One point. Names and strings have no escapes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    /// Not empty.
    pub measurement: Cow<'a, str>,
    /// Keys and values, sorted by key. The keys are distinct.
    pub tags: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// At least one, sorted by key. The keys are distinct.
    pub fields: Vec<Field<'a>>,
    /// Nanoseconds since 1970, if the line has a timestamp.
    pub time_ns: Option<i64>,
}

/// One field of a point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// Not empty.
    pub key: Cow<'a, str>,
    /// The type of the value.
    pub field_type: FieldType,
    /// The content of a string, or else the value as JSON.
    pub value: Cow<'a, str>,
}

/// Parses a line without surrounding white space.
pub fn parse_line(line: &[u8], precision: Precision) -> ParseResult<Line<'_>> {
    if line.len() > MAX_LINE_BYTES {
        return Err("the line is longer than 128 KiB");
    }
    let rest = str::from_utf8(line).map_err(|_| "the line is not UTF-8")?;
    let mut parser = LineParser { rest, has_escapes: memchr::memchr(b'\\', line).is_some() };
    let measurement = parser.name(ends_value, NAME_ESCAPES).ok_or("missing measurement")?;
    let tags = parser.tags()?;
    let explain = |reason| {
        if has_bare_return(rest) { "a line must end with a line feed, not only a carriage return" } else { reason }
    };
    let fields = parser.fields().map_err(explain)?;
    let time_ns = parser.timestamp(precision).map_err(explain)?;
    Ok(Line { measurement, tags, fields, time_ns })
}

/// Whether there is a carriage return outside of strings.
fn has_bare_return(line: &str) -> bool {
    line.split('"').step_by(2).any(|part| part.contains('\r'))
}

/// The start of a series' lines, such as `cpu,host=pi`.
pub fn series_key(measurement: &str, tags: &[(impl AsRef<str>, impl AsRef<str>)]) -> String {
    let mut key = String::new();
    // In a measurement, an equals sign or a quote needs an escape only to keep a backslash before it.
    push_escaped(measurement, if measurement.contains('\\') { NAME_ESCAPES } else { &[',', ' '] }, &mut key);
    for (name, value) in tags {
        key.push(',');
        push_escaped(name.as_ref(), TAG_ESCAPES, &mut key);
        key.push('=');
        push_escaped(value.as_ref(), TAG_ESCAPES, &mut key);
    }
    key
}

fn push_escaped(name: &str, escapes: &[char], out: &mut String) {
    for char in name.chars() {
        if escapes.contains(&char) {
            out.push('\\');
        }
        out.push(char);
    }
}

fn ends_value(byte: u8) -> bool {
    matches!(byte, b',' | b' ')
}

fn ends_key(byte: u8) -> bool {
    matches!(byte, b',' | b' ' | b'=')
}

struct LineParser<'a> {
    rest: &'a str,
    /// Spares most lines the search for a backslash in each name.
    has_escapes: bool,
}

impl<'a> LineParser<'a> {
    fn tags(&mut self) -> ParseResult<Vec<(Cow<'a, str>, Cow<'a, str>)>> {
        let mut tags = Vec::new();
        while self.skip(',') {
            if tags.len() == MAX_TAGS {
                return Err("the line has more than 100 tags");
            }
            let key = self.name(ends_key, TAG_ESCAPES).ok_or("missing tag key")?;
            if !self.skip('=') {
                return Err("missing tag value");
            }
            let value = self.name(ends_key, TAG_ESCAPES).ok_or("missing tag value")?;
            if self.skip('=') {
                return Err("invalid tag format; put a backslash before an equals sign in a value");
            }
            tags.push((key, value));
        }
        tags.sort_unstable();
        if tags.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err("duplicate tags");
        }
        Ok(tags)
    }

    fn fields(&mut self) -> ParseResult<Vec<Field<'a>>> {
        self.rest = self.rest.trim_ascii_start();
        if self.rest.is_empty() {
            return Err("missing fields");
        }
        let mut fields = Vec::with_capacity(8);
        fields.push(self.field()?);
        while self.skip(',') {
            if fields.len() == MAX_FIELDS {
                return Err("the line has more than 1000 fields");
            }
            fields.push(self.field()?);
        }
        // Telegraf varies the order, and a chunk stores each order once. Of a repeated key, the last value wins.
        fields.reverse();
        fields.sort_by(|a, b| a.key.cmp(&b.key));
        fields.dedup_by(|a, b| a.key == b.key);
        Ok(fields)
    }

    fn field(&mut self) -> ParseResult<Field<'a>> {
        let key = self.name(ends_key, NAME_ESCAPES).ok_or("missing field key")?;
        if !self.skip('=') {
            return Err("invalid field format; put a backslash before a space or comma in a name");
        }
        if self.rest.starts_with('"') {
            let length = string_length(self.rest.as_bytes()).ok_or("unbalanced quotes")?;
            let content = &self.take(length)[1..length - 1];
            if !self.rest.bytes().next().is_none_or(ends_value) {
                return Err("unbalanced quotes; put a backslash before a quote in a string");
            }
            return Ok(Field { key, field_type: FieldType::String, value: self.unescape(content, STRING_ESCAPES) });
        }
        let length = self.rest.bytes().position(ends_value).unwrap_or(self.rest.len());
        let (field_type, value) = parse_unquoted(self.take(length))?;
        Ok(Field { key, field_type, value })
    }

    fn timestamp(&self, precision: Precision) -> ParseResult<Option<i64>> {
        let text = self.rest.trim_ascii_start();
        if text.is_empty() {
            return Ok(None);
        }
        if !is_digits(without_minus(text)) {
            return Err("bad timestamp; it must be a whole number");
        }
        let time_ns = text.parse().ok().and_then(|timestamp| precision.to_nanoseconds(timestamp));
        time_ns.map(Some).ok_or("time outside range, which is the years 1970 to 2261; check the precision")
    }

    /// Returns `None` for an empty name.
    fn name(&mut self, is_separator: impl Fn(u8) -> bool, escapes: &[char]) -> Option<Cow<'a, str>> {
        let name = self.take(name_length(self.rest.as_bytes(), is_separator));
        (!name.is_empty()).then(|| self.unescape(name, escapes))
    }

    fn unescape(&self, text: &'a str, escapes: &[char]) -> Cow<'a, str> {
        if !self.has_escapes || !text.contains('\\') {
            return text.into();
        }
        let mut plain = String::with_capacity(text.len());
        let mut chars = text.chars().peekable();
        while let Some(char) = chars.next() {
            let escaped = chars.next_if(|next| char == '\\' && escapes.contains(next));
            plain.push(escaped.unwrap_or(char));
        }
        plain.into()
    }

    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }

    fn skip(&mut self, separator: char) -> bool {
        let Some(rest) = self.rest.strip_prefix(separator) else { return false };
        self.rest = rest;
        true
    }
}

/// Returns the type of a number or boolean, and its value as JSON.
fn parse_unquoted(text: &str) -> ParseResult<(FieldType, Cow<'_, str>)> {
    match text.as_bytes() {
        [] => Err("missing field value"),
        [b'-' | b'0'..=b'9', .., b'i'] => {
            let digits = &text[..text.len() - 1];
            let number: i64 = digits.parse().map_err(|_| "invalid number; an integer has digits and 64 bits")?;
            let has_leading_zero = digits != "0" && without_minus(digits).starts_with('0');
            Ok((FieldType::Integer, if has_leading_zero { number.to_string().into() } else { digits.into() }))
        }
        [b'0'..=b'9', .., b'u'] => {
            let digits = &text[..text.len() - 1];
            let number: u64 = digits.parse().map_err(|_| "invalid number; an integer has digits and 64 bits")?;
            Ok((FieldType::Unsigned, number.to_string().into()))
        }
        [b'-' | b'.' | b'0'..=b'9' | b'N' | b'n', ..] => Ok((FieldType::Float, parse_float(text)?)),
        b"t" | b"T" | b"true" | b"True" | b"TRUE" => Ok((FieldType::Boolean, "true".into())),
        b"f" | b"F" | b"false" | b"False" | b"FALSE" => Ok((FieldType::Boolean, "false".into())),
        _ => Err("invalid boolean; a string needs double quotes"),
    }
}

pub(crate) fn parse_float(text: &str) -> ParseResult<Cow<'_, str>> {
    let unsigned = without_minus(text);
    let (whole, rest) = unsigned.split_at(unsigned.bytes().take_while(u8::is_ascii_digit).count());
    let has_json_whole = whole == "0" || whole.starts_with(|digit| digit != '0');
    let has_json_fraction = rest.is_empty() || rest.strip_prefix('.').is_some_and(is_digits);
    if has_json_whole && has_json_fraction && text.len() <= MAX_PLAIN_FLOAT_BYTES {
        return Ok(text.into());
    }
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite()).ok_or("invalid number")?;
    // Unlike `Display`, this uses an exponent for extreme numbers.
    Ok(format!("{number:?}").into())
}

fn without_minus(text: &str) -> &str {
    text.strip_prefix('-').unwrap_or(text)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
