//! `/tidegate/v1/subscriptions/{id}/state` and `/tidegate/v1/inputs/{name}/state`: show and delete the stored state of
//! plugins.

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::{SourceId, Tenant};
use tidegate_core::data_guard::DataOwner;
use tidegate_core::devices::address::{ambiguous_address, candidates};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::subscriptions::lookup;
use tidegate_core::subscriptions::subscription::ROLE;
use tidegate_engine::audit;
use tidegate_engine::plugin_state::StateTable;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::PluginPosition;
use tidegate_engine::subscription_state::{ListedEntry, StateListing, StateScope, StateSelection};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_input::Input;
use tidegate_plugin::{PluginInstance, SourceDirectory as _, World};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::TAG;
use super::data_access::find_accessible_route;
use super::state_json::{PluginState, PluginStates, StateEntry};
use crate::inputs::{find_input, find_input_to_change, input_name};
use crate::support::pagination::{limit_parameter, parse_limit};

/// Each list of entries ends once its values reach this total size.
const MAX_LISTED_BYTES: usize = 1 << 20;
const LIMIT_DESCRIPTION: &str = "The maximum number of sources, and of keys, for each plugin. A list also ends once \
                                 it holds 1 MiB.";
const RESET_RESPONSE: &str = "The numbers of what was deleted, without the entries.";

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/subscriptions/{id}/state")
            .parameter(lookup::id_parameter)
            .get(Access::Role(ROLE), get, describe_get)
            .delete(Access::Role(ROLE), reset, describe_reset),
        HttpRoute::new("/tidegate/v1/inputs/{name}/state")
            .parameter(input_name)
            .get(Access::Role(Role::TidegateInputAdmin), get_of_input, describe_get_of_input)
            .delete(Access::Role(Role::TidegateInputAdmin), reset_of_input, describe_reset_of_input),
    ]
}

fn text_parameter(name: &str, description: &str) -> Parameter {
    Parameter::query(name, description).schema(json!({"type": "string", "minLength": 1}))
}

/// The query of a request.
struct StateQuery {
    device: Option<String>,
    key: Option<String>,
    place: Option<String>,
    limit: usize,
}

impl StateQuery {
    fn parse(uri: &Uri, allowed: &[&str]) -> Result<Self, InvalidInput> {
        let query = query(uri);
        reject_unknown_parameters(&query, allowed)?;
        // An unset variable in a shell script must not select everything for deletion.
        if let Some((name, _)) = query.iter().find(|(name, value)| value.is_empty() && name != "limit") {
            return Err(InvalidInput::new(name, "must not be empty"));
        }
        let text = |name: &str| parameter(&query, name).map(str::to_owned);
        if text("device").is_some() && text("key").is_some() {
            return Err(InvalidInput::new("key", "cannot be combined with device, because keys belong to no device"));
        }
        let limit = parse_limit(parameter(&query, "limit"))? as usize;
        Ok(Self { device: text("device"), key: text("key"), place: text("place"), limit })
    }

    /// What the query selects if `device` is the id of a source, as in an input.
    fn literal_selection(&self) -> StateSelection {
        match (&self.key, &self.device) {
            (Some(key), _) => StateSelection::Key(key.as_str().into()),
            (None, Some(source)) => StateSelection::Source(source.as_str().into()),
            (None, None) => StateSelection::All,
        }
    }

    /// What the query selects in a subscription. An unknown device counts as a source id, since a deleted device can
    /// still have state.
    async fn selection(&self, app: &Gateway, route: &SubscriptionRoute) -> Result<StateSelection, ApiError> {
        let Some(device) = &self.device else { return Ok(self.literal_selection()) };
        let devices =
            if route.protocol.is_some() { Vec::new() } else { candidates(app, &route.topic.tenant, device).await? };
        match devices[..] {
            [] => Ok(self.literal_selection()),
            [id] => Ok(StateSelection::Source(id.to_string().as_str().into())),
            _ => Err(ambiguous_address(&devices)),
        }
    }
}

/// A plugin of a subscription.
struct SelectedPlugin<'a> {
    place: String,
    instance: &'a PluginInstance,
    scope: StateScope,
    is_canary: bool,
}

