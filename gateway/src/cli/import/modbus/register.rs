//! A row of a register map. Its limits are those of the driver in `plugins/modbus`.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{bail, ensure};

pub(super) const MAX_REQUEST_REGISTERS: u16 = 125;
const MAX_RAW_REGISTERS: u16 = 50;
const MAX_CHOICES: usize = 256;
const MAX_UNIT_BYTES: usize = 32;
/// From here on, the driver suspects that a decimal address is a number such as 40001.
const FIRST_DOUBTFUL_ADDRESS: u16 = 10_001;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Table {
    #[default]
    Holding,
    Input,
    Coil,
    Discrete,
}

impl Table {
    pub(super) fn has_bits(self) -> bool {
        matches!(self, Self::Coil | Self::Discrete)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Encoding {
    #[default]
    Bool,
    Unsigned,
    Signed,
    Float,
    Text,
    Raw,
}

/// Returns the encoding and the number of registers of a type that Home Assistant and Telegraf share.
pub(super) fn parse_type(name: &str) -> Option<(Encoding, u16)> {
    Some(match name {
        "uint16" => (Encoding::Unsigned, 1),
        "uint32" => (Encoding::Unsigned, 2),
        "uint64" => (Encoding::Unsigned, 4),
        "int16" => (Encoding::Signed, 1),
        "int32" => (Encoding::Signed, 2),
        "int64" => (Encoding::Signed, 4),
        "float32" => (Encoding::Float, 2),
        "float64" => (Encoding::Float, 4),
        _ => return None,
    })
}

/// Converts Home Assistant's `state_class`. A `total` can fall, so it is no counter.
pub(super) fn class_of(state_class: &str) -> &'static str {
    match state_class {
        "total_increasing" => "counter",
        "measurement" => "gauge",
        _ => "",
    }
}

pub(super) fn bit_mask(bit: u32) -> anyhow::Result<u16> {
    ensure!(bit < u16::BITS, "a register has no bit {bit}");
    Ok(1 << bit)
}

pub(super) fn is_consecutive(addresses: &[u16]) -> bool {
    addresses.windows(2).all(|pair| pair[0].checked_add(1) == Some(pair[1]))
}

#[derive(Debug, Clone, Default)]
pub(super) struct Register {
    pub(super) table: Table,
    pub(super) address: u16,
    pub(super) high_address: Option<u16>,
    pub(super) encoding: Encoding,
    /// In registers.
    pub(super) length: u16,
    pub(super) swaps_words: bool,
    pub(super) swaps_bytes: bool,
    /// Adjacent bits: one for [`Encoding::Bool`], and a byte for [`Encoding::Text`].
    pub(super) mask: Option<u16>,
    pub(super) scale: Option<f64>,
    pub(super) offset: Option<f64>,
    pub(super) valid_min: Option<f64>,
    pub(super) valid_max: Option<f64>,
    pub(super) missing: Vec<String>,
    pub(super) choices: BTreeMap<u64, String>,
    pub(super) unit: String,
    pub(super) class: &'static str,
    /// How the value differs from what the other program shows.
    pub(super) notes: Vec<&'static str>,
}

impl Register {
    /// Returns an on/off value at one address.
    pub(super) fn at(table: Table, address: u16) -> Self {
        Self { table, address, length: 1, ..Self::default() }
    }

    pub(super) fn is_number(&self) -> bool {
        matches!(self.encoding, Encoding::Unsigned | Encoding::Signed | Encoding::Float) && self.choices.is_empty()
    }

    /// The addresses that one request must cover.
    pub(super) fn span(&self) -> Range<u32> {
        let address = u32::from(self.address);
        match self.high_address.map(u32::from) {
            Some(high) => address.min(high)..address.max(high) + 1,
            None => address..address + u32::from(self.length),
        }
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        match (self.encoding, self.length) {
            (Encoding::Bool, 1)
            | (Encoding::Unsigned | Encoding::Signed, 1 | 2 | 4)
            | (Encoding::Float, 2 | 4)
            | (Encoding::Text, 1..=MAX_REQUEST_REGISTERS)
            | (Encoding::Raw, 1..=MAX_RAW_REGISTERS) => {}
            (_, length) => bail!("this type of value cannot have {length} registers"),
        }
        ensure!(self.span().end <= 1 << 16, "the value ends beyond the address 65535");
        ensure!(self.choices.len() <= MAX_CHOICES, "the value has more than {MAX_CHOICES} codes");
        ensure!(self.scale != Some(0.0), "the scale is 0");
        let mut numbers = [self.scale, self.offset, self.valid_min, self.valid_max].into_iter().flatten();
        ensure!(
            numbers.all(|number| number == 0.0 || (1e-20..1e20).contains(&number.abs())),
            "a scale, offset or limit is out of range"
        );
        ensure!(self.valid_min.zip(self.valid_max).is_none_or(|(min, max)| min <= max), "no reading would be valid");
        Ok(())
    }

