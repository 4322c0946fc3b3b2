//! A measurement that a decoder has passed as names and numbers, and not as JSON.
//!
//! The gateway renders the JSON body once, and keeps the typed form until the commit, so that no step has to parse it.
//! The body must match that of a JSON decoder byte for byte, because sealing compresses bodies by their shape.

use std::ops::Range;

use crate::json::{self, InvalidInput};
use crate::time::timestamps;

/// Where the parts of a reading are in the text of its measurement.
#[derive(Clone, Debug)]
pub struct ReadingSpans {
    /// The fragment's name.
    pub fragment: Range<u32>,
    /// The name of the series within the fragment.
    pub series: Range<u32>,
    /// A JSON number.
    pub number: Range<u32>,
    /// `None` leaves out the field.
    pub unit: Option<Range<u32>>,
}

/// One number of a [`TypedMeasurement`].
#[derive(Clone, Copy, Debug)]
pub struct TypedReading<'a> {
    /// The fragment's name.
    pub fragment: &'a str,
    /// The name of the series within the fragment.
    pub series: &'a str,
    /// Always finite.
    pub number: f64,
    /// The number as the decoder wrote it.
    pub digits: &'a str,
    /// It can be present and empty.
    pub unit: Option<&'a str>,
}

/// A measurement that can be written as valid JSON. The API's rules for names and times have not been applied.
#[derive(Debug)]
pub struct TypedMeasurement {
    /// `type`.
    pub kind: String,
    /// `None` stands for the time of the message.
    pub time_ms: Option<i64>,
    text: String,
    readings: Vec<(ReadingSpans, f64)>,
}

impl TypedMeasurement {
    /// Spans can overlap, so the caller must limit the sum of their lengths.
    ///
    /// # Errors
    /// If a span is not a part of `text`, or a number is invalid.
    pub fn new(
        kind: String,
        time_ms: Option<i64>,
        text: String,
        spans: impl ExactSizeIterator<Item = ReadingSpans>,
    ) -> Result<Self, InvalidInput> {
        let part = |span: &Range<u32>| {
            let found = text.get(span.start as usize..span.end as usize);
            found.ok_or_else(|| InvalidInput::new("", format!("the span {span:?} is not a part of the text")))
        };
        let mut readings = Vec::with_capacity(spans.len());
        for reading in spans {
            let fragment = part(&reading.fragment)?;
            let series = part(&reading.series)?;
            reading.unit.as_ref().map(part).transpose()?;
            let number = json::parse_number(part(&reading.number)?, "value");
            readings.push((reading, number.map_err(|error| error.within(series).within(fragment))?));
        }
        Ok(Self { kind, time_ms, text, readings })
    }

    /// In the decoder's order.
    pub fn readings(&self) -> impl ExactSizeIterator<Item = TypedReading<'_>> {
        self.readings.iter().map(|(spans, number)| TypedReading {
            fragment: self.part(&spans.fragment),
            series: self.part(&spans.series),
            number: *number,
            digits: self.part(&spans.number),
            unit: spans.unit.as_ref().map(|unit| self.part(unit)),
        })
    }

    #[inline]
    fn part(&self, span: &Range<u32>) -> &str {
        &self.text[span.start as usize..span.end as usize]
    }

    /// The memory in use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.kind.len() + self.text.len() + size_of_val(&*self.readings)
    }

    /// Writes the fields without braces. The decoder's own time follows the type, and that of the message comes last.
    #[must_use]
    pub fn render(&self, time: Option<&str>) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes());
        out.extend_from_slice(b"\"type\":");
        write_literal(&self.kind, &mut out);
        if let (Some(time), Some(_)) = (time, self.time_ms) {
            json::write_string_field("time", time, &mut out);
        }
        self.write_fragments(&mut out);
        if let (Some(time), None) = (time, self.time_ms) {
            json::write_string_field("time", time, &mut out);
        }
        out
    }

    fn write_fragments(&self, out: &mut Vec<u8>) {
        let mut previous = None;
        for TypedReading { fragment, series, digits, unit, .. } in self.readings() {
            if previous == Some(fragment) {
                // The series goes before the fragment's closing brace.
                out.pop();
                out.push(b',');
            } else {
                out.push(b',');
                json::write_string(fragment, out);
                out.extend_from_slice(b":{");
            }
            previous = Some(fragment);
            write_literal(series, out);
            out.extend_from_slice(b":{\"value\":");
            out.extend_from_slice(digits.as_bytes());
            if let Some(unit) = unit {
                out.extend_from_slice(b",\"unit\":");
                write_literal(unit, out);
            }
            out.extend_from_slice(b"}}");
        }
    }

    /// The JSON body that the decoder could have returned instead.
    #[must_use]
    pub fn to_json(&self) -> String {
        let fields = self.render(self.time_ms.map(timestamps::format_ms).as_deref());
        ["{", &String::from_utf8_lossy(&fields), "}"].concat()
    }
}

/// Escapes a string as a decoder's JSON library would. Unlike [`json::write_string`], those write `\b` and `\f`.
fn write_literal(text: &str, out: &mut Vec<u8>) {
    if text.bytes().any(|byte| byte < b' ') {
        json::write_one_line(&serde_json::Value::from(text).to_string(), out);
    } else {
        json::write_string(text, out);
    }
}
