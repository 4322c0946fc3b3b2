//! Sorts the values of an export by series and time, in a temporary file.
//!
//! An export has each field's values apart, and its last lines can overwrite any earlier one. So no point is complete
//! before the end. Each column's values are written in sorted *blocks*, and a reader merges the blocks of a series.
//! A block links to the previous one of its column, so memory does not grow with the file.
//!
//! ```text
//! block = previous-offset:u64le first-time:i64le length:u64le value*
//! value = interval-change:varint length:varint json        the change is XOR with the previous interval
//! ```

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};

use super::survey::ValueVisitor;

const BLOCK_BYTES: usize = 8 << 10;
const HEADER_BYTES: u64 = 24;
const NO_BLOCK: u64 = u64::MAX;
/// Limits the unwritten values of all columns.
const MAX_BUFFERED_BYTES: usize = if cfg!(test) { 64 << 10 } else { 8 << 20 };
/// Limits the blocks that overlap in time. An export has one or two for each field.
const MAX_OPEN_BYTES: usize = 8 * MAX_BUFFERED_BYTES;
const PAGE_BYTES: usize = 64 << 10;
const WRITE_FAILED: &str = "cannot write a temporary file; free some space, or change --work-dir";

pub(crate) struct Spool {
    file: File,
    file_bytes: u64,
    /// The columns of each series.
    series: Vec<Vec<SpooledColumn>>,
    buffered_bytes: usize,
}

#[derive(Default)]
struct SpooledColumn {
    last_block: Option<u64>,
    unwritten: BlockWriter,
}

impl Spool {
    pub(super) fn create(dir: &Path) -> anyhow::Result<Self> {
        let file = tempfile::tempfile_in(dir).context(WRITE_FAILED)?;
        Ok(Self { file, file_bytes: 0, series: Vec::new(), buffered_bytes: 0 })
    }

    pub(super) fn push(&mut self, series: usize, column: usize, time_ns: i64, json: &str) -> anyhow::Result<()> {
        if series >= self.series.len() {
            self.series.resize_with(series + 1, Vec::new);
        }
        let columns = &mut self.series[series];
        if column >= columns.len() {
            columns.resize_with(column + 1, SpooledColumn::default);
        }
        let block = &mut columns[column].unwritten;
        self.buffered_bytes -= block.bytes.len();
        block.push(time_ns, json.as_bytes());
        self.buffered_bytes += block.bytes.len();
        if block.bytes.len() >= BLOCK_BYTES {
            self.write_block(series, column)?;
        }
        if self.buffered_bytes >= MAX_BUFFERED_BYTES { self.flush() } else { Ok(()) }
    }

    /// Must be called before reading.
    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        for series in 0..self.series.len() {
            for column in 0..self.series[series].len() {
                self.write_block(series, column)?;
            }
        }
        Ok(())
    }

    fn write_block(&mut self, series: usize, column: usize) -> anyhow::Result<()> {
        let column = &mut self.series[series][column];
        self.buffered_bytes -= column.unwritten.bytes.len();
        let block = std::mem::take(&mut column.unwritten).sorted();
        let Some(first_ns) = block.first_ns else { return Ok(()) };
        let previous = column.last_block.replace(self.file_bytes).unwrap_or(NO_BLOCK);
        let header = [previous, first_ns.cast_unsigned(), block.bytes.len() as u64].map(u64::to_le_bytes);
        let bytes = [header.as_flattened(), &block.bytes].concat();
        self.file.write_all_at(&bytes, self.file_bytes).context(WRITE_FAILED)?;
        self.file_bytes += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn read(&self, series: usize, from_ns: i64) -> anyhow::Result<SpoolReader<'_>> {
        let mut unopened = Vec::new();
        for (column, spooled) in self.series[series].iter().enumerate() {
            let mut offset = spooled.last_block.unwrap_or(NO_BLOCK);
            while offset != NO_BLOCK {
                let mut header = [[0; 8]; 3];
                self.file.read_exact_at(header.as_flattened_mut(), offset)?;
                let [previous, first_ns, length] = header.map(u64::from_le_bytes);
                unopened.push(BlockEntry { first_ns: first_ns.cast_signed(), offset, length: length as usize, column });
                offset = previous;
            }
        }
        unopened.sort_unstable_by_key(|entry| Reverse(entry.first_ns));
        Ok(SpoolReader { file: &self.file, from_ns, unopened, open: BinaryHeap::new(), open_bytes: 0 })
    }
}

struct BlockEntry {
    first_ns: i64,
    offset: u64,
    length: usize,
    column: usize,
}

