//! The small blob that says which types and series a chunk contains, with the statistics of each series.

use std::collections::HashMap;
use std::hash::Hash;

use tidegate_base::reading::ValueName;

use super::decoder::Chunk;
use super::row::{MAX_BYTES, MAX_CELLS, MAX_ROWS, RowFilter};
use super::statistics::{Course, Point, SeriesStatistics};
use super::wire::{self, ChunkError, WireReader, ensure};

/// What a chunk contains. Types and series are in the order of their first appearance.
#[derive(Clone, Debug, PartialEq)]
pub struct Summary {
    /// The total length of the bodies.
    pub body_bytes: usize,
    /// Each type, with its number of rows.
    pub kinds: Vec<(Box<str>, usize)>,
    /// Each series.
    pub series: Vec<SeriesSummary>,
}

/// One series of a chunk.
#[derive(Clone, Debug, PartialEq)]
pub struct SeriesSummary {
    /// The field of the measurement.
    pub(crate) fragment: Box<str>,
    /// The field of the fragment.
    pub(crate) series: Box<str>,
    /// The unit of the last reading. Empty if it has none.
    pub unit: Box<str>,
    /// Whether all readings have that unit. `None` if the chunk does not record it.
    pub has_one_unit: Option<bool>,
    /// The id of the measurement with the last reading.
    pub last_id: u64,
    /// The statistics of all readings.
    pub statistics: SeriesStatistics,
}

impl SeriesSummary {
    fn new(name: ValueName<'_>, unit: &str, last_id: u64, statistics: SeriesStatistics) -> Self {
        let fragment = name.fragment.into();
        let has_one_unit = statistics.course.map(|_| true);
        Self { fragment, series: name.series.into(), unit: unit.into(), has_one_unit, last_id, statistics }
    }

    /// The name of the value.
    #[must_use]
    pub fn name(&self) -> ValueName<'_> {
        ValueName { fragment: &self.fragment, series: &self.series }
    }
}

impl Summary {
    /// Decodes the summary of a chunk of `source`.
    ///
    /// # Errors
    /// If the blob is damaged.
    pub fn decode(source: u64, summary: &[u8]) -> Result<Self, ChunkError> {
        let plain = wire::inflate(wire::unframe(source, summary)?)?;
        let reader = &mut WireReader(&plain);
        let body_bytes = reader.count(MAX_BYTES)?;
        let mut kinds = Vec::new();
        for _ in 0..reader.count(MAX_ROWS)? {
            kinds.push((reader.text()?.into(), reader.count(MAX_ROWS)?));
        }
        let mut names = Vec::new();
        for _ in 0..reader.count(MAX_CELLS)? {
            let name = ValueName { fragment: reader.text()?, series: reader.text()? };
            names.push((name, reader.text()?));
        }
        let mut series = Vec::new();
        for (name, unit) in names {
            let last_id = reader.unsigned()?;
            series.push(SeriesSummary::new(name, unit, last_id, SeriesStatistics::read(reader)?));
        }
        if !reader.is_empty() {
            for series in &mut series {
                series.has_one_unit = Some(reader.byte()? == 1);
                series.statistics.course = Some(Course::read(reader)?);
            }
        }
        Ok(Self { body_bytes, kinds, series })
    }

