//! A lookup table in memory.
//!
//! All rows share one buffer, and a binary search finds their keys. A row is its key, followed by its cells. A cell is
//! the index of its column in one byte, its value as one line of JSON, and a line break. Null has an empty value. So a
//! table takes about as much memory as its CSV file, where a map of JSON objects would take ten times as much.

use std::collections::HashMap;

use tidegate_base::json;
use tidegate_base::json::MAX_NAME_CHARS;
use tidegate_base::text::shorten;

use super::limits::MIB;

/// The index of a column is one byte.
pub(super) const MAX_COLUMNS: usize = 256;
/// A row is copied into the plugin's memory with each lookup.
pub(super) const MAX_ROW_BYTES: usize = 64 << 10;
const MAX_ECHO_CHARS: usize = 80;
const CELL_END: u8 = b'\n';
/// Warnings stay in memory, and do not count towards the limits.
const MAX_WARNINGS: usize = 10;
const KEY_ADVICE: &str = "if the keys are in another column, name it with --key (in a site file, key)";
const LEGACY_WARNING: &str = "the file is read as in version 0.5, and today's rules would read it differently; to use \
                              them, upload it again, or set legacy = false in a site file";

/// The format of a table's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableFormat {
    /// A header and rows.
    Csv,
    /// An array of objects, or an object of objects.
    Json,
}

impl TableFormat {
    /// The name in the API, which is also the extension of a file.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Csv => "csv",
            Self::Json => "json",
        }
    }
}

/// The rows of a table, by key.
pub struct LookupTable {
    format: TableFormat,
    key_column: Option<String>,
    columns: Vec<String>,
    data: Vec<u8>,
    /// Sorted by key.
    rows: Vec<RowPosition>,
    file_bytes: usize,
    warnings: Vec<String>,
    needs_legacy_rules: bool,
}

/// Offsets into [`LookupTable::data`].
#[derive(Clone, Copy)]
struct RowPosition {
    start: u32,
    key_end: u32,
    end: u32,
}

impl RowPosition {
    fn key(self, data: &[u8]) -> &[u8] {
        &data[self.start as usize..self.key_end as usize]
    }
}

impl LookupTable {
    /// The row with this key, as a JSON object.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<String> {
        let index = self.rows.binary_search_by(|row| row.key(&self.data).cmp(key.as_bytes())).ok()?;
        let row = self.rows[index];
        let mut cells = &self.data[row.key_end as usize..row.end as usize];
        let mut object = Vec::with_capacity(2 * cells.len());
        object.push(b'{');
        while let Some((column, rest)) = cells.split_first() {
            let end = memchr::memchr(CELL_END, rest).expect("invariant: each cell is terminated");
            if object.len() > 1 {
                object.push(b',');
            }
            json::write_string(&self.columns[usize::from(*column)], &mut object);
            object.push(b':');
            object.extend_from_slice(if end == 0 { b"null".as_slice() } else { &rest[..end] });
            cells = &rest[end + 1..];
        }
        object.push(b'}');
        Some(String::from_utf8(object).expect("invariant: names and values are text"))
    }

    /// The format of the file.
    #[must_use]
    pub fn format(&self) -> TableFormat {
        self.format
    }

    /// The column that has the keys. `None` if the keys are the names in a JSON object, or for an empty JSON array.
    #[must_use]
    pub fn key_column(&self) -> Option<&str> {
        self.key_column.as_deref()
    }

    /// The names of the columns, in the order of the file.
    #[must_use]
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// The number of rows.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.rows.len()
    }

    /// For the user: what may not have been read as intended.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Whether the table was read as in version 0.5, and today's rules would refuse its file or give other rows.
    #[must_use]
    pub fn needs_legacy_rules(&self) -> bool {
        self.needs_legacy_rules
    }

    /// Compares a legacy table with what today's rules make of its file, which is `None` if they refuse it.
    pub(super) fn compare_with_current(&mut self, current: Option<&Self>) {
        if current.is_none_or(|current| current.columns != self.columns || current.data != self.data) {
            self.needs_legacy_rules = true;
            self.warnings.push(LEGACY_WARNING.to_owned());
        }
    }

    /// What counts towards the limits: the size of the file or the size in memory, whichever is larger.
    #[must_use]
    pub fn size(&self) -> usize {
        let name_bytes: usize = self.columns.iter().map(|name| size_of::<String>() + name.len()).sum();
        self.file_bytes.max(name_bytes + rows_size(&self.data, self.rows.len()))
    }
}

