//! Writes the table as JSON or CSV. In both formats, each row is a line.

use std::ops::Range;

use jiff::tz::TimeZone;
use tidegate_base::json;
use tidegate_base::reading::DiscreteValue;
use tidegate_base::text::csv;
use tidegate_base::time::timestamps::{format_local, write_local};
use tidegate_core::history_query::aggregate::{Aggregate, TableCell};
use tidegate_core::history_query::table::HistoryTable;
use tidegate_plugin::DeviceValue;
use tidegate_server::http::json_response::to_json;

use super::NOTICE_PREFIX;
use super::notices::Notices;
use super::parameters::HistoryRequest;
use super::response::{HistoryHeader, HistoryValue, ValueKind};
use super::values::ResolvedValue;

struct TableColumn {
    /// What precedes each cell: a comma, and in JSON the field's name.
    prefix: Vec<u8>,
    value: usize,
    kind: ValueKind,
    aggregate: Option<Aggregate>,
}

pub(super) struct TableWriter {
    /// What has not been sent yet.
    pub(super) out: Vec<u8>,
    pub(super) row_count: u64,
    pub(super) notices: Notices,
    is_csv: bool,
    appends_notices: bool,
    has_steps: bool,
    zone: TimeZone,
    columns: Vec<TableColumn>,
}

impl TableWriter {
    /// Writes everything before the first row.
    pub(super) fn new(request: &HistoryRequest, values: &[ResolvedValue]) -> Self {
        let is_csv = request.is_csv;
        let mut columns = Vec::new();
        for (index, value) in values.iter().enumerate() {
            for (name, aggregate) in &value.columns {
                let mut prefix = vec![b','];
                if !is_csv {
                    json::write_string(name, &mut prefix);
                    prefix.push(b':');
                }
                columns.push(TableColumn { prefix, value: index, kind: value.kind, aggregate: *aggregate });
            }
        }
        let header = if is_csv { csv_header(values).into_bytes() } else { json_header(request, values) };
        Self {
            out: header,
            row_count: 0,
            notices: Notices::default(),
            is_csv,
            appends_notices: request.appends_notices,
            has_steps: request.steps.is_some(),
            zone: request.zone.clone(),
            columns,
        }
    }

    pub(super) fn write_row(&mut self, times: &Range<i64>, table: &HistoryTable) {
        let out = &mut self.out;
        if self.is_csv {
            write_local(times.start, &self.zone, out);
        } else {
            if self.row_count > 0 {
                out.push(b',');
            }
            out.extend_from_slice(b"\n{\"time\":\"");
            write_local(times.start, &self.zone, out);
            if self.has_steps {
                out.extend_from_slice(b"\",\"end\":\"");
                write_local(times.end, &self.zone, out);
            }
            out.push(b'"');
        }
        for column in &self.columns {
            out.extend_from_slice(&column.prefix);
            match table.cell(column.value, column.aggregate) {
                Some(TableCell::Digits(digits)) => out.extend_from_slice(digits),
                Some(TableCell::Number(number)) => {
                    serde_json::to_writer(&mut *out, &DeviceValue::Number(number))
                        .expect("invariant: numbers serialize");
                }
                Some(TableCell::State(state)) => write_state(state, column.kind, self.is_csv, out),
                None if self.is_csv => {}
                None => out.extend_from_slice(b"null"),
            }
        }
        out.push(if self.is_csv { b'\n' } else { b'}' });
        self.row_count += 1;
    }

    pub(super) fn finish(&mut self, values: &[ResolvedValue], is_truncated: bool, damaged_chunks: u64) {
        let notices = self.notices.describe(values, &self.zone);
        if !self.is_csv {
            let end = format!("\n],\"truncated\":{is_truncated},\"damagedChunks\":{damaged_chunks}");
            self.out.extend_from_slice(end.as_bytes());
            if !notices.is_empty() {
                self.out.extend_from_slice(br#","notices":"#);
                self.out.extend_from_slice(&to_json(&notices));
            }
            self.out.extend_from_slice(b"}\n");
        } else if self.appends_notices {
            for notice in notices {
                let time = notice.time.map(|time| format!(" at {time}")).unwrap_or_default();
                let line = format!("{NOTICE_PREFIX}{}{time}: {}", notice.value, notice.text);
                self.out.extend_from_slice(line.replace(['\n', '\r', '"'], " ").as_bytes());
                self.out.push(b'\n');
            }
        }
    }
}

fn write_state(state: &DiscreteValue, kind: ValueKind, is_csv: bool, out: &mut Vec<u8>) {
    match state {
        DiscreteValue::OnOff(is_on) => {
            let words = match (kind, is_csv) {
                (ValueKind::Text, true) => ["off", "on"],
                (ValueKind::Text, false) => ["\"off\"", "\"on\""],
                (_, true) => ["0", "1"],
                (_, false) => ["false", "true"],
            };
            out.extend_from_slice(words[usize::from(*is_on)].as_bytes());
        }
        DiscreteValue::Text(text) if is_csv => {
            let mut cell = String::new();
            csv::push_field(text, &mut cell);
            out.extend_from_slice(cell.as_bytes());
        }
        DiscreteValue::Text(text) => json::write_string(text, out),
        DiscreteValue::Unavailable if is_csv => {}
        DiscreteValue::Unavailable => out.extend_from_slice(b"null"),
    }
}

fn csv_header(values: &[ResolvedValue]) -> String {
    let mut header = "time".to_owned();
    for (name, _) in values.iter().flat_map(|value| &value.columns) {
        header.push(',');
        csv::push_field(name, &mut header);
    }
    header + "\n"
}

fn json_header(request: &HistoryRequest, values: &[ResolvedValue]) -> Vec<u8> {
    let local = |time_ms| format_local(time_ms, &request.zone);
    let mut out = to_json(&HistoryHeader {
        time_zone: request.zone.iana_name().unwrap_or("UTC").to_owned(),
        from: request.from_ms.map(local),
        to: request.to_ms.map(local),
        step: request.step_text.clone(),
        values: values.iter().map(describe).collect(),
    });
    // The object stays open for the rows.
    out.pop();
    out.extend_from_slice(br#","rows":["#);
    out
}

fn describe(value: &ResolvedValue) -> HistoryValue {
    HistoryValue {
        name: value.address.clone(),
        kind: value.kind.into(),
        unit: value.unit.clone(),
        columns: value.columns.iter().map(|(name, _)| name.clone()).collect(),
    }
}
