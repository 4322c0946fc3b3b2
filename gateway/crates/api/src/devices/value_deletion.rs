//! The handlers that delete readings of a value, or the whole value.
//!
//! A deletion that ends within a second gets an ordinary response. A longer one adds a line of progress each second.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use hyper::Uri;
use hyper::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue};
use jiff::tz::TimeZone;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::time_input::parse_bound;
use tidegate_base::time::timestamps::{END_MS, format_local};
use tidegate_core::current_values::ValueData;
use tidegate_core::devices::listing;
use tidegate_core::error::ApiError;
use tidegate_core::history::reading_filter::NumberBounds;
use tidegate_core::parameters::{QueryParameters, parameter, parse_flag, reject_unknown_parameters};
use tidegate_core::site;
use tidegate_core::value_deletion::tally::{DeletedReading, DeletionTally};
use tidegate_core::value_deletion::{DeletionScope, StoredName, ValueDeletion};
use tidegate_engine::audit;
use tidegate_engine::audit::AuditScope;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_plugin::DeviceValue;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::keep_alive::EndlessResponse;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{PathParams, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{DEVICES_PATH, TAG, device_address, non_empty_segment};
use crate::history_query::QUERY_LIMITS;
use crate::state::ApiState;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const MEDIA_TYPE: &str = "application/x-ndjson";
const FILTERS: [&str; 5] = ["at", "from", "to", "above", "below"];
const OPTIONS: [&str; 2] = ["fragment", "dryRun"];

/// What has been deleted of a value, or in a dry run would be.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletionReport {
    /// Whether the request has succeeded. Otherwise the counts are those so far.
    pub done: bool,
    /// The numbers.
    pub readings: u64,
    /// The changes of on/off and text.
    pub changes: u64,
    /// Up to 10 of them, oldest first: the oldest, the lowest and the highest. Empty without `ROLE_MEASUREMENT_READ`.
    pub examples: Vec<ExampleReading>,
    /// The time of the newest of them.
    pub last_time: Option<String>,
    /// The damaged chunks in the period, which stay as they are.
    pub damaged_chunks: u64,
    /// Why the request has ended early.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A reading or a change.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExampleReading {
    /// With the offset of the site's time zone.
    pub time: String,
    /// A number, on or off, or a text.
    #[schemars(with = "DeviceValue")]
    pub value: ValueData,
    /// Empty if it has none.
    pub unit: String,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(format!("{DEVICES_PATH}/{{id}}/values/{{name}}/readings"))
            .parameter(device_address)
            .parameter(|| non_empty_segment("name", "The name of the value."))
            .delete(Access::Role(Role::MeasurementAdmin), delete_readings, describe_delete_readings),
    ]
}

fn describe(summary: &str, description: &str) -> Operation {
    Operation::new(TAG, summary)
        .description(description)
        .parameter(Parameter::query("fragment", "The fragment, if `name` is only the series."))
        .parameter(Parameter::flag("dryRun", "Reports what would be deleted, and changes nothing."))
        .empty_response(
            200,
            "One line of JSON per second. The final line has `done` or an `error`. The deletion stops if the client \
             disconnects, and repeating it deletes the rest.",
        )
        .content(MEDIA_TYPE, schema::<DeletionReport>())
        .errors(&[404, 409, 422, 429, 507])
}

fn describe_delete_readings() -> Operation {
    let number = |name: &str, description: &str| Parameter::query(name, description).schema(schema::<f64>());
    let description = "Needs at least one of `at`, `from`, `to`, `above` and `below`. The other values of a \
                       measurement stay. Subscriptions are not notified.";
    describe("Delete readings of a value", description)
        .parameter(Parameter::query("at", "The time of a single reading, to the millisecond."))
        .parameter(Parameter::query("from", "The start, written as in a history query."))
        .parameter(Parameter::query("to", "The end, which is not included."))
        .parameter(number("above", "Only larger numbers."))
        .parameter(number("below", "Only smaller numbers. Unless it exceeds `above`, a number must pass only one."))
        .parameter(Parameter::query("unit", "The unit of `above` and `below`. Default: that of the current value."))
}

