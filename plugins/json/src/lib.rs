//! A decoder that makes a series of every number in a JSON payload. `docs/decoders.md` describes the rules.

#[cfg(target_arch = "wasm32")]
mod component;
mod scalar;
mod selectors;

use std::borrow::Cow;

use readings::document::{Document, Error, Kind, Pointer, Value};
use readings::measurement::{Budget, Measurement, push_key};
use readings::settings::Settings;
use readings::target::{Placeholders, Target};
use readings::text::{self, excerpt};
use readings::time::{self, TimeZone};
use readings::{Object, RawMessage};

use crate::selectors::SeriesRules;

const SETTINGS: &[&str] = &[
    "device",
    "idType",
    "type",
    "root",
    "time",
    "timeZone",
    "include",
    "exclude",
    "units",
    "rename",
    "booleans",
    "numericStrings",
];

/// Devices count from 1970, in their time zone, until they have set their clock. Retention would delete such readings.
const UNSET_CLOCK: std::ops::Range<i64> = -DAY_MS..365 * DAY_MS;
const DAY_MS: i64 = 86_400_000;

/// The configured decoder.
#[derive(Debug)]
pub struct Json {
    target: Target,
    root: Option<Pointer>,
    time: Option<Pointer>,
    zone: TimeZone,
    rules: SeriesRules,
    booleans: bool,
    numeric_strings: bool,
}

impl Json {
    /// Parses the settings.
    ///
    /// # Errors
    /// Names the invalid field.
    pub fn parse(settings: &str) -> Result<Self, String> {
        let settings = Settings::parse(settings, SETTINGS)?;
        Ok(Self {
            target: Target::parse(&settings, false)?,
            root: settings.text("root", Pointer::parse)?,
            time: settings.text("time", Pointer::parse)?,
            zone: settings.text("timeZone", time::parse_zone)?.unwrap_or(TimeZone::UTC),
            rules: SeriesRules::parse(&settings)?,
            booleans: settings.read("booleans", Ok)?.unwrap_or(false),
            numeric_strings: settings.read("numericStrings", Ok)?.unwrap_or(false),
        })
    }

    /// Returns the settings that name the device.
    #[must_use]
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Decodes one message.
    ///
    /// # Errors
    /// If the payload is unreadable or exceeds a limit.
    pub fn decode(&self, message: &RawMessage<'_>) -> Result<Vec<Object>, String> {
        let text = text::from_payload(message.payload)
            .ok_or("the payload is not UTF-8 text; binary payloads need a decoder of their own")?;
        match Document::parse(text) {
            Ok(document) => self.decode_json(document.root(), message),
            Err(Error::Syntax(_)) if !text.starts_with(['{', '[']) => {
                // No topic filter can tell ESPHome's text sensors from its numeric ones.
                let mut name = String::new();
                push_key(name_of_topic(message.topic), &mut name);
                if self.root.is_none() && !self.rules.keeps(&name, &name) {
                    return Ok(Vec::new());
                }
                let number = self.plain_text_as_json(text)?;
                self.decode_json(Document::parse(&number).map_err(|error| error.to_string())?.root(), message)
            }
            Err(error) => Err(error.to_string()),
        }
    }

