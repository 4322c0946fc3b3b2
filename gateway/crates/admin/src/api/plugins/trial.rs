//! `/tidegate/v1/plugins/{name}/versions/{version}/try`: runs a plugin on samples, stored objects or an input's
//! samples, without side effects.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::locks::{KeyedPermit, KeyedSemaphore};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id_value;
use tidegate_core::paging::MAX_PAGE_BYTES;
use tidegate_core::subscriptions::errors::not_found;
use tidegate_cumulocity::notifications::sample_messages::newest_matching;
use tidegate_engine::plugin_registry::{EMPTY_SETTINGS, RegistryError};
use tidegate_plugin::{Plugin, PluginError, World};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{PathParams, json_limits, read_body};
use tidegate_server::http::routes::route;

use super::handlers::parse_version;
use super::sample_runner::{DecoderOptions, Sample, SampleRunner, check_takes_samples};
use super::samples;
use super::samples::{BatchFault, MessageMeta, RenderedBody, TrialOutcome, VerdictCounts};
use crate::api::inputs::find_input;
use crate::api::inputs::raw_json::render_raw;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

/// The fields that every trial accepts.
const FIELDS: [&str; 7] = ["settings", "messages", "subscription", "last", "withBodies", "input", "topic"];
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

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/plugins/{name}/versions/{version}/try", "POST", routing::post(try_plugin)).stateless()]
}

/// Creates the permits that limit concurrent trials.
pub fn new_permits() -> KeyedSemaphore<Tenant> {
    KeyedSemaphore::new(MAX_CONCURRENT_TRIALS, MAX_CONCURRENT_TRIALS_PER_TENANT)
}

/// The response body.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TrialReport {
    /// Absent for a script that has not been uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    plugin: Option<String>,
    /// Absent for built-in plugins too.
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
    /// The results of a processor's timers, which run after the last message.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    timers: Vec<Box<RawValue>>,
}

#[derive(Serialize)]
struct TrialReportEntry<'a> {
    message: RenderedSample<'a>,
    /// The source key of a raw message.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
    #[serde(flatten)]
    outcome: TrialOutcome,
}

#[derive(Serialize)]
#[serde(untagged)]
enum RenderedSample<'a> {
    Message {
        #[serde(flatten)]
        meta: MessageMeta<'a>,
        #[serde(flatten)]
        content: Option<RenderedBody>,
    },
    Raw(Value),
}

/// What a request asks to try.
pub(super) struct TrialSpec {
    samples: VecDeque<Sample>,
    settings: String,
    decoder: DecoderOptions,
    /// Whether each result repeats the body of its message, which the client does not have for stored objects.
    with_bodies: bool,
}

impl TrialSpec {
    /// Reads the [`FIELDS`] of a request for a plugin of this world, and loads the samples that they select.
    pub(super) async fn load(
        app: &AdminState,
        caller: &Caller,
        fields: &JsonFields<'_>,
        world: World,
    ) -> Result<Self, ApiError> {
        check_takes_samples(world)?;
        let with_bodies = fields.get("withBodies").map_or(Ok(false), |raw| json::boolean(raw, "withBodies"))?;
        if world.decodes() {
            return load_raw_messages(app, caller, fields).await;
        }
        Ok(Self {
            samples: load_messages(app, caller, fields).await?,
            settings: fields.get("settings").unwrap_or(EMPTY_SETTINGS).to_owned(),
            decoder: DecoderOptions::default(),
            with_bodies,
        })
    }
}

/// POST `{"settings","messages":[…]}` or `{"settings","subscription","last"}`. For a decoder, POST
/// `{"settings","topic","messages":[…]}` or `{"settings","input"}`. The version may be `latest`, which also works for
/// built-in plugins.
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
    reject_unknown_fields(&fields)?;
    let plugin = find_plugin(&app, tenant, name, &version).await?;
    let spec = TrialSpec::load(&app, &caller, &fields, plugin.world()).await?;
    let report = run_trials(&app, tenant, &plugin, spec).await.map_err(to_api_error)?;
    let id = plugin.id();
    let (plugin, version) = (Some(id.name.to_string()), id.tenant.as_ref().map(|_| id.version));
    Ok(report_response(&TrialReport { plugin, version, ..report }))
}

