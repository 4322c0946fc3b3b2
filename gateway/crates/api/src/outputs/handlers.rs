//! `/tidegate/v1/consumers`: consumers whose messages are pushed over HTTP or MQTT, into a stream or to Kafka.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::{CONTENT_TYPE, HeaderName, LOCATION};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_core::data_guard::DataOwner;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::response::read_response;
use tidegate_core::subscriptions::device_selector::DeviceSelector;
use tidegate_core::subscriptions::errors::parse_discard_state;
use tidegate_core::subscriptions::filter_units;
use tidegate_core::subscriptions::subscription::check_extended_name;
use tidegate_engine::backlog::{ReplayReceiver, TopicKey};
use tidegate_engine::output::Output;
use tidegate_engine::output::kinds::OutputKinds;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, json_limits, read_body, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::bodies::{NewOutput, OutputAttempt, OutputResponse, OutputUpdate};
use super::queues::changes;
use super::queues::changes::{OutputDefinition, OwnQueue};
use super::queues::limits::queue_settings;
use super::queues::spec::{ALWAYS_PERSISTENT, NOT_WITH_SUBSCRIPTION, OutputQueueSpec};
use super::{OUTPUTS_PATH, ROLE};
use crate::manual_changes::prepare_manual_change;
use crate::support::pagination::{ListRequest, paginate, raw_json};
use crate::support::read_only::visible_json;
use crate::topics::queue_policy::protect_backlog;

pub(crate) const TAG: &str = "Notifications 2.0";
const JSON: [(HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];

/// The fields of a response that a PUT ignores, so that a client can send back what it has read.
const READ_ONLY_FIELDS: [&str; 12] = [
    "id",
    "self",
    "creationTime",
    "attempts",
    "failingSince",
    "lastError",
    "skipped",
    "skipReasons",
    "deadLetters",
    "operationsError",
    "ownsQueue",
    "heldMessages",
];
const REQUEST_FIELDS: [&str; 5] = ["subscription", "subscriber", "nonPersistent", "push", "paused"];

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(OUTPUTS_PATH).get(Access::ConfigReader(ROLE), list, describe_list).post(
            Access::Role(ROLE),
            create,
            describe_create,
        ),
        output_route("")
            .get(Access::ConfigReader(ROLE), get, describe_get)
            .put(Access::Role(ROLE), update, describe_update)
            .delete(Access::Role(ROLE), delete, describe_delete),
        output_route("/test").post(Access::Role(ROLE), test, describe_test),
    ]
}

/// The route of one output, or of the path `rest` below it.
pub(crate) fn output_route(rest: &str) -> GatewayRoute {
    HttpRoute::new(format!("{OUTPUTS_PATH}/{{id}}{rest}")).parameter(|| Parameter::shared("id"))
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Create an output")
        .description(
            "The output exists as soon as it is created, without connecting, and receives all later messages. If a \
             consumer of the queue has the same name, the request needs `takeOver`.",
        )
        .body(schema::<NewOutput>())
        .response(201, "The resource was created.", schema::<OutputResponse>())
        .location_header()
        .errors(&[409, 507])
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let ValidatedOutput { topic, consumer, target, paused, queue, takes_over } =
        ValidatedOutput::parse(app.outputs.kinds(), &body, tenant, &json_limits(&app.config))?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    if let Some(spec) = &queue {
        check_device(&app, tenant, spec)?;
        check_filter_units(&app, 0, &topic, spec).await?;
    } else if !takes_over {
        check_name_is_free(&app, &topic, &consumer)?;
    }
    let own_queue = queue.map(|spec| define_queue(&app, &caller, &topic, spec, &target)).transpose()?;
    let output =
        changes::create(&app, &caller.principal, topic, &consumer, OutputDefinition { target, paused, own_queue })
            .await?;
    let output = OutputResponse::new(&app, &caller, &output);
    let body = visible_json(&caller.principal, ROLE, &output);
    Ok((StatusCode::CREATED, [(LOCATION, output.url)], JSON, body).into_response())
}

/// Another output of this name makes the creation itself fail.
fn check_name_is_free(app: &Gateway, topic: &TopicKey, name: &str) -> Result<(), ApiError> {
    if app.outputs.of_consumer(topic, name).is_some() || ReplayReceiver::find(&app.topics, topic, name).is_none() {
        return Ok(());
    }
    let message = format!(
        "The queue '{}' already has a consumer '{name}'. Choose another name, or set takeOver (--take-over): the output \
         then gets that consumer's waiting messages, and its program can no longer connect.",
        topic.name
    );
    Err(ApiError::new(StatusCode::CONFLICT, "output/ConsumerExists", message))
}