/// The plugins at `place`, or all that the user has added to the subscription.
fn select_plugins<'a>(route: &'a SubscriptionRoute, place: Option<&str>) -> Result<Vec<SelectedPlugin<'a>>, ApiError> {
    let mut plugins = Vec::new();
    let lists = [
        (World::Filter, route.implicit_filters, route.extension.filters.len()),
        (World::Transform, 0, route.extension.transforms.len()),
    ];
    for (world, first_step, count) in lists {
        for (step, instance) in route.instances(world).iter().enumerate().skip(first_step).take(count) {
            let place = PluginPosition { world, at: step - first_step }.to_string();
            let scope = StateScope::of_step(route, world, step);
            plugins.push(SelectedPlugin { place, instance, scope, is_canary: false });
        }
    }
    if let (Some(canary), Some(spec)) = (&route.canary, &route.extension.canary)
        && let Some(scope) = StateScope::of_canary(route)
        && plugins.iter().all(|plugin| plugin.scope != scope)
    {
        let place = spec.place.to_string();
        plugins.push(SelectedPlugin { place, instance: &canary.instance, scope, is_canary: true });
    }
    let Some(place) = place else { return Ok(plugins) };
    if plugins.iter().all(|plugin| plugin.place != place) {
        let active = plugins.iter().filter(|plugin| !plugin.is_canary);
        let places: Vec<&str> = active.map(|plugin| plugin.place.as_str()).collect();
        let known = if places.is_empty() { "none".to_owned() } else { places.join(", ") };
        return Err(InvalidInput::new("place", format!("has no plugin; places with a plugin: {known}")).into());
    }
    plugins.retain(|plugin| plugin.place == place);
    Ok(plugins)
}

/// The first entries, up to [`MAX_LISTED_BYTES`].
fn within_size_limit<'a>(
    entries: impl Iterator<Item = (&'a SourceId, &'a ListedEntry)>,
) -> Vec<(&'a SourceId, &'a ListedEntry)> {
    let mut listed = Vec::new();
    let mut bytes = 0;
    for (name, entry) in entries {
        if bytes >= MAX_LISTED_BYTES {
            break;
        }
        bytes += entry.value.len();
        listed.push((name, entry));
    }
    listed
}

fn render(place: &str, instance: &PluginInstance, listing: &StateListing) -> PluginState {
    let plugin = instance.plugin().id();
    let may_be_in_instance = matches!(instance.plugin().world(), World::Filter | World::Transform);
    let sources = within_size_limit(listing.sources.iter()).into_iter();
    let keys = within_size_limit(listing.keys.iter()).into_iter();
    PluginState {
        place: place.to_owned(),
        plugin: plugin.name.to_string(),
        version: plugin.tenant.as_ref().map(|_| plugin.version),
        canary: false,
        state_in_instance: instance.subscription_usage().has_instance_state,
        source_count: listing.source_count,
        key_count: listing.key_count,
        bytes: listing.bytes,
        sources: sources.map(|(name, entry)| StateEntry::of_source(name, entry, may_be_in_instance)).collect(),
        keys: keys.map(|(name, entry)| StateEntry::of_key(name, entry)).collect(),
    }
}

