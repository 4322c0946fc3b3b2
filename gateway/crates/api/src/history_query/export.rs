//! Streams the response of a history query.
//!
//! The next part is read only when the connection has taken the previous one, so a slow client holds a bounded buffer
//! and no database connection. The status is sent with the first part. A later error aborts the response.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::Uri;
use hyper::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE, HeaderValue};
use serde_json::json;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::error::ApiError;
use tidegate_core::history_query::reader::SNAPSHOT_TIME;
use tidegate_core::history_query::table::{HistoryTable, TableEvent};
use tidegate_core::site;
use tidegate_feature::{Gateway, GatewayExtractor};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::keep_alive::EndlessResponse;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::stream_limits::{StreamLimits, StreamPermit};
use tidegate_store::Snapshot;

use super::format::TableWriter;
use super::parameters::{HistoryRequest, MAX_VALUES, describe_per_value};
use super::snapshots::check_running;
use super::values::ResolvedValue;
use super::{FAILURE_PREFIX, HistoryResponse, values};
use crate::devices::TAG;
use crate::state::ApiState;

/// Deletions of readings count as queries too.
pub(crate) const QUERY_LIMITS: StreamLimits = StreamLimits {
    per_user: 4,
    per_tenant: 6,
    total: 8,
    name: "history queries at once",
    advice: "Try again when a download has finished.",
};
const PART_BYTES: usize = 128 << 10;
/// A smaller part is sent after this time, so that clients and proxies see progress.
const PART_TIME: Duration = Duration::from_secs(2);

pub(super) fn describe() -> Operation {
    let values = json!({"type": "array", "items": {"type": "string"}, "minItems": 1, "maxItems": MAX_VALUES});
    let formats = json!({"type": "string", "enum": ["json", "csv"]});
    let per_value = describe_per_value;
    Operation::new(TAG, "Read the history of values")
        .parameter(Parameter::query("value", "`DEVICE/VALUE`, split at the last slash.").schema(values).required())
        .parameter(Parameter::query(
            "from",
            "The start: a date, a time, Unix time, or a duration before now such as `7d`.",
        ))
        .parameter(Parameter::query("to", "The end, which is not included."))
        .parameter(Parameter::query("step", "Gives one row for each step, such as `15m`, `1d` or `1mo`."))
        .parameter(per_value(
            "aggregate",
            "A comma-separated list of `mean`, `min`, `max`, `sum`, `count`, `first`, `last`, `increase` and \
             `average`.",
        ))
        .parameter(per_value("device", "The device, if `value` is only a name."))
        .parameter(per_value("fragment", "The fragment, if `value` names only the series."))
        .parameter(Parameter::query("timeZone", "An IANA name. The default is the site's zone."))
        .parameter(Parameter::query("format", "The default is `json`.").schema(formats))
        .parameter(Parameter::query("limit", "Stops after this many rows.").schema(schema::<u64>()))
        .parameter(Parameter::flag("skipDamaged", "Leaves out damaged history instead of failing."))
        .parameter(Parameter::flag("notices", "Ends CSV with a line for each notice, which starts with `NOTICE: `."))
        .response(
            200,
            "The table, oldest row first. A failure after the start aborts the response.",
            schema::<HistoryResponse>(),
        )
        .content("text/csv", schema::<String>())
        .errors(&[404, 409, 422, 429])
}

pub(super) async fn get(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let query = query(&uri);
    // Without a device, ownership cannot stand in for the role.
    if parameter(&query, "value").is_none() {
        caller.require(Role::MeasurementRead)?;
    }
    let now_ms = app.clock.now_ms();
    let zone = site::time_zone(&app, &caller.principal.tenant).await?;
    let request = HistoryRequest::parse(&query, &zone, now_ms)?;
    // Dashboards send the queries of all their panels at once, so those beyond the limit wait.
    let permit = app
        .state::<ApiState>()
        .history_queries
        .acquire_within(&caller.principal, &QUERY_LIMITS, app.long_reads.time_limit())
        .await?;
    let values = values::resolve(&app, &caller, &request, now_ms).await?;
    let stored = values.iter().map(|value| value.stored.clone()).collect();
    let export = Box::new(HistoryExport {
        table: HistoryTable::new(stored, &request.period(), request.steps.clone(), now_ms),
        writer: TableWriter::new(&request, &values),
        values,
        max_rows: request.max_rows,
        skips_damaged: request.skips_damaged,
        damaged_chunks: 0,
        _permit: permit,
    });
    let mut response = match export.next_part(&app).await? {
        (whole, ExportState::Finished) => whole.into_response(),
        (first, state) => streamed_response(app, first, state),
    };
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if request.is_csv {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/csv; charset=utf-8"));
        headers.insert(CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=\"history.csv\""));
    } else {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    Ok(response)
}

