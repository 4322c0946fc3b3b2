//! Requests and their results, independent of the framing.

use std::fmt;

/// The protocol's limit for one read of registers.
pub const MAX_REGISTERS: u16 = 125;
/// The protocol's limit for one read of coils or discrete inputs.
pub const MAX_BITS: u16 = 2000;
/// The protocol's limit for one write.
pub const MAX_WRITTEN_REGISTERS: u16 = 123;

pub(crate) const WRITE_COIL: u8 = 5;
pub(crate) const WRITE_REGISTER: u8 = 6;
pub(crate) const WRITE_COILS: u8 = 15;
pub(crate) const WRITE_REGISTERS: u8 = 16;
const COIL_ON: [u8; 2] = [0xff, 0];
/// The answer to a write repeats its function, its address, and its value or count.
const WRITE_ANSWER_BYTES: usize = 5;
pub(crate) const EXCEPTION_FLAG: u8 = 0x80;

const ILLEGAL_FUNCTION: u8 = 1;
pub(crate) const ILLEGAL_ADDRESS: u8 = 2;
const ILLEGAL_VALUE: u8 = 3;
const DEVICE_FAILURE: u8 = 4;
const IN_PROGRESS: u8 = 5;
const BUSY: u8 = 6;
const NEGATIVE_ACKNOWLEDGE: u8 = 7;
const MEMORY_PARITY: u8 = 8;
const NO_GATEWAY_PATH: u8 = 10;
const NO_GATEWAY_TARGET: u8 = 11;

/// One of a unit's four address spaces. The discriminant is the function that reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Writable bits.
    Coil = 1,
    /// Read-only bits.
    Discrete = 2,
    /// Writable registers.
    Holding = 3,
    /// Read-only registers.
    Input = 4,
}

impl Table {
    /// All tables.
    pub const ALL: [Self; 4] = [Self::Coil, Self::Discrete, Self::Holding, Self::Input];

    /// Returns the name that settings use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Coil => "coil",
            Self::Discrete => "discrete",
            Self::Holding => "holding",
            Self::Input => "input",
        }
    }

    /// Whether an address holds a bit, and not a register.
    pub fn has_bits(self) -> bool {
        matches!(self, Self::Coil | Self::Discrete)
    }
}

/// Consecutive addresses that fit in one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The table.
    pub table: Table,
    /// The first address, zero-based.
    pub address: u16,
    /// The number of registers or bits.
    pub count: u16,
}

impl Span {
    /// Returns the address after the last, which can be 65536.
    pub fn end(self) -> u32 {
        u32::from(self.address) + u32::from(self.count)
    }

    /// Whether both have an address in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.table == other.table && u32::from(self.address.max(other.address)) < self.end().min(other.end())
    }

    pub(crate) fn byte_count(self) -> usize {
        let count = usize::from(self.count);
        if self.table.has_bits() { count.div_ceil(8) } else { 2 * count }
    }

    /// Returns the function, the address and the count, as a read request has them.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [&[self.table as u8][..], &self.address.to_be_bytes(), &self.count.to_be_bytes()].concat()
    }
}

impl fmt::Display for Span {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "{} {}", self.table.name(), self.address)?;
        if self.count > 1 {
            write!(formatter, " to {}", self.end() - 1)?;
        }
        Ok(())
    }
}

/// The contents of a span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The addresses.
    pub span: Span,
    /// As on the wire: big-endian registers, or packed bits with the first in the lowest bit.
    pub bytes: Vec<u8>,
}

impl Block {
    /// Returns the bytes of `count` registers, if the block has all of them.
    pub fn registers(&self, address: u16, count: u16) -> Option<&[u8]> {
        let start = 2 * usize::from(address.checked_sub(self.span.address)?);
        self.bytes.get(start..start + 2 * usize::from(count))
    }

    /// Returns a coil or discrete input, if the block has it.
    pub fn bit(&self, address: u16) -> Option<bool> {
        let index = address.checked_sub(self.span.address).filter(|index| *index < self.span.count)?;
        let byte = self.bytes.get(usize::from(index / 8))?;
        Some(byte >> (index % 8) & 1 == 1)
    }
}

/// A write to holding registers or to one coil.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The new contents.
    pub block: Block,
    /// Uses function 15 or 16 even for one address, because some units refuse 5 and 6.
    pub use_multiple: bool,
    /// Whether the unit's acknowledgement must suffice, because the address does not show what was written.
    pub is_write_only: bool,
    /// The bits of `block` that belong to other values, and may have changed when it is read back. Can be empty.
    pub other_bits: Vec<u8>,
}

/// Why a request has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The unit or a converter answered with this exception code.
    Exception(u8),
    /// Nothing arrived in time.
    Timeout,
    /// Bytes arrived, but not the answer.
    Garbled,
}

impl Failure {
    /// Whether there was no sign of life from the unit itself.
    pub fn is_unanswered(self) -> bool {
        matches!(self, Self::Timeout | Self::Garbled | Self::Exception(NO_GATEWAY_PATH | NO_GATEWAY_TARGET))
    }

