//! Decodes b-tree pages and their records. Any byte may be garbage, so inconsistent data decodes to `None`.

use std::collections::HashSet;

use rusqlite::types::Value;

use super::pages::{PAGE_SIZE, PageReader};
use crate::wal::format::u32_at;

/// The file header comes before the b-tree header of page 1.
const FILE_HEADER_BYTES: usize = 100;
/// Each overflow page starts with the number of the next one.
const OVERFLOW_BYTES: usize = PAGE_SIZE - 4;

pub(super) struct BtreePage {
    page: Vec<u8>,
    /// True for a table with rowids. False for an index or a `WITHOUT ROWID` table.
    pub(super) has_rowids: bool,
    is_leaf: bool,
    header_offset: usize,
    cell_offsets: Vec<usize>,
}

/// A row or an index entry.
pub(super) struct BtreeRecord {
    pub(super) rowid: Option<i64>,
    pub(super) values: Vec<Value>,
    pub(super) overflow_pages: HashSet<u32>,
    /// The last overflow page is all zeros, which indicates damage unless the row holds binary data.
    pub(super) ends_in_blank_page: bool,
    /// Set by the scan if the record's page might be free.
    pub(super) may_be_deleted: bool,
}

impl BtreePage {
    pub(super) fn read(pages: &PageReader, number: u32) -> Option<Self> {
        let page = pages.read(number)?;
        let header_offset = if number == 1 { FILE_HEADER_BYTES } else { 0 };
        let (has_rowids, is_leaf) = match page[header_offset] {
            2 => (false, false),
            5 => (true, false),
            10 => (false, true),
            13 => (true, true),
            _ => return None,
        };
        let u16_at = |offset: usize| usize::from(u16::from_be_bytes([page[offset], page[offset + 1]]));
        let first = header_offset + if is_leaf { 8 } else { 12 };
        let end = first + 2 * u16_at(header_offset + 3);
        if !(end..=PAGE_SIZE).contains(&u16_at(header_offset + 5)) {
            return None;
        }
        // A pointer into the header is garbage. Map it out of bounds, so that it fails like any other bad pointer.
        let cell_offsets =
            (first..end).step_by(2).map(u16_at).map(|offset| if offset < end { PAGE_SIZE } else { offset }).collect();
        Some(Self { page, has_rowids, is_leaf, header_offset, cell_offsets })
    }

    /// The child pages in key order. An unreadable pointer yields 0.
    pub(super) fn children(&self) -> Vec<u32> {
        if self.is_leaf {
            return Vec::new();
        }
        self.cell_offsets
            .iter()
            .copied()
            .chain([self.header_offset + 8])
            .map(|offset| u32_at(&self.page, offset))
            .collect()
    }

    /// The records on this page. Interior pages of tables with rowids have none.
    pub(super) fn records(&self, pages: &PageReader) -> Vec<Option<BtreeRecord>> {
        if self.has_rowids && !self.is_leaf {
            return Vec::new();
        }
        self.cell_offsets.iter().map(|&offset| self.decode_record(offset, pages)).collect()
    }

    fn decode_record(&self, offset: usize, pages: &PageReader) -> Option<BtreeRecord> {
        let mut cell = self.page.get(offset + if self.is_leaf { 0 } else { 4 }..)?;
        let length = usize::try_from(i32::try_from(read_varint(&mut cell)?).ok()?).ok()?;
        let rowid = if self.has_rowids { Some(read_varint(&mut cell)?) } else { None };
        let local_length = self.local_bytes(length);
        let mut payload = cell.get(..local_length)?.to_vec();
        let (mut overflow_pages, mut ends_in_blank_page) = (HashSet::new(), false);
        let mut next = if local_length < length { u32_at(cell, local_length) } else { 0 };
        while payload.len() < length {
            let page = pages.read(next).filter(|_| overflow_pages.insert(next))?;
            let content = &page[4..4 + OVERFLOW_BYTES.min(length - payload.len())];
            payload.extend_from_slice(content);
            ends_in_blank_page = page.iter().all(|&byte| byte == 0);
            next = u32_at(&page, 0);
        }
        (next == 0).then_some(BtreeRecord {
            rowid,
            values: decode_values(&payload)?,
            overflow_pages,
            ends_in_blank_page,
            may_be_deleted: false,
        })
    }

    /// How much of a payload is stored in its cell.
    fn local_bytes(&self, length: usize) -> usize {
        let max = if self.has_rowids { PAGE_SIZE - 35 } else { (PAGE_SIZE - 12) * 64 / 255 - 23 };
        let min = (PAGE_SIZE - 12) * 32 / 255 - 23;
        if length <= max {
            return length;
        }
        let with_full_overflow_pages = min + (length - min) % OVERFLOW_BYTES;
        if with_full_overflow_pages <= max { with_full_overflow_pages } else { min }
    }
}

fn decode_values(payload: &[u8]) -> Option<Vec<Value>> {
    let mut rest = payload;
    let header_length = usize::try_from(read_varint(&mut rest)?).ok()?;
    let mut types = payload.get(payload.len() - rest.len()..header_length)?;
    let mut body = &payload[header_length..];
    let mut values = Vec::new();
    while !types.is_empty() {
        values.push(match usize::try_from(read_varint(&mut types)?).ok()? {
            0 => Value::Null,
            kind @ 1..=6 => {
                let bytes = body.split_off(..[1, 2, 3, 4, 6, 8][kind - 1])?;
                let sign = -i64::from(bytes[0] >> 7);
                Value::Integer(bytes.iter().fold(sign, |number, &byte| (number << 8) | i64::from(byte)))
            }
            7 => Value::Real(f64::from_be_bytes(body.split_off(..8)?.try_into().ok()?)),
            8 => Value::Integer(0),
            9 => Value::Integer(1),
            10 | 11 => return None,
            kind => {
                let bytes = body.split_off(..(kind - 12) / 2)?.to_vec();
                if kind % 2 == 0 { Value::Blob(bytes) } else { Value::Text(String::from_utf8(bytes).ok()?) }
            }
        });
    }
    (body.is_empty() && !values.is_empty()).then_some(values)
}

fn read_varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut number = 0;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        number = (number << 7) | i64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(number);
        }
    }
    Some((number << 8) | i64::from(*bytes.split_off_first()?))
}
