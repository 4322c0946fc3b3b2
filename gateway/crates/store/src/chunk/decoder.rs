//! Decodes the parts of a chunk's data as they are needed.

use std::ops::Range;
use std::sync::OnceLock;

use tidegate_base::reading::ValueName;

use super::column::{self, ColumnCell};
use super::integers;
use super::readings::SeriesReadings;
use super::row::{ChunkRow, MAX_BYTES, MAX_CELLS, MAX_COLUMNS, MAX_ROWS, Position, RowFilter};
use super::shape::{RowShape, ShapeSeries};
use super::wire::{self, ChunkError, WireReader, ensure};

/// The sections of the data, in their stored order.
#[derive(Clone, Copy)]
enum Section {
    Ids,
    Times,
    ShapeNumbers,
    Shapes,
    Texts,
    Columns,
}

const SECTION_COUNT: usize = Section::Columns as usize + 1;

type Cached<T> = OnceLock<Result<T, ChunkError>>;

fn cached<T>(cache: &Cached<T>, decode: impl FnOnce() -> Result<T, ChunkError>) -> Result<&T, ChunkError> {
    cache.get_or_init(decode).as_ref().map_err(|error| *error)
}

/// The data of a chunk. Rows are numbered from 0, in the order of their positions.
///
/// Methods fail if the part that they decode is malformed.
#[derive(Debug)]
pub struct Chunk {
    data: Vec<u8>,
    count: usize,
    sections: [Range<usize>; SECTION_COUNT],
    ids: Cached<Vec<u64>>,
    times: Cached<Vec<i64>>,
    layout: Cached<ChunkLayout>,
    cells: Cached<RowCells>,
}

/// Everything about the rows except for their positions and cells.
#[derive(Debug)]
pub(super) struct ChunkLayout {
    pub(super) shapes: Vec<RowShape>,
    /// For each row, an index into `shapes`.
    pub(super) shape_numbers: Vec<usize>,
    pub(super) texts: Vec<Box<str>>,
    columns: Vec<StoredColumn>,
}

impl ChunkLayout {
    pub(super) fn column_count(&self) -> usize {
        self.columns.len()
    }

    pub(super) fn shape_of(&self, row: usize) -> &RowShape {
        &self.shapes[self.shape_numbers[row]]
    }
}

#[derive(Debug)]
struct StoredColumn {
    bytes: Range<usize>,
    cell_count: usize,
}

/// All cells, row by row.
#[derive(Debug)]
struct RowCells {
    cells: Vec<ColumnCell>,
    row_starts: Vec<usize>,
}

impl Chunk {
    /// Checks the data of a chunk of `source`, without decoding any row.
    ///
    /// # Errors
    /// If the blob is damaged.
    pub fn open(source: u64, data: Vec<u8>) -> Result<Self, ChunkError> {
        let mut reader = WireReader(wire::unframe(source, &data)?);
        let count = reader.count(MAX_ROWS)?;
        let mut sections: [Range<usize>; SECTION_COUNT] = Default::default();
        for section in &mut sections {
            *section = range_within(&data, reader.section()?);
        }
        ensure(count > 0 && reader.is_empty())?;
        Ok(Self {
            data,
            count,
            sections,
            ids: OnceLock::new(),
            times: OnceLock::new(),
            layout: OnceLock::new(),
            cells: OnceLock::new(),
        })
    }

    /// The number of rows, which is at least 1.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// The id of each row.
    pub fn ids(&self) -> Result<&[u64], ChunkError> {
        let decode = || Ok(self.integers(Section::Ids)?.into_iter().map(i64::cast_unsigned).collect());
        cached(&self.ids, decode).map(Vec::as_slice)
    }

    /// The time of each row.
    pub fn times(&self) -> Result<&[i64], ChunkError> {
        let decode = || {
            let times = self.integers(Section::Times)?;
            ensure(times.is_sorted())?;
            Ok(times)
        };
        cached(&self.times, decode).map(Vec::as_slice)
    }

