//! Builds chunks from rows, and checks that they decode to the same rows.

use std::collections::HashMap;

use tidegate_base::fast_hash::FastHashMap;

use super::column::{self, ColumnCell};
use super::decoder::Chunk;
use super::integers;
use super::row::{ChunkRow, MAX_BYTES, MAX_CELLS, MAX_COLUMNS, MAX_KIND_BYTES, MAX_ROWS, Position};
use super::shape::{self, BodyCell, RowShape, SplitBody};
use super::summary::{Summary, intern};
use super::wire::{self, ChunkError, ensure};

/// The result of [`encode`]. Both lists are in ascending order.
#[derive(Debug, Default)]
pub struct Encoded {
    /// The chunks, whose ranges of positions do not overlap.
    pub chunks: Vec<EncodedChunk>,
    /// The measurements that are in no chunk, and must stay rows.
    pub rejected: Vec<Position>,
}

/// The two blobs of a chunk, and what is needed to index them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedChunk {
    /// The position of the first row.
    pub(crate) first: Position,
    /// The position of the last row.
    pub(crate) last: Position,
    /// The smallest id.
    pub(crate) min_id: u64,
    /// The largest id.
    pub(crate) max_id: u64,
    /// The number of rows.
    pub(crate) count: usize,
    /// The blob for [`Summary::decode`].
    pub(crate) summary: Vec<u8>,
    /// The blob for [`Chunk::open`].
    pub(crate) data: Vec<u8>,
}

impl EncodedChunk {
    fn new(chunk: Chunk, summary: Vec<u8>) -> Result<Self, ChunkError> {
        let positions = chunk.positions()?;
        let ids = chunk.ids()?;
        Ok(Self {
            first: positions[0],
            last: positions[positions.len() - 1],
            min_id: ids.iter().copied().fold(u64::MAX, u64::min),
            max_id: ids.iter().copied().fold(0, u64::max),
            count: chunk.count(),
            summary,
            data: chunk.into_data(),
        })
    }
}

/// Encodes measurements of `source`, which must be in ascending order, into as many chunks as the limits require.
///
/// Whether a row is rejected depends only on that row, so rows that came out of a chunk are accepted again.
#[must_use]
pub fn encode(source: u64, rows: &[ChunkRow]) -> Encoded {
    let mut encoded = Encoded::default();
    append_chunks(source, &Vec::from_iter(rows), &mut encoded);
    encoded.rejected.sort_unstable();
    encoded
}

/// Decodes all of a stored chunk, and checks that the summary describes the data.
///
/// # Errors
/// If either blob is damaged, or they do not belong together.
pub(crate) fn verify(source: u64, summary: &[u8], data: &[u8]) -> Result<EncodedChunk, ChunkError> {
    let chunk = Chunk::open(source, data.to_vec())?;
    let body_bytes = chunk.rows()?.iter().map(|row| row.body.len()).sum();
    ensure(Summary::decode(source, summary)?.agrees_with(Summary::compute(&chunk, body_bytes)?))?;
    EncodedChunk::new(chunk, summary.to_vec())
}

fn append_chunks(source: u64, rows: &[&ChunkRow], encoded: &mut Encoded) {
    let mut builder = ChunkBuilder::default();
    let mut parts = SplitBody::default();
    for row in rows {
        if row.kind.len() > MAX_KIND_BYTES || parts.split(&row.body, row.position.time_ms).is_none() {
            encoded.rejected.push(row.position);
            continue;
        }
        if !builder.has_capacity_for(row, &parts) {
            std::mem::take(&mut builder).finish(source, encoded);
        }
        match builder.find_or_add_shape(&row.kind, &parts.template) {
            Some(shape) => builder.push(row, shape, &parts.cells),
            None => encoded.rejected.push(row.position),
        }
    }
    builder.finish(source, encoded);
}

#[derive(Default)]
struct ChunkBuilder<'a> {
    rows: Vec<&'a ChunkRow>,
    body_bytes: usize,
    cell_count: usize,
    shape_numbers: Vec<i64>,
    /// The number of each shape, by type and template.
    shapes: FastHashMap<&'a str, FastHashMap<Box<str>, usize>>,
    /// For each shape, the column of each cell.
    shape_columns: Vec<Vec<usize>>,
    stored_shapes: Vec<u8>,
    text_numbers: HashMap<&'a str, usize>,
    stored_texts: Vec<u8>,
    /// The number of each column, by the hash of its JSON path. A collision only makes two paths share a column.
    column_numbers: HashMap<u64, usize>,
    columns: Vec<Vec<ColumnCell>>,
}

