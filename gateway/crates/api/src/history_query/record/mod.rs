//! `/tidegate/v1/history/record`: a month of some values, with one row for each day.
//!
//! The cells are texts, so that the command and the console show the same record.

mod builder;
mod columns;
mod request;

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_feature::GatewayExtractor;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{parameter, query};

use self::request::{MAX_VALUES, RecordRequest};
use super::{QUERY_LIMITS, parameters};
use crate::devices::TAG;
use crate::state::ApiState;

/// The path of monthly records.
pub const RECORD_PATH: &str = "/tidegate/v1/history/record";

/// A month of some values, for people to read.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MonthlyRecord {
    /// Such as `2026-12`.
    pub month: String,
    /// The zone in which the days begin.
    pub time_zone: String,
    /// The local time at which the record was made, such as `2027-01-04 09:30`.
    pub created: String,
    /// In the order of the request.
    pub values: Vec<ValueRecord>,
}

/// The table of one value.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ValueRecord {
    /// `DEVICE/VALUE`
    pub name: String,
    /// Absent if the value has no label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The headings of the columns, with their units.
    pub columns: Vec<String>,
    /// Each day of the month up to today.
    pub days: Vec<RecordDay>,
    /// The cells of the whole month.
    pub total: Vec<String>,
    /// What the numbers do not show, such as damaged history or a change of unit.
    pub notes: Vec<String>,
}

/// A row of a value's table.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct RecordDay {
    /// Such as `2026-12-31`.
    pub date: String,
    /// One for each column. It is empty if the day has no such result.
    pub cells: Vec<String>,
    /// False if a number has no reading on this day, or a state is unknown for all of it.
    pub has_readings: bool,
    /// Whether the value was beyond one of its limits.
    pub exceeds_limit: bool,
}

pub(super) fn describe() -> Operation {
    let values = json!({"type": "array", "items": {"type": "string"}, "minItems": 1, "maxItems": MAX_VALUES});
    let per_value = parameters::describe_per_value;
    Operation::new(TAG, "Read a month's record of values, by day")
        .parameter(Parameter::query("value", "`DEVICE/VALUE`, split at the last slash.").schema(values).required())
        .parameter(Parameter::query("month", "Such as `2026-12`, or `this`. The default is `last`."))
        .parameter(per_value("aggregate", "The columns, as in a history query. The default depends on the value."))
        .parameter(per_value("above", "Adds the time for which a number was above this limit."))
        .parameter(per_value("below", "Adds the time for which a number was below this limit."))
        .parameter(per_value("device", "The device, if `value` is only a name."))
        .parameter(per_value("fragment", "The fragment, if `value` names only the series."))
        .parameter(Parameter::query("timeZone", "An IANA name. The default is the zone of the devices' site."))
        .response(200, "The record.", schema::<MonthlyRecord>())
        .errors(&[404, 409, 422, 429])
}

pub(super) async fn get(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let query = query(&uri);
    // Without a device, ownership cannot stand in for the role.
    if parameter(&query, "value").is_none() {
        caller.require(Role::MeasurementRead)?;
    }
    let request = RecordRequest::parse(&app, &caller, &query).await?;
    let time_limit = app.long_reads.time_limit();
    let _permit =
        app.state::<ApiState>().history_queries.acquire_within(&caller.principal, &QUERY_LIMITS, time_limit).await?;
    Ok(ok(&MonthlyRecord {
        month: request.first_day.strftime("%Y-%m").to_string(),
        time_zone: request.history.zone.iana_name().unwrap_or("UTC").to_owned(),
        created: request.now.strftime("%Y-%m-%d %H:%M").to_string(),
        values: builder::build_tables(&app, &caller, &request).await?,
    }))
}
