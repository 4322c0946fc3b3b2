//! Which measurements to read, and in which order.

use tidegate_store::chunk::{Chunk, ChunkError, Position, RowFilter};

use crate::device_data::filter::{ObjectFilter, TimeRange};

/// Measurements of a tenant or of a source. Those of deleted devices are never selected.
#[derive(Clone, Debug)]
pub struct Selection {
    /// `None` if the caller has checked access to `source`.
    pub(crate) tenant: Option<Box<str>>,
    pub(crate) source: Option<u64>,
    /// The oldest position, inclusive.
    pub(crate) first: Position,
    /// The newest position, inclusive.
    pub(crate) last: Position,
    pub(crate) newest_first: bool,
    /// The accepted types. Empty means any.
    pub(crate) kinds: Vec<Box<str>>,
    /// A fragment that must contain a series.
    pub(crate) fragment: Option<Box<str>>,
    /// A series that must be present, in `fragment` if that is set.
    pub(crate) series: Option<Box<str>>,
}

impl Selection {
    /// All measurements of a source, oldest first.
    pub(crate) fn of_source(source: u64) -> Self {
        Self {
            tenant: None,
            source: Some(source),
            first: Position::MIN,
            last: Position::MAX,
            newest_first: false,
            kinds: Vec::new(),
            fragment: None,
            series: None,
        }
    }

    /// The measurements that a request selects. No API selects those of a device's descendants.
    pub fn from_filter(tenant: &str, filter: &ObjectFilter) -> Self {
        let TimeRange { from_ms, to_ms } = filter.time;
        let last_ms = if from_ms == to_ms { to_ms } else { to_ms.map(|end| end.saturating_sub(1)) };
        let mut selection = Self {
            tenant: Some(tenant.into()),
            source: filter.source,
            first: Position { time_ms: from_ms.unwrap_or(i64::MIN), ..Position::MIN },
            last: Position { time_ms: last_ms.unwrap_or(i64::MAX), ..Position::MAX },
            newest_first: !filter.revert,
            kinds: filter.kinds.clone(),
            fragment: filter.fragment.clone(),
            series: filter.series.clone(),
        };
        if let Some(position) = filter.after {
            selection.resume_after(position);
        }
        selection
    }

    pub(crate) fn newest_first(self) -> Self {
        Self { newest_first: true, ..self }
    }

    /// Sets the time range. Both ends are inclusive.
    pub(crate) fn between(self, from_ms: i64, to_ms: i64) -> Self {
        let first = Position { time_ms: from_ms, ..Position::MIN };
        let last = Position { time_ms: to_ms, ..Position::MAX };
        Self { first, last, ..self }
    }

    /// Drops what comes before `position` in the selection's order.
    pub(super) fn resume_at(&mut self, position: Position) {
        if self.newest_first {
            self.last = self.last.min(position);
        } else {
            self.first = self.first.max(position);
        }
    }

    /// Like [`Selection::resume_at`], but also drops `position` itself.
    pub(crate) fn resume_after(&mut self, position: Position) {
        let Position { time_ms, id } = position;
        self.resume_at(match self.newest_first {
            true if id == Position::MIN.id => Position { time_ms: time_ms.saturating_sub(1), ..Position::MAX },
            true => Position { time_ms, id: id - 1 },
            false if id == Position::MAX.id => Position { time_ms: time_ms.saturating_add(1), ..Position::MIN },
            false => Position { time_ms, id: id + 1 },
        });
    }

    /// A sort key that grows in the selection's order.
    pub(super) fn rank(&self, position: Position) -> i128 {
        let ascending = (i128::from(position.time_ms) << u64::BITS) | i128::from(position.id);
        if self.newest_first { !ascending } else { ascending }
    }

    /// The position at which reading starts.
    pub(super) fn start(&self) -> Position {
        if self.newest_first { self.last } else { self.first }
    }

    pub(super) fn includes(&self, position: Position) -> bool {
        (self.first..=self.last).contains(&position)
    }

    /// Whether the type or the body of a measurement matters.
    pub(super) fn has_row_filter(&self) -> bool {
        !self.kinds.is_empty() || self.fragment.is_some() || self.series.is_some()
    }

    pub(super) fn row_filter(&self) -> RowFilter<'_> {
        RowFilter { kinds: &self.kinds, fragment: self.fragment.as_deref(), series: self.series.as_deref() }
    }

    /// The index and the position of each selected measurement in a chunk, oldest first.
    pub(crate) fn rows_of(&self, chunk: &Chunk) -> Result<Vec<(usize, Position)>, ChunkError> {
        let matching = chunk.matching(&self.row_filter())?;
        let rows = chunk.positions()?.into_iter().enumerate();
        Ok(rows.filter(|(row, position)| matching[*row] && self.includes(*position)).collect())
    }
}
