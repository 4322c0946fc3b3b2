//! Finds the commits of a recording that change sealed history, so that cuts can be placed inside each kind.
//!
//! A client cannot see these commits. They are recognised by comparing the database before and after each flush of the
//! write-ahead log.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::Connection;

use super::disk::{Disk, Image, Operation};
use super::history::{Event, History, Phase};
use super::machine::{DATA, write_image};
use super::strace::is_shared_memory;

#[derive(Clone, Copy, Default)]
struct SealedCounts {
    chunks: i64,
    measurements: i64,
    superseded_rows: i64,
}

impl SealedCounts {
    fn read(disk: &Disk, scratch: &Path) -> Self {
        const COUNT: &str = "SELECT count(*), ifnull(sum(count), 0), (SELECT count(*) FROM measurement_superseded)
                             FROM measurement_chunk";
        let mut image = disk.cached();
        image.retain(|path, _| !is_shared_memory(path));
        write_image(scratch, &image);
        let database = Connection::open(scratch.join(DATA).join("tidegate.db")).unwrap();
        let (chunks, measurements, superseded_rows) = database.query_row(COUNT, [], |row| row.try_into()).unwrap();
        Self { chunks, measurements, superseded_rows }
    }

    /// The kind of the commit that leads to `after`.
    fn phase_until(self, after: Self) -> Option<Phase> {
        if after.chunks > self.chunks {
            Some(Phase::Seal)
        } else if after.measurements > self.measurements {
            Some(Phase::Merge)
        } else if after.measurements < self.measurements {
            Some(Phase::ChunkDeletion)
        } else {
            (after.superseded_rows < self.superseded_rows).then_some(Phase::Sweep)
        }
    }
}

/// Returns the phase for the position of each write and flush of these commits. Overwrites the directory `scratch`.
pub(super) fn find(history: &History, scratch: &Path) -> BTreeMap<usize, Phase> {
    let mut disk = Disk::new(&Image::new());
    let mut before = SealedCounts::default();
    let mut commit = Vec::new();
    let mut phases = BTreeMap::new();
    for (position, event) in history.events.iter().enumerate() {
        let Event::Disk(operation) = event else { continue };
        disk.apply(operation);
        if position < history.first_cut || !operation.path().ends_with("tidegate.db-wal") {
            continue;
        }
        commit.push(position);
        if matches!(operation, Operation::FlushEnded { .. }) {
            let after = SealedCounts::read(&disk, scratch);
            if let Some(phase) = before.phase_until(after) {
                phases.extend(commit.iter().map(|position| (*position, phase)));
            }
            commit.clear();
            before = after;
        }
    }
    phases
}
