//! `/tidegate/v1/retention`: shows and changes how long history is kept.

use std::fmt;

use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_base::config::allowed_range;
use tidegate_base::spec;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_core::retention_period::{RETENTION_KEY, RetentionPeriod};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::query;
use tidegate_server::http::routes::route;

use crate::api::support::request_body::read_object;
use crate::jobs::retention::history_size::{history_tenants, measure};
use crate::monitoring::store_forecast::{HistoryOutlook, StoreUsage};
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

pub const RETENTION_PATH: &str = "/tidegate/v1/retention";
const ROLE: Role = Role::TidegateOperator;
const READ_ONLY_FIELDS: &[&str] = &[
    "guaranteedDays",
    "setBy",
    "configuredDays",
    "oldestTime",
    "databaseUsedBytes",
    "bytesPerDay",
    "spaceForDays",
    "deletes",
];

/// How long the history of all tenants is kept.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(extend("x-suggest" = true))]
pub(crate) struct RetentionSpec {
    /// The days for which measurements and the changes of on/off and text values are kept. Without it, the
    /// configuration or the default applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = max_days()))]
    pub(crate) measurements_days: Option<u64>,
}

fn max_days() -> u64 {
    *allowed_range(RETENTION_KEY).end()
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route(RETENTION_PATH, "GET, PUT", routing::get(get).put(put))]
}

async fn get(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    caller.require(ROLE)?;
    let usage = StoreUsage::read(&app).await;
    let mut body = render(&app, usage.map(|usage| usage.history).unwrap_or_default());
    body["databaseUsedBytes"] = json!(usage.map(|usage| usage.used));
    Ok(ok(&body))
}

/// Sets or removes the operator's time. With `dryRun=true`, it only reports what that would delete.
async fn put(State(app): AdminStateExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let uri = request.uri().clone();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["dryRun"])?;
    let is_dry_run = parse_flag(&query, "dryRun")?;
    let spec: RetentionSpec = spec::parse(&read_object(&app, request, READ_ONLY_FIELDS).await?)?;
    let _site_guard = app.site_locks.lock(tenant.clone()).await;
    let mut body = render_period(app.retention.period_with(spec.measurements_days));
    if is_dry_run {
        body["deletes"] = json!(preview(&app, spec).await?);
    } else {
        apply(&app, &caller, spec).await?;
    }
    Ok(ok(&body))
}

/// The caller holds the site lock. Operators exist in only one tenant, so it orders all changes.
pub(crate) async fn apply(app: &AdminState, caller: &Caller, spec: RetentionSpec) -> Result<(), ApiError> {
    app.retention.set(&app.writer, spec.measurements_days).await?;
    tracing::info!(days = app.retention.get().days, user = &*caller.principal.user, "changed how long history is kept");
    Ok(())
}

/// The history that expires at once under a shorter time.
#[derive(Serialize, Deserialize)]
pub struct ExpiringHistory {
    /// An estimate of the number of measurements and value changes.
    readings: u64,
    before: String,
}

impl fmt::Display for ExpiringHistory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { readings, before } = self;
        let plural = if *readings == 1 { "" } else { "s" };
        write!(formatter, "the history before {before} (about {readings} reading{plural})")
    }
}

/// Returns what `spec` would delete, if anything.
pub(crate) async fn preview(app: &AdminState, spec: RetentionSpec) -> Result<Option<ExpiringHistory>, ApiError> {
    let period = app.retention.period_with(spec.measurements_days);
    let is_shorter = period.days < app.retention.get().days;
    let ranges = period.expired_ranges(&app.clock);
    let Some(last) = ranges.last().filter(|_| is_shorter) else { return Ok(None) };
    let before = timestamps::format_ms(last.end);
    let count = app.long_reads.read(move |snapshot| {
        let mut readings = 0;
        for tenant in history_tenants(snapshot)? {
            snapshot.check_time()?;
            readings += measure(snapshot, &tenant, &ranges)?.count;
        }
        Ok(readings)
    });
    let readings = count.await?;
    Ok((readings > 0).then_some(ExpiringHistory { readings, before }))
}

fn render_period(period: RetentionPeriod) -> Value {
    json!({"measurementsDays": period.days, "guaranteedDays": period.guaranteed_days(), "setBy": period.origin})
}

pub(crate) fn render(app: &AdminState, outlook: HistoryOutlook) -> Value {
    let mut body = render_period(app.retention.get());
    body["configuredDays"] = json!(app.config.retention.measurements_days);
    body["oldestTime"] = json!(outlook.oldest_ms.map(timestamps::format_ms));
    body["bytesPerDay"] = json!(outlook.bytes_per_day);
    body["spaceForDays"] = json!(outlook.space_for_days);
    body
}