/// Messages show a device's number, but as an address it would be an external id that no device has.
fn check_device(app: &Gateway, tenant: &Tenant, spec: &OutputQueueSpec) -> Result<(), InvalidInput> {
    let Some(address) = spec.device.as_ref().filter(|_| spec.device_id_type.is_none()) else { return Ok(()) };
    let is_number = parse_id(address)
        .is_some_and(|id| app.inventory.exists(tenant, id) && !app.inventory.has_address(tenant, id, address));
    if !is_number || (DeviceSelector { address: address.clone(), id_type: None }).find(&app.inventory, tenant).is_some()
    {
        return Ok(());
    }
    let message = format!(
        "no device has the external id {address}. For the device with that number, write id:{address}. For a device \
         that will get that external id, also give its type in deviceIdType, such as c8y_Serial"
    );
    Err(InvalidInput::new("device", message))
}

/// `id` is 0 for a new output.
async fn check_filter_units(app: &Gateway, id: u64, topic: &TopicKey, spec: &OutputQueueSpec) -> Result<(), ApiError> {
    let (subscription, _) = spec.to_subscription(id, topic);
    filter_units::check_request(app, &topic.tenant, &subscription, &spec.filters, "filters").await
}

fn define_queue(
    app: &Gateway,
    caller: &Caller,
    topic: &TopicKey,
    spec: OutputQueueSpec,
    target: &OutputTarget,
) -> Result<OwnQueue, ApiError> {
    let mut settings = queue_settings(app, caller, topic, &spec)?;
    if let Some(field) = protect_backlog(app, topic, &mut settings).first() {
        let message = format!("{field}: this value would drop waiting messages; lower it after they have been sent");
        return Err(ApiError::new(StatusCode::CONFLICT, "output/Conflict", message));
    }
    Ok(OwnQueue { spec: spec.for_target(target)?, settings })
}

fn first_queue_field(fields: &JsonFields<'_>) -> Option<&'static str> {
    OutputQueueSpec::field_names().into_iter().find(|name| fields.get(name).is_some())
}

fn reject_queue_fields(fields: &JsonFields<'_>) -> Result<(), InvalidInput> {
    first_queue_field(fields).map_or(Ok(()), |name| Err(InvalidInput::new(name, NOT_WITH_SUBSCRIPTION)))
}

fn describe_update() -> Operation {
    let discard_state = "Delete the state of the processors that the update removes, including open windows.";
    let flag_or_empty = json!({"anyOf": [{"type": "boolean"}, {"const": ""}], "default": false});
    Operation::new(TAG, "Change, pause or resume an output")
        .description(
            "The output keeps its position in the queue, and its dead letters. Any change needs the same roles as \
             creating the old and the new output.",
        )
        .parameter(Parameter::query("discardState", discard_state).schema(flag_or_empty))
        .body(schema::<OutputUpdate>())
        .response(200, "The changed output.", schema::<OutputResponse>())
        .errors(&[404, 409, 507])
}

async fn update(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let body = app.json_trees.admit(body).await?;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let output = find_in_tenant(&app, tenant, &id)?;
    let limits = json_limits(&app.config);
    let fields = JsonFields::parse(&body, &limits)?.without(&READ_ONLY_FIELDS);
    fields.without(&OutputQueueSpec::field_names()).reject_unknown(&REQUEST_FIELDS)?;
    for (name, current) in [
        ("subscription", json!(output.topic.name)),
        ("subscriber", json!(output.consumer)),
        ("nonPersistent", json!(output.topic.non_persistent)),
    ] {
        if fields.get(name).is_some_and(|raw| serde_json::from_str::<Value>(raw).ok() != Some(current)) {
            return Err(InvalidInput::new(name, "cannot be changed; create another output").into());
        }
    }
    let settings = output.settings();
    let target = match fields.get("push") {
        Some(raw) => {
            settings.target.parse_update(app.outputs.kinds(), raw, &limits).map_err(|error| error.within("push"))?
        }
        None => settings.target.clone(),
    };
    let paused = fields.get("paused").map_or(Ok(settings.paused), |raw| json::boolean(raw, "paused"))?;
    let own_queue = if let Some(active) = OutputQueueSpec::of(&app, &output) {
        // Delivered messages must not count as waiting.
        app.writer.flush_acknowledgements().await;
        let previous_device = active.device.clone();
        let spec = active.with_changes(&fields)?;
        if spec.device != previous_device {
            check_device(&app, tenant, &spec)?;
        }
        check_filter_units(&app, output.id, &output.topic, &spec).await?;
        Some(define_queue(&app, &caller, &output.topic, spec, &target)?)
    } else {
        reject_queue_fields(&fields)?;
        None
    };
    let definition = OutputDefinition { target, paused, own_queue };
    prepare_manual_change(&app, &caller.principal.tenant, ItemKind::Output, &output.consumer).await?;
    changes::update(&app, &caller.principal, &output, definition, parse_discard_state(&uri)?).await?;
    Ok((JSON, render(&app, &caller, &output)).into_response())
}

fn describe_test() -> Operation {
    Operation::new(TAG, "Send a test message")
        .description(
            "Sends one message of the type `tidegate_Test` from the device `tidegate-test`, even if the output is \
             paused. The message does not enter the queue.",
        )
        .response(200, "The result of the attempt.", schema::<OutputAttempt>())
        .errors(&[404])
}

async fn test(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let output = find_in_tenant(&app, &caller.principal.tenant, &id)?;
    DataOwner::Receiver(&output.topic, &output.consumer).check_discard(&app, &caller.principal)?;
    Ok(ok(&OutputAttempt::new(output.send_test(app.clock.now_ms()).await)))
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the tenant's outputs, oldest first")
        .page("One page of results.", "PushConsumerPage", "consumers", schema::<OutputResponse>())
        .vendor_type("consumercollection")
}

async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let list = ListRequest::parse(&caller, &uri)?;
    let outputs = app.outputs.list(tenant);
    let items = paginate(&outputs, list.page)
        .map(|output| visible_json(&caller.principal, ROLE, &OutputResponse::new(&app, &caller, output)));
    Ok(read_response(&headers, "consumercollection", list.render("consumers", outputs.len(), items.map(raw_json))))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get an output")
        .response(200, "The output and its delivery status. Secrets are hidden.", schema::<OutputResponse>())
        .vendor_type("consumer")
        .errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let output = find_in_tenant(&app, &caller.principal.tenant, &id)?;
    Ok(read_response(&headers, "consumer", render(&app, &caller, &output)))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete an output")
        .empty_response(204, "The output and its backlog were deleted.")
        .errors(&[404, 507])
}

