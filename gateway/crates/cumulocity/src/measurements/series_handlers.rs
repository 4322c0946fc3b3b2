//! `/measurement/measurements/series`: the values of a device's series over a range of time, for charts.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use hyper::{StatusCode, Uri};
use tidegate_base::json::InvalidInput;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::error::ApiError;
use tidegate_core::history::merge;
use tidegate_core::history::selection::Selection;
use tidegate_core::paging::MAX_PAGE_BYTES;
use tidegate_core::parameters::{QueryParameters, flag_or, parameter};
use tidegate_core::{AppState, ownership};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::query;
use tidegate_store::Snapshot;

use super::chart::{Chart, ChartSpec};
use super::interval::AggregationInterval;
use super::parameters;
use super::statistics::AggregationFunction;
use crate::device_data::list_parameters::parse_time_range;

/// GET: aggregates a device's series.
pub(crate) async fn series(State(app): AppState, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let query = query(&uri);
    let filter = parse_filter(&query)?;
    let principal = ownership::require(&app, &caller, Role::MeasurementRead, filter.sources()).await?;
    let spec = parse_spec(&query)?;
    let selection = Selection::from_filter(principal.tenant.as_str(), &filter);
    app.long_reads.read(move |snapshot| Ok(chart_response(snapshot, &selection, &spec))).await?
}

/// Adds the device's measurements to a chart, newest first, until the chart is full. The statistics of chunks are not
/// used, because a different order of additions would change the last digits of sums.
fn chart_response(snapshot: &Snapshot, selection: &Selection, spec: &ChartSpec) -> Result<Response, ApiError> {
    let mut chart = Chart::new(spec);
    let mut has_space = Ok(true);
    merge::for_each(snapshot, selection, &mut |measurement| {
        has_space = chart.add(measurement.position.time_ms, &measurement.json());
        Ok(has_space == Ok(true))
    })?;
    has_space?;
    let body = chart.render(MAX_PAGE_BYTES)?;
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

fn parse_filter(query: &QueryParameters<'_>) -> Result<ObjectFilter, ApiError> {
    for name in ["source", "dateFrom", "dateTo"] {
        if parameter(query, name).is_none() {
            return Err(parameter_error(StatusCode::BAD_REQUEST, "measurement/Bad Request", name, "is missing"));
        }
    }
    let time = parse_time_range(query, "dateFrom", "dateTo")?;
    Ok(ObjectFilter { source: parameters::parse_source_parameter(query), time, ..ObjectFilter::default() })
}

fn parse_spec(query: &QueryParameters<'_>) -> Result<ChartSpec, ApiError> {
    const INVALID_DATA: &str = "measurements/Invalid Data";
    let (bad_request, unprocessable) = (StatusCode::BAD_REQUEST, StatusCode::UNPROCESSABLE_ENTITY);
    let all_values =
        |name: &'static str| query.iter().filter(move |(other, _)| other == name).map(|(_, value)| &**value);
    let interval = if let Some(text) = parameter(query, "aggregationInterval") {
        let reason = "must be a number from 1 to 999 followed by a unit (s, m, h, d, w, M, q or y), such as 15m";
        AggregationInterval::parse(text)
            .ok_or_else(|| parameter_error(unprocessable, INVALID_DATA, "aggregationInterval", reason))?
    } else if let Some(name) = parameter(query, "aggregationType") {
        let reason = "must be one of MINUTELY, HOURLY, DAILY";
        let to_error = || parameter_error(bad_request, "measurements/Bad Request", "aggregationType", reason);
        AggregationInterval::from_aggregation_type(name).ok_or_else(to_error)?
    } else {
        AggregationInterval::Instant
    };
    let mut functions = Vec::new();
    for name in all_values("aggregationFunction") {
        let reason = format!("must be one of {}", AggregationFunction::ALL.map(AggregationFunction::name).join(", "));
        let to_error = || parameter_error(bad_request, "measurements/Bad Request", "aggregationFunction", &reason);
        let function = AggregationFunction::from_name(name).ok_or_else(to_error)?;
        if !functions.contains(&function) {
            functions.push(function);
        }
    }
    if functions.is_empty() {
        functions.extend([AggregationFunction::Min, AggregationFunction::Max]);
    } else if interval == AggregationInterval::Instant {
        let reason = "needs aggregationInterval or aggregationType";
        return Err(parameter_error(unprocessable, INVALID_DATA, "aggregationFunction", reason));
    }
    let series: Vec<Box<str>> = all_values("series").map(Box::from).collect();
    // Only check that there is a dot. Fragment and series names may contain dots too, so we cannot split here.
    if series.iter().any(|name| !name.trim_matches('.').contains('.')) {
        let reason = "must have the form fragment.series, such as c8y_Temperature.T";
        return Err(parameter_error(unprocessable, "measurement/Unprocessable Entity", "series", reason));
    }
    Ok(ChartSpec { interval, functions, series, use_oldest_units: !flag_or(query, "revert", true) })
}

fn parameter_error(status: StatusCode, error: &'static str, parameter: &str, reason: &str) -> ApiError {
    ApiError::new(status, error, InvalidInput::new(parameter, reason).to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn invalid_queries_fail_as_on_the_platform() {
        let range = "source=7&dateFrom=2026-03-01&dateTo=2026-03-02";
        for (text, status, identifier, reason) in [
            ("dateFrom=2026-03-01&dateTo=2026-03-02".to_owned(), 400, "measurement/Bad Request", "source: "),
            ("source=7&dateTo=2026-03-02".to_owned(), 400, "measurement/Bad Request", "dateFrom: "),
            ("source=7&dateFrom=2026-03-02".to_owned(), 400, "measurement/Bad Request", "dateTo: "),
            (format!("{range}&aggregationInterval=1H&aggregationType=x"), 422, "measurements/Invalid Data", "as 15m"),
            (format!("{range}&aggregationInterval="), 422, "measurements/Invalid Data", "aggregationInterval: "),
            (format!("{range}&aggregationType=WEEKLY"), 400, "measurements/Bad Request", "MINUTELY, HOURLY, DAILY"),
            (format!("{range}&aggregationType="), 400, "measurements/Bad Request", "aggregationType: "),
            (
                format!("{range}&aggregationInterval=1h&aggregationFunction=min,max"),
                400,
                "measurements/Bad Request",
                "stdDevPop",
            ),
            (format!("{range}&aggregationFunction=avg"), 422, "measurements/Invalid Data", "needs aggregationInterval"),
            (format!("{range}&series=c8y_T.T&series=T"), 422, "measurement/Unprocessable Entity", "series: "),
            (format!("{range}&series=T."), 422, "measurement/Unprocessable Entity", "c8y_Temperature.T"),
            (
                "source=7&dateFrom=noon&dateTo=2026-03-02".to_owned(),
                422,
                "noon is not a valid date./Invalid Data",
                "dateFrom: ",
            ),
        ] {
            let pairs: Vec<_> = form_urlencoded::parse(text.as_bytes()).collect();
            let error = parse_filter(&pairs).and_then(|_| parse_spec(&pairs)).err().unwrap();
            assert_eq!((error.status.as_u16(), &*error.identifier), (status, identifier), "{text}");
            assert!(error.message.contains(reason), "{text}: {error}");
        }
    }
}
