//! How numbers and text are laid out in registers.

use std::fmt;

use readings::text::from_payload;

use crate::row::keyword;

/// The order in which the bytes of a number arrive, where `a` is the most significant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Abcd,
    Cdab,
    Badc,
    Dcba,
}

impl Order {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match keyword(text).as_str() {
            "abcd" | "ab" | "abcdefgh" => Ok(Self::Abcd),
            "cdab" | "ghefcdab" => Ok(Self::Cdab),
            "badc" | "ba" | "badcfehg" => Ok(Self::Badc),
            "dcba" | "hgfedcba" => Ok(Self::Dcba),
            _ => Err("must be abcd (big-endian), cdab (words swapped), badc (bytes swapped) or dcba (both)".to_owned()),
        }
    }

    /// Converts a register to or from the wire.
    fn arrange(self, [first, second]: [u8; 2]) -> [u8; 2] {
        if matches!(self, Self::Badc | Self::Dcba) { [second, first] } else { [first, second] }
    }

    /// Returns the position in the number of register `index` out of `count`.
    fn shift(self, index: usize, count: usize) -> usize {
        16 * if matches!(self, Self::Cdab | Self::Dcba) { index } else { count - 1 - index }
    }

    /// Joins up to four registers.
    pub(crate) fn read_bits(self, bytes: &[u8]) -> u64 {
        let words = bytes.as_chunks().0;
        let mut bits = 0;
        for (index, word) in words.iter().enumerate() {
            bits |= u64::from(u16::from_be_bytes(self.arrange(*word))) << self.shift(index, words.len());
        }
        bits
    }

    /// Joins two registers whose significance is known.
    pub(crate) fn read_halves(self, high: &[u8], low: &[u8]) -> u64 {
        self.read_bits(high) << 16 | self.read_bits(low)
    }

    pub(crate) fn write_bits(self, bits: u64, count: usize) -> Vec<u8> {
        let word = |index| (bits >> self.shift(index, count)) as u16;
        (0..count).flat_map(|index| self.arrange(word(index).to_be_bytes())).collect()
    }

    /// Converts text to or from the wire. Text always starts in the first register.
    pub(crate) fn arrange_text(self, bytes: &[u8]) -> Vec<u8> {
        bytes.as_chunks().0.iter().flat_map(|word| self.arrange(*word)).collect()
    }
}

/// Adjacent bits of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Part {
    mask: u16,
}

impl Part {
    const HIGH_BYTE: Self = Self { mask: 0xff00 };
    const LOW_BYTE: Self = Self { mask: 0x00ff };

    pub(crate) fn bit(index: u16) -> Self {
        Self { mask: 1 << index }
    }

    /// Returns `None` unless the mask is one run of bits.
    pub(crate) fn from_mask(mask: u16) -> Option<Self> {
        (mask.leading_zeros() + mask.count_ones() + mask.trailing_zeros() == u16::BITS).then_some(Self { mask })
    }

    pub(crate) fn width(self) -> u16 {
        self.mask.count_ones() as u16
    }

    pub(crate) fn parse_byte(text: &str) -> Result<Self, String> {
        match keyword(text).as_str() {
            "high" => Ok(Self::HIGH_BYTE),
            "low" => Ok(Self::LOW_BYTE),
            _ => Err("must be high or low".to_owned()),
        }
    }

    pub(crate) fn extract(self, word: u64) -> u64 {
        (word & u64::from(self.mask)) >> self.mask.trailing_zeros()
    }

    pub(crate) fn replace(self, word: u64, bits: u64) -> u64 {
        (word & !u64::from(self.mask)) | (bits << self.mask.trailing_zeros())
    }
}

/// Reads a string without its padding. With `part`, or if half of every register is zero, a register has one character.
pub(crate) fn read_text(bytes: &[u8], order: Order, part: Option<Part>) -> String {
    let words = || bytes.chunks(2).map(|word| order.read_bits(word));
    let holds_everything = |part: &Part| words().all(|word| part.replace(word, 0) == 0);
    let characters = match part.or_else(|| [Part::LOW_BYTE, Part::HIGH_BYTE].into_iter().find(holds_everything)) {
        Some(part) => words().map(|word| part.extract(word) as u8).collect(),
        None => order.arrange_text(bytes),
    };
    // Erased flash memory reads as 0xff, and the remains of a longer text can follow the terminator.
    let text = characters.split(|byte| matches!(byte, 0 | 0xff)).find(|text| !text.is_empty());
    from_payload(text.unwrap_or_default()).replace(char::is_control, " ")
}

/// Shows registers as they are on the wire, such as `0000 7fff`.
pub(crate) fn format_raw(bytes: &[u8]) -> String {
    let words: Vec<_> = bytes.chunks(2).map(|word| format!("{:04x}", Order::Abcd.read_bits(word))).collect();
    words.join(" ")
}