    /// The position of each row.
    pub fn positions(&self) -> Result<Vec<Position>, ChunkError> {
        let pairs = self.times()?.iter().zip(self.ids()?);
        let positions: Vec<_> = pairs.map(|(&time_ms, &id)| Position { time_ms, id }).collect();
        ensure(positions.is_sorted_by(|a, b| a < b))?;
        Ok(positions)
    }

    /// Whether each row matches the filter. Decodes no column.
    pub fn matching(&self, filter: &RowFilter<'_>) -> Result<Vec<bool>, ChunkError> {
        if filter.kinds.is_empty() && !filter.requires_series() {
            return Ok(vec![true; self.count]);
        }
        let layout = self.layout()?;
        let matches: Vec<bool> = layout.shapes.iter().map(|shape| shape.matches(filter)).collect();
        Ok(layout.shape_numbers.iter().map(|shape| matches[*shape]).collect())
    }

    /// Rebuilds one measurement. The first call decodes all columns.
    pub fn row(&self, row: usize) -> Result<ChunkRow, ChunkError> {
        ensure(row < self.count)?;
        let layout = self.layout()?;
        let shape = layout.shape_of(row);
        let position = Position { time_ms: self.times()?[row], id: self.ids()?[row] };
        let body = shape.body(position.time_ms, self.cells_from(row)?, &layout.texts)?;
        Ok(ChunkRow { position, kind: shape.kind.clone(), body })
    }

    /// Rebuilds all measurements.
    pub fn rows(&self) -> Result<Vec<ChunkRow>, ChunkError> {
        let mut rows = Vec::with_capacity(self.count);
        let mut body_bytes = 0;
        for index in 0..self.count {
            let row = self.row(index)?;
            body_bytes += row.body.len();
            ensure(body_bytes <= MAX_BYTES)?;
            rows.push(row);
        }
        Ok(rows)
    }

    /// The readings of one series. Decodes only the times and the series' own column.
    pub fn series(&self, name: ValueName<'_>) -> Result<SeriesReadings, ChunkError> {
        let layout = self.layout()?;
        // A name that is spelled with and without escapes has several columns.
        let mut columns = vec![None; layout.columns.len()];
        let mut capacity = 0;
        for shape in &layout.shapes {
            for series in shape.series.iter().filter(|series| series.name() == name) {
                let column = shape.columns[series.cell];
                if columns[column].is_none() {
                    columns[column] = Some(self.decode_column(layout, column)?);
                    capacity += layout.columns[column].cell_count;
                }
            }
        }
        let is_decoded = |column: usize| columns[column].is_some();
        let shape_cells: Vec<_> = layout.shapes.iter().map(|shape| cells_to_read(shape, name, is_decoded)).collect();
        let mut readings = SeriesReadings::with_capacity(capacity.min(self.count));
        for (row, &time_ms) in self.times()?.iter().enumerate() {
            for &(column, series) in &shape_cells[layout.shape_numbers[row]] {
                let cell = columns[column].as_mut().and_then(Iterator::next).ok_or(ChunkError::Malformed)?;
                if let Some(series) = series {
                    readings.push(row, time_ms, cell, &series.unit, &layout.texts)?;
                }
            }
        }
        Ok(readings)
    }

    pub(super) fn into_data(self) -> Vec<u8> {
        self.data
    }

    pub(super) fn layout(&self) -> Result<&ChunkLayout, ChunkError> {
        cached(&self.layout, || self.decode_layout())
    }

    /// The cells of a row, followed by those of the later rows.
    pub(super) fn cells_from(&self, row: usize) -> Result<&[ColumnCell], ChunkError> {
        let RowCells { cells, row_starts } = cached(&self.cells, || self.decode_cells())?;
        Ok(&cells[row_starts[row]..])
    }

    fn section(&self, section: Section) -> &[u8] {
        &self.data[self.sections[section as usize].clone()]
    }

    fn integers(&self, section: Section) -> Result<Vec<i64>, ChunkError> {
        integers::read(&mut WireReader(self.section(section)), self.count)
    }