pub(super) fn reject_unknown_fields(fields: &JsonFields<'_>) -> Result<(), InvalidInput> {
    let unknown = fields.iter().find(|field| !FIELDS.contains(&&*field.name));
    unknown.map_or(Ok(()), |field| Err(InvalidInput::new(&field.name, "is not a known field of a trial")))
}

pub(super) fn report_response(report: &impl Serialize) -> Response {
    let report = serde_json::to_vec(report).expect("invariant: a report serializes");
    ([(CONTENT_TYPE, "application/json")], report).into_response()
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
) -> Result<VecDeque<Sample>, ApiError> {
    reject_fields(fields, &["input", "topic"], "is only for decoders")?;
    match (fields.get("messages"), fields.get("subscription")) {
        (Some(_), Some(_)) => Err(InvalidInput::new("messages", "cannot be combined with 'subscription'").into()),
        (None, None) => {
            Err(InvalidInput::new("messages", "is missing; set either 'messages' or 'subscription'").into())
        }
        (Some(array), None) if fields.get("last").is_none() => {
            let (tenant, limits) = (&caller.principal.tenant, json_limits(&app.config));
            let parse =
                |sample: &JsonFields<'_>| Ok(Sample::Message(samples::parse_message(tenant, sample, &limits)?.into()));
            Ok(parse_samples(array, &limits, parse)?)
        }
        (Some(_), None) => Err(InvalidInput::new("last", "is only for 'subscription'").into()),
        (None, Some(id)) => {
            // A user who may create subscriptions may also see what they forward.
            let tenant = &caller.require(Role::Notification2Admin)?.tenant;
            let id = parse_id_value(id, "subscription")?;
            let subscription = app.subscription_index.get(tenant, id).ok_or_else(not_found)?;
            let last = fields.get("last").map_or(Ok(DEFAULT_LAST), parse_last)?;
            Ok(newest_matching(app, caller, &subscription, last).await?.into_iter().map(Sample::Message).collect())
        }
    }
}

/// Returns what to try a decoder on. An input provides whatever the request omits.
async fn load_raw_messages(app: &AdminState, caller: &Caller, fields: &JsonFields<'_>) -> Result<TrialSpec, ApiError> {
    reject_fields(fields, &["subscription", "last"], "is not for decoders; set 'messages' or 'input'")?;
    let text = |name| fields.get(name).map(|raw| json::string(raw, name)).transpose();
    let input = text("input")?.map(|name| find_input(app, caller, &name)).transpose()?;
    let active = input.as_ref().map(|input| input.active());
    let spec = active.as_ref().map(|active| &active.spec);
    let filter = text("topic")?;
    let decoder = DecoderOptions::new(
        filter.as_deref().or(spec.map(|spec| spec.topic.as_str())),
        spec.and_then(|spec| spec.source_key.as_deref()),
    )?;
    let samples = match (fields.get("messages"), &input) {
        (Some(array), _) => {
            let now_ms = app.clock.now_ms();
            parse_samples(array, &json_limits(&app.config), |sample| decoder.parse_sample(sample, now_ms))?
        }
        (None, Some(input)) => input.queue.samples().await?.into_iter().map(|raw| Sample::Raw(Arc::new(raw))).collect(),
        (None, None) => {
            return Err(InvalidInput::new("messages", "is missing; set either 'messages' or 'input'").into());
        }
    };
    let default_settings = spec.map_or(EMPTY_SETTINGS, |spec| spec.decoder.settings.as_str());
    let settings = fields.get("settings").unwrap_or(default_settings).to_owned();
    Ok(TrialSpec { samples, settings, decoder, with_bodies: false })
}

fn reject_fields(fields: &JsonFields<'_>, names: &[&str], reason: &str) -> Result<(), InvalidInput> {
    names.iter().find(|name| fields.get(name).is_some()).map_or(Ok(()), |name| Err(InvalidInput::new(name, reason)))
}

fn parse_last(raw: &str) -> Result<u32, InvalidInput> {
    let number = raw.parse().ok().filter(|number| (1..=MAX_MESSAGES).contains(number));
    number.ok_or_else(|| InvalidInput::new("last", format!("must be a number from 1 to {MAX_MESSAGES}")))
}

