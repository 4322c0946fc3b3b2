//! `/tidegate/v1/plugins/{name}/versions/{version}/try`: runs a plugin on samples, stored objects or an input's
//! samples, without side effects.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::locks::{KeyedPermit, KeyedSemaphore};
use tidegate_base::message::Tenant;
use tidegate_core::api::Api;
use tidegate_core::data_guard::{DataOwner, check_history};
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id_value;
use tidegate_core::paging::MAX_PAGE_BYTES;
use tidegate_core::subscriptions::errors::{no_history, not_found};
use tidegate_core::subscriptions::lookup;
use tidegate_engine::plugin_registry::{EMPTY_SETTINGS, RegistryError};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::{PluginPosition, PluginSettings};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_plugin::{Plugin, PluginError, TrialRunner, World};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{PathParams, json_limits, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::handlers::{parse_version, plugin_name};
use super::sample_messages::newest_matching;
use super::sample_runner::{DecoderOptions, Sample, SampleRunner, TimerResult, check_takes_samples};
use super::samples::{MessageSample, RawSample, SampleMeta};
use super::trial_outcome::{BatchFault, RenderedBody, TrialOutcome, VerdictCounts};
use super::{PLUGINS_PATH, TAG, all_of, samples};
use crate::inputs::find_input;
use crate::inputs::raw_json::{InputMessage, render_raw};
use crate::state::ApiState;

/// The fields of [`NewTrial`].
const FIELDS: [&str; 8] = ["settings", "messages", "subscription", "place", "last", "withBodies", "input", "topic"];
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

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(format!("{PLUGINS_PATH}/{{name}}/versions/{{version}}/try"))
            .parameter(plugin_name)
            .parameter(|| {
                Parameter::path("version", "A version number, or `latest` for the newest version or a built-in plugin.")
            })
            .post(Access::Role(Role::TidegatePluginAdmin), try_plugin, describe_try_plugin)
            .stateless(),
    ]
}

/// Creates the permits that limit concurrent trials.
pub fn new_permits() -> KeyedSemaphore<Tenant> {
    KeyedSemaphore::new(MAX_CONCURRENT_TRIALS, MAX_CONCURRENT_TRIALS_PER_TENANT)
}

/// The settings and messages to try.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewTrial {
    /// Passed unchanged to the plugin's `configure` function. Defaults to the settings of `input` or `place`, or else to
    /// an empty object. `***` stands for a secret in those settings, which needs the rights to change their item.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    pub settings: Option<Box<RawValue>>,
    /// Raw messages for a decoder, and samples for any other plugin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "messages_schema")]
    pub messages: Option<Vec<Box<RawValue>>>,
    /// The id or name of a subscription or an output. Without `messages`, it selects stored objects as input.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>", extend("$ref" = "#/components/schemas/Id"))]
    pub subscription: Option<String>,
    /// The plugin of `subscription` that provides the default for `settings`, such as `filters[0]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
    /// The maximum number of stored objects that `subscription` selects.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = MAX_MESSAGES), extend("default" = DEFAULT_LAST))]
    pub last: Option<u32>,
    /// For a decoder: the input that provides the defaults for `messages`, `settings` and `topic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    /// For a decoder: the MQTT filter that determines the wildcards. Defaults to the filter of `input`, or else to `#`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Whether the `message` of each result includes its body. Raw messages always include their payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = false))]
    pub with_bodies: Option<bool>,
}

fn messages_schema(generator: &mut SchemaGenerator) -> Schema {
    let samples = [generator.subschema_for::<MessageSample>(), generator.subschema_for::<RawSample>()];
    json_schema!({"type": "array", "maxItems": MAX_MESSAGES, "items": {"anyOf": samples}})
}

/// The results of a trial.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Trial")]
pub struct TrialReport {
    /// The plugin's name. Absent for a script that has not been uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    plugin: Option<String>,
    /// The plugin version. Absent for a built-in plugin, and for a script that has not been uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    version: Option<u32>,
    world: OpenEnum<World>,
    /// The number of input messages.
    pub messages: usize,
    /// The number of messages that were tested.
    pub tried: usize,
    /// Why the test stopped before the last message or timer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated: Option<String>,
    /// The number of results with each verdict: `fault`, and `pass` and `drop` for a filter, `shaped` for a transform,
    /// `decoded` for a decoder, or `processed` and `woken` (timers) for a processor.
    pub verdicts: VerdictCounts,
    /// Present if the plugin returns different results when it receives the same messages in batches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchFault>,
    /// The CPU time of all calls.
    processor_microseconds: u64,
    /// The peak memory size of an instance.
    memory_bytes: usize,
    /// One result per tested message, in order.
    #[schemars(with = "Vec<TrialReportEntry>")]
    pub results: Vec<Box<RawValue>>,
    /// The results of a processor's timers, which run after the last message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<TimerResult>")]
    pub timers: Vec<Box<RawValue>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct TrialReportEntry {
    message: RenderedSample,
    /// The source key of a raw message.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
    #[serde(flatten)]
    #[schemars(schema_with = "all_of::<TrialOutcome>")]
    outcome: TrialOutcome,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum RenderedSample {
    /// A message's metadata, and its body if the request has `withBodies`.
    Message {
        #[serde(flatten)]
        #[schemars(schema_with = "all_of::<SampleMeta>")]
        meta: SampleMeta,
        #[serde(flatten)]
        content: Option<RenderedBody>,
    },
    Raw(InputMessage),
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
        app: &Gateway,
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
            settings: subscription_settings(app, caller, fields)?,
            decoder: DecoderOptions::default(),
            with_bodies,
        })
    }
}