    fn plain_text_as_json<'a>(&self, text: &'a str) -> Result<Cow<'a, str>, String> {
        let hint = match scalar::boolean(text) {
            Some(number) if self.booleans => return Ok(number.into()),
            Some(_) => "set `booleans` to true to read it as 1 or 0, or narrow the input's topic filter",
            None if scalar::is_no_reading(text) => return Ok("null".into()),
            None => "add the topic's name to `exclude`, narrow the input's topic filter, or use another decoder",
        };
        scalar::number(text)
            .ok_or_else(|| format!("the payload {} is neither JSON nor a number; {hint}", excerpt(text)))
    }

    fn decode_json(&self, payload: Value<'_>, message: &RawMessage<'_>) -> Result<Vec<Object>, String> {
        let Some(root) = self.root.as_ref().map_or(Some(payload), |root| payload.find(root)) else {
            return Ok(Vec::new());
        };
        let pointers = || self.target.pointers.iter().chain(&self.time);
        let in_payload: Vec<_> = pointers().map(|pointer| payload.find(pointer)).collect();
        let mut budget = Budget::default();
        if root.kind() != Kind::Array || root.children().any(|element| element.kind() != Kind::Object) {
            return Ok(Vec::from_iter(self.measurement(root, &in_payload, message, &mut budget)?));
        }
        let mut objects = Vec::new();
        for element in root.children() {
            let values: Vec<_> =
                pointers().zip(&in_payload).map(|(pointer, outer)| element.find(pointer).or(*outer)).collect();
            objects.extend(self.measurement(element, &values, message, &mut budget)?);
        }
        Ok(objects)
    }

    /// `values` has the value at each pointer of the templates, and then at `time` if that is set.
    fn measurement(
        &self,
        root: Value<'_>,
        values: &[Option<Value<'_>>],
        message: &RawMessage<'_>,
        budget: &mut Budget,
    ) -> Result<Option<Object>, String> {
        let mut collector = SeriesCollector {
            decoder: self,
            skipped: values,
            budget,
            fragment: String::new(),
            series: String::new(),
            measurement: Measurement::default(),
        };
        if root.kind() == Kind::Object {
            root.fields().try_for_each(|(key, value)| collector.visit_fragment(&key, value))?;
        } else {
            let name = self.root.as_ref().map_or_else(|| name_of_topic(message.topic), Pointer::last_key);
            collector.visit_fragment(name, root)?;
        }
        let measurement = collector.measurement;
        if measurement.is_empty() {
            return Ok(None);
        }
        let placeholders = Placeholders { message, values, base_name: "" };
        let (device, kind) = (self.target.device(placeholders)?, self.target.kind(placeholders)?);
        let time = values.get(self.target.pointers.len()).copied().flatten();
        let time = time.map(|value| self.read_time(&value.text(), message.time)).transpose()?;
        budget.count_object(device.len() + kind.len())?;
        Ok(Some(measurement.finish(device, &kind, time)))
    }

    fn read_time(&self, text: &str, arrival: i64) -> Result<i64, String> {
        let unix = scalar::number(text).and_then(|number| number.parse().ok()).map(time::from_unix);
        match unix.or_else(|| time::parse_in_zone(text, &self.zone, arrival)) {
            Some(time) if UNSET_CLOCK.contains(&time) => Ok(arrival),
            Some(time) if time::RANGE.contains(&time) => Ok(time),
            Some(_) => Err(format!("time: {} is not in the years 1970 to 2261", excerpt(text))),
            None => Err(format!("time: {} is neither ISO 8601 nor a Unix time", excerpt(text))),
        }
    }
}

/// ESPHome and Home Assistant end every sensor's topic with `state`.
fn name_of_topic(topic: &str) -> &str {
    topic.rsplit('/').find(|level| !matches!(*level, "" | "state")).unwrap_or("state")
}

/// Walks a value and adds its numbers to a measurement.
struct SeriesCollector<'a> {
    decoder: &'a Json,
    /// The values that name the device, the type and the time.
    skipped: &'a [Option<Value<'a>>],
    budget: &'a mut Budget,
    fragment: String,
    series: String,
    measurement: Measurement,
}

impl<'a> SeriesCollector<'a> {
    fn visit_fragment(&mut self, key: &str, value: Value<'a>) -> Result<(), String> {
        self.fragment.clear();
        push_key(key, &mut self.fragment);
        self.visit(value)
    }

    fn visit_child(&mut self, key: &str, value: Value<'a>) -> Result<(), String> {
        let length = self.series.len();
        push_key(key, &mut self.series);
        self.visit(value)?;
        self.series.truncate(length);
        Ok(())
    }

    fn visit(&mut self, value: Value<'a>) -> Result<(), String> {
        let Json { booleans, numeric_strings, .. } = *self.decoder;
        match value.kind() {
            Kind::Object => value.fields().try_for_each(|(key, child)| self.visit_child(&key, child)),
            Kind::Array => {
                value.children().enumerate().try_for_each(|(index, child)| self.visit_child(&index.to_string(), child))
            }
            _ if self.skipped.iter().flatten().any(|skipped| skipped.is_same(value)) => Ok(()),
            Kind::Number => self.add(value.raw()),
            Kind::Boolean | Kind::String if booleans || numeric_strings => {
                let text = value.text();
                let boolean = scalar::boolean(&text).filter(|_| booleans).map(Cow::Borrowed);
                let number = boolean.or_else(|| numeric_strings.then(|| scalar::number(&text)).flatten());
                number.map_or(Ok(()), |number| self.add(&number))
            }
            _ => Ok(()),
        }
    }

    fn add(&mut self, number: &str) -> Result<(), String> {
        self.budget.count_number()?;
        let (fragment, rules) = (&self.fragment, &self.decoder.rules);
        let series = if self.series.is_empty() { fragment } else { &self.series };
        if !rules.keeps(fragment, series) {
            return Ok(());
        }
        self.measurement.add(rules.rename(fragment, series), number, rules.unit(fragment, series), self.budget)
    }
}
