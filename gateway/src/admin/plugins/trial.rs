//! `/tidegate/v1/plugins/{name}/versions/{version}/try`: runs a plugin on samples or stored objects, without side
//! effects.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::handlers::parse_version;
use super::samples;
use super::samples::{BatchFault, MessageMeta, TrialOutcome, VerdictCounts};
use crate::access::Role;
use crate::admin::{AdminState, AdminStateExtractor};
use crate::base::json;
use crate::base::json::{InvalidInput, JsonFields, JsonLimits};
use crate::base::locks::{KeyedPermit, KeyedSemaphore};
use crate::base::message::{Message, Tenant};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::parse_id_value;
use crate::cumulocity::notifications::sample_messages::newest_matching;
use crate::cumulocity::notifications::subscription_handlers::not_found;
use crate::cumulocity::paging::MAX_PAGE_BYTES;
use crate::engine::plugin_registry::{EMPTY_SETTINGS, RegistryError};
use crate::http::caller::Caller;
use crate::http::problem::Problem;
use crate::http::request::{PathParams, json_limits, read_body};
use crate::plugin::{Plugin, PluginError};

/// Limit on the messages in one request.
const MAX_MESSAGES: u32 = 1000;
/// How many stored objects to try if the request does not specify `last`.
const DEFAULT_LAST: u32 = 100;
/// Wall-clock limit for one request. At least one message is always tried.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Limits on concurrent requests. Each holds up to about [`MAX_PAGE_BYTES`] of messages in memory, and as much again
/// for its response.
const MAX_CONCURRENT_TRIALS: usize = 4;
const MAX_CONCURRENT_TRIALS_PER_TENANT: usize = 2;

/// Creates the permits that limit concurrent trials.
pub(crate) fn new_permits() -> KeyedSemaphore<Tenant> {
    KeyedSemaphore::new(MAX_CONCURRENT_TRIALS, MAX_CONCURRENT_TRIALS_PER_TENANT)
}

/// The response body.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TrialReport {
    plugin: String,
    /// Absent for built-in plugins.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    world: &'static str,
    /// The number of messages selected.
    messages: usize,
    /// The number of messages actually tried.
    tried: usize,
    /// The reason why the trial stopped early.
    #[serde(skip_serializing_if = "Option::is_none")]
    truncated: Option<String>,
    verdicts: VerdictCounts,
    #[serde(skip_serializing_if = "Option::is_none")]
    batch: Option<BatchFault>,
    processor_microseconds: u64,
    /// The instance's peak memory.
    memory_bytes: usize,
    /// One result per tried message, in order.
    results: Vec<Box<RawValue>>,
}

#[derive(Serialize)]
struct TrialReportEntry<'a> {
    message: MessageMeta<'a>,
    #[serde(flatten)]
    outcome: TrialOutcome,
}

/// POST `{"settings","messages":[…]}` or `{"settings","subscription","last"}`. The version may be `latest`, which
/// also works for built-in plugins.
pub(crate) async fn try_plugin(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams((name, version)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::TidegatePluginAdmin)?.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.bulk_limit()).await?;
    let _permit = acquire_permit(&app, tenant)?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    let messages = load_messages(&app, &caller, &fields).await?;
    let plugin = find_plugin(&app, tenant, name, &version).await?;
    let report = run_trials(&app, tenant, &plugin, fields.get("settings").unwrap_or(EMPTY_SETTINGS), messages).await?;
    let report = serde_json::to_vec(&report).expect("invariant: a report serializes");
    Ok(([(CONTENT_TYPE, "application/json")], report).into_response())
}

/// Acquires a permit for one request that runs plugins.
pub(crate) fn acquire_permit<'a>(app: &'a AdminState, tenant: &Tenant) -> Result<KeyedPermit<'a, Tenant>, ApiError> {
    app.trial_permits
        .try_acquire(tenant)
        .ok_or_else(|| Problem::unavailable("Too many plugin trials are running. Try again later.").into())
}

async fn find_plugin(app: &AdminState, tenant: &Tenant, name: String, version: &str) -> Result<Plugin, ApiError> {
    match app.registry.get(tenant, &name, parse_version(version)?).await {
        Err(missing @ RegistryError::Missing { version: None, .. }) => match app.plugins.load_built_in(&name).await {
            Some(built_in) => Ok(built_in?),
            None => Err(missing.into()),
        },
        result => Ok(result?),
    }
}