async fn delete_readings(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((address, name)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    check_parameters(&query, &[&FILTERS[..], &OPTIONS, &["unit"]].concat())?;
    let device = listing::resolve(&app, &caller, Role::MeasurementAdmin, &address).await?;
    let zone = site::time_zone(&app, tenant).await?;
    let scope = parse_scope(&query, &zone, app.clock.now_ms())?;
    let value = StoredName::find(&app, device, &name, parameter(&query, "fragment")).await?;
    let is_preview = parse_flag(&query, "dryRun")?;
    start(app.clone(), &caller, ValueDeletion { tenant: tenant.clone(), value, scope, is_preview }).await
}

pub(super) fn describe_remove_value() -> Operation {
    let description = "Deletes its history, its current and retained value, its pin, and its description unless it is \
                       still announced. The value returns if it is reported again. Subscriptions are not notified.";
    describe("Remove a value from a device", description)
}

pub(super) async fn remove_value(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((address, name)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    check_parameters(&query, &OPTIONS)?;
    let device = listing::resolve(&app, &caller, Role::MeasurementAdmin, &address).await?;
    let value = StoredName::find(&app, device, &name, parameter(&query, "fragment")).await?;
    let scope = DeletionScope::Value { keeps_description: app.inputs.announces(tenant, device, &value.name) };
    let is_preview = parse_flag(&query, "dryRun")?;
    start(app.clone(), &caller, ValueDeletion { tenant: tenant.clone(), value, scope, is_preview }).await
}

/// A parameter that is ignored could delete more than the client meant.
fn check_parameters(query: &QueryParameters<'_>, allowed: &[&str]) -> Result<(), InvalidInput> {
    reject_unknown_parameters(query, allowed)?;
    match allowed.iter().find(|name| query.iter().filter(|(other, _)| other == *name).count() > 1) {
        Some(name) => Err(InvalidInput::new(name, "is given more than once")),
        None => Ok(()),
    }
}

fn parse_scope(query: &QueryParameters<'_>, zone: &TimeZone, now_ms: i64) -> Result<DeletionScope, InvalidInput> {
    if FILTERS.iter().all(|name| parameter(query, name).is_none()) {
        let reason = "is required, or one of from, to, above and below; to delete all readings, remove the value";
        return Err(InvalidInput::new("at", reason));
    }
    let time = |name| {
        let parsed = parameter(query, name).map(|text| parse_bound(text, zone, now_ms));
        parsed.transpose().map_err(|reason| InvalidInput::new(name, reason))
    };
    let number = |name| {
        let parsed = parameter(query, name).map(|text| text.trim().parse::<f64>().ok().filter(|it| it.is_finite()));
        parsed
            .map(|number| number.ok_or_else(|| InvalidInput::new(name, "must be a number, such as -12.5")))
            .transpose()
    };
    let times = match (time("at")?, time("from")?, time("to")?) {
        (Some(at_ms), None, None) => at_ms..at_ms + 1,
        (Some(_), ..) => return Err(InvalidInput::new("at", "cannot be combined with from or to")),
        (None, from_ms, to_ms) => from_ms.unwrap_or(0)..to_ms.unwrap_or(END_MS),
    };
    if times.is_empty() {
        return Err(InvalidInput::new("to", "must be after from; for a single reading, use at"));
    }
    let bounds = NumberBounds { above: number("above")?, below: number("below")? };
    let unit = parameter(query, "unit").filter(|unit| !unit.is_empty()).map(str::to_owned);
    Ok(DeletionScope::Readings { times, bounds, unit })
}

async fn start(app: Arc<Gateway>, caller: &Caller, deletion: ValueDeletion) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let permit = app
        .state::<ApiState>()
        .history_queries
        .acquire_within(principal, &QUERY_LIMITS, app.long_reads.time_limit())
        .await?;
    let zone = site::time_zone(&app, &principal.tenant).await?;
    let user = principal.user.to_string();
    let StoredName { device, name, .. } = &deletion.value;
    if deletion.is_preview {
        audit::skip();
    } else {
        audit::action("delete", "history", &app.inventory.audit_name(*device), || json!({"value": name}));
    }
    let (sender, tally) = watch::channel(DeletionTally::default());
    // A task of its own, because a step must not be cancelled between its commit and the update of the caches.
    let task = tokio::spawn(AuditScope::inherit(async move {
        // Removing a value also removes its retained reading, which the tally does not count.
        let removed_ms = matches!(deletion.scope, DeletionScope::Value { .. }).then(|| app.clock.now_ms());
        let mut result = deletion.run(&app, &sender).await;
        drop(permit);
        if !deletion.is_preview {
            let DeletionTally { readings, changes, last_ms, .. } = *sender.borrow();
            let StoredName { device, name, .. } = &deletion.value;
            tracing::info!(user, device, value = name, readings, changes, "deleted history of a value");
            if let Some(until_ms) = last_ms.max(removed_ms) {
                result = result.and(app.rules.forget_readings(&deletion.tenant, *device, name, until_ms).await);
            }
        }
        result
    }));
    let mut running = RunningDeletion { task, tally, zone, shows_examples: principal.allows(Role::MeasurementRead) };
    let mut response = match running.wait().await {
        Some(Err(error)) => return Err(error),
        Some(Ok(())) => running.line(Some(Ok(()))).into_response(),
        None => streamed_response(running),
    };
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    Ok(response)
}

fn streamed_response(running: RunningDeletion) -> Response {
    let first = running.line(None);
    let rest = stream::unfold(Some(running), |running| async move {
        let mut running = running?;
        let outcome = running.wait().await;
        let continues = outcome.is_none();
        Some((running.line(outcome), continues.then_some(running)))
    });
    let lines = stream::iter([first]).chain(rest).map(Ok::<_, !>);
    let mut response = ([(CONNECTION, "close")], Body::from_stream(lines)).into_response();
    // Otherwise the timeout for idle connections would end a long deletion.
    response.extensions_mut().insert(EndlessResponse);
    response
}

/// Dropping it stops the deletion after its current step.
struct RunningDeletion {
    task: JoinHandle<Result<(), ApiError>>,
    tally: watch::Receiver<DeletionTally>,
    zone: TimeZone,
    shows_examples: bool,
}

impl RunningDeletion {
    /// Returns the outcome, or `None` if the next line is due first.
    async fn wait(&mut self) -> Option<Result<(), ApiError>> {
        let joined = tokio::time::timeout(REPORT_INTERVAL, &mut self.task).await.ok()?;
        Some(joined.unwrap_or_else(|_| Err(Problem::unavailable("The deletion was aborted.").into())))
    }

    fn line(&self, outcome: Option<Result<(), ApiError>>) -> String {
        let tally = self.tally.borrow();
        let examples = if self.shows_examples { tally.examples() } else { Vec::new() };
        let example = |reading: &DeletedReading| ExampleReading {
            time: format_local(reading.position.time_ms, &self.zone),
            value: reading.data.clone(),
            unit: reading.unit.clone(),
        };
        let report = DeletionReport {
            done: matches!(outcome, Some(Ok(()))),
            readings: tally.readings,
            changes: tally.changes,
            examples: examples.into_iter().map(example).collect(),
            last_time: tally.last_ms.map(|time_ms| format_local(time_ms, &self.zone)),
            damaged_chunks: tally.damaged_chunks,
            error: outcome.and_then(Result::err).map(|error| error.to_string()),
        };
        serde_json::to_string(&report).expect("invariant: a report serializes") + "\n"
    }
}