impl<'a> ChunkBuilder<'a> {
    fn has_capacity_for(&self, row: &ChunkRow, parts: &SplitBody<'_>) -> bool {
        self.rows.len() < MAX_ROWS
            && self.body_bytes + row.body.len() <= MAX_BYTES
            && self.cell_count + parts.cells.len() <= MAX_CELLS
    }

    /// Returns the number of the shape, or `None` if its rows cannot be sealed.
    fn find_or_add_shape(&mut self, kind: &'a str, template: &str) -> Option<usize> {
        let templates = self.shapes.entry(kind).or_default();
        if let Some(shape) = templates.get(template) {
            return Some(*shape);
        }
        let mut columns = Vec::new();
        for path in shape::cell_paths(template)? {
            columns.push(intern(&mut self.column_numbers, path).min(MAX_COLUMNS - 1));
        }
        self.columns.resize(self.column_numbers.len().min(MAX_COLUMNS), Vec::new());
        RowShape::write(kind, template, &columns, &mut self.stored_shapes);
        let shape = self.shape_columns.len();
        self.shape_columns.push(columns);
        templates.insert(template.into(), shape);
        Some(shape)
    }

    fn push(&mut self, row: &'a ChunkRow, shape: usize, cells: &[BodyCell<'a>]) {
        self.rows.push(row);
        self.body_bytes += row.body.len();
        self.cell_count += cells.len();
        self.shape_numbers.push(shape as i64);
        for (cell, &column) in cells.iter().zip(&self.shape_columns[shape]) {
            let cell = match *cell {
                BodyCell::Number(number) => number.into(),
                BodyCell::Text(text) => {
                    let known_texts = self.text_numbers.len();
                    let number = intern(&mut self.text_numbers, text);
                    if number == known_texts {
                        wire::write_section(text.as_bytes(), &mut self.stored_texts);
                    }
                    ColumnCell::Text(number)
                }
            };
            self.columns[column].push(cell);
        }
    }

    fn finish(self, source: u64, encoded: &mut Encoded) {
        if self.rows.is_empty() {
            return;
        }
        let rows = self.rows.clone();
        let data = wire::frame(source, &self.into_payload());
        match check_and_summarize(source, data, &rows) {
            Ok(chunk) => encoded.chunks.push(chunk),
            Err(_) if rows.len() == 1 => encoded.rejected.push(rows[0].position),
            // The summary is too large, or a row was not restored. Bisect, so that the other rows are still sealed.
            Err(_) => {
                let (older, newer) = rows.split_at(rows.len() / 2);
                append_chunks(source, older, encoded);
                append_chunks(source, newer, encoded);
            }
        }
    }

    fn into_payload(self) -> Vec<u8> {
        let mut payload = Vec::new();
        let mut section = Vec::new();
        wire::write_count(self.rows.len(), &mut payload);
        let ids = self.rows.iter().map(|row| row.position.id.cast_signed()).collect();
        let times = self.rows.iter().map(|row| row.position.time_ms).collect();
        for list in [ids, times, self.shape_numbers] {
            section.clear();
            integers::write(&list, &mut section);
            wire::write_section(&section, &mut payload);
        }
        wire::write_section(&wire::deflate(&self.stored_shapes), &mut payload);
        wire::write_section(&wire::deflate(&self.stored_texts), &mut payload);
        let mut columns = Vec::new();
        for cells in self.columns {
            section.clear();
            column::write(&cells, &mut section);
            wire::write_section(&section, &mut columns);
        }
        wire::write_section(&columns, &mut payload);
        payload
    }
}

/// The rows are about to be deleted, so read both blobs back as a later reader will.
fn check_and_summarize(source: u64, data: Vec<u8>, rows: &[&ChunkRow]) -> Result<EncodedChunk, ChunkError> {
    let chunk = Chunk::open(source, data)?;
    for (index, row) in rows.iter().enumerate() {
        ensure(chunk.row(index)? == **row)?;
    }
    let summary = Summary::compute(&chunk, rows.iter().map(|row| row.body.len()).sum())?;
    let blob = summary.encode(source);
    ensure(Summary::decode(source, &blob)? == summary)?;
    EncodedChunk::new(chunk, blob)
}