fn streamed_response(app: Arc<Gateway>, first: Bytes, state: ExportState) -> Response {
    let rest = stream::try_unfold(state, move |state| state.advance(app.clone()));
    EndlessResponse::with_body(Body::from_stream(stream::iter([Ok(first)]).chain(rest)))
}

enum ExportState {
    Running(Box<HistoryExport>),
    Failed,
    Finished,
}

impl ExportState {
    async fn advance(self, app: Arc<Gateway>) -> io::Result<Option<(Bytes, Self)>> {
        match self {
            // The line gives the reason, and marks the failure for HTTP/1.0, where an abort looks like the end.
            Self::Running(export) => Ok(Some(export.next_part(&app).await.unwrap_or_else(|error| {
                (format!("\n{FAILURE_PREFIX}{}\n", error.message.replace(['\n', '\r', '"'], " ")).into(), Self::Failed)
            }))),
            Self::Failed => {
                // hyper discards its buffer on an error, so let it write the line first.
                tokio::time::sleep(Duration::from_millis(100)).await;
                Err(io::Error::other("the history query failed"))
            }
            Self::Finished => Ok(None),
        }
    }
}

struct HistoryExport {
    table: HistoryTable,
    writer: TableWriter,
    values: Vec<ResolvedValue>,
    max_rows: Option<u64>,
    skips_damaged: bool,
    damaged_chunks: u64,
    _permit: StreamPermit,
}

impl HistoryExport {
    async fn next_part(mut self: Box<Self>, app: &Gateway) -> Result<(Bytes, ExportState), ApiError> {
        let started = Instant::now();
        loop {
            check_running(app)?;
            let is_finished;
            (is_finished, self) =
                app.long_reads.read_step(move |snapshot| Ok((self.write_rows(snapshot), self))).await?;
            if is_finished? {
                return Ok((self.writer.out.into(), ExportState::Finished));
            }
            let out = &mut self.writer.out;
            if out.len() >= PART_BYTES || (!out.is_empty() && started.elapsed() >= PART_TIME) {
                return Ok((std::mem::take(out).into(), ExportState::Running(self)));
            }
        }
    }

    /// Returns whether the table has ended.
    fn write_rows(&mut self, snapshot: &Snapshot) -> Result<bool, ApiError> {
        let deadline = Instant::now() + SNAPSHOT_TIME;
        while self.writer.out.len() < PART_BYTES {
            match self.table.advance(snapshot, deadline)? {
                TableEvent::Row(times) if self.max_rows != Some(self.writer.row_count) => {
                    self.writer.write_row(&times, &self.table);
                }
                event @ (TableEvent::Row(_) | TableEvent::End) => {
                    self.writer.finish(&self.values, matches!(event, TableEvent::Row(_)), self.damaged_chunks);
                    return Ok(true);
                }
                TableEvent::Damaged { .. } if self.skips_damaged => self.damaged_chunks += 1,
                TableEvent::Damaged { value, first_ms, last_ms } => {
                    let message = format!(
                        "The history of {} from {} to {} is damaged; see `tidegate status`. To read the rest, add \
                         skipDamaged=true or --skip-damaged.",
                        self.values[value].address,
                        format_ms(first_ms),
                        format_ms(last_ms)
                    );
                    return Err(Problem::internal(message).into());
                }
                TableEvent::Notice(value, notice) => self.writer.notices.add(value, *notice),
                TableEvent::Paused => break,
            }
        }
        Ok(false)
    }
}
