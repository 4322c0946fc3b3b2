//! The structure of a response: statements, series, rows and chunks.
//!
//! A series is closed only when the next row or the end of the statement shows whether it is `partial`.

use std::io;

use jiff::tz::TimeZone;

use super::csv;
use super::json::{self, Indenter};
use crate::options::{Epoch, QueryOptions, ResponseFormat};
use crate::storage::{QueryError, Result, bail};
use crate::value::Value;

const FLUSH_BYTES: usize = 32 << 10;
const DEFAULT_CHUNK_ROWS: usize = 10_000;

/// It is written with the first row, so a series without rows is left out.
pub(crate) struct SeriesHeader<'a> {
    name: &'a str,
    tags: &'a [(&'a str, &'a str)],
    columns: &'a [&'a str],
    is_list: bool,
    /// In the current chunk.
    rows: usize,
}

impl<'a> SeriesHeader<'a> {
    pub(crate) fn new(name: &'a str, tags: &'a [(&'a str, &'a str)], columns: &'a [&'a str]) -> Self {
        Self { name, tags, columns, is_list: false, rows: 0 }
    }

    /// A series that InfluxDB sends as one chunk, and never marks as partial.
    pub(crate) fn list(name: &'a str, columns: &'a [&'a str]) -> Self {
        Self { is_list: true, ..Self::new(name, &[], columns) }
    }
}

pub(crate) struct ResponseWriter<'a> {
    out: &'a mut dyn io::Write,
    failure: Option<io::Error>,
    buffer: Vec<u8>,
    has_flushed: bool,
    indenter: Option<Indenter>,
    is_csv: bool,
    epoch: Option<Epoch>,
    chunk_rows: Option<usize>,
    /// For times that are written as text.
    pub(crate) zone: Option<TimeZone>,
    statement_id: usize,
    /// Where the statement's series start in the buffer, as long as none of them has been sent.
    unsent_from: Option<usize>,
    has_open_series: bool,
    /// Even without chunks, InfluxDB marks a series as partial if it is longer than a chunk would be.
    is_long_series: bool,
    /// The name and tags that start each CSV row of the series.
    csv_prefix: Vec<u8>,
}

impl<'a> ResponseWriter<'a> {
    pub(crate) fn new(options: &QueryOptions, out: &'a mut dyn io::Write) -> Self {
        Self {
            out,
            failure: None,
            buffer: Vec::new(),
            has_flushed: false,
            indenter: (options.format == ResponseFormat::PrettyJson).then(Indenter::default),
            is_csv: options.format == ResponseFormat::Csv,
            epoch: options.epoch,
            chunk_rows: options.chunk_size.map(|rows| if rows == 0 { DEFAULT_CHUNK_ROWS } else { rows }),
            zone: None,
            statement_id: 0,
            unsent_from: None,
            has_open_series: false,
            is_long_series: false,
            csv_prefix: Vec::new(),
        }
    }

    fn write(&mut self, text: &str) {
        self.buffer.extend(text.as_bytes());
    }

    pub(crate) fn start_statement(&mut self) {
        if !self.is_csv {
            self.start_result();
        }
        self.unsent_from = Some(self.buffer.len());
    }