/// Returns the messages to try: the request's samples, or the newest stored objects that match a subscription.
async fn load_messages(
    app: &AdminState,
    caller: &Caller,
    fields: &JsonFields<'_>,
) -> Result<VecDeque<Arc<Message>>, ApiError> {
    for field in fields {
        if !["settings", "messages", "subscription", "last"].contains(&&*field.name) {
            return Err(InvalidInput::new(&field.name, "is not a known field of a trial").into());
        }
    }
    match (fields.get("messages"), fields.get("subscription")) {
        (Some(_), Some(_)) => Err(InvalidInput::new("messages", "cannot be combined with 'subscription'").into()),
        (None, None) => {
            Err(InvalidInput::new("messages", "is missing; set either 'messages' or 'subscription'").into())
        }
        (Some(array), None) if fields.get("last").is_none() => {
            Ok(parse_samples(&caller.principal.tenant, array, &json_limits(&app.config))?)
        }
        (Some(_), None) => Err(InvalidInput::new("last", "is only for 'subscription'").into()),
        (None, Some(id)) => {
            // A user who may create subscriptions may also see what they forward.
            let tenant = &caller.require(Role::Notification2Admin)?.tenant;
            let id = parse_id_value(id, "subscription")?;
            let subscription = app.subscription_index.get(tenant, id).ok_or_else(not_found)?;
            let last = fields.get("last").map_or(Ok(DEFAULT_LAST), parse_last)?;
            newest_matching(app, caller, &subscription, last).await
        }
    }
}

fn parse_last(raw: &str) -> Result<u32, InvalidInput> {
    let number = raw.parse().ok().filter(|number| (1..=MAX_MESSAGES).contains(number));
    number.ok_or_else(|| InvalidInput::new("last", format!("must be a number from 1 to {MAX_MESSAGES}")))
}

/// Parses the request's array of samples.
fn parse_samples(tenant: &Tenant, array: &str, limits: &JsonLimits) -> Result<VecDeque<Arc<Message>>, InvalidInput> {
    let mut messages = VecDeque::new();
    json::for_each_element(array, |raw| {
        let index = messages.len();
        if index == MAX_MESSAGES as usize {
            return Err(InvalidInput::new("messages", format!("has more than {MAX_MESSAGES} elements")));
        }
        let message =
            JsonFields::from_validated(raw, limits).and_then(|sample| samples::parse_message(tenant, &sample, limits));
        messages.push_back(Arc::new(message.map_err(|error| error.within(&format!("messages[{index}]")))?));
        Ok(())
    })
    .map_err(|error| if error.field.is_empty() { error.within("messages") } else { error })?;
    Ok(messages)
}

/// Tries the messages in order, until the time limit or the response size limit is reached.
async fn run_trials(
    app: &AdminState,
    tenant: &Tenant,
    plugin: &Plugin,
    settings: &str,
    mut messages: VecDeque<Arc<Message>>,
) -> Result<TrialReport, ApiError> {
    let mut trials = app.plugins.start_trials(tenant, plugin, settings).await.map_err(to_api_error)?;
    let id = plugin.id();
    let mut report = TrialReport {
        plugin: id.name.to_string(),
        version: id.tenant.as_ref().map(|_| id.version),
        world: plugin.world().name(),
        messages: messages.len(),
        tried: 0,
        truncated: None,
        verdicts: VerdictCounts::new(plugin.world()),
        batch: None,
        processor_microseconds: 0,
        memory_bytes: 0,
        results: Vec::new(),
    };
    let (started, mut bytes) = (Instant::now(), 0);
    while let Some(message) = messages.pop_front() {
        let outcome = TrialOutcome::from_trial(&trials.run(message.clone()).await.map_err(to_api_error)?);
        report.tried += 1;
        report.verdicts.count(&outcome);
        report.processor_microseconds += outcome.processor_microseconds;
        report.memory_bytes = report.memory_bytes.max(outcome.memory_bytes);
        let entry = TrialReportEntry { message: MessageMeta::from_message(&message), outcome };
        report.results.push(to_raw_value(&entry).expect("invariant: an outcome serializes"));
        bytes += report.results[report.tried - 1].get().len();
        report.truncated = match messages.is_empty() {
            true => None,
            false if started.elapsed() >= TIME_LIMIT => {
                Some(format!("the time limit of {} s was reached", TIME_LIMIT.as_secs()))
            }
            false if bytes >= MAX_PAGE_BYTES => Some(format!("the size limit of {MAX_PAGE_BYTES} bytes was reached")),
            false => None,
        };
        if report.truncated.is_some() {
            break;
        }
    }
    report.batch = trials.finish().await.map_err(to_api_error)?.map(|fault| BatchFault { fault });
    Ok(report)
}

fn to_api_error(error: PluginError) -> ApiError {
    samples::to_user_error(error).map_or_else(Into::into, Into::into)
}
