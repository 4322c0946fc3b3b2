//! A point is one value of a model. Each type has a marker for "not implemented", which is tested before scaling.

use std::ops::{Range, RangeInclusive};

use modbus_client::wit::ValueClass;

/// The powers of ten that the standard allows. The marker is outside.
pub(crate) const SCALE_FACTORS: RangeInclusive<i16> = -10..=10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PointType {
    I16,
    U16,
    U32,
    U64,
    /// A counter, whose marker is zero.
    Acc32,
    F32,
    OnOff,
    /// The first code, and the names from there on.
    Enum(u16, &'static [&'static str]),
    /// With the number of registers.
    Text(u16),
}

impl PointType {
    pub(crate) fn register_count(self) -> u16 {
        match self {
            Self::I16 | Self::U16 | Self::OnOff | Self::Enum(..) => 1,
            Self::U32 | Self::Acc32 | Self::F32 => 2,
            Self::U64 => 4,
            Self::Text(count) => count,
        }
    }

    fn is_marker(self, raw: u64) -> bool {
        match self {
            Self::I16 => raw as i16 == i16::MIN,
            Self::U16 | Self::OnOff | Self::Enum(..) => raw as u16 == u16::MAX,
            Self::U32 => raw as u32 == u32::MAX,
            Self::U64 => raw == u64::MAX,
            Self::Acc32 => raw == 0,
            Self::F32 => !f32::from_bits(raw as u32).is_finite(),
            Self::Text(_) => false,
        }
    }
}

/// How a point is reported.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unit {
    pub(crate) symbol: Option<&'static str>,
    /// The power of ten that converts to it.
    pub(crate) exponent: i16,
    pub(crate) class: ValueClass,
}

#[derive(Debug)]
pub(crate) enum Reading {
    Number(f64),
    OnOff(bool),
    Text(String),
}

/// Offsets count from the model's id.
#[derive(Debug)]
pub(crate) struct Point {
    pub(crate) name: String,
    pub(crate) offset: u16,
    pub(crate) kind: PointType,
    pub(crate) scale_offset: Option<u16>,
    pub(crate) unit: Unit,
}

impl Point {
    pub(crate) fn registers(&self) -> Range<u16> {
        self.offset..self.offset + self.kind.register_count()
    }

    pub(crate) fn scale_register(&self) -> Option<Range<u16>> {
        self.scale_offset.map(|offset| offset..offset + 1)
    }

    /// Returns `None` if the point is not implemented. The scale factor must be valid.
    pub(crate) fn decode(&self, bytes: &[u8], scale_factor: i16) -> Option<Reading> {
        let raw = bytes.iter().fold(0, |raw, byte| raw << 8 | u64::from(*byte));
        if self.kind.is_marker(raw) {
            return None;
        }
        let digits = match self.kind {
            PointType::Text(_) => return decode_text(bytes).map(Reading::Text),
            PointType::OnOff => return Some(Reading::OnOff(raw != 0)),
            PointType::Enum(first, names) => {
                let name = raw.checked_sub(first.into()).and_then(|index| names.get(index as usize));
                return Some(Reading::Text(name.map_or_else(|| raw.to_string(), ToString::to_string)));
            }
            PointType::I16 => (raw as i16).to_string(),
            PointType::F32 => f32::from_bits(raw as u32).to_string(),
            PointType::U16 | PointType::U32 | PointType::U64 | PointType::Acc32 => raw.to_string(),
        };
        // Scaling the digits gives 230.1, where multiplying would give 230.10000000000002.
        format!("{digits}e{}", scale_factor + self.unit.exponent).parse().ok().map(Reading::Number)
    }
}

fn decode_text(bytes: &[u8]) -> Option<String> {
    let content = bytes.split(|byte| matches!(*byte, 0 | u8::MAX)).next()?;
    let text = String::from_utf8_lossy(content).replace(char::is_control, " ");
    let text = text.trim();
    (!text.is_empty()).then(|| text.to_owned())
}
