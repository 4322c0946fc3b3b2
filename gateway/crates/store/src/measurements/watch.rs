//! Records which measurements were committed since the cache of current values last read a device.
//!
//! A query cannot find them: measurements are committed out of id order, and can have any time. For each watched
//! source, only the newest measurement of each combination of series is noted, so the writer parses nothing. While no
//! source is watched, a commit does no work for its rows.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;

use crate::{ObjectRow, ValueFeed};

/// Limit for one source, whose notes are searched linearly.
const MAX_NOTES_PER_SOURCE: usize = 128;
/// Limit for all sources together. A note takes 24 bytes.
const MAX_NOTES: usize = 100_000;

/// The watched sources and their new measurements. Cheap to clone.
#[derive(Clone, Default)]
pub struct MeasurementWatch {
    state: Arc<Mutex<WatchState>>,
    /// Gets a copy of every measurement with series.
    pub feed: ValueFeed,
}

#[derive(Default)]
struct WatchState {
    by_source: FastHashMap<u64, Vec<Note>>,
    note_count: usize,
}

/// The newest measurement with one combination of series.
struct Note {
    series: u64,
    /// Its time and id.
    position: (i64, u64),
}

impl MeasurementWatch {
    /// Watches a source from now on, and returns the ids that were noted since the previous call. Returns `None` if
    /// measurements may have been missed, because the source was not watched or a limit was reached.
    #[must_use]
    pub fn renew(&self, source: u64) -> Option<Vec<u64>> {
        let mut state = self.state.lock();
        let notes = state.remove(source);
        state.by_source.insert(source, Vec::new());
        Some(notes?.iter().map(|note| note.position.1).collect())
    }

    /// Stops watching a source.
    pub fn stop(&self, source: u64) {
        self.state.lock().remove(source);
    }

    /// Notes measurements after their commit, and before they are acknowledged.
    pub(crate) fn record(&self, measurements: &[ObjectRow]) {
        self.feed.offer_measurements(measurements);
        let mut state = self.state.lock();
        if state.by_source.is_empty() {
            return;
        }
        for row in measurements.iter().filter(|row| row.has_live_values()) {
            state.record(row);
        }
    }
}

impl WatchState {
    fn record(&mut self, row: &ObjectRow) {
        let Some(notes) = self.by_source.get_mut(&row.source) else { return };
        let position = (row.time_ms, row.id);
        if let Some(note) = notes.iter_mut().find(|note| note.series == row.series) {
            note.position = note.position.max(position);
        } else if notes.len() < MAX_NOTES_PER_SOURCE && self.note_count < MAX_NOTES {
            notes.push(Note { series: row.series, position });
            self.note_count += 1;
        } else {
            self.remove(row.source);
        }
    }

    fn remove(&mut self, source: u64) -> Option<Vec<Note>> {
        let notes = self.by_source.remove(&source)?;
        self.note_count -= notes.len();
        Some(notes)
    }
}
