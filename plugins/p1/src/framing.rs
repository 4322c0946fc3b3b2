//! Finds telegrams in a stream of bytes.
//!
//! A telegram runs from `/` to the end of the line with `!`. Neither character occurs inside one, because meters send
//! text as hexadecimal digits. So each `/` starts afresh, and no damage can affect the following telegram.

use std::mem;

use crate::telegram::Damage;

/// A telegram with the longest text message and four sub-meters has about 4 KiB.
pub(crate) const MAX_TELEGRAM_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub(crate) struct Framer {
    /// Empty between telegrams.
    bytes: Vec<u8>,
    is_in_last_line: bool,
}

impl Framer {
    /// Returns the telegram that this byte ends, without its last line break.
    pub(crate) fn push(&mut self, byte: u8) -> Option<Result<Vec<u8>, Damage>> {
        match byte {
            b'/' => {
                let unfinished = mem::take(self).bytes;
                self.bytes.push(byte);
                (!unfinished.is_empty()).then_some(Err(Damage::Truncated))
            }
            _ if self.bytes.is_empty() => None,
            b'\r' | b'\n' if self.is_in_last_line => Some(Ok(mem::take(self).bytes)),
            _ if self.bytes.len() == MAX_TELEGRAM_BYTES => {
                *self = Self::default();
                Some(Err(Damage::TooLong))
            }
            _ => {
                self.is_in_last_line |= byte == b'!';
                self.bytes.push(byte);
                None
            }
        }
    }
}
