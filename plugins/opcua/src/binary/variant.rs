//! Reads and writes Variants and DataValues (Part 6, 5.2.2.16 and 17). Every type can be skipped, so an unsupported
//! value does not affect its neighbours.

use readings::time;

use super::error::{Error, Result};
use super::node_id::{NodeId, format_guid, format_hexadecimal};
use super::reader::{MAX_DEPTH, MAX_TEXT_BYTES, Reader, TOO_DEEP};
use super::value::{DataType, DataValue, MAX_ELEMENTS, Value};
use super::writer::Writer;

/// The ids after the known types, up to this one, are read as ByteString.
const LAST_RESERVED_TYPE: u8 = 31;
const HAS_DIMENSIONS: u8 = 0x40;
const IS_ARRAY: u8 = 0x80;

const HAS_VALUE: u8 = 0x01;
const HAS_STATUS: u8 = 0x02;
const HAS_SOURCE_TIME: u8 = 0x04;
const HAS_SERVER_TIME: u8 = 0x08;
const HAS_SOURCE_PICOSECONDS: u8 = 0x10;
const HAS_SERVER_PICOSECONDS: u8 = 0x20;

const EU_INFORMATION: NodeId = NodeId::standard(889);
/// 9999-01-01. Later times mean "never".
const END_OF_TIME_MS: i64 = 253_370_764_800_000;

impl Reader<'_> {
    pub(crate) fn data_value(&mut self) -> Result<DataValue> {
        self.nested_data_value(0)
    }

    pub(crate) fn variant(&mut self) -> Result<Value> {
        Ok(self.nested_variant(0)?.1)
    }

    /// Reads the start of a DataValue. If that holds an array of strings, returns its length.
    pub(crate) fn string_array_length(&mut self) -> Result<Option<usize>> {
        if self.u8()? & HAS_VALUE == 0 {
            return Ok(None);
        }
        let variant_mask = self.u8()? & !HAS_DIMENSIONS;
        if variant_mask != IS_ARRAY | DataType::String as u8 {
            return Ok(None);
        }
        self.length().map(Some)
    }

    fn nested_data_value(&mut self, depth: u8) -> Result<DataValue> {
        let mask = self.u8()?;
        let mut data = DataValue::default();
        if mask & HAS_VALUE != 0 {
            (data.data_type, data.value) = self.nested_variant(depth)?;
        }
        if mask & HAS_STATUS != 0 {
            data.status = self.status()?;
        }
        if mask & HAS_SOURCE_TIME != 0 {
            data.time = self.time()?;
        }
        if mask & HAS_SOURCE_PICOSECONDS != 0 {
            self.u16()?;
        }
        if mask & HAS_SERVER_TIME != 0 {
            data.time = data.time.or(self.time()?);
        }
        if mask & HAS_SERVER_PICOSECONDS != 0 {
            self.u16()?;
        }
        Ok(data)
    }

    fn nested_variant(&mut self, depth: u8) -> Result<(DataType, Value)> {
        if depth == MAX_DEPTH {
            return Err(TOO_DEEP);
        }
        let mask = self.u8()?;
        let id = mask & !(IS_ARRAY | HAS_DIMENSIONS);
        let Some(data_type) = DataType::from_id(id).or((id <= LAST_RESERVED_TYPE).then_some(DataType::ByteString))
        else {
            return Err(Error::Invalid("has a value of an unknown type"));
        };
        let value = if mask & IS_ARRAY == 0 { self.scalar(data_type, depth)? } else { self.array(data_type, depth)? };
        if mask & HAS_DIMENSIONS != 0 {
            self.skip_numbers()?;
        }
        Ok((data_type, value))
    }

    fn array(&mut self, data_type: DataType, depth: u8) -> Result<Value> {
        let length = self.length()?;
        if length <= MAX_ELEMENTS {
            let mut elements = Vec::with_capacity(length);
            for _ in 0..length {
                elements.push(self.scalar(data_type, depth)?);
            }
            return Ok(Value::Array(elements));
        }
        if let Some(size) = data_type.size() {
            self.take(size * length)?;
        } else {
            for _ in 0..length {
                self.scalar(data_type, depth)?;
            }
        }
        Ok(Value::LongArray)
    }

    fn scalar(&mut self, data_type: DataType, depth: u8) -> Result<Value> {
        self.count_value()?;
        Ok(match data_type {
            DataType::Unknown => Value::Null,
            DataType::Boolean => Value::Boolean(self.u8()? != 0),
            DataType::SByte => Value::Signed(self.u8()?.cast_signed().into()),
            DataType::Int16 => Value::Signed(self.u16()?.cast_signed().into()),
            DataType::Int32 => Value::Signed(self.u32()?.cast_signed().into()),
            DataType::Int64 => Value::Signed(self.u64()?.cast_signed()),
            DataType::Byte => Value::Unsigned(self.u8()?.into()),
            DataType::UInt16 => Value::Unsigned(self.u16()?.into()),
            DataType::UInt32 => Value::Unsigned(self.u32()?.into()),
            DataType::UInt64 => Value::Unsigned(self.u64()?),
            DataType::Float => match f32::from_bits(self.u32()?) {
                number if number.is_finite() => Value::Float(number),
                _ => Value::Null,
            },
            DataType::Double => match self.f64()? {
                number if number.is_finite() => Value::Double(number),
                _ => Value::Null,
            },
            DataType::String | DataType::XmlElement => Value::Text(self.text()?),
            DataType::DateTime => match self.time()? {
                Some(unix_ms @ ..END_OF_TIME_MS) => Value::Text(time::format(unix_ms)),
                _ => Value::Null,
            },
            DataType::Guid => Value::Text(format_guid(self.fixed()?)),
            DataType::ByteString => {
                let bytes = self.bytes()?;
                Value::Text(format_hexadecimal(&bytes[..bytes.len().min(MAX_TEXT_BYTES / 2)]))
            }
            DataType::NodeId | DataType::ExpandedNodeId => match self.expanded_node_id()? {
                (address, 0) => Value::Text(address.to_string()),
                (address, server) => Value::Text(format!("svr={server};{address}")),
            },
            DataType::StatusCode => Value::Text(self.status()?.to_string()),
            DataType::QualifiedName => Value::Text(self.qualified_name()?),
            DataType::LocalizedText => Value::Text(self.localized_text()?),
            DataType::Structure => {
                let (encoding, body) = self.extension_object()?;
                Value::Structure { unit: if encoding == EU_INFORMATION { read_unit(body).ok() } else { None } }
            }
            DataType::DataValue => self.nested_data_value(depth + 1).map(|_| Value::Null)?,
            DataType::Variant => self.nested_variant(depth + 1).map(|_| Value::Null)?,
            DataType::DiagnosticInfo => self.skip_diagnostics().map(|()| Value::Null)?,
        })
    }
}