fn describe_try_plugin() -> Operation {
    Operation::new(TAG, "Test a plugin version on sample messages")
        .description(
            "Runs messages in order through a dedicated plugin instance. The input is either `messages`, or the \
             newest stored objects that match a subscription's context, source and APIs (ignoring its plugins). Using \
             a subscription also requires ROLE_NOTIFICATION_2_ADMIN, and the roles to read those objects. Without \
             ROLE_INVENTORY_READ, the plugin finds no devices. A decoder gets raw `messages`, or the samples of \
             an `input`, which also requires ROLE_TIDEGATE_INPUT_ADMIN. A processor's timers run once after the last \
             message. The test stops after 10 seconds or 16 MiB of results, and `truncated` then gives the reason.",
        )
        .body(schema::<NewTrial>())
        .response(200, "The outcome for each message.", schema::<TrialReport>())
        .errors(&[404, 409])
}

async fn try_plugin(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((name, version)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = read_request_body(&app, request, app.bulk_limit()).await?;
    let _permit = acquire_permit(&app, tenant)?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    reject_unknown_fields(&fields)?;
    let plugin = find_plugin(&app, tenant, name, &version).await?;
    let spec = TrialSpec::load(&app, &caller, &fields, plugin.world()).await?;
    let report = run_trials(&app, &caller.principal, &plugin, spec).await.map_err(to_api_error)?;
    let id = plugin.id();
    let (plugin, version) = (Some(id.name.to_string()), id.tenant.as_ref().map(|_| id.version));
    Ok(ok(&TrialReport { plugin, version, ..report }))
}

pub(super) fn reject_unknown_fields(fields: &JsonFields<'_>) -> Result<(), InvalidInput> {
    let unknown = fields.iter().find(|field| !FIELDS.contains(&&*field.name));
    unknown.map_or(Ok(()), |field| Err(InvalidInput::new(&field.name, "is not a known field of a trial")))
}

/// Acquires a permit for one request that runs plugins.
pub(crate) fn acquire_permit<'a>(app: &'a Gateway, tenant: &Tenant) -> Result<KeyedPermit<'a, Tenant>, ApiError> {
    app.state::<ApiState>()
        .trial_permits
        .try_acquire(tenant)
        .ok_or_else(|| Problem::unavailable("Too many plugin trials are running. Try again later.").into())
}

async fn find_plugin(app: &Gateway, tenant: &Tenant, name: String, version: &str) -> Result<Plugin, ApiError> {
    match app.registry.get(tenant, &name, parse_version(version)?).await {
        Err(missing @ RegistryError::Missing { version: None, .. }) => match app.plugins.load_built_in(&name).await {
            Some(built_in) => Ok(built_in?),
            None => Err(missing.into()),
        },
        result => Ok(result?),
    }
}

/// Returns the messages to try: the request's samples, or the newest stored objects that match a subscription.
async fn load_messages(app: &Gateway, caller: &Caller, fields: &JsonFields<'_>) -> Result<VecDeque<Sample>, ApiError> {
    reject_fields(fields, &["input", "topic"], "is only for decoders")?;
    match (fields.get("messages"), fields.get("subscription")) {
        (Some(_), Some(_)) if fields.get("place").is_none() => {
            Err(InvalidInput::new("messages", "cannot be combined with 'subscription', unless 'place' is set").into())
        }
        (None, None) => {
            Err(InvalidInput::new("messages", "is missing; set either 'messages' or 'subscription'").into())
        }
        (Some(array), subscription) if fields.get("last").is_none() => {
            let route = subscription.map(|id| find_route(app, caller, id)).transpose()?;
            let protocol = route.as_ref().and_then(|route| route.protocol.as_deref());
            let limits = json_limits(&app.config);
            let parse = |sample: &JsonFields<'_>| {
                Ok(Sample::Message(match protocol {
                    Some(protocol) => samples::parse_protocol_sample(protocol, sample, &limits, &app.clock)?.message,
                    None => samples::parse_message(&caller.principal.tenant, sample, &limits)?.into(),
                }))
            };
            Ok(parse_samples(array, &limits, parse)?)
        }
        (Some(_), _) => Err(InvalidInput::new("last", "is only for 'subscription' without 'messages'").into()),
        (None, Some(id)) => {
            let route = find_route(app, caller, id)?;
            if let Some(subscription) = &route.protocol {
                return Err(no_history(&**subscription, "Give sample messages, or use `tidegate explain`."));
            }
            let subscription = app.subscription_index.get(&caller.principal.tenant, route.id).ok_or_else(not_found)?;
            let last = fields.get("last").map_or(Ok(DEFAULT_LAST), parse_last)?;
            Ok(newest_matching(app, caller, &subscription, last).await?.into_iter().map(Sample::Message).collect())
        }
    }
}