/// Abandons any request in flight.
async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let _setup_guard = app.setup_locks.lock(caller.principal.tenant.clone()).await;
    let output = find_in_tenant(&app, &caller.principal.tenant, &id)?;
    changes::delete(&app, &caller.principal, &output.topic, &output.consumer).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) fn find_in_tenant(app: &Gateway, tenant: &Tenant, id: &str) -> Result<Arc<Output>, ApiError> {
    let output = parse_id(id).and_then(|id| app.outputs.get(tenant, id));
    output.ok_or_else(|| ApiError::not_found("reliable-notification", "There is no such output."))
}

/// A validated [`NewOutput`].
struct ValidatedOutput {
    topic: Arc<TopicKey>,
    consumer: Box<str>,
    target: OutputTarget,
    paused: bool,
    queue: Option<OutputQueueSpec>,
    takes_over: bool,
}

impl ValidatedOutput {
    fn parse(kinds: &OutputKinds, body: &[u8], tenant: &Tenant, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?;
        let other_fields = fields.without(&OutputQueueSpec::field_names()).without(&["takeOver"]);
        if let Some(unknown) = other_fields.iter().find(|field| !REQUEST_FIELDS.contains(&&*field.name)) {
            return Err(InvalidInput::new(&unknown.name, "is not a known field of an output"));
        }
        let mandatory = |field: &str| {
            let missing = || InvalidInput::new("", format!("Following mandatory fields should be included: {field}"));
            fields.get(field).ok_or_else(missing)
        };
        let name = |field: &str, check: fn(&str, &str) -> Result<(), InvalidInput>| -> Result<Box<str>, InvalidInput> {
            let name = json::string(mandatory(field)?, field)?;
            check(field, &name).map(|()| name.into())
        };
        let non_persistent =
            fields.get("nonPersistent").map_or(Ok(false), |raw| json::boolean(raw, "nonPersistent"))?;
        let (topic, queue) = if fields.get("subscription").is_some() {
            reject_queue_fields(&fields)?;
            (
                TopicKey { tenant: tenant.clone(), name: name("subscription", check_extended_name)?, non_persistent },
                None,
            )
        } else {
            check_own_queue_is_meant(&fields, limits)?;
            if non_persistent {
                return Err(InvalidInput::new("nonPersistent", ALWAYS_PERSISTENT));
            }
            let spec = OutputQueueSpec::default().with_changes(&fields)?;
            (TopicKey::for_output(tenant, &name("subscriber", check_extended_name)?), Some(spec))
        };
        Ok(Self {
            topic: Arc::new(topic),
            consumer: name("subscriber", check_extended_name)?,
            target: OutputTarget::parse(kinds, mandatory("push")?, limits).map_err(|error| error.within("push"))?,
            paused: fields.get("paused").map_or(Ok(false), |raw| json::boolean(raw, "paused"))?,
            queue,
            takes_over: fields.get("takeOver").map_or(Ok(false), |raw| json::boolean(raw, "takeOver"))?,
        })
    }
}

/// A request that says nothing about what to send has probably lost its `subscription`.
fn check_own_queue_is_meant(fields: &JsonFields<'_>, limits: &JsonLimits) -> Result<(), InvalidInput> {
    let push = fields.get("push").and_then(|raw| JsonFields::from_validated(raw, limits).ok());
    if first_queue_field(fields).is_some() || push.is_some_and(|push| push.get("format").is_some()) {
        return Ok(());
    }
    let message = "Following mandatory fields should be included: subscription, or what the output sends, such as \
                   \"apis\": [\"measurements\"]";
    Err(InvalidInput::new("", message))
}

/// Returns JSON text, because a tree would change the digits of numbers in a plugin's settings.
fn render(app: &Gateway, caller: &Caller, output: &Output) -> Vec<u8> {
    visible_json(&caller.principal, ROLE, &OutputResponse::new(app, caller, output)).into_bytes()
}
