//! A decoder for the JSON form of SenML (RFC 8428). `docs/reference/decoders.md` describes the rules.

#[cfg(target_arch = "wasm32")]
mod component;
mod record;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kit::Decimal;
use readings::discrete::DiscreteValue;
use readings::document::{Document, Kind, Value, is_number};
use readings::measurement::{Budget, Measurement, event, push_key, selector, series_name};
use readings::notices::{Expectation, Notices};
use readings::number::DecimalSeparator;
use readings::settings::Settings;
use readings::target::{Placeholders, Target};
use readings::text::{self, push_number};
use readings::time::{self, plausibility};
use readings::{Object, RawMessage};

use crate::record::{Base, Reading, Record};

/// A record takes longer than a number takes in `json`, and a call must stay well within `plugins.call_ms`.
const MAX_RECORDS: usize = 2000;
/// Smaller times, in seconds, are relative to now.
const FIRST_ABSOLUTE_TIME: f64 = (1 << 28) as f64;
/// No time in seconds is this large, so a larger one is in a smaller unit.
const MAX_SECONDS: f64 = 1e11;
const SETTINGS: &[&str] =
    &["device", "deviceFromTopic", "trimDevice", "idType", "type", "trustTime", "decimalSeparator", "keepErrorCodes"];

/// The configured decoder.
#[derive(Debug)]
pub struct Senml {
    target: Target,
    trusts_time: bool,
    separator: DecimalSeparator,
    keeps_error_codes: bool,
}

impl Senml {
    /// Parses the settings.
    ///
    /// # Errors
    /// Names the invalid field.
    pub fn parse(settings: &str) -> Result<Self, String> {
        let settings = Settings::parse(settings, SETTINGS)?;
        Ok(Self {
            target: Target::parse(&settings, true)?,
            trusts_time: settings.flag("trustTime")?.unwrap_or(false),
            separator: settings.text("decimalSeparator", DecimalSeparator::parse)?.unwrap_or_default(),
            keeps_error_codes: settings.flag("keepErrorCodes")?.unwrap_or(false),
        })
    }

    /// Returns the settings that should match some message. A pointer that matches nothing is a fault here.
    #[must_use]
    pub fn expectations(&self) -> Vec<Expectation> {
        Vec::new()
    }

    /// Returns the settings that name the device.
    #[must_use]
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Decodes one pack into measurements, in the order of their times, followed by events.
    ///
    /// # Errors
    /// If the payload is not SenML or exceeds a limit.
    pub fn decode(&self, message: &RawMessage<'_>) -> Result<Vec<Object>, String> {
        let text = text::from_payload(message.payload);
        if matches!(text, Cow::Owned(_)) && !text.starts_with(['[', '{']) {
            return Err(
                "the payload is not UTF-8 text; this decoder reads SenML in JSON, not in CBOR or EXI".to_owned()
            );
        }
        if text.is_empty() {
            return Ok(Vec::new());
        }
        let document = Document::parse_tolerantly(&text).map_err(|error| error.to_string())?;
        let records = document.root();
        if records.kind() != Kind::Array {
            return Err("a SenML payload is a JSON array of records; the decoder `json` reads other JSON".to_owned());
        }
        if records.children().count() > MAX_RECORDS {
            return Err(format!("the payload has more than {MAX_RECORDS} records"));
        }
        let values: Vec<_> = self.target.pointers.iter().map(|pointer| records.find(pointer)).collect();
        let mut pack = Pack {
            decoder: self,
            notices: Notices::new(message.host),
            message,
            values: &values,
            base: Base::default(),
            budget: Budget::default(),
            measurements: BTreeMap::new(),
            events: Vec::new(),
        };
        for (index, record) in records.children().enumerate() {
            pack.add(record).map_err(|error| format!("record {}: {error}", index + 1))?;
        }
        let measurements = pack.measurements.into_iter();
        let finished = measurements.map(|((time, _, device, kind), series)| series.finish(device, &kind, Some(time)));
        Ok(finished.chain(pack.events).collect())
    }
}

/// The results of the records so far.
struct Pack<'a> {
    decoder: &'a Senml,
    notices: Notices<'a>,
    message: &'a RawMessage<'a>,
    values: &'a [Option<Value<'a>>],
    base: Base<'a>,
    budget: Budget,
    /// By stored time, written time, device and type. Records whose different times are replaced stay apart.
    measurements: BTreeMap<(i64, i64, String, String), Measurement>,
    events: Vec<Object>,
}

