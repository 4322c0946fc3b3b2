//! The report that a recovery shows to the user.

use std::fmt;

use super::scan::ScanCounts;
use crate::chunk::damaged_chunks::ChunkExtent;

/// The result of a successful recovery.
#[derive(Debug)]
pub enum RecoveryReport {
    /// The database is intact, and nothing was changed.
    Intact,
    /// A new database is in place. The multi-line text says what was saved and what was lost.
    Recovered(String),
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Intact => out.write_str("The database is sound; nothing was changed."),
            Self::Recovered(text) => out.write_str(text.trim_end()),
        }
    }
}

pub(super) struct RecoverySummary {
    pub(super) tables: Vec<TableOutcome>,
    /// Descriptions of repairs, with the number of rows.
    pub(super) repaired: Vec<(&'static str, u64)>,
    pub(super) chunks: ChunkOutcome,
    pub(super) has_users: bool,
    pub(super) unidentified_pages: usize,
    /// Pages missing from the end of a truncated file.
    pub(super) missing_pages: u32,
    pub(super) damaged_frames: u64,
    pub(super) has_unreadable_wal: bool,
}

/// What became of the sealed history.
#[derive(Default)]
pub(super) struct ChunkOutcome {
    /// The measurements in the saved chunks.
    pub(super) measurements: i64,
    /// Chunks that were encoded again because only their measurements were intact.
    pub(super) rebuilt: u64,
    /// Chunks with an unknown format version.
    pub(super) newer: usize,
    pub(super) lost: Vec<ChunkExtent>,
}

pub(super) struct TableOutcome {
    pub(super) label: String,
    pub(super) advice: &'static str,
    pub(super) counts: ScanCounts,
    pub(super) saved: u64,
    /// Rows that were readable, but were removed by a repair.
    pub(super) removed: u64,
}

impl TableOutcome {
    fn has_losses(&self) -> bool {
        self.counts.has_losses() || self.removed > 0
    }

    fn format_losses(&self) -> String {
        let ScanCounts { rows, pages, lost_rows, lost_pages, .. } = self.counts;
        let counted = lost_rows + self.removed;
        let on_pages = format!("{lost_pages} unreadable {}", if lost_pages == 1 { "page" } else { "pages" });
        match (lost_pages, pages) {
            (0, _) => counted.to_string(),
            (_, 0) => format!("unknown ({on_pages})"),
            _ => format!("about {} ({on_pages})", counted + ((rows + lost_rows) * lost_pages).div_ceil(pages)),
        }
    }
}

impl RecoverySummary {
    /// `damaged_name` is the new name of the damaged database.
    pub(super) fn render(&self, damaged_name: &str) -> String {
        let shown: Vec<_> = self.tables.iter().filter(|table| table.saved > 0 || table.has_losses()).collect();
        let width = shown.iter().map(|table| table.label.len()).max().unwrap_or_default();
        let row = |label: &str, saved: &str, lost: &str| format!("{label:<width$}  {saved:>10}  {lost}");
        let mut lines = vec!["The database was damaged, and has been recovered.".to_owned(), String::new()];
        lines.push(row("DATA", "SAVED", "LOST"));
        for table in &shown {
            lines.push(row(&table.label, &table.saved.to_string(), &table.format_losses()));
        }
        lines.push(String::new());
        if !self.chunks.lost.is_empty() {
            lines.push("Lost chunks of sealed history:".to_owned());
            lines.extend(self.chunks.lost.iter().map(|extent| format!("- {extent}")));
            lines.push(String::new());
        }
        if !self.repaired.is_empty() {
            lines.push("Repairs:".to_owned());
            lines.extend(self.repaired.iter().map(|(description, rows)| format!("- {description}: {rows}")));
            lines.push(String::new());
        }
        lines.extend(self.notes());
        lines.push("New ids continue with much higher numbers, as after a restore.".to_owned());
        lines.push(format!("The damaged database is kept as {damaged_name}. Delete it when you no longer need it.\n"));
        lines.join("\n")
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.missing_pages > 0 {
            notes.push(format!(
                "The file is cut short by {} pages of 4 KiB. Their rows are lost, and may be missing from the counts \
                 above.",
                self.missing_pages
            ));
        }
        if self.unidentified_pages > 0 {
            notes.push(format!(
                "Lost pages whose table is unknown, and so may have held any data: {}.",
                self.unidentified_pages
            ));
        }
        if self.damaged_frames > 0 {
            notes.push(format!(
                "Damaged pages in the write-ahead log: {}. Recent changes to them may be lost, and are not counted \
                 above.",
                self.damaged_frames
            ));
        }
        if self.has_unreadable_wal {
            notes.push(
                "The write-ahead log is unreadable or cut short. Its recent changes are lost, and are not counted \
                 above."
                    .to_owned(),
            );
        }
        if notes.is_empty() && !self.tables.iter().any(TableOutcome::has_losses) {
            notes.push("No data was lost.".to_owned());
        }
        if self.chunks.measurements > 0 {
            notes.push(format!("Measurements in the saved chunks: {}.", self.chunks.measurements));
        }
        if self.chunks.newer > 0 {
            notes.push(format!("Chunks kept unchanged because a newer version sealed them: {}.", self.chunks.newer));
        }
        for table in &self.tables {
            let (rows, label) = (table.counts.maybe_deleted.min(table.saved), &table.label);
            if rows > 0 {
                notes.push(format!("Of the saved {label}, up to {rows} may be outdated or may have been deleted."));
            }
            if table.has_losses() && !table.advice.is_empty() {
                notes.push(table.advice.to_owned());
            }
        }
        if !self.has_users {
            notes.push("No user is left, so the next start creates edge/admin as a first start does.".to_owned());
        }
        notes
    }
}
