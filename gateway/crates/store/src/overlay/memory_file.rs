//! A file on disk that no longer changes, with the blocks that have been written since on top of it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::PAGE_BYTES;

pub(super) type Block = [u8; PAGE_BYTES as usize];

pub(super) struct MemoryFile {
    /// `None` while the file does not exist.
    pub(super) disk: Option<Arc<File>>,
    /// What has been written to the disk since the last successful flush began, in order.
    unflushed: Vec<Range<u64>>,
    /// How many of those ranges a running flush covers. They must not grow.
    flushing: usize,
    /// The remaining fields are valid from [`MemoryFile::freeze`] on.
    pub(super) len: u64,
    /// The part of the file on disk that no truncation has removed.
    disk_len: u64,
    /// By their number.
    pub(super) blocks: BTreeMap<u64, Box<Block>>,
    max_blocks: usize,
    /// Some unflushed blocks could not be copied, so reading them from the disk may give outdated content.
    pub(super) is_unreliable: bool,
}

/// The writes that a flush covers.
#[derive(Clone, Copy)]
pub(super) struct UnflushedWrites {
    count: usize,
    pub(super) bytes: u64,
}

impl MemoryFile {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            disk: None,
            unflushed: Vec::new(),
            flushing: 0,
            len: 0,
            disk_len: 0,
            blocks: BTreeMap::new(),
            max_blocks: max_bytes / size_of::<Block>(),
            is_unreliable: false,
        }
    }

    pub(super) fn record_unflushed(&mut self, range: Range<u64>) {
        match self.unflushed[self.flushing..].last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => self.unflushed.push(range),
        }
    }

    pub(super) fn begin_flush(&mut self) -> (Option<Arc<File>>, UnflushedWrites) {
        self.flushing = self.unflushed.len();
        let bytes = self.unflushed.iter().map(|range| range.end - range.start).sum();
        (self.disk.clone(), UnflushedWrites { count: self.flushing, bytes })
    }

    pub(super) fn finish_flush(&mut self, flushed: UnflushedWrites) {
        // Freezing may have emptied the list.
        self.unflushed.drain(..flushed.count.min(self.unflushed.len()));
        self.flushing = 0;
    }

    /// Notes the length of the file on disk, and copies what has not been flushed.
    pub(super) fn freeze(&mut self) {
        let disk_len = self.disk.as_ref().map_or(Ok(0), |disk| disk.metadata().map(|metadata| metadata.len()));
        self.is_unreliable = disk_len.is_err();
        self.disk_len = disk_len.unwrap_or(0);
        self.len = self.disk_len;
        self.flushing = 0;
        for range in std::mem::take(&mut self.unflushed) {
            for number in block_numbers(range.start..range.end.min(self.len)) {
                self.is_unreliable |= self.block_mut(number).is_err();
            }
        }
    }

    /// Fills `buffer`, with zeros beyond the end of the file. Returns whether the file has all of it.
    pub(super) fn read(file: &Mutex<Self>, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        let end = offset + buffer.len() as u64;
        for number in block_numbers(offset..end) {
            let (in_block, in_buffer) = overlap(number, offset..end);
            let locked = file.lock();
            if let Some(block) = locked.blocks.get(&number) {
                buffer[in_buffer].copy_from_slice(&block[in_block]);
                continue;
            }
            let disk = locked.disk.clone();
            let disk_len = locked.disk_len;
            // A read from a dead disk may never return, and must not block the commits in memory.
            drop(locked);
            read_disk(disk.as_deref(), disk_len, &mut buffer[in_buffer], number * PAGE_BYTES + in_block.start as u64)?;
        }
        Ok(end <= file.lock().len)
    }

    pub(super) fn write(&mut self, data: &[u8], offset: u64) -> io::Result<()> {
        let end = offset + data.len() as u64;
        for number in block_numbers(offset..end) {
            let (in_block, in_data) = overlap(number, offset..end);
            // A block that is replaced whole need not be readable on the disk.
            if in_block.len() == size_of::<Block>() && self.blocks.len() < self.max_blocks {
                self.blocks.entry(number).or_insert_with(empty_block);
            }
            self.block_mut(number)?[in_block].copy_from_slice(&data[in_data]);
        }
        self.len = self.len.max(end);
        Ok(())
    }

    pub(super) fn truncate(&mut self, len: u64) {
        self.blocks.split_off(&len.div_ceil(PAGE_BYTES));
        if let Some(last) = self.blocks.get_mut(&(len / PAGE_BYTES)) {
            last[(len % PAGE_BYTES) as usize..].fill(0);
        }
        self.disk_len = self.disk_len.min(len);
        self.len = len;
    }

    fn block_mut(&mut self, number: u64) -> io::Result<&mut Block> {
        let is_full = self.blocks.len() >= self.max_blocks;
        match self.blocks.entry(number) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(_) if is_full => Err(io::ErrorKind::StorageFull.into()),
            Entry::Vacant(entry) => {
                let mut block = empty_block();
                read_disk(self.disk.as_deref(), self.disk_len, &mut *block, number * PAGE_BYTES)?;
                Ok(entry.insert(block))
            }
        }
    }
}

fn empty_block() -> Box<Block> {
    Box::new([0; _])
}

fn block_numbers(range: Range<u64>) -> Range<u64> {
    range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
}

/// The part of `range` that lies in a block, counted from the start of the block and from the start of the range.
fn overlap(number: u64, range: Range<u64>) -> (Range<usize>, Range<usize>) {
    let block_start = number * PAGE_BYTES;
    let start = range.start.max(block_start);
    let end = range.end.min(block_start + PAGE_BYTES);
    let counted_from = |origin: u64| (start - origin) as usize..(end - origin) as usize;
    (counted_from(block_start), counted_from(range.start))
}

/// Reads zeros beyond `disk_len`.
fn read_disk(disk: Option<&File>, disk_len: u64, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let stored_bytes = disk_len.saturating_sub(offset).min(buffer.len() as u64);
    let (stored, beyond) = buffer.split_at_mut(stored_bytes as usize);
    beyond.fill(0);
    disk.map_or(Ok(()), |disk| disk.read_exact_at(stored, offset))
}
