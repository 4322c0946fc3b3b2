//! Shows how much a long command has read or written.

use std::io;
use std::io::{Read, Write};

use tidegate_base::text::format_bytes;

use super::show_progress;

const STEP_BYTES: u64 = 4 << 20;

/// A reader or writer that counts its bytes on the terminal.
pub(crate) struct ByteProgress<T> {
    inner: T,
    verb: &'static str,
    bytes: u64,
}

impl<T> ByteProgress<T> {
    pub(crate) fn new(inner: T, verb: &'static str) -> Self {
        Self { inner, verb, bytes: 0 }
    }

    fn add(&mut self, count: usize) -> usize {
        let steps_before = self.bytes / STEP_BYTES;
        self.bytes += count as u64;
        if self.bytes / STEP_BYTES > steps_before {
            show_progress(&format!("{} {}", format_bytes(self.bytes), self.verb));
        }
        count
    }
}

impl<T: Read> Read for ByteProgress<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).map(|count| self.add(count))
    }
}

impl<T: Write> Write for ByteProgress<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).map(|count| self.add(count))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T> Drop for ByteProgress<T> {
    fn drop(&mut self) {
        show_progress("");
    }
}