    /// Whether it has all parts. Earlier releases wrote neither the course nor `has_one_unit`.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.series.iter().all(|series| series.has_one_unit.is_some())
    }

    /// Returns the blob of this summary with all parts, which it computes from the chunk's data.
    ///
    /// # Errors
    /// If the data is damaged, or does not belong to this summary.
    pub fn complete(&self, source: u64, data: Vec<u8>) -> Result<Vec<u8>, ChunkError> {
        let computed = Self::compute(&Chunk::open(source, data)?, self.body_bytes)?;
        let blob = computed.encode(source);
        ensure(Self::decode(source, &blob)? == computed && self.agrees_with(computed))?;
        Ok(blob)
    }

    /// Whether this stored summary agrees with a computed one, in the parts that it has.
    pub(super) fn agrees_with(&self, mut computed: Self) -> bool {
        if !self.is_complete() {
            for series in &mut computed.series {
                series.has_one_unit = None;
                series.statistics.course = None;
            }
        }
        *self == computed
    }

    /// Finds a series by its name.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn find(&self, name: ValueName<'_>) -> Option<&SeriesSummary> {
        self.series.iter().find(|series| series.name() == name)
    }

    /// The number of rows that match the filter, or `None` if only [`Chunk::matching`] can tell.
    #[must_use]
    pub fn count_matching(&self, filter: &RowFilter<'_>) -> Option<usize> {
        let rows = self.kinds.iter().filter(|(kind, _)| filter.accepts_kind(kind)).map(|(_, rows)| rows).sum();
        if rows == 0 || !filter.requires_series() {
            return Some(rows);
        }
        let has_series = self.series.iter().any(|series| filter.accepts_series(series.name()));
        if has_series { None } else { Some(0) }
    }

    pub(super) fn encode(&self, source: u64) -> Vec<u8> {
        let out = &mut Vec::new();
        wire::write_count(self.body_bytes, out);
        wire::write_count(self.kinds.len(), out);
        for (kind, rows) in &self.kinds {
            wire::write_section(kind.as_bytes(), out);
            wire::write_count(*rows, out);
        }
        wire::write_count(self.series.len(), out);
        for series in &self.series {
            for text in [&series.fragment, &series.series, &series.unit] {
                wire::write_section(text.as_bytes(), out);
            }
        }
        for series in &self.series {
            wire::write_unsigned(series.last_id, out);
            series.statistics.write(out);
        }
        for series in &self.series {
            if let Some((has_one_unit, course)) = series.has_one_unit.zip(series.statistics.course) {
                out.push(u8::from(has_one_unit));
                course.write(out);
            }
        }
        wire::frame(source, &wire::deflate(out))
    }

    pub(super) fn compute(chunk: &Chunk, body_bytes: usize) -> Result<Self, ChunkError> {
        let layout = chunk.layout()?;
        let mut summary = Self { body_bytes, kinds: Vec::new(), series: Vec::new() };
        let mut kind_indexes = HashMap::new();
        let mut series_indexes = HashMap::new();
        // For each shape, the indexes of its type and its series in the summary. This saves hashing in every row.
        let mut shape_indexes = vec![None; layout.shapes.len()];
        let mut name_bytes = 0;
        for (row, position) in chunk.positions()?.into_iter().enumerate() {
            let shape = layout.shape_of(row);
            let (kind_index, indexes) = shape_indexes[layout.shape_numbers[row]].get_or_insert_with(|| {
                let indexes = shape.series.iter().map(|series| intern(&mut series_indexes, series.name()));
                (intern(&mut kind_indexes, &*shape.kind), Vec::from_iter(indexes))
            });
            match summary.kinds.get_mut(*kind_index) {
                Some((_, rows)) => *rows += 1,
                None => summary.kinds.push((shape.kind.clone(), 1)),
            }
            let cells = chunk.cells_from(row)?;
            for (series, index) in shape.series.iter().zip(indexes) {
                let point = Point { time_ms: position.time_ms, number: cells[series.cell].to_f64(&layout.texts)? };
                if let Some(known) = summary.series.get_mut(*index) {
                    known.statistics.add(point);
                    known.last_id = position.id;
                    if *known.unit != *series.unit {
                        known.unit = Box::from(&*series.unit);
                        known.has_one_unit = Some(false);
                    }
                } else {
                    // A body names a fragment once, but the summary repeats it for each series.
                    name_bytes += series.name().fragment.len();
                    ensure(name_bytes <= MAX_BYTES)?;
                    let statistics = SeriesStatistics::new(point);
                    summary.series.push(SeriesSummary::new(series.name(), &series.unit, position.id, statistics));
                }
            }
        }
        Ok(summary)
    }
}

/// Numbers keys in the order of their first appearance.
pub(super) fn intern<K: Eq + Hash>(indexes: &mut HashMap<K, usize>, key: K) -> usize {
    let next = indexes.len();
    *indexes.entry(key).or_insert(next)
}