/// Ordered by the time of its next value, and then as in the export.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OpenBlock {
    time_ns: i64,
    offset: u64,
    column: usize,
    reader: Box<BlockReader>,
}

pub(crate) struct SpoolReader<'a> {
    file: &'a File,
    from_ns: i64,
    /// The earliest is last.
    unopened: Vec<BlockEntry>,
    open: BinaryHeap<Reverse<OpenBlock>>,
    open_bytes: usize,
}

impl SpoolReader<'_> {
    /// Visits the values of the next points, and returns whether there are more.
    pub(super) fn read_page(&mut self, visit: &mut ValueVisitor<'_>) -> anyhow::Result<bool> {
        let mut page_bytes = 0;
        let mut previous_ns = None;
        loop {
            self.open_due_blocks()?;
            let Some(mut next) = self.open.peek_mut() else { return Ok(false) };
            let block = &mut next.0;
            if page_bytes >= PAGE_BYTES && previous_ns != Some(block.time_ns) {
                return Ok(true);
            }
            previous_ns = Some(block.time_ns);
            let json = &block.reader.bytes[block.reader.value()];
            if block.time_ns >= self.from_ns {
                visit(block.time_ns, block.column, str::from_utf8(json)?);
                // A point has a null for each column before this one.
                page_bytes += json.len() + 1 + block.column / 8;
            }
            match block.reader.advance() {
                Some(time_ns) => block.time_ns = time_ns,
                None => self.open_bytes -= PeekMut::pop(next).0.reader.bytes.len(),
            }
        }
    }

    fn open_due_blocks(&mut self) -> anyhow::Result<()> {
        while let Some(BlockEntry { offset, length, column, .. }) =
            self.unopened.pop_if(|entry| self.open.peek().is_none_or(|next| entry.first_ns <= next.0.time_ns))
        {
            self.open_bytes += length;
            ensure!(
                self.open_bytes <= MAX_OPEN_BYTES,
                "the lines of a series are too far out of order; import shorter periods with --from and --to"
            );
            let mut reader = Box::new(BlockReader { bytes: vec![0; length], ..BlockReader::default() });
            self.file.read_exact_at(&mut reader.bytes, offset + HEADER_BYTES)?;
            let time_ns = reader.advance().context("the temporary file is damaged")?;
            self.open.push(Reverse(OpenBlock { time_ns, offset, column, reader }));
        }
        Ok(())
    }
}

#[derive(Default)]
struct BlockWriter {
    bytes: Vec<u8>,
    first_ns: Option<i64>,
    time_ns: i64,
    interval_ns: i64,
    is_unsorted: bool,
}

impl BlockWriter {
    fn push(&mut self, time_ns: i64, json: &[u8]) {
        self.is_unsorted |= self.first_ns.is_some() && time_ns < self.time_ns;
        self.first_ns.get_or_insert(time_ns);
        let interval_ns = time_ns.wrapping_sub(self.time_ns);
        self.push_varint((interval_ns ^ self.interval_ns).cast_unsigned());
        self.push_varint(json.len() as u64);
        self.bytes.extend_from_slice(json);
        self.time_ns = time_ns;
        self.interval_ns = interval_ns;
    }

    fn push_varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }

    /// Values of the same time keep their order.
    fn sorted(self) -> Self {
        if !self.is_unsorted {
            return self;
        }
        let mut reader = BlockReader { bytes: self.bytes, ..BlockReader::default() };
        let mut values = Vec::new();
        while let Some(time_ns) = reader.advance() {
            values.push((time_ns, reader.value()));
        }
        values.sort_by_key(|(time_ns, _)| *time_ns);
        let mut sorted = Self::default();
        for (time_ns, value) in values {
            sorted.push(time_ns, &reader.bytes[value]);
        }
        sorted
    }
}

#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct BlockReader {
    bytes: Vec<u8>,
    value_start: usize,
    position: usize,
    time_ns: i64,
    interval_ns: i64,
}

impl BlockReader {
    /// Moves to the next value, and returns its time.
    fn advance(&mut self) -> Option<i64> {
        self.interval_ns ^= self.read_varint()?.cast_signed();
        self.time_ns = self.time_ns.wrapping_add(self.interval_ns);
        let length = self.read_varint()?;
        self.value_start = self.position;
        self.position += length as usize;
        Some(self.time_ns)
    }

    fn value(&self) -> Range<usize> {
        self.value_start..self.position
    }

    fn read_varint(&mut self) -> Option<u64> {
        let mut number = 0;
        let mut shift = 0;
        loop {
            let byte = *self.bytes.get(self.position)?;
            self.position += 1;
            number |= u64::from(byte & 0x7f).checked_shl(shift)?;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
    }
}
