//! Whether and how a register is written.

use crate::row::{Row, parse_flag};

/// The fields `writable`, `absolute`, `selfClearing` and `writeOnly`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    ReadOnly,
    /// Written at most once, and read back.
    Writable,
    /// Read back, and writing the same value again does no harm.
    Absolute,
    /// Polled, but not read back, because the unit resets it to 0.
    SelfClearing,
    /// Never read.
    WriteOnly,
}

impl Access {
    pub(crate) fn read(row: &Row) -> Result<Self, String> {
        let is_set = |field| row.read(field, parse_flag).map(Option::unwrap_or_default);
        let mut access = if is_set("writable")? { Self::Writable } else { Self::ReadOnly };
        for (field, kind) in
            [("absolute", Self::Absolute), ("selfClearing", Self::SelfClearing), ("writeOnly", Self::WriteOnly)]
        {
            if !is_set(field)? {
                continue;
            }
            access = match access {
                Self::Writable => kind,
                Self::ReadOnly => {
                    return Err(format!("{field}: concerns only writes; add `writable`, or leave it out"));
                }
                _ => return Err(format!("{field}: choose only one of absolute, selfClearing and writeOnly")),
            };
        }
        Ok(access)
    }

    pub(crate) fn is_writable(self) -> bool {
        self != Self::ReadOnly
    }

    pub(crate) fn is_read_back(self) -> bool {
        matches!(self, Self::Writable | Self::Absolute)
    }
}