    fn decode_layout(&self) -> Result<ChunkLayout, ChunkError> {
        let mut columns = Vec::new();
        let mut reader = WireReader(self.section(Section::Columns));
        while !reader.is_empty() {
            ensure(columns.len() < MAX_COLUMNS)?;
            columns.push(StoredColumn { bytes: range_within(&self.data, reader.section()?), cell_count: 0 });
        }
        let shapes = self.decode_shapes(columns.len())?;
        let mut shape_numbers = Vec::with_capacity(self.count);
        let mut rows_per_shape = vec![0; shapes.len()];
        let mut cell_count = 0;
        for number in self.integers(Section::ShapeNumbers)? {
            let shape = wire::to_index(number, shapes.len())?;
            shape_numbers.push(shape);
            rows_per_shape[shape] += 1;
            cell_count += shapes[shape].columns.len();
        }
        ensure(cell_count <= MAX_CELLS)?;
        for (shape, rows) in shapes.iter().zip(rows_per_shape) {
            for &column in &shape.columns {
                columns[column].cell_count += rows;
            }
        }
        Ok(ChunkLayout { shapes, shape_numbers, texts: self.decode_texts(cell_count)?, columns })
    }

    fn decode_shapes(&self, column_count: usize) -> Result<Vec<RowShape>, ChunkError> {
        let plain = wire::inflate(self.section(Section::Shapes))?;
        let mut reader = WireReader(&plain);
        let mut shapes = Vec::new();
        let mut template_bytes = 0;
        while !reader.is_empty() {
            let shape = RowShape::read(&mut reader, column_count)?;
            template_bytes += shape.template.len();
            ensure(shapes.len() < self.count && template_bytes <= MAX_BYTES)?;
            shapes.push(shape);
        }
        Ok(shapes)
    }

    fn decode_texts(&self, max_count: usize) -> Result<Vec<Box<str>>, ChunkError> {
        let plain = wire::inflate(self.section(Section::Texts))?;
        let mut reader = WireReader(&plain);
        let mut texts = Vec::new();
        while !reader.is_empty() {
            ensure(texts.len() < max_count)?;
            texts.push(reader.text()?.into());
        }
        Ok(texts)
    }

    pub(super) fn decode_column(
        &self,
        layout: &ChunkLayout,
        index: usize,
    ) -> Result<std::vec::IntoIter<ColumnCell>, ChunkError> {
        let StoredColumn { bytes, cell_count } = &layout.columns[index];
        Ok(column::read(&self.data[bytes.clone()], *cell_count, layout.texts.len())?.into_iter())
    }

    fn decode_cells(&self) -> Result<RowCells, ChunkError> {
        let layout = self.layout()?;
        let mut columns = Vec::with_capacity(layout.columns.len());
        for index in 0..layout.columns.len() {
            columns.push(self.decode_column(layout, index)?);
        }
        let mut cells = Vec::with_capacity(columns.iter().map(ExactSizeIterator::len).sum());
        let mut row_starts = Vec::with_capacity(self.count);
        for row in 0..self.count {
            row_starts.push(cells.len());
            for &column in &layout.shape_of(row).columns {
                cells.push(columns[column].next().ok_or(ChunkError::Malformed)?);
            }
        }
        Ok(RowCells { cells, row_starts })
    }
}

/// The cells that a row of this shape has in the decoded columns: the column of each, and its series if it is a reading
/// of `name`. The other cells, such as a `value` of null, must be skipped.
fn cells_to_read<'a>(
    shape: &'a RowShape,
    name: ValueName<'_>,
    is_decoded: impl Fn(usize) -> bool,
) -> Vec<(usize, Option<&'a ShapeSeries>)> {
    let mut named = shape.series.iter().filter(|series| series.name() == name).peekable();
    let cells = shape.columns.iter().copied().enumerate().filter(|(_, column)| is_decoded(*column));
    cells.map(|(cell, column)| (column, named.next_if(|series| series.cell == cell))).collect()
}

/// The range of `part`, which must be a slice of `whole`.
fn range_within(whole: &[u8], part: &[u8]) -> Range<usize> {
    let start = part.as_ptr().addr() - whole.as_ptr().addr();
    start..start + part.len()
}