    fn start_result(&mut self) {
        self.write(if self.statement_id == 0 || self.chunk_rows.is_some() { r#"{"results":["# } else { "," });
        self.write(r#"{"statement_id":"#);
        json::write_integer(self.statement_id, &mut self.buffer);
    }

    /// An error replaces the statement's rows, or follows them if some have been sent. CSV has no warnings.
    pub(crate) fn end_statement(&mut self, warnings: &[String], error: Option<&QueryError>) -> io::Result<()> {
        if let (Some(_), Some(start)) = (error, self.unsent_from) {
            self.buffer.truncate(start);
            self.has_open_series = false;
        }
        if !self.is_csv {
            self.end_result(warnings, error);
        } else if let Some(error) = error {
            self.start_csv_table("error\n");
            csv::write_text(&error.0, &mut self.buffer);
            self.write("\n");
        }
        self.has_open_series = false;
        self.statement_id += 1;
        self.failure.take().map_or(Ok(()), Err)
    }

    fn end_result(&mut self, warnings: &[String], error: Option<&QueryError>) {
        if self.has_open_series {
            self.end_json_series(self.is_long_series);
            self.write("]");
        }
        for (index, warning) in warnings.iter().enumerate() {
            self.write(if index == 0 { r#","messages":["# } else { "," });
            self.write(r#"{"level":"warning","text":"#);
            json::write_text(warning, &mut self.buffer);
            self.write(if index + 1 == warnings.len() { "}]" } else { "}" });
        }
        if let Some(error) = error {
            self.write(r#","error":"#);
            json::write_text(&error.0, &mut self.buffer);
        }
        self.write(if self.chunk_rows.is_some() { "}]}\n" } else { "}" });
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        if !self.is_csv && self.chunk_rows.is_none() {
            if self.statement_id == 0 {
                return self.out.write_all(b"{}\n");
            }
            self.write("]}\n");
        }
        self.flush()
    }

    /// Writes the only series of a statement, without rows.
    pub(crate) fn empty_series(&mut self, header: &SeriesHeader<'_>) {
        if self.is_csv {
            self.start_csv_series(header);
        } else {
            self.start_json_series(header);
            self.write("}]");
        }
    }

    pub(crate) fn row(&mut self, header: &mut SeriesHeader<'_>, time: Option<i64>, values: &[Value]) -> Result<()> {
        self.start_row(header);
        match (time, self.epoch) {
            (None, _) => {}
            (Some(time), Some(epoch)) => json::write_integer(time / epoch.nanoseconds, &mut self.buffer),
            (Some(time), None) if self.is_csv => json::write_integer(time, &mut self.buffer),
            (Some(time), None) => json::write_time(time, self.zone.as_ref(), &mut self.buffer),
        }
        for (index, value) in values.iter().enumerate() {
            if index > 0 || time.is_some() {
                self.buffer.push(b',');
            }
            if self.is_csv {
                csv::write_value(value, &mut self.buffer);
            } else {
                json::write_value(value, &mut self.buffer);
            }
            // One row can have thousands of long texts.
            if self.buffer.len() >= FLUSH_BYTES
                && let Err(error) = self.flush()
            {
                self.failure = Some(error);
                bail!("the response could not be sent");
            }
        }
        self.buffer.push(if self.is_csv { b'\n' } else { b']' });
        Ok(())
    }

    fn start_row(&mut self, header: &mut SeriesHeader<'_>) {
        if self.is_csv {
            if header.rows == 0 {
                self.start_csv_series(header);
            }
            self.buffer.extend(&self.csv_prefix);
        } else if header.rows == 0 || !header.is_list && Some(header.rows) == self.chunk_rows {
            self.start_json_series(header);
            self.write(r#","values":[["#);
            header.rows = 0;
        } else {
            self.write(",[");
        }
        header.rows += 1;
        self.has_open_series = true;
        self.is_long_series = header.rows > DEFAULT_CHUNK_ROWS && self.chunk_rows.is_none() && !header.is_list;
    }

    fn end_json_series(&mut self, is_partial: bool) {
        self.write(if is_partial { r#"],"partial":true}"# } else { "]}" });
    }

    fn start_json_series(&mut self, header: &SeriesHeader<'_>) {
        if self.has_open_series {
            self.end_json_series(self.is_long_series || header.rows > 0);
        }
        if self.has_open_series && self.chunk_rows.is_some() {
            self.write(if header.is_list { "]" } else { r#"],"partial":true"# });
            self.has_open_series = false;
            self.end_result(&[], None);
            self.start_result();
        }
        self.write(if self.has_open_series { ",{" } else { r#","series":[{"# });
        if !header.name.is_empty() {
            self.write(r#""name":"#);
            json::write_text(header.name, &mut self.buffer);
            self.write(",");
        }
        for (index, (key, value)) in header.tags.iter().enumerate() {
            self.write(if index == 0 { r#""tags":{"# } else { "," });
            json::write_text(key, &mut self.buffer);
            self.write(":");
            json::write_text(value, &mut self.buffer);
        }
        if !header.tags.is_empty() {
            self.write("},");
        }
        for (index, column) in header.columns.iter().enumerate() {
            self.write(if index == 0 { r#""columns":["# } else { "," });
            json::write_text(column, &mut self.buffer);
        }
        self.write("]");
    }

    fn start_csv_table(&mut self, first_columns: &str) {
        if self.has_flushed || !self.buffer.is_empty() {
            self.write("\n");
        }
        self.write(first_columns);
    }

    fn start_csv_series(&mut self, header: &SeriesHeader<'_>) {
        if !self.has_open_series {
            self.start_csv_table("name,tags");
            for column in header.columns {
                self.write(",");
                csv::write_text(column, &mut self.buffer);
            }
            self.write("\n");
        }
        self.csv_prefix.clear();
        for cell in [header.name, &csv::series_key("", header.tags)] {
            csv::write_text(cell, &mut self.csv_prefix);
            self.csv_prefix.push(b',');
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unsent_from = None;
        self.has_flushed = true;
        match &mut self.indenter {
            Some(indenter) => self.out.write_all(&indenter.indent(&self.buffer))?,
            None => self.out.write_all(&self.buffer)?,
        }
        self.buffer.clear();
        Ok(())
    }
}
