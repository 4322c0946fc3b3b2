//! The message that carries one device's changes from the instance that drives to the instance that decodes.
//!
//! It describes itself, because it can wait in the input's queue while the settings change. Texts follow a length of
//! one byte, and other types have OPC UA's encoding. An empty message only says that the connection works.
//!
//! ```text
//! message = FORMAT device is-online record*
//! record  = TIME DateTime                         for the following readings
//!         | READING name unit Variant             null is unavailable
//!         | ARRAY name length                     when an array is first seen, or grows
//!         | DECLARATION                           followed by all settables
//!         | SETTABLE name unit type is-absolute min max
//! ```

use readings::body::TypedMeasurement;

use super::array_lengths::replace_length;
use crate::binary::{DataType, Error, Reader, Result, Value, Writer};
use crate::settings::NodeSettings;
use crate::wit::{
    Confirmation, DiscreteValue, DriverMessage, NamedValue, NumberRange, Settable, SettableKind, ValueTraits,
};

const FORMAT: u8 = 1;
const TIME: u8 = 1;
const READING: u8 = 2;
const DECLARATION: u8 = 3;
const SETTABLE: u8 = 4;
const ARRAY: u8 = 5;
const DAMAGED: Error = Error::Invalid("is damaged");

pub(super) struct MessageWriter {
    payload: Writer,
    time: Option<i64>,
}

impl MessageWriter {
    pub(super) fn new(device: &str, is_online: bool) -> Self {
        let mut message = Self { payload: Writer(vec![FORMAT]), time: None };
        message.text(device).flag(is_online);
        message
    }

    fn text(&mut self, text: &str) -> &mut Writer {
        self.payload.u8(text.len() as u8).raw(text.as_bytes())
    }

    /// Consecutive readings with the same time share a measurement. Of an array, this adds only the length.
    pub(super) fn add_reading(&mut self, time: i64, name: &str, unit: &str, value: &Value) {
        if self.time != Some(time) {
            self.time = Some(time);
            self.payload.u8(TIME).time(time);
        }
        if let Value::Array(elements) = value {
            self.payload.u8(ARRAY);
            self.text(name).u8(elements.len() as u8);
            return;
        }
        self.payload.u8(READING);
        self.text(name);
        self.text(unit).variant(value, None);
    }

    pub(super) fn start_declaration(&mut self) {
        self.payload.u8(DECLARATION);
    }

    pub(super) fn add_settable(&mut self, node: &NodeSettings, unit: &str, data_type: DataType) {
        self.payload.u8(SETTABLE);
        self.text(&node.name);
        self.text(unit).u8(data_type as u8).flag(node.is_absolute);
        self.payload.f64(node.min.unwrap_or(f64::NAN)).f64(node.max.unwrap_or(f64::NAN));
    }

    pub(super) fn finish(self) -> DriverMessage {
        to_message(self.payload.0)
    }
}

pub(super) fn element_name(array: &str, index: usize) -> String {
    format!("{array}_{index}")
}

/// One topic is one source, which keeps the messages in order.
pub(super) fn to_message(payload: Vec<u8>) -> DriverMessage {
    DriverMessage { topic: "values".to_owned(), payload }
}

/// What a message says about its device. Times are in Unix milliseconds.
#[derive(Debug, Default)]
pub struct DecodedMessage {
    /// The external id.
    pub device: String,
    /// The numbers, by time.
    pub measurements: Vec<TypedMeasurement>,
    /// The on/off and text values, by time.
    pub discrete: Vec<(Option<i64>, Vec<NamedValue>)>,
    /// The names of unavailable values, by time.
    pub unavailable: Vec<(i64, Vec<String>)>,
    /// Replaces what the device can set.
    pub settables: Option<Vec<Settable>>,
    /// The traits of these values.
    pub traits: Vec<ValueTraits>,
}

/// Decodes a message of the driver.
///
/// # Errors
/// If something else has created it.
pub fn decode(payload: &[u8], state: &mut Vec<u8>) -> std::result::Result<DecodedMessage, String> {
    let mut decoded = DecodedMessage::default();
    if !payload.is_empty() {
        decoded
            .read(&mut Reader::new(payload), state)
            .map_err(|_| "the message is not from this version of the driver opcua")?;
    }
    Ok(decoded)
}

fn read_text<'a>(reader: &mut Reader<'a>) -> Result<&'a str> {
    let length = reader.u8()?;
    str::from_utf8(reader.take(length.into())?).map_err(|_| DAMAGED)
}

