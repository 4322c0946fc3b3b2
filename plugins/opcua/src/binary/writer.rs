//! Writes the simple types.

use super::reader::{TICKS_PER_MS, UNIX_EPOCH_MS};

#[derive(Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn u8(&mut self, number: u8) -> &mut Self {
        self.0.push(number);
        self
    }

    pub(crate) fn flag(&mut self, is_set: bool) -> &mut Self {
        self.u8(is_set.into())
    }

    pub(crate) fn u16(&mut self, number: u16) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub(crate) fn u32(&mut self, number: u32) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub(crate) fn f64(&mut self, number: f64) -> &mut Self {
        self.raw(&number.to_le_bytes())
    }

    pub(crate) fn time(&mut self, unix_ms: i64) -> &mut Self {
        self.raw(&(unix_ms + UNIX_EPOCH_MS).saturating_mul(TICKS_PER_MS).to_le_bytes())
    }

    pub(crate) fn length(&mut self, length: usize) -> &mut Self {
        self.u32(length as u32)
    }

    /// Writes a null string or array.
    pub(crate) fn null(&mut self) -> &mut Self {
        self.u32(u32::MAX)
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.length(bytes.len()).raw(bytes)
    }

    pub(crate) fn bytes_or_null(&mut self, bytes: &[u8]) -> &mut Self {
        if bytes.is_empty() { self.null() } else { self.bytes(bytes) }
    }

    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    pub(crate) fn localized_text(&mut self, text: &str) -> &mut Self {
        const WITHOUT_LOCALE: u8 = 2;
        self.u8(WITHOUT_LOCALE).text(text)
    }
}
