//! Parses requests with several records, as a JSON array or as JSON Lines.

use std::fmt;

use hyper::HeaderMap;
use hyper::header::CONTENT_TYPE;
use serde::de::IgnoredAny;
use serde_json::Deserializer;
use serde_json::value::RawValue;
use tidegate_base::json::{InvalidInput, JsonLimits, explain_syntax_error, for_each_element};

use super::new_record;
use crate::streams::NewRecord;

const LINES_MEDIA_TYPES: [&str; 4] =
    ["application/x-ndjson", "application/ndjson", "application/jsonl", "application/x-jsonlines"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkFormat {
    Array,
    /// Any whitespace may separate the objects, or none: `curl -d @FILE` removes line breaks, and `jq` adds some.
    Lines,
}

impl BulkFormat {
    /// `None` for a single record. Detects the format from the body where possible, because tools often send a default
    /// `Content-Type`.
    pub(super) fn detect(headers: &HeaderMap, body: &[u8]) -> Option<Self> {
        if body.trim_ascii_start().first()? == &b'[' {
            return Some(Self::Array);
        }
        let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
        let is_declared =
            LINES_MEDIA_TYPES.iter().any(|name| name.eq_ignore_ascii_case(media_type.unwrap_or("").trim()));
        let mut values = Deserializer::from_slice(body).into_iter::<IgnoredAny>();
        let has_second = matches!(values.next(), Some(Ok(_))) && values.next().is_some();
        (is_declared || has_second).then_some(Self::Lines)
    }
}

/// The position of a record in the request body, for error messages.
#[derive(Clone, Copy)]
pub(super) enum BodyLocation {
    /// A zero-based array index.
    Index(usize),
    /// The line number and the record number, both one-based. They differ unless each line holds exactly one record.
    Line(usize, usize),
}

impl fmt::Display for BodyLocation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => write!(formatter, "records[{index}]"),
            Self::Line(line, number) if line == number => write!(formatter, "line {line}"),
            Self::Line(line, number) => write!(formatter, "line {line} (record {number})"),
        }
    }
}

impl BodyLocation {
    fn annotate(self, error: InvalidInput) -> InvalidInput {
        match self {
            Self::Index(_) => error.within(&self.to_string()),
            Self::Line(..) => InvalidInput { field: self.to_string(), reason: error.to_string(), ..error },
        }
    }
}

pub(super) struct BulkRequest {
    pub(super) format: BulkFormat,
    pub(super) records: Vec<NewRecord>,
    /// One for each record.
    pub(super) locations: Vec<BodyLocation>,
}

impl BulkRequest {
    pub(super) fn parse(format: BulkFormat, body: &[u8], limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let text = str::from_utf8(body).map_err(|error| {
            let line = 1 + count_line_breaks(&body[..error.valid_up_to()]);
            InvalidInput::unreadable(&format!("line {line}"), "is not UTF-8; convert the text to that encoding")
        })?;
        let mut bulk = Self { format, records: Vec::new(), locations: Vec::new() };
        match format {
            BulkFormat::Array => {
                serde_json::from_str::<IgnoredAny>(text).map_err(|error| explain_syntax_error(text, &error))?;
                for_each_element(text, |raw| bulk.push(raw, BodyLocation::Index(bulk.records.len()), limits))?;
            }
            BulkFormat::Lines => bulk.push_lines(text, limits)?,
        }
        Ok(bulk)
    }

    fn push_lines(&mut self, text: &str, limits: &JsonLimits) -> Result<(), InvalidInput> {
        let mut values = Deserializer::from_str(text).into_iter::<&RawValue>();
        let (mut line, mut counted) = (1, 0);
        loop {
            let start = text.len() - text[values.byte_offset()..].trim_ascii_start().len();
            line += count_line_breaks(&text.as_bytes()[counted..start]);
            counted = start;
            let location = BodyLocation::Line(line, self.records.len() + 1);
            let Some(value) = values.next() else { return Ok(()) };
            let raw = value.map_err(|error| location.annotate(explain_syntax_error(text, &error)))?;
            self.push(raw.get(), location, limits)?;
        }
    }

    fn push(&mut self, raw: &str, location: BodyLocation, limits: &JsonLimits) -> Result<(), InvalidInput> {
        if self.records.len() == limits.elements {
            let limit = limits.elements;
            let reason = format!("a request can have at most {limit} records (limits.bulk_count); split it up");
            return Err(InvalidInput::new("", reason));
        }
        self.records.push(new_record::parse(raw.as_bytes(), limits).map_err(|error| location.annotate(error))?);
        self.locations.push(location);
        Ok(())
    }
}

fn count_line_breaks(bytes: &[u8]) -> usize {
    memchr::memchr_iter(b'\n', bytes).count()
}