impl DecodedMessage {
    fn read(&mut self, reader: &mut Reader<'_>, state: &mut Vec<u8>) -> Result<()> {
        if reader.u8()? != FORMAT {
            return Err(DAMAGED);
        }
        self.device = read_text(reader)?.to_owned();
        self.add_discrete(None, "online", DiscreteValue::OnOff(reader.u8()? != 0));
        let mut time = None;
        while !reader.rest().is_empty() {
            match (reader.u8()?, time) {
                (TIME, _) => time = reader.time()?,
                (READING, Some(time)) => self.read_reading(reader, time, state)?,
                (ARRAY, Some(time)) => self.resize_array(time, read_text(reader)?, reader.u8()?, state),
                (DECLARATION, _) => self.settables = Some(Vec::new()),
                (SETTABLE, _) => self.read_settable(reader)?,
                _ => return Err(DAMAGED),
            }
        }
        Ok(())
    }

    fn read_reading(&mut self, reader: &mut Reader<'_>, time: i64, state: &mut Vec<u8>) -> Result<()> {
        let name = read_text(reader)?;
        let unit = read_text(reader)?;
        match reader.variant()? {
            Value::Null => {
                self.add_unavailable(time, name.to_owned());
                self.resize_array(time, name, 0, state);
            }
            Value::Boolean(is_on) => {
                self.add_discrete(Some(time), name, DiscreteValue::OnOff(is_on));
                // As with Modbus, because outputs get only measurements by default.
                self.add_number(time, name, "", &Value::Unsigned(is_on.into()));
            }
            Value::Text(text) => self.add_discrete(Some(time), name, DiscreteValue::Text(text)),
            Value::Array(_) | Value::LongArray | Value::Structure { .. } => return Err(DAMAGED),
            number => self.add_number(time, name, unit, &number),
        }
        Ok(())
    }

    fn resize_array(&mut self, time: i64, name: &str, length: u8, state: &mut Vec<u8>) {
        for element in length..replace_length(state, &self.device, name, length) {
            self.add_unavailable(time, element_name(name, element.into()));
        }
    }

    fn add_unavailable(&mut self, time: i64, name: String) {
        match self.unavailable.last_mut() {
            Some((last, names)) if *last == time => names.push(name),
            _ => self.unavailable.push((time, vec![name])),
        }
    }

    fn add_discrete(&mut self, time: Option<i64>, name: &str, value: DiscreteValue) {
        let value = NamedValue { name: name.to_owned(), value };
        match self.discrete.last_mut() {
            Some((last, values)) if *last == time => values.push(value),
            _ => self.discrete.push((time, vec![value])),
        }
    }

    /// `readings::measurement` would check and sort the names again for every change.
    fn add_number(&mut self, time: i64, name: &str, unit: &str, number: &Value) {
        if self.measurements.last().is_none_or(|last| last.time != Some(time)) {
            self.measurements.push(TypedMeasurement::telemetry(Some(time)));
        }
        let measurement = self.measurements.last_mut().expect("invariant: the first number starts a measurement");
        measurement.push(name, Some(unit).filter(|unit| !unit.is_empty()), |text| number.push_json(text));
    }

    fn read_settable(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        let name = read_text(reader)?.to_owned();
        let unit = Some(read_text(reader)?.to_owned()).filter(|unit| !unit.is_empty());
        let data_type = DataType::from_id(reader.u8()?).ok_or(DAMAGED)?;
        let absolute = reader.u8()? != 0;
        let min = Some(reader.f64()?).filter(|min| min.is_finite());
        let max = Some(reader.f64()?).filter(|max| max.is_finite());
        let kind = match data_type {
            DataType::Boolean => SettableKind::OnOff,
            _ if !data_type.is_number() => SettableKind::Text,
            _ => SettableKind::Number(NumberRange { min, max, step: data_type.is_integer().then_some(1.0), unit }),
        };
        self.traits.push(ValueTraits {
            name: name.clone(),
            absolute,
            optimistic: false,
            advisory_step: false,
            enabled_by: None,
            timer: false,
            timer_topics: Vec::new(),
        });
        self.settables.as_mut().ok_or(DAMAGED)?.push(Settable {
            name,
            kind,
            at_most_once: true,
            confirmation: Confirmation::Acknowledgement,
            timeout_seconds: None,
            requires: None,
        });
        Ok(())
    }
}