fn read_unit(body: &[u8]) -> Result<String> {
    let mut reader = Reader::new(body);
    let _namespace = reader.bytes()?;
    let _unit_id = reader.u32()?;
    reader.localized_text()
}

impl Writer {
    /// Writes a scalar. An integer gets `integer_type`, in which it must fit, or else 64 bits.
    pub(crate) fn variant(&mut self, value: &Value, integer_type: Option<DataType>) -> &mut Self {
        match value {
            Value::Boolean(is_on) => self.u8(DataType::Boolean as u8).flag(*is_on),
            Value::Signed(number) => self.integer(integer_type.unwrap_or(DataType::Int64), number.to_le_bytes()),
            Value::Unsigned(number) => self.integer(integer_type.unwrap_or(DataType::UInt64), number.to_le_bytes()),
            Value::Float(number) => self.u8(DataType::Float as u8).u32(number.to_bits()),
            Value::Double(number) => self.u8(DataType::Double as u8).f64(*number),
            Value::Text(text) => self.u8(DataType::String as u8).text(text),
            Value::Null | Value::Array(_) | Value::LongArray | Value::Structure { .. } => {
                self.u8(DataType::Unknown as u8)
            }
        }
    }

    fn integer(&mut self, data_type: DataType, bytes: [u8; 8]) -> &mut Self {
        self.u8(data_type as u8).raw(&bytes[..data_type.size().expect("invariant: integers have a size")])
    }

    /// Writes no status and no times, because PLCs refuse writes that have them.
    pub(crate) fn data_value(&mut self, value: &Value, data_type: DataType) -> &mut Self {
        self.u8(HAS_VALUE).variant(value, Some(data_type))
    }
}
