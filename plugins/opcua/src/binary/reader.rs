//! Reads the simple types. No length is believed unless the message has that many bytes left.

use super::error::{Error, Result};
use super::status::Status;

/// A DateTime counts 100 ns since 1601.
pub(super) const TICKS_PER_MS: i64 = 10_000;
pub(super) const UNIX_EPOCH_MS: i64 = 11_644_473_600_000;
pub(super) const MAX_DEPTH: u8 = 16;
pub(super) const TOO_DEEP: Error = Error::Invalid("is nested too deeply");
/// Enough for the 255 characters of a command.
pub(super) const MAX_TEXT_BYTES: usize = 1024;
/// A value takes more memory than its encoding, so the size of a message is not limit enough.
const MAX_VALUES: u32 = 100_000;

pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    value_count: u32,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, value_count: 0 }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(super) fn count_value(&mut self) -> Result<()> {
        self.value_count += 1;
        if self.value_count > MAX_VALUES {
            return Err(Error::Invalid("has too many values"));
        }
        Ok(())
    }

    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        let Some((bytes, rest)) = self.rest.split_at_checked(count) else { return Err(Error::Invalid("is cut off")) };
        self.rest = rest;
        Ok(bytes)
    }

    pub(super) fn fixed<const N: usize>(&mut self) -> Result<[u8; N]> {
        let Some((bytes, rest)) = self.rest.split_first_chunk() else { return Err(Error::Invalid("is cut off")) };
        self.rest = rest;
        Ok(*bytes)
    }

    pub(crate) fn u8(&mut self) -> Result<u8> {
        self.fixed().map(u8::from_le_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16> {
        self.fixed().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32> {
        self.fixed().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64> {
        self.fixed().map(u64::from_le_bytes)
    }

    pub(crate) fn f64(&mut self) -> Result<f64> {
        self.u64().map(f64::from_bits)
    }

    pub(crate) fn status(&mut self) -> Result<Status> {
        self.u32().map(Status)
    }

    /// Returns Unix milliseconds, or `None` for a time that is not set.
    pub(crate) fn time(&mut self) -> Result<Option<i64>> {
        let ticks = self.u64()?.cast_signed();
        Ok((ticks > 0).then_some(ticks / TICKS_PER_MS - UNIX_EPOCH_MS))
    }

    /// Reads the length of an array or a string. Null counts as empty.
    pub(crate) fn length(&mut self) -> Result<usize> {
        match self.u32()? {
            u32::MAX => Ok(0),
            length if length as usize <= self.rest.len() => Ok(length as usize),
            _ => Err(Error::Invalid("has a length that exceeds its size")),
        }
    }

    /// Reads the length of an array that must have one result for each operation of the request.
    pub(crate) fn expect_results(&mut self, count: usize) -> Result<()> {
        if self.length()? != count {
            return Err(Error::Invalid("has the wrong number of results"));
        }
        Ok(())
    }

    /// Reads a ByteString or a String.
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.length()?;
        self.take(length)
    }

    /// Reads the start of a String. Invalid UTF-8, which PLCs do send, is replaced.
    pub(crate) fn text(&mut self) -> Result<String> {
        let bytes = self.bytes()?;
        Ok(String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT_BYTES)]).into_owned())
    }

    /// Leaves out the namespace.
    pub(crate) fn qualified_name(&mut self) -> Result<String> {
        self.u16()?;
        self.text()
    }

    pub(crate) fn localized_text(&mut self) -> Result<String> {
        const HAS_LOCALE: u8 = 1;
        const HAS_TEXT: u8 = 2;
        let mask = self.u8()?;
        if mask & HAS_LOCALE != 0 {
            self.bytes()?;
        }
        if mask & HAS_TEXT == 0 { Ok(String::new()) } else { self.text() }
    }

    pub(crate) fn skip_strings(&mut self) -> Result<()> {
        for _ in 0..self.length()? {
            self.bytes()?;
        }
        Ok(())
    }

    /// Skips an array of 32-bit numbers.
    pub(crate) fn skip_numbers(&mut self) -> Result<()> {
        let length = self.length()?;
        self.take(4 * length).map(drop)
    }

    pub(crate) fn skip_diagnostics(&mut self) -> Result<()> {
        const HAS_INDEXES: u8 = 0x0F;
        const HAS_TEXT: u8 = 0x10;
        const HAS_STATUS: u8 = 0x20;
        const HAS_INNER: u8 = 0x40;
        for _ in 0..MAX_DEPTH {
            let mask = self.u8()?;
            self.take(4 * (mask & HAS_INDEXES).count_ones() as usize)?;
            if mask & HAS_TEXT != 0 {
                self.bytes()?;
            }
            if mask & HAS_STATUS != 0 {
                self.status()?;
            }
            if mask & HAS_INNER == 0 {
                return Ok(());
            }
        }
        Err(TOO_DEEP)
    }
}