/// The reverse of [`format_raw`], for exactly `count` registers.
pub(crate) fn parse_raw(text: &str, count: u16) -> Result<Vec<u8>, String> {
    let parse = |word: &str| u16::from_str_radix(word, 16).ok().filter(|_| word.len() == 4 && !word.starts_with('+'));
    match text.split_whitespace().map(parse).collect::<Option<Vec<_>>>() {
        Some(words) if words.len() == usize::from(count) => Ok(words.into_iter().flat_map(u16::to_be_bytes).collect()),
        _ => Err(format!("must be {count} groups of four hexadecimal digits, with spaces between them")),
    }
}

/// The setting `type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataType {
    Number(NumberType),
    Bool,
    Text,
    Raw,
}

impl DataType {
    /// Refuses `int` and `long`, whose size differs between manufacturers.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let number = match keyword(text).as_str() {
            "bool" | "boolean" | "bit" => return Ok(Self::Bool),
            "string" | "str" | "text" | "ascii" => return Ok(Self::Text),
            "raw" => return Ok(Self::Raw),
            "u8" | "uint8" => NumberType::Unsigned(8),
            "u16" | "uint16" | "word" => NumberType::Unsigned(16),
            "u32" | "uint32" | "dword" | "udint" => NumberType::Unsigned(32),
            "u64" | "uint64" => NumberType::Unsigned(64),
            "i8" | "s8" | "int8" => NumberType::Signed(8),
            "i16" | "s16" | "int16" => NumberType::Signed(16),
            "i32" | "s32" | "int32" | "dint" => NumberType::Signed(32),
            "i64" | "s64" | "int64" => NumberType::Signed(64),
            "f32" | "float32" | "float" | "real" => NumberType::Single,
            "f64" | "float64" | "double" | "lreal" => NumberType::Double,
            _ => return Err("must be u16, i16, u32, i32, u64, i64, f32, f64, u8, i8, bool, string or raw".to_owned()),
        };
        Ok(Self::Number(number))
    }
}

/// An integer with its number of bits, or an IEEE 754 float.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NumberType {
    Unsigned(u16),
    Signed(u16),
    Single,
    Double,
}

impl NumberType {
    pub(crate) fn width(self) -> u16 {
        match self {
            Self::Unsigned(width) | Self::Signed(width) => width,
            Self::Single => 32,
            Self::Double => 64,
        }
    }

    pub(crate) fn mask(self) -> u64 {
        u64::MAX >> (64 - self.width())
    }

    pub(crate) fn is_float(self) -> bool {
        matches!(self, Self::Single | Self::Double)
    }

    /// The lowest and highest number that can be written. Beyond 2^53, a command's number has already lost digits.
    pub(crate) fn limits(self) -> (f64, f64) {
        const MAX_EXACT: u64 = (1 << f64::MANTISSA_DIGITS) - 1;
        let exact = |number: u64| number.min(MAX_EXACT) as f64;
        match self {
            Self::Unsigned(_) => (0.0, exact(self.mask())),
            Self::Signed(_) => (-exact(self.mask() / 2 + 1), exact(self.mask() / 2)),
            Self::Single => (f32::MIN.into(), f32::MAX.into()),
            Self::Double => (f64::MIN, f64::MAX),
        }
    }

    pub(crate) fn decode(self, bits: u64) -> Number {
        match self {
            Self::Unsigned(_) => Number::Unsigned(bits),
            Self::Signed(width) => Number::Signed((bits << (64 - width)).cast_signed() >> (64 - width)),
            Self::Single => Number::Single(f32::from_bits(bits as u32)),
            Self::Double => Number::Double(f64::from_bits(bits)),
        }
    }

    /// Encodes a number within the type's limits.
    pub(crate) fn encode(self, number: f64) -> u64 {
        match self {
            Self::Unsigned(_) | Self::Signed(_) => (number as i64).cast_unsigned() & self.mask(),
            Self::Single => (number as f32).to_bits().into(),
            Self::Double => number.to_bits(),
        }
    }
}

/// A number in its own type, so that it is printed with exactly the digits that it has.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Number {
    Unsigned(u64),
    Signed(i64),
    Single(f32),
    Double(f64),
}

impl Number {
    pub(crate) fn to_f64(self) -> f64 {
        match self {
            Self::Unsigned(number) => number as f64,
            Self::Signed(number) => number as f64,
            Self::Single(number) => number.into(),
            Self::Double(number) => number,
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let size = self.to_f64().abs();
        let is_short = size == 0.0 || (1e-6..1e16).contains(&size);
        match self {
            Self::Unsigned(number) => number.fmt(formatter),
            Self::Signed(number) => number.fmt(formatter),
            Self::Single(number) if is_short => number.fmt(formatter),
            Self::Double(number) if is_short => number.fmt(formatter),
            Self::Single(number) => write!(formatter, "{number:e}"),
            Self::Double(number) => write!(formatter, "{number:e}"),
        }
    }
}