fn list_states(
    app: &Gateway,
    route: &SubscriptionRoute,
    plugins: &[SelectedPlugin<'_>],
    selection: &StateSelection,
    limit: usize,
) -> PluginStates {
    let tenant: &Tenant = &route.topic.tenant;
    let state = app.routes.existing_state(tenant, route.id);
    let now_ms = app.topics.now_ms();
    let mut states = Vec::new();
    for plugin in plugins {
        let listing = state.as_ref().map(|state| state.list(plugin.scope, selection, limit, now_ms));
        let mut rendered = render(&plugin.place, plugin.instance, &listing.unwrap_or_default());
        rendered.canary = plugin.is_canary;
        for source in &mut rendered.sources {
            source.device = app.inventory.external_id(tenant, &source.name);
        }
        states.push(rendered);
    }
    PluginStates { plugins: states }
}

/// The entry leaves out a key, which may be message data.
fn audit_reset(owner: &str, query: &StateQuery) {
    let selected = match (&query.device, &query.key) {
        (Some(device), _) => format!("the device {device}"),
        (None, Some(_)) => "one key".to_owned(),
        (None, None) => "all".to_owned(),
    };
    let place = query.place.as_deref().unwrap_or("all");
    audit::action("delete", "pluginState", owner, || json!({"place": place, "entries": selected}));
}

fn subscription_operation(summary: &str) -> Operation {
    Operation::new(TAG, summary)
        .description(
            "An output of the audit log also needs `ROLE_TIDEGATE_AUDIT_READ`. An NGSI-LD subscription also needs the \
             roles that read all entities, and for a deletion `ROLE_INVENTORY_ADMIN`.",
        )
        .parameter(text_parameter("device", "Only this device: its external id, or the id of a source."))
        .parameter(text_parameter("key", "Only this key."))
        .parameter(text_parameter("place", "Only the plugin at this position, such as `filters[0]`, and its canary."))
        .errors(&[404, 409, 422])
}

fn describe_get() -> Operation {
    subscription_operation("Get the state of the plugins of a subscription or an output")
        .parameter(limit_parameter(LIMIT_DESCRIPTION))
        .response(200, "The state of each plugin.", schema::<PluginStates>())
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let route = find_accessible_route(&app, &caller, &id)?;
    let query = StateQuery::parse(&uri, &["device", "key", "place", "limit"])?;
    let selection = query.selection(&app, &route).await?;
    let plugins = select_plugins(&route, query.place.as_deref())?;
    Ok(ok(&list_states(&app, &route, &plugins, &selection, query.limit)))
}

fn describe_reset() -> Operation {
    let operation = subscription_operation("Delete state of the plugins of a subscription or an output");
    operation.response(200, RESET_RESPONSE, schema::<PluginStates>())
}

async fn reset(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let route = find_accessible_route(&app, &caller, &id)?;
    DataOwner::Subscription(route.id).check_discard(&app, &caller.principal)?;
    let query = StateQuery::parse(&uri, &["device", "key", "place"])?;
    let selection = query.selection(&app, &route).await?;
    let plugins = select_plugins(&route, query.place.as_deref())?;
    // Messages that are in flight can still change these numbers.
    let deleted = list_states(&app, &route, &plugins, &selection, 0);
    let scopes: Vec<StateScope> = plugins.iter().map(|plugin| plugin.scope).collect();
    let owner = match route.topic.owning_output() {
        Some(output) => format!("output {output}"),
        None => format!("subscription {}", route.id),
    };
    audit_reset(&owner, &query);
    app.pipeline.reset_state(&route.topic.tenant, route.id, scopes, selection).await?;
    Ok(ok(&deleted))
}

fn input_operation(summary: &str) -> Operation {
    Operation::new(TAG, summary)
        .parameter(text_parameter("device", "Only the source with this source key, which is usually its topic."))
        .parameter(text_parameter("key", "Only this key."))
        .errors(&[404, 422])
}

fn render_decoder(input: &Input, listing: &StateListing) -> PluginStates {
    PluginStates { plugins: vec![render("decoder", &input.active().decoder, listing)] }
}

fn describe_get_of_input() -> Operation {
    let operation = input_operation("Get the state of an input's decoder");
    operation.parameter(limit_parameter(LIMIT_DESCRIPTION)).response(200, "The state.", schema::<PluginStates>())
}

async fn get_of_input(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let input = find_input(&app, &caller, &name)?;
    let query = StateQuery::parse(&uri, &["device", "key", "limit"])?;
    let table = StateTable::load(&app.store, input.queue.id).await?;
    let selection = query.literal_selection();
    let listing = StateListing::of(&table, StateScope::DECODER, &selection, query.limit, app.topics.now_ms());
    Ok(ok(&render_decoder(&input, &listing)))
}

fn describe_reset_of_input() -> Operation {
    input_operation("Delete state of an input's decoder").response(200, RESET_RESPONSE, schema::<PluginStates>())
}

async fn reset_of_input(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let input = find_input_to_change(&app, &caller, &name).await?;
    let query = StateQuery::parse(&uri, &["device", "key"])?;
    audit_reset(&format!("input {name}"), &query);
    let deleted = input.reset_decoder_state(&query.literal_selection()).await?;
    Ok(ok(&render_decoder(&input, &deleted)))
}