impl<'a> Pack<'a> {
    fn add(&mut self, object: Value<'a>) -> Result<(), String> {
        let mut record = Record::parse(object, &mut self.base, self.decoder.separator)?;
        if !self.decoder.keeps_error_codes && self.base.value.is_none() {
            record.leave_out_error_code(self.base.unit.as_deref());
        }
        if let Some(reason) = &record.left_out {
            let name = self.name(&record, None);
            self.notices.left_out("number", &name, &|| reason.clone());
        }
        if record.is_reading_unavailable || record.is_sum_unavailable {
            self.report_unavailable(&record);
        }
        if record.reading.is_none() && record.sum.is_none() {
            match (&record.name, &self.base.value, &self.base.sum) {
                // The record only sets base fields.
                (None, ..) => return Ok(()),
                _ if record.left_out.is_some() || record.is_reading_unavailable => return Ok(()),
                (_, Some(_), _) => record.reading = Some(Reading::Number("0".into())),
                (_, _, Some(_)) => record.sum = Some("0".into()),
                _ => return Err("has none of `v`, `vb`, `vs`, `vd` and `s`".to_owned()),
            }
        }
        let (time, written_time) = self.time(&record);
        let placeholders =
            Placeholders { message: self.message, values: self.values, base_name: self.base.device(), value_name: "" };
        let device = self.decoder.target.device(placeholders, &mut self.notices)?;
        let unit = record.unit.as_deref().or(self.base.unit.as_deref());
        let name = self.name(&record, unit);
        let (fragment, mut series) = split_name(&name);
        let value = match &record.reading {
            Some(Reading::Number(number)) => Some(add_numbers(self.base.value.as_deref(), number)?),
            Some(Reading::Boolean(boolean)) => Some(if *boolean { "1" } else { "0" }.into()),
            Some(Reading::Text(text)) => {
                self.events.push(event(device.clone(), &name, Some(time), text, &mut self.budget)?);
                let values = vec![(selector(&fragment, &series).into_owned(), DiscreteValue::text(text))];
                self.message.host.report_values(&device, self.decoder.target.id_type.as_deref(), Some(time), values);
                None
            }
            None => None,
        };
        if value.is_none() && record.sum.is_none() {
            return Ok(());
        }
        let kind = self.decoder.target.kind(placeholders)?;
        let measurement = match self.measurements.entry((time, written_time, device, kind)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                self.budget.count_object(entry.key().2.len() + entry.key().3.len())?;
                entry.insert(Measurement::default())
            }
        };
        if let Some(value) = value {
            measurement.add((&fragment, &series), &value, unit, &mut self.budget)?;
        }
        if let Some(sum) = &record.sum {
            push_key("sum", &mut series);
            let sum = add_numbers(self.base.sum.as_deref(), sum)?;
            measurement.add((&fragment, &series), &sum, None, &mut self.budget)?;
        }
        Ok(())
    }

    /// A record without a device or a value is not a fault, so that the other records are stored.
    fn report_unavailable(&mut self, record: &Record<'_>) {
        let (time, _) = self.time(record);
        let placeholders =
            Placeholders { message: self.message, values: self.values, base_name: self.base.device(), value_name: "" };
        let Ok(device) = self.decoder.target.device(placeholders, &mut self.notices) else { return };
        let name = self.name(record, record.unit.as_deref().or(self.base.unit.as_deref()));
        let (fragment, mut series) = split_name(&name);
        let mut values = Vec::new();
        if record.is_reading_unavailable {
            values.push((series_name(&fragment, &series), DiscreteValue::Unavailable));
        }
        if record.is_sum_unavailable {
            push_key("sum", &mut series);
            values.push((series_name(&fragment, &series), DiscreteValue::Unavailable));
        }
        self.message.host.report_values(&device, self.decoder.target.id_type.as_deref(), Some(time), values);
    }

    /// Returns the part of the record's name that the device's id does not already contain.
    fn name(&self, record: &Record<'_>, unit: Option<&str>) -> String {
        let base = if self.decoder.target.device_has_base_name() { "" } else { &self.base.name };
        let name = [base, record.name.as_deref().unwrap_or_default()].concat();
        let candidates = [&name, unit.unwrap_or_default()].map(|name: &str| name.trim_matches('/'));
        candidates.into_iter().find(|name| !name.is_empty()).unwrap_or("reading").to_owned()
    }

    /// Returns the time at which to store the record, and the time that it states.
    fn time(&mut self, record: &Record<'_>) -> (i64, i64) {
        let arrival = self.message.time;
        let base = self.base.time.as_deref();
        let own = record.time.as_deref();
        let seconds = base.map_or(0.0, float) + own.map_or(0.0, float);
        if seconds == 0.0 {
            return (arrival, arrival);
        }
        let is_relative = seconds < FIRST_ABSOLUTE_TIME;
        let written =
            if is_relative { arrival.saturating_add((seconds * 1e3).round() as i64) } else { time::from_unix(seconds) };
        let text = base.or(own).unwrap_or_default();
        // A reading cannot be from the future. Such a device counts from 1970, or from its start.
        if is_relative && written > arrival + plausibility::MAX_SKEW_MS && !self.decoder.trusts_time {
            return (plausibility::replace(text, arrival, &mut self.notices), written);
        }
        // A relative time is as good as the gateway's clock.
        let is_trusted = self.decoder.trusts_time || (is_relative && -seconds < FIRST_ABSOLUTE_TIME);
        let time = plausibility::choose(written, text, arrival, is_trusted, &mut self.notices);
        if seconds >= MAX_SECONDS && time == written {
            self.notices.report("time:unit", &|| {
                format!(
                    "the time `{text}` is read in a smaller unit than seconds, which SenML requires; correct the device"
                )
            });
        }
        (time, written)
    }
}

/// Returns the names of the fragment and the series.
fn split_name(name: &str) -> (String, String) {
    let (first, rest) = name.split_once('/').unwrap_or((name, name));
    let (mut fragment, mut series) = (String::new(), String::new());
    push_key(first, &mut fragment);
    push_key(&rest.replace('/', "_"), &mut series);
    (fragment, series)
}

fn float(number: &str) -> f64 {
    number.parse().unwrap_or(f64::NAN)
}

/// Adds two JSON numbers, in decimal if possible, so that 0.1 and 0.2 give 0.3.
fn add_numbers<'a>(base: Option<&str>, number: &'a str) -> Result<Cow<'a, str>, String> {
    let Some(base) = base else { return Ok(number.into()) };
    let exact = || {
        let number = Decimal::parse(number)?;
        Some(Decimal::parse(base)?.plus(number)?.shortest(number))
    };
    // `shortest` returns `null` for a sum that overflows.
    if let Some(sum) = exact().filter(|sum| is_number(sum)) {
        return Ok(sum.into());
    }
    let sum = Some(float(base) + float(number)).filter(|sum| sum.is_finite()).ok_or("the value is too large")?;
    let mut text = String::new();
    push_number(sum, &mut text);
    Ok(text.into())
}