    /// The driver takes digits for a unit id, a spreadsheet would run a formula, and `!` starts a YAML tag.
    pub(super) fn drop_invalid_unit(&mut self) {
        let is_digits = !self.unit.is_empty() && self.unit.bytes().all(|byte| byte.is_ascii_digit());
        if is_digits || self.unit.len() > MAX_UNIT_BYTES || self.unit.starts_with(['=', '+', '-', '@', '!']) {
            self.unit.clear();
            self.notes.push("its unit of measurement cannot be used");
        }
    }

    /// Returns the title and the text of each cell.
    pub(super) fn cells(&self, name: &str) -> Vec<(&'static str, String)> {
        let is_number = self.is_number();
        let mask_for = |encodings: &[Encoding]| self.mask.filter(|_| encodings.contains(&self.encoding));
        let has_length = matches!(self.encoding, Encoding::Text | Encoding::Raw);
        let choice = |(code, name): (&u64, &String)| format!("{code}={}", name.replace('|', "/").replace('=', ":"));
        let cells = [
            ("name", Some(name.to_owned())),
            ("table", Some(format!("{:?}", self.table).to_ascii_lowercase())),
            ("address", Some(format_address(self.address))),
            ("highAddress", self.high_address.map(format_address)),
            ("type", Some(self.type_name())),
            ("length", has_length.then(|| self.length.to_string())),
            ("order", Some(self.order().to_owned())),
            ("bit", mask_for(&[Encoding::Bool]).map(|mask| mask.trailing_zeros().to_string())),
            ("byte", mask_for(&[Encoding::Text]).map(|mask| if mask > 0xff { "high" } else { "low" }.to_owned())),
            ("mask", mask_for(&[Encoding::Unsigned, Encoding::Signed]).map(|mask| format!("{mask:#06x}"))),
            ("scale", self.scale.filter(|scale| is_number && *scale != 1.0).map(format_number)),
            ("offset", self.offset.filter(|offset| is_number && *offset != 0.0).map(format_number)),
            ("unit", is_number.then(|| self.unit.clone())),
            ("class", is_number.then(|| self.class.to_owned())),
            ("missing", Some(self.missing.join("|"))),
            ("validMin", self.valid_min.map(format_number)),
            ("validMax", self.valid_max.map(format_number)),
            ("choices", Some(self.choices.iter().map(choice).collect::<Vec<_>>().join("|"))),
        ];
        cells.into_iter().map(|(title, cell)| (title, cell.unwrap_or_default())).collect()
    }

    fn type_name(&self) -> String {
        let width = 16 * self.length;
        match self.encoding {
            Encoding::Bool => "bool".to_owned(),
            Encoding::Unsigned => format!("u{width}"),
            Encoding::Signed => format!("i{width}"),
            Encoding::Float => format!("f{width}"),
            Encoding::Text => "string".to_owned(),
            Encoding::Raw => "raw".to_owned(),
        }
    }

    /// Every row states its order, because the input's default may be meant for other equipment.
    fn order(&self) -> &'static str {
        match (self.swaps_words && self.length > 1, self.swaps_bytes) {
            (false, false) => "abcd",
            (true, false) => "cdab",
            (false, true) => "badc",
            (true, true) => "dcba",
        }
    }
}

fn format_address(address: u16) -> String {
    if address < FIRST_DOUBTFUL_ADDRESS { address.to_string() } else { format!("{address:#x}") }
}

/// Rounds to 15 digits, so that 3 * 0.1 is written as 0.3.
fn format_number(number: f64) -> String {
    format!("{number:.14e}").parse().unwrap_or(number).to_string()
}
