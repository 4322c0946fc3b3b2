//! `/tidegate/v1/retention`: shows and changes how long history is kept.

use std::fmt;

use axum::extract::{Request, State};
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::config::{FullStorePolicy, allowed_range};
use tidegate_base::spec;
use tidegate_base::text::pluralize;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_core::retention_period::{RETENTION_KEY, RetentionOrigin, RetentionPeriod};
use tidegate_engine::audit;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_maintenance::retention::history_size::{measure, measure_objects, retention_tenants};
use tidegate_monitoring::store_forecast::{HistoryOutlook, StoreUsage};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::query;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::TAG;
use crate::support::request_body::read_object;

/// The path of the retention time.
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
pub struct RetentionSpec {
    /// The days for which readings are kept, and also events and cleared alarms unless they have a time of their own.
    /// Without it, the configuration or the default applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = max_days()))]
    pub measurements_days: Option<u64>,
}

/// A request to set how long history is kept.
// Unlike `RetentionSpec`, its schema allows the fields of a response.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RetentionSettings {
    /// Without it, the configuration or the default applies.
    #[schemars(range(min = 1, max = max_days()))]
    pub measurements_days: Option<u64>,
}

/// How long history is kept, and what it takes.
// An outer `None` leaves a field out, and an inner one is null.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// The age at which history expires.
    #[schemars(range(min = 1))]
    pub measurements_days: u64,
    /// Older history is deleted when space runs low. 0 with `retention.when_full = "delete-oldest"`.
    pub guaranteed_days: u64,
    /// Where the time comes from.
    pub set_by: OpenEnum<RetentionOrigin>,
    /// The setting `retention.measurements_days`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true))]
    pub configured_days: Option<Option<u64>>,
    /// The time of the oldest reading.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true, "format" = "date-time"))]
    pub oldest_time: Option<Option<String>>,
    /// The used size of the database, including data other than history.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true))]
    pub database_used_bytes: Option<Option<u64>>,
    /// The estimated size of a sealed day.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true))]
    pub bytes_per_day: Option<Option<u64>>,
    /// How many more days fit, if nothing expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true))]
    pub space_for_days: Option<Option<u64>>,
    /// Only in a dry run. Null if nothing would be deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true))]
    pub deletes: Option<Option<ExpiringHistory>>,
}

impl Retention {
    fn of_period(app: &Gateway, period: RetentionPeriod) -> Self {
        let deletes_oldest = app.config.retention.when_full == FullStorePolicy::DeleteOldest;
        Self {
            measurements_days: period.days,
            guaranteed_days: if deletes_oldest { 0 } else { period.guaranteed_days() },
            set_by: period.origin.into(),
            configured_days: None,
            oldest_time: None,
            database_used_bytes: None,
            bytes_per_day: None,
            space_for_days: None,
            deletes: None,
        }
    }
}

fn max_days() -> u64 {
    *allowed_range(RETENTION_KEY).end()
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(RETENTION_PATH).get(Access::Role(ROLE), get, describe_get).put(
        Access::Role(ROLE),
        put,
        describe_put,
    )]
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get how long history is kept, and what it takes").response(
        200,
        "The time, and the size of the history.",
        schema::<Retention>(),
    )
}

async fn get(State(app): GatewayExtractor) -> Result<Response, ApiError> {
    let usage = StoreUsage::read(&app).await;
    let mut body = render(&app, usage.map(|usage| usage.history).unwrap_or_default());
    body.database_used_bytes = Some(usage.map(|usage| usage.used));
    Ok(ok(&body))
}

fn describe_put() -> Operation {
    Operation::new(TAG, "Set how long history is kept")
        .description("Applies to all tenants, and overrides the configuration. Older history is deleted at once.")
        .parameter(Parameter::flag("dryRun", "Reports what would be deleted, and changes nothing."))
        .body(schema::<RetentionSettings>())
        .response(200, "The resulting time, without the size of the history.", schema::<Retention>())
        .errors(&[507])
}

async fn put(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let uri = request.uri().clone();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["dryRun"])?;
    let is_dry_run = parse_flag(&query, "dryRun")?;
    let spec: RetentionSpec = spec::parse(&read_object(&app, request, READ_ONLY_FIELDS).await?)?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let mut body = Retention::of_period(&app, app.retention.period_with(spec.measurements_days));
    if is_dry_run {
        audit::skip();
        body.deletes = Some(preview(&app, spec).await?);
    } else {
        apply(&app, &caller, spec).await?;
    }
    Ok(ok(&body))
}

/// The caller holds the setup lock. Operators exist in only one tenant, so it orders all changes.
pub async fn apply(app: &Gateway, caller: &Caller, spec: RetentionSpec) -> Result<(), ApiError> {
    app.retention.set(&app.writer, spec.measurements_days).await?;
    tracing::info!(days = app.retention.get().days, user = &*caller.principal.user, "changed how long history is kept");
    Ok(())
}

/// The history that expires at once under a shorter time.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExpiringHistory {
    /// An estimate of the number of measurements and value changes.
    readings: u64,
    /// The number of events and cleared alarms.
    #[serde(default)]
    events: u64,
    #[schemars(extend("format" = "date-time"))]
    before: String,
}

impl fmt::Display for ExpiringHistory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { readings, events, before } = self;
        write!(formatter, "the history before {before} (about {}", pluralize(readings, "reading"))?;
        match events {
            0 => write!(formatter, ")"),
            1 => write!(formatter, ", and 1 event or alarm)"),
            _ => write!(formatter, ", and {events} events or alarms)"),
        }
    }
}

/// Returns what `spec` would delete, if anything.
pub async fn preview(app: &Gateway, spec: RetentionSpec) -> Result<Option<ExpiringHistory>, ApiError> {
    let period = app.retention.period_with(spec.measurements_days);
    let is_shorter = period.days < app.retention.get().days;
    let ranges = period.expired_ranges(&app.clock);
    let Some(last) = ranges.last().filter(|_| is_shorter) else { return Ok(None) };
    let before = timestamps::format_ms(last.end);
    let with_ranges = |kind| (kind, app.retention.expired_objects(kind, period, &app.clock));
    let objects: Vec<_> = app.retention.kinds_with_common_time().into_iter().map(with_ranges).collect();
    let count = app.long_reads.read(move |snapshot| {
        let mut readings = 0;
        let mut events = 0;
        for tenant in retention_tenants(snapshot)? {
            snapshot.check_time()?;
            readings += measure(snapshot, &tenant, &ranges)?.count;
            for (kind, ranges) in &objects {
                events += measure_objects(snapshot, &tenant, *kind, ranges)?.count;
            }
        }
        Ok((readings, events))
    });
    let (readings, events) = count.await?;
    Ok((readings + events > 0).then_some(ExpiringHistory { readings, events, before }))
}

pub(crate) fn render(app: &Gateway, outlook: HistoryOutlook) -> Retention {
    Retention {
        configured_days: Some(app.config.retention.measurements_days),
        oldest_time: Some(outlook.oldest_ms.map(timestamps::format_ms)),
        bytes_per_day: Some(outlook.bytes_per_day),
        space_for_days: Some(outlook.space_for_days),
        ..Retention::of_period(app, app.retention.get())
    }
}