/// Finds the route that the JSON text of `subscription` names, if the caller may read its data.
fn find_route(app: &Gateway, caller: &Caller, raw: &str) -> Result<Arc<SubscriptionRoute>, ApiError> {
    let tenant = &caller.require(Role::Notification2Admin)?.tenant;
    let route = match json::string(raw, "subscription") {
        Ok(id_or_name) => lookup::find_route(app, tenant, &id_or_name)?,
        Err(_) => app.routes.get(tenant, parse_id_value(raw, "subscription")?).ok_or_else(not_found)?,
    };
    DataOwner::Subscription(route.id).check_read(app, &caller.principal)?;
    Ok(route)
}

/// Returns the settings for a plugin that does not decode.
fn subscription_settings(app: &Gateway, caller: &Caller, fields: &JsonFields<'_>) -> Result<String, ApiError> {
    let Some(place) = fields.get("place") else {
        return Ok(fields.get("settings").unwrap_or(EMPTY_SETTINGS).to_owned());
    };
    let invalid = |reason: &str| InvalidInput::new("place", reason);
    let position = json::string(place, "place")?.parse::<PluginPosition>().map_err(invalid)?;
    let route = find_route(app, caller, fields.get("subscription").ok_or_else(|| invalid("needs 'subscription'"))?)?;
    let stored = route.extension.plugin_at(position).ok_or_else(|| invalid("has no plugin in this subscription"))?;
    let (settings, has_secrets) = restore_secrets(fields, &stored.settings)?;
    if has_secrets {
        DataOwner::Subscription(route.id).check_discard(app, &caller.principal)?;
    }
    Ok(settings)
}

/// Returns the request's settings, or else the `stored` ones, and whether they now contain a stored secret. The tried
/// plugin could reveal that secret, so the user must then have the rights to change the item.
fn restore_secrets(fields: &JsonFields<'_>, stored: &PluginSettings) -> Result<(String, bool), InvalidInput> {
    let given = fields.get("settings").map_or_else(|| Ok(stored.masked()), PluginSettings::new)?;
    let mut settings = given.clone();
    settings.keep_secrets(Some(stored))?;
    Ok((settings.as_str().to_owned(), settings != given))
}

/// Returns what to try a decoder on. An input provides whatever the request omits.
async fn load_raw_messages(app: &Gateway, caller: &Caller, fields: &JsonFields<'_>) -> Result<TrialSpec, ApiError> {
    reject_fields(fields, &["subscription", "place", "last"], "is not for decoders; set 'messages' or 'input'")?;
    let text = |name| fields.get(name).map(|raw| json::string(raw, name)).transpose();
    let input_name = text("input")?;
    if input_name.is_some() {
        DataOwner::Input.check_read(app, &caller.principal)?;
    }
    let input = input_name.map(|name| find_input(app, caller, &name)).transpose()?;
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
    let (settings, has_secrets) = match spec {
        Some(spec) => restore_secrets(fields, &spec.decoder.settings)?,
        None => (fields.get("settings").unwrap_or(EMPTY_SETTINGS).to_owned(), false),
    };
    if let Some(input) = input.as_ref().filter(|_| has_secrets) {
        input.check_rights(&caller.principal).await?;
    }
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

/// The user chooses the source of a message and sees the results, so the plugin finds devices only if the user may.
pub(super) fn hide_unreadable_devices(runner: &mut TrialRunner, user: &Principal) {
    if check_history(user, Api::ManagedObjects).is_err() {
        runner.hide_devices();
    }
}

/// Tries the messages in order and then the timers, until the time limit or the response size limit is reached.
pub(super) async fn run_trials(
    app: &Gateway,
    user: &Principal,
    plugin: &Plugin,
    spec: TrialSpec,
) -> Result<TrialReport, PluginError> {
    let TrialSpec { samples, settings, decoder, with_bodies } = spec;
    let mut trials = app.plugins.start_trials(&user.tenant, plugin, &settings).await?;
    hide_unreadable_devices(&mut trials, user);
    let mut runner = SampleRunner::new(trials, plugin.world(), &decoder, &app.config);
    let mut report = TrialReport {
        plugin: None,
        version: None,
        world: plugin.world().into(),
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
                meta: SampleMeta::from_message(message),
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