fn rows_size(data: &[u8], row_count: usize) -> usize {
    data.len() + row_count * size_of::<RowPosition>()
}

/// Collects the rows of a table, and enforces the limits of one table while it grows.
pub(super) struct TableBuilder {
    max_bytes: usize,
    columns: Vec<String>,
    column_indexes: HashMap<String, u8>,
    data: Vec<u8>,
    /// Each row with its line.
    rows: Vec<(RowPosition, u32)>,
    row_start: usize,
    key_end: usize,
    warnings: Vec<String>,
}

impl TableBuilder {
    /// `max_bytes` must be far below 4 GiB, because offsets have 32 bits.
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            columns: Vec::new(),
            column_indexes: HashMap::new(),
            data: Vec::new(),
            rows: Vec::new(),
            row_start: 0,
            key_end: 0,
            warnings: Vec::new(),
        }
    }

    /// Keeps the first few.
    pub(super) fn set_warnings(&mut self, warnings: impl Iterator<Item = String>) {
        self.warnings = warnings.take(MAX_WARNINGS).collect();
    }

    /// Returns the index of a column, which is added if it is new.
    pub(super) fn column(&mut self, name: &str) -> Result<u8, String> {
        if let Some(index) = self.column_indexes.get(name) {
            return Ok(*index);
        }
        if json::is_too_long(name) {
            return Err(format!("the column {} has a name of more than {MAX_NAME_CHARS} characters", quote(name)));
        }
        let Ok(index) = u8::try_from(self.columns.len()) else {
            return Err(format!("a table may have at most {MAX_COLUMNS} columns; remove those that no plugin reads"));
        };
        self.columns.push(name.to_owned());
        self.column_indexes.insert(name.to_owned(), index);
        Ok(index)
    }

    pub(super) fn start_row(&mut self, key: &str) -> Result<(), String> {
        if key.is_empty() {
            return Err(format!("the key is empty; {KEY_ADVICE}"));
        }
        self.row_start = self.data.len();
        self.data.extend_from_slice(key.as_bytes());
        self.key_end = self.data.len();
        Ok(())
    }

    /// `write_value` appends one line of JSON, or nothing for null.
    pub(super) fn add_cell(&mut self, column: u8, write_value: impl FnOnce(&mut Vec<u8>)) {
        self.data.push(column);
        write_value(&mut self.data);
        self.data.push(CELL_END);
    }

    pub(super) fn end_row(&mut self, line: usize) -> Result<(), String> {
        if self.data.len() - self.row_start > MAX_ROW_BYTES {
            return Err(format!("a row may have at most {} KiB; shorten its cells", MAX_ROW_BYTES >> 10));
        }
        if rows_size(&self.data, self.rows.len() + 1) > self.max_bytes {
            return Err(too_large(self.max_bytes));
        }
        let position =
            RowPosition { start: self.row_start as u32, key_end: self.key_end as u32, end: self.data.len() as u32 };
        self.rows.push((position, line as u32));
        Ok(())
    }

    /// Fails if two rows have the same key.
    pub(super) fn finish(
        self,
        format: TableFormat,
        key_column: Option<String>,
        file_bytes: usize,
    ) -> Result<LookupTable, String> {
        let Self { columns, mut data, mut rows, warnings, .. } = self;
        rows.sort_unstable_by(|(a, a_line), (b, b_line)| a.key(&data).cmp(b.key(&data)).then(a_line.cmp(b_line)));
        let duplicates = rows.windows(2).filter(|pair| pair[0].0.key(&data) == pair[1].0.key(&data));
        if let Some([(row, first_line), (_, line)]) = duplicates.min_by_key(|pair| pair[1].1) {
            let key = quote(&String::from_utf8_lossy(row.key(&data)));
            return Err(format!(
                "line {line}: the key {key} is already in line {first_line}; keys must be unique, so remove one of the \
                 rows, or {KEY_ADVICE}"
            ));
        }
        data.shrink_to_fit();
        let rows = rows.iter().map(|(position, _)| *position).collect();
        Ok(LookupTable { format, key_column, columns, data, rows, file_bytes, warnings, needs_legacy_rules: false })
    }
}

pub(super) fn too_large(max_bytes: usize) -> String {
    format!("a table may have at most {} MiB; remove the rows or columns that no plugin reads", max_bytes / MIB)
}

/// Quotes a user's text for a message.
pub(super) fn quote(text: &str) -> String {
    format!("'{}'", shorten(text, MAX_ECHO_CHARS).escape_debug())
}
