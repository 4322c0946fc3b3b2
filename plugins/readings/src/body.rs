//! The bodies of decoded objects. The gateway gets a measurement as typed readings, and writes its JSON.

use self::wit::tidegate::plugin::measurements;
use crate::text::push_string;
use crate::time;

#[allow(unsafe_code, missing_docs, unreachable_pub, clippy::all, reason = "generated bindings")]
mod wit {
    wit_bindgen::generate!({
        path: "../../wit",
        inline: "package tidegate:readings; world readings { import tidegate:plugin/measurements@1.6.0; }",
        generate_all,
    });
}

/// The body of a decoded object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// As for the REST API.
    Json(String),
    /// A measurement.
    Typed(TypedMeasurement),
}

impl Body {
    /// Returns the `body` of a `decoded-object`. Call it in the order of the objects.
    #[must_use]
    pub fn submit(self) -> String {
        match self {
            Self::Json(body) => body,
            Self::Typed(measurement) => measurement.submit(),
        }
    }

    /// See [`TypedMeasurement::to_json`].
    #[must_use]
    pub fn to_json(&self) -> String {
        match self {
            Self::Json(body) => body.clone(),
            Self::Typed(measurement) => measurement.to_json(),
        }
    }
}

/// The arguments of `measurements.add`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypedMeasurement {
    pub(crate) kind: String,
    /// In Unix milliseconds. The default is the time of the message.
    pub time: Option<i64>,
    pub(crate) text: String,
    pub(crate) readings: Vec<Reading>,
}

impl TypedMeasurement {
    /// Starts a driver's measurement.
    #[must_use]
    pub fn telemetry(time: Option<i64>) -> Self {
        Self { kind: "telemetry".to_owned(), time, text: String::new(), readings: Vec::new() }
    }

    /// Appends a reading. The name must be unique, and valid for a fragment and a series. `push_number` must append a
    /// JSON number.
    pub fn push(&mut self, name: &str, unit: Option<&str>, push_number: impl FnOnce(&mut String)) {
        let name = Span::push(name, &mut self.text);
        push_number(&mut self.text);
        let number = Span { start: name.end, end: self.text.len() as u32 };
        let unit = unit.map(|unit| Span::push(unit, &mut self.text));
        self.readings.push(Reading { fragment: name, series: name, number, unit });
    }

    /// Passes the readings to the gateway, and returns the empty `body` that stands for them.
    #[must_use]
    pub fn submit(&self) -> String {
        let spans: Vec<_> = self.readings.iter().map(Reading::offsets).collect();
        measurements::add(&self.kind, self.time, &self.text, spans.as_flattened());
        String::new()
    }

    /// The same as JSON, for tests that run without a gateway.
    #[must_use]
    pub fn to_json(&self) -> String {
        let text = &self.text;
        let mut body = start_json(&self.kind, self.time);
        for fragment in self.readings.chunk_by(|reading, next| reading.fragment.of(text) == next.fragment.of(text)) {
            body.push(',');
            push_string(fragment[0].fragment.of(text), &mut body);
            for (index, reading) in fragment.iter().enumerate() {
                body.push_str(if index == 0 { ":{" } else { "," });
                push_string(reading.series.of(text), &mut body);
                body.extend([":{\"value\":", reading.number.of(text)]);
                if let Some(unit) = reading.unit {
                    body.push_str(",\"unit\":");
                    push_string(unit.of(text), &mut body);
                }
                body.push('}');
            }
            body.push('}');
        }
        body + "}"
    }
}

/// Returns the opening brace, the type and the time of an object.
pub(crate) fn start_json(kind: &str, time: Option<i64>) -> String {
    let mut body = "{\"type\":".to_owned();
    push_string(kind, &mut body);
    if let Some(time) = time {
        body.extend([",\"time\":\"", &time::format(time), "\""]);
    }
    body
}

/// Where the parts of a reading are in the text of its measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) fragment: Span,
    pub(crate) series: Span,
    pub(crate) number: Span,
    pub(crate) unit: Option<Span>,
}

impl Reading {
    fn offsets(&self) -> [u32; 8] {
        let Self { fragment, series, number, unit } = self;
        let unit = unit.unwrap_or(Span { start: 0, end: 0 });
        [fragment.start, fragment.end, series.start, series.end, number.start, number.end, unit.start, unit.end]
    }
}

/// A range of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: u32,
    pub(crate) end: u32,
}

impl Span {
    /// Appends `part` to `text`.
    #[inline]
    pub(crate) fn push(part: &str, text: &mut String) -> Self {
        let start = text.len() as u32;
        text.push_str(part);
        Self { start, end: text.len() as u32 }
    }

    #[inline]
    pub(crate) fn of(self, text: &str) -> &str {
        &text[self.start as usize..self.end as usize]
    }
}