/// Parses the request's array of samples.
fn parse_samples(
    array: &str,
    limits: &JsonLimits,
    parse: impl Fn(&JsonFields<'_>) -> Result<Sample, InvalidInput>,
) -> Result<VecDeque<Sample>, InvalidInput> {
    let mut messages = VecDeque::new();
    json::for_each_element(array, |raw| {
        let index = messages.len();
        if index == MAX_MESSAGES as usize {
            return Err(InvalidInput::new("messages", format!("has more than {MAX_MESSAGES} elements")));
        }
        let message = JsonFields::from_validated(raw, limits).and_then(|sample| parse(&sample));
        messages.push_back(message.map_err(|error| error.within(&format!("messages[{index}]")))?);
        Ok(())
    })
    .map_err(|error| if error.field.is_empty() { error.within("messages") } else { error })?;
    Ok(messages)
}

/// Tries the messages in order and then the timers, until the time limit or the response size limit is reached.
pub(super) async fn run_trials(
    app: &AdminState,
    tenant: &Tenant,
    plugin: &Plugin,
    spec: TrialSpec,
) -> Result<TrialReport, PluginError> {
    let TrialSpec { samples, settings, decoder, with_bodies } = spec;
    let trials = app.plugins.start_trials(tenant, plugin, &settings).await?;
    let mut runner = SampleRunner::new(trials, plugin.world(), &decoder, &app.config);
    let mut report = TrialReport {
        plugin: None,
        version: None,
        world: plugin.world().name(),
        messages: samples.len(),
        tried: 0,
        truncated: None,
        verdicts: VerdictCounts::new(plugin.world()),
        batch: None,
        processor_microseconds: 0,
        memory_bytes: 0,
        results: Vec::new(),
        timers: Vec::new(),
    };
    let (started, mut bytes) = (Instant::now(), 0);
    for sample in samples {
        if report.is_at_limit(started, bytes) {
            break;
        }
        let (source, outcome) = runner.run(&sample).await?;
        report.tried += 1;
        report.count(&outcome);
        let message = match &sample {
            Sample::Message(message) => RenderedSample::Message {
                meta: MessageMeta::from_message(message),
                content: with_bodies.then(|| RenderedBody::from_bytes(&message.body)),
            },
            Sample::Raw(message) => RenderedSample::Raw(render_raw(message)),
        };
        let entry =
            to_raw_value(&TrialReportEntry { message, source, outcome }).expect("invariant: an outcome serializes");
        bytes += entry.get().len();
        report.results.push(entry);
    }
    for timer in runner.timers() {
        if report.is_at_limit(started, bytes) {
            break;
        }
        let result = runner.run_timer(timer).await?;
        report.count(&result.outcome);
        let entry = to_raw_value(&result).expect("invariant: an outcome serializes");
        bytes += entry.get().len();
        report.timers.push(entry);
    }
    report.batch = runner.finish().await?;
    Ok(report)
}

impl TrialReport {
    fn count(&mut self, outcome: &TrialOutcome) {
        self.verdicts.count(outcome);
        self.processor_microseconds += outcome.processor_microseconds;
        self.memory_bytes = self.memory_bytes.max(outcome.memory_bytes);
    }

    /// Sets `truncated` if no further call may start.
    fn is_at_limit(&mut self, started: Instant, bytes: usize) -> bool {
        if self.truncated.is_none() && self.tried > 0 {
            self.truncated = reached_limit(started, bytes);
        }
        self.truncated.is_some()
    }
}

/// Describes the limit that a request has reached with `bytes` of results, if any.
pub(super) fn reached_limit(started: Instant, bytes: usize) -> Option<String> {
    if started.elapsed() >= TIME_LIMIT {
        return Some(format!("the time limit of {} s was reached", TIME_LIMIT.as_secs()));
    }
    (bytes >= MAX_PAGE_BYTES).then(|| format!("the size limit of {MAX_PAGE_BYTES} bytes was reached"))
}

fn to_api_error(error: PluginError) -> ApiError {
    samples::to_user_error(error).map_or_else(Into::into, Into::into)
}
