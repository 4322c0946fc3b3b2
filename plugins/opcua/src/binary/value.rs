//! The values of variables, reduced to what a device can have.

use std::fmt::Write as _;

use readings::text::{push_number, push_string};

use super::status::Status;

/// The length of the longest supported array.
pub(crate) const MAX_ELEMENTS: usize = 64;

/// The built-in types, in the order of their ids.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DataType {
    #[default]
    Unknown,
    Boolean,
    SByte,
    Byte,
    Int16,
    UInt16,
    Int32,
    UInt32,
    Int64,
    UInt64,
    Float,
    Double,
    String,
    DateTime,
    Guid,
    ByteString,
    XmlElement,
    NodeId,
    ExpandedNodeId,
    StatusCode,
    QualifiedName,
    LocalizedText,
    Structure,
    DataValue,
    Variant,
    DiagnosticInfo,
}

impl DataType {
    pub(crate) fn from_id(id: u8) -> Option<Self> {
        use DataType::*;
        #[rustfmt::skip]
        static ALL: [DataType; 26] = [
            Unknown, Boolean, SByte, Byte, Int16, UInt16, Int32, UInt32, Int64, UInt64, Float, Double, String, DateTime,
            Guid, ByteString, XmlElement, NodeId, ExpandedNodeId, StatusCode, QualifiedName, LocalizedText, Structure,
            DataValue, Variant, DiagnosticInfo,
        ];
        ALL.get(usize::from(id)).copied()
    }

    /// The size in bytes, unless it varies.
    pub(crate) fn size(self) -> Option<usize> {
        match self {
            Self::Unknown => Some(0),
            Self::Boolean | Self::SByte | Self::Byte => Some(1),
            Self::Int16 | Self::UInt16 => Some(2),
            Self::Int32 | Self::UInt32 | Self::Float | Self::StatusCode => Some(4),
            Self::Int64 | Self::UInt64 | Self::Double | Self::DateTime => Some(8),
            Self::Guid => Some(16),
            _ => None,
        }
    }

    pub(crate) fn is_integer(self) -> bool {
        (Self::SByte..=Self::UInt64).contains(&self)
    }

    pub(crate) fn is_number(self) -> bool {
        (Self::SByte..=Self::Double).contains(&self)
    }

    pub(crate) fn is_writable(self) -> bool {
        (Self::Boolean..=Self::String).contains(&self)
    }

    pub(crate) fn is_composite(self) -> bool {
        self >= Self::Structure
    }
}

#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) enum Value {
    /// Also stands for NaN, infinity, and a time that is not set.
    #[default]
    Null,
    Boolean(bool),
    Signed(i64),
    Unsigned(u64),
    /// Not widened, because 21.3 would become 21.299999237060547.
    Float(f32),
    Double(f64),
    Text(String),
    Array(Vec<Value>),
    LongArray,
    /// With the symbol, if it is an EUInformation.
    Structure {
        unit: Option<String>,
    },
}

impl Value {
    pub(crate) fn is_array(&self) -> bool {
        matches!(self, Self::Array(_) | Self::LongArray)
    }

    pub(crate) fn to_json(&self) -> String {
        let mut json = String::new();
        self.push_json(&mut json);
        json
    }

    pub(crate) fn push_json(&self, out: &mut String) {
        match self {
            Self::Null | Self::LongArray | Self::Structure { .. } => out.push_str("null"),
            Self::Boolean(is_on) => push_displayed(is_on, out),
            Self::Signed(number) => push_displayed(number, out),
            Self::Unsigned(number) => push_displayed(number, out),
            Self::Float(number) => push_displayed(number, out),
            Self::Double(number) => push_number(*number, out),
            Self::Text(text) => push_string(text, out),
            Self::Array(elements) => {
                out.push('[');
                for (index, element) in elements.iter().enumerate() {
                    if index > 0 {
                        out.push(',');
                    }
                    element.push_json(out);
                }
                out.push(']');
            }
        }
    }
}

fn push_displayed(value: &dyn std::fmt::Display, out: &mut String) {
    write!(out, "{value}").expect("invariant: writing to a string cannot fail");
}

#[derive(Debug, Default)]
pub(crate) struct DataValue {
    pub(crate) data_type: DataType,
    pub(crate) value: Value,
    pub(crate) status: Status,
    /// The source's time, or else the server's, in Unix milliseconds.
    pub(crate) time: Option<i64>,
}

impl DataValue {
    pub(crate) fn failed(status: Status) -> Self {
        Self { status, ..Self::default() }
    }
}
