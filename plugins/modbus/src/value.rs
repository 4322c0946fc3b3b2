//! Converts between the contents of registers and a device's values.

use modbus_client::wit::{DeviceValue, NumberRange, Settable, SettableKind};
use modbus_client::{Block, Span, settable};
use readings::text::excerpt;

use crate::format::{DataType, Number, NumberType, Order, format_raw, parse_raw, read_text};
use crate::register::Register;

/// SunSpec's limit for scale factors, which also excludes its marker for "not available".
const MAX_EXPONENT: i32 = 10;

/// A value that has been read. A number is finite.
pub(crate) enum Reading {
    Number(Number),
    OnOff(bool),
    Text(String),
}

impl Register {
    /// Returns the value, unless it is not available or `block` lacks it. `blocks` has the scale register.
    pub(crate) fn read(&self, block: &Block, blocks: &[Block], unit_order: Order) -> Option<Reading> {
        if self.span.table.has_bits() {
            return block.bit(self.span.address).map(Reading::OnOff);
        }
        let order = self.order.unwrap_or(unit_order);
        let bytes = block.registers(self.span.address, self.span.count)?;
        let extract = |word| self.part.map_or(word, |part| part.extract(word));
        let available = |bits| (!self.missing.contains(&bits)).then_some(bits);
        match self.data_type {
            DataType::Text => Some(Reading::Text(read_text(bytes, order, self.part))),
            DataType::Raw => Some(self.name_code(format_raw(bytes))),
            DataType::Bool => {
                let word = available(order.read_bits(bytes))?;
                Some(Reading::OnOff(extract(word) != 0))
            }
            DataType::Number(number_type) => {
                let bits = available(match self.halves {
                    Some([high, low]) => order.read_halves(block.registers(high, 1)?, block.registers(low, 1)?),
                    None => extract(order.read_bits(bytes)),
                })?;
                let number = self.scaling.apply(number_type.decode(bits), self.exponent(blocks, order)?);
                if !self.valid.contains(&number.to_f64()) {
                    return None;
                }
                Some(if self.choices.is_some() { self.name_code(number.to_string()) } else { Reading::Number(number) })
            }
        }
    }

    fn name_code(&self, code: String) -> Reading {
        Reading::Text(match &self.choices {
            Some(choices) => choices.name_of(code),
            None => code,
        })
    }

    fn exponent(&self, blocks: &[Block], order: Order) -> Option<i32> {
        let Some(span) = self.scale_register else { return Some(0) };
        let exponent = i32::from(find_word(blocks, span, order)? as i16);
        (exponent.abs() <= MAX_EXPONENT).then_some(exponent)
    }

    /// Declares no step, because the gateway would then refuse most numbers that a rule computes.
    pub(crate) fn settable(&self) -> Settable {
        if let Some(choices) = &self.choices {
            return settable(&self.name, SettableKind::Choice(choices.names()));
        }
        let kind = match self.data_type {
            DataType::Bool => SettableKind::OnOff,
            DataType::Text | DataType::Raw => SettableKind::Text,
            DataType::Number(_) => {
                SettableKind::Number(NumberRange { min: self.min, max: self.max, step: None, unit: self.unit.clone() })
            }
        };
        settable(&self.name, kind)
    }

    /// What a write needs: the scale register, and the contents that must stay as they are. Sorted by address.
    pub(crate) fn reads_before_write(&self) -> Vec<Span> {
        let mut reads: Vec<_> = self.scale_register.into_iter().chain(self.rewritten_span()).collect();
        reads.sort_unstable();
        reads
    }