    /// Whether the unit objects to the addresses or their number, so that a smaller read may work.
    pub fn is_bad_span(self) -> bool {
        matches!(self, Self::Exception(ILLEGAL_ADDRESS | ILLEGAL_VALUE))
    }

    /// Whether the unit reports that it could not carry out the request.
    pub fn is_device_failure(self) -> bool {
        self == Self::Exception(DEVICE_FAILURE)
    }

    /// Whether the unit itself says that it has no data.
    pub(crate) fn is_refusal(self) -> bool {
        !self.is_unanswered() && !self.is_busy()
    }

    pub(crate) fn is_busy(self) -> bool {
        matches!(self, Self::Exception(IN_PROGRESS | BUSY))
    }

    /// Whether a write may have taken effect nevertheless.
    pub(crate) fn is_inconclusive(self) -> bool {
        self.is_unanswered() || self == Self::Exception(IN_PROGRESS)
    }

    pub(crate) fn is_bad_function(self) -> bool {
        self == Self::Exception(ILLEGAL_FUNCTION)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Exception(code) => write!(formatter, "exception {code}, {}", explain(*code)),
            Self::Timeout => formatter.write_str("no answer; check the unit id, the wiring, `framing` and `timeoutMs`"),
            Self::Garbled => {
                formatter.write_str("no valid answer; check the baud rate, the parity, `framing` and `echo`")
            }
        }
    }
}

fn explain(exception: u8) -> &'static str {
    match exception {
        ILLEGAL_FUNCTION => "illegal function: the unit does not support this kind of request",
        ILLEGAL_ADDRESS => "illegal data address: the unit does not offer this address",
        ILLEGAL_VALUE => "illegal data value: the unit refuses the value or the number of registers",
        DEVICE_FAILURE => "device failure: the unit could not carry out the request",
        IN_PROGRESS => "acknowledge: the unit is still working on the request",
        BUSY => "the unit is busy",
        NEGATIVE_ACKNOWLEDGE => "negative acknowledge: the unit cannot do this at present",
        MEMORY_PARITY => "the unit has a memory parity error",
        NO_GATEWAY_PATH => "the converter has no path to the unit",
        NO_GATEWAY_TARGET => "the converter got no answer from the unit",
        _ => "which the Modbus standard does not define",
    }
}

/// The data of an answer, which is empty for a write.
pub(crate) type Response = Result<Vec<u8>, Failure>;

/// A finished read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResult {
    /// What was asked for.
    pub span: Span,
    /// The bytes, as in [`Block`]. Their number always fits the span.
    pub result: Result<Vec<u8>, Failure>,
}

impl ReadResult {
    /// Whether the read at `index` was repeated in parts, which then tell what is wrong.
    pub fn was_split(done: &[Self], index: usize) -> bool {
        let start = |read: &Self| (read.span.table, read.span.address);
        done.get(index + 1).map(start) == Some(start(&done[index]))
    }
}

/// A PDU (function and data) for one unit, with the answer that it expects.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) unit: u8,
    pub(crate) span: Span,
    pub(crate) pdu: Vec<u8>,
    /// The bytes that precede the data in a successful answer.
    pub(crate) answer_prefix: Vec<u8>,
}

impl Request {
    pub(crate) fn read(unit: u8, span: Span) -> Self {
        Self { unit, span, pdu: span.to_bytes(), answer_prefix: vec![span.table as u8, span.byte_count() as u8] }
    }

    pub(crate) fn write(unit: u8, write: &Write) -> Self {
        let Block { span, bytes } = &write.block;
        let (function, data) = if write.use_multiple || span.count > 1 {
            let function = if span.table.has_bits() { WRITE_COILS } else { WRITE_REGISTERS };
            (function, [&span.count.to_be_bytes()[..], &[bytes.len() as u8], bytes].concat())
        } else if span.table.has_bits() {
            (WRITE_COIL, if bytes == &[0] { vec![0, 0] } else { COIL_ON.to_vec() })
        } else {
            (WRITE_REGISTER, bytes.clone())
        };
        let pdu = [&[function][..], &span.address.to_be_bytes(), &data].concat();
        Self { unit, span: *span, answer_prefix: pdu[..WRITE_ANSWER_BYTES].to_vec(), pdu }
    }

    pub(crate) fn is_read(&self) -> bool {
        self.pdu[0] == self.span.table as u8
    }

    pub(crate) fn exception_function(&self) -> u8 {
        self.pdu[0] | EXCEPTION_FLAG
    }

    /// Returns the length of a successful answer's PDU.
    pub(crate) fn answer_len(&self) -> usize {
        self.answer_prefix.len() + if self.is_read() { self.span.byte_count() } else { 0 }
    }

    pub(crate) fn parse_answer(&self, pdu: &[u8]) -> Response {
        if let [function, code] = *pdu
            && function == self.exception_function()
        {
            return Err(Failure::Exception(code));
        }
        match pdu.strip_prefix(self.answer_prefix.as_slice()) {
            Some(data) if pdu.len() == self.answer_len() => Ok(data.to_vec()),
            _ => Err(Failure::Garbled),
        }
    }
}
