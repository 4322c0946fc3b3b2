//! Splits a stream of line protocol into lines, with a buffer of limited size.

use std::io::{self, Read};

use anyhow::{Context as _, bail};
use flate2::CrcReader;
use flate2::read::MultiGzDecoder;
use memchr::{memchr, memchr_iter};
use tidegate_base::text::file_kind::FileKind;
use tidegate_base::text::text_encoding::BYTE_ORDER_MARK;
use tidegate_influx::line_protocol::line_length;

use super::wrong_kind;

/// More than the parser accepts in a line.
const LOOKAHEAD_BYTES: usize = 256 << 10;
pub(super) const UNREADABLE: &str = "it is incomplete or damaged";

pub(super) struct LineReader {
    input: CrcReader<Box<dyn Read>>,
    buffer: Vec<u8>,
    /// The offset of the last line.
    start: usize,
    /// The offset after the last line and its line break.
    end: usize,
    is_at_end: bool,
    /// The number of the last line, from 1.
    pub(super) number: usize,
}

impl LineReader {
    pub(super) fn new(mut input: Box<dyn Read>) -> anyhow::Result<Self> {
        let mut magic = Vec::new();
        input.by_ref().take(3).read_to_end(&mut magic)?;
        let is_gzip = FileKind::of(&magic) == Some(FileKind::Gzip);
        input = Box::new(io::Cursor::new(magic).chain(input));
        if is_gzip {
            input = Box::new(MultiGzDecoder::new(input));
        }
        let input = CrcReader::new(input);
        let mut reader = Self { input, buffer: Vec::new(), start: 0, end: 0, is_at_end: false, number: 1 };
        reader.fill().context(UNREADABLE)?;
        if reader.buffer.starts_with(BYTE_ORDER_MARK.as_bytes()) {
            reader.end = BYTE_ORDER_MARK.len();
        }
        wrong_kind::check(&reader.buffer[reader.end..])?;
        let text = reader.buffer.trim_ascii();
        if !text.contains(&b'\n') && text.contains(&b'\r') {
            bail!("its lines end with CR; save it with LF or CRLF");
        }
        Ok(reader)
    }

    /// Returns the next line without surrounding white space. Of an overlong line, it returns only the start.
    pub(super) fn next(&mut self) -> io::Result<Option<&[u8]>> {
        let last = &self.buffer[self.start..self.end];
        self.number += memchr_iter(b'\n', last).count();
        if last.len() >= LOOKAHEAD_BYTES && !last.ends_with(b"\n") {
            self.skip_rest_of_line()?;
        }
        self.fill()?;
        self.start = self.end;
        let rest = &self.buffer[self.start..];
        let length = line_length(rest).or_else(|| memchr(b'\n', rest)).map_or(rest.len(), |length| length + 1);
        self.end += length;
        Ok((length > 0).then(|| rest[..length].trim_ascii()))
    }

    /// How many lines of the file the last line covers. After a missing quote, those are points of their own.
    pub(super) fn covered_lines(&self) -> usize {
        1 + memchr_iter(b'\n', self.buffer[self.start..self.end].trim_ascii()).count()
    }

    /// Covers what has been read.
    pub(super) fn checksum(&self) -> u32 {
        self.input.crc().sum()
    }

    fn skip_rest_of_line(&mut self) -> io::Result<()> {
        self.number += 1;
        loop {
            self.fill()?;
            let line_break = memchr(b'\n', &self.buffer[self.end..]);
            self.end = line_break.map_or(self.buffer.len(), |length| self.end + length + 1);
            if line_break.is_some() || self.is_at_end {
                return Ok(());
            }
        }
    }

    fn fill(&mut self) -> io::Result<()> {
        const READ_BYTES: usize = 2 * LOOKAHEAD_BYTES;
        if !self.is_at_end && self.buffer.len() - self.end < LOOKAHEAD_BYTES {
            self.buffer.drain(..self.end);
            self.end = 0;
            self.is_at_end = self.input.by_ref().take(READ_BYTES as u64).read_to_end(&mut self.buffer)? < READ_BYTES;
            // Without it, a line break in a string of the last line would count as that line's end.
            if self.is_at_end && !self.buffer.ends_with(b"\n") {
                self.buffer.push(b'\n');
            }
        }
        Ok(())
    }
}