    /// Returns the contents of `span`, with zeros outside `part`. The gateway has checked the value, but possibly
    /// against older settings.
    pub(crate) fn encode(
        &self,
        value: Option<&DeviceValue>,
        blocks: &[Block],
        unit_order: Order,
    ) -> Result<Vec<u8>, String> {
        let order = self.order.unwrap_or(unit_order);
        let bits = match (self.data_type, value) {
            (DataType::Text, Some(DeviceValue::Text(text))) => return self.encode_text(text, order),
            (DataType::Raw, Some(DeviceValue::Text(text))) => {
                return parse_raw(self.code_of(text)?, self.span.count).map_err(|reason| format!("the value {reason}"));
            }
            (DataType::Bool, Some(DeviceValue::OnOff(is_on))) => u64::from(*is_on),
            (DataType::Number(number_type), Some(DeviceValue::Text(name))) if self.choices.is_some() => {
                let code: i128 = self.code_of(name)?.parse().expect("invariant: an integer's codes are decimal");
                code as u64 & number_type.mask()
            }
            (DataType::Number(number_type), Some(DeviceValue::Number(number))) if self.choices.is_none() => {
                let exponent = self.exponent(blocks, order).ok_or("the scale register holds no valid power of ten")?;
                self.encode_number(*number, number_type, exponent)?
            }
            _ => return Err("the register takes another kind of value".to_owned()),
        };
        if self.span.table.has_bits() {
            return Ok(vec![bits as u8]);
        }
        Ok(order.write_bits(self.part.map_or(bits, |part| part.replace(0, bits)), self.span.count.into()))
    }

    fn code_of<'a>(&'a self, text: &'a str) -> Result<&'a str, String> {
        let Some(choices) = &self.choices else { return Ok(text) };
        choices.code_of(text).ok_or_else(|| format!("{} is not one of the register's choices", excerpt(text)))
    }

    /// Sets this value's bits to 0, as far as `block` has them.
    pub(crate) fn clear(&self, block: &mut Block, unit_order: Order) {
        let order = self.order.unwrap_or(unit_order);
        for (word, address) in block.bytes.chunks_mut(2).zip(block.span.address..=u16::MAX) {
            if self.span.overlaps(Span { address, count: 1, ..block.span }) {
                let rest = self.part.map_or(0, |part| part.replace(order.read_bits(word), 0));
                word.copy_from_slice(&order.write_bits(rest, 1));
            }
        }
    }

    /// Puts the result of [`Self::encode`] into a block that contains `span`.
    pub(crate) fn insert(&self, encoded: &[u8], block: &mut Block, unit_order: Order) {
        self.clear(block, unit_order);
        let start = 2 * usize::from(self.span.address - block.span.address);
        for (byte, new) in block.bytes[start..].iter_mut().zip(encoded) {
            *byte |= new;
        }
    }

    fn encode_text(&self, text: &str, order: Order) -> Result<Vec<u8>, String> {
        let capacity = 2 * usize::from(self.span.count);
        if text.len() > capacity {
            return Err(format!("the register takes a text of at most {capacity} bytes"));
        }
        let mut bytes = text.as_bytes().to_vec();
        bytes.resize(capacity, 0);
        Ok(order.arrange_text(&bytes))
    }

    fn encode_number(&self, number: f64, number_type: NumberType, exponent: i32) -> Result<u64, String> {
        let scaled = |raw| self.scaling.apply(Number::Double(raw), exponent);
        self.check_range(number)?;
        let mut raw = self.scaling.invert(number, exponent);
        if !number_type.is_float() {
            raw = raw.round();
            self.check_range(scaled(raw).to_f64()).map_err(|reason| format!("after rounding, {reason}"))?;
        }
        let (lowest, highest) = number_type.limits();
        if !(lowest..=highest).contains(&raw) {
            return Err(format!("the register takes a number from {} to {}", scaled(lowest), scaled(highest)));
        }
        Ok(number_type.encode(raw))
    }

    fn check_range(&self, number: f64) -> Result<(), String> {
        match (self.min, self.max) {
            (Some(min), _) if number < min => Err(format!("{number} is below the register's min of {min}")),
            (_, Some(max)) if number > max => Err(format!("{number} is above the register's max of {max}")),
            _ => Ok(()),
        }
    }
}

/// Looks up a single register in blocks that are sorted by address.
fn find_word(blocks: &[Block], span: Span, order: Order) -> Option<u64> {
    let after = blocks.partition_point(|block| (block.span.table, block.span.address) <= (span.table, span.address));
    let block = blocks[..after].last().filter(|block| block.span.table == span.table)?;
    block.registers(span.address, 1).map(|bytes| order.read_bits(bytes))
}
