//! Handlers for `/tidegate/v1/plugins`: a tenant's uploaded components and scripts, and the built-in plugins.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::paging::{PageRequest, render_json_page};
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::response::read_response;
use tidegate_core::subscriptions::errors::not_found;
use tidegate_engine::pipeline::ReleaseSummary;
use tidegate_engine::plugin_registry::{PluginLanguage, PluginUpload, PluginVersion, RegistryError, UploadResult};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_plugin::{
    LastFault, PluginFault, PluginId, PluginInstance, PluginUsage, QuarantineEntry, World, built_ins,
};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created, ok};
use tidegate_server::http::request::{BodyLimit, PathParams, parameter, query, read_body};
use tidegate_server::http::routes::route;

use crate::api::support::pagination::paginate;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

const PATH: &str = "/tidegate/v1/plugins";
/// How many users of each kind the "in use" error lists.
const MAX_LISTED_USERS: usize = 10;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/plugins", "GET, POST", routing::get(list).post(upload)),
        route("/tidegate/v1/plugins/{name}", "GET, DELETE", routing::get(get).delete(delete)),
        route("/tidegate/v1/plugins/{name}/release", "POST", routing::post(release)),
        route(
            "/tidegate/v1/plugins/{name}/versions/{version}",
            "GET, DELETE",
            routing::get(get_version).delete(delete_version),
        ),
        route("/tidegate/v1/plugins/{name}/versions/{version}/wasm", "GET", routing::get(download)),
        route("/tidegate/v1/plugins/{name}/versions/{version}/release", "POST", routing::post(release_version)),
        route("/tidegate/v1/subscriptions/{id}/usage", "GET", routing::get(get_subscription_usage)),
    ]
}

/// POST: uploads a component or script as the next version of the plugin `name`, even if it is identical to the
/// previous one. The `settings` parameter is tested against it, and `world` gives a script's role.
pub(crate) async fn upload(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let principal = caller.require(Role::TidegatePluginAdmin)?;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let language = language_from_headers(&headers)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["name", "settings", "world"])?;
    let text = |name: &str| parameter(&query, name).map(str::to_owned);
    let name = text("name").ok_or_else(|| InvalidInput::new("name", "must name the plugin"))?;
    let world = parameter(&query, "world").map(parse_world).transpose()?;
    let bytes = usize::try_from(app.config.plugins.max_bytes).unwrap_or(usize::MAX);
    let body = read_body(&app, &headers, body, BodyLimit { bytes, setting: Some("plugins.max_bytes") }).await?;
    let (settings, author) = (text("settings"), principal.user.to_string());
    let is_by_operator = principal.allows(Role::TidegateOperator);
    let upload = PluginUpload { name, language, world, settings, author, is_by_operator, body };
    let UploadResult { version, settings_error } =
        app.registry.upload(&principal.tenant, upload, app.clock.now_ms()).await?;
    let mut body = render_version(&app, &caller, &version);
    if let Some(text) = settings_error {
        body["configure"] = String::from(text).into();
    }
    Ok(created(&body))
}

/// GET: lists a page of plugins with their versions, sorted by name.
pub(crate) async fn list(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = require_read_access(&caller)?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let uploaded = app.registry.list(tenant).await?;
    let mut plugins: Vec<Value> =
        uploaded.iter().map(|(name, versions)| render(&app, &caller, name, versions)).collect();
    // An uploaded plugin hides a built-in one of the same name, which may have been added after the upload.
    plugins.extend(built_ins().filter(|(name, _)| !uploaded.contains_key(*name)).map(render_built_in(&app, &caller)));
    plugins.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
    let total = plugins.len() as u64;
    let url = format!("{}{PATH}", caller.base_url);
    let body = render_json_page(&url, &query, "plugins", page, paginate(plugins, page).collect(), total);
    Ok(read_response(&headers, "plugincollection", body))
}

/// GET: returns one plugin with its versions.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = require_read_access(&caller)?;
    let versions = app.registry.versions_of(tenant, &name).await?;
    let body = if versions.is_empty() {
        built_ins().find(|(built_in_name, _)| *built_in_name == name).map(render_built_in(&app, &caller))
    } else {
        Some(render(&app, &caller, &name, &versions))
    };
    let body = body.ok_or(RegistryError::Missing { name, version: None })?;
    Ok(read_response(&headers, "plugin", body.to_string().into_bytes()))
}

/// GET: returns one version.
pub(crate) async fn get_version(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let version = find_version(&app, require_read_access(&caller)?, names).await?;
    Ok(read_response(&headers, "pluginversion", render_version(&app, &caller, &version).to_string().into_bytes()))
}

/// GET: downloads the component or script as it was uploaded.
pub(crate) async fn download(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = require_source_access(&caller)?;
    let version = find_version(&app, tenant, names).await?;
    let body = app.registry.body(tenant, &version).await?;
    Ok(([(CONTENT_TYPE, version.language.media_type())], body).into_response())
}

/// DELETE: removes a plugin with all its versions.
pub(crate) async fn delete(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::TidegatePluginAdmin)?.tenant;
    let _subscription_guard = app.subscription_lock.lock().await;
    let versions = app.registry.versions_of(tenant, &name).await?;
    if versions.is_empty() {
        return Err(RegistryError::Missing { name, version: None }.into());
    }
    delete_versions(&app, tenant, &versions).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// DELETE: removes one version.
pub(crate) async fn delete_version(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::TidegatePluginAdmin)?.tenant;
    let _subscription_guard = app.subscription_lock.lock().await;
    let version = find_version(&app, tenant, names).await?;
    delete_versions(&app, tenant, &[version]).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// POST: releases all versions of the plugin from quarantine and evaluates their held messages again.
pub(crate) async fn release(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::TidegatePluginAdmin)?.tenant;
    let mut plugins: Vec<_> = app.registry.versions_of(tenant, &name).await?.iter().map(|row| row.id(tenant)).collect();
    if plugins.is_empty() {
        plugins.extend(
            built_ins().filter(|(built_in_name, _)| *built_in_name == name).map(|(name, _)| PluginId::built_in(name)),
        );
    }
    if plugins.is_empty() {
        return Err(RegistryError::Missing { name, version: None }.into());
    }
    lift_quarantine(&app, tenant, &plugins).await
}

/// POST: releases one version from quarantine and evaluates its held messages again.
pub(crate) async fn release_version(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::TidegatePluginAdmin)?.tenant;
    let version = find_version(&app, tenant, names).await?;
    lift_quarantine(&app, tenant, &[version.id(tenant)]).await
}

/// Lifts the tenant's quarantine of `plugins`, and evaluates the held messages of their subscriptions and inputs
/// again.
async fn lift_quarantine(app: &AdminState, tenant: &Tenant, plugins: &[PluginId]) -> Result<Response, ApiError> {
    let lifted = plugins.iter().filter(|plugin| app.plugins.quarantine().lift(tenant, plugin)).count();
    let using_routes = plugins.iter().flat_map(|plugin| app.routes.routes_using_plugin(tenant, plugin));
    let subscription_ids: BTreeSet<u64> = using_routes.map(|route| route.id).collect();
    let subscriptions = subscription_ids.len();
    let ReleaseSummary { mut passed, mut dropped, mut held, .. } =
        app.pipeline.release(tenant, subscription_ids.clone()).await;
    let routes = subscription_ids.into_iter().filter_map(|id| app.routes.get(tenant, id));
    let holding_routes = routes.filter(|route| app.topics.held_statistics(&route.topic, route.id).messages > 0);
    let mut faults: Vec<_> =
        holding_routes.filter_map(|route| last_fault(route.filters.iter().chain(&route.transforms))).collect();
    let using_inputs = plugins.iter().flat_map(|plugin| app.inputs.using_plugin(tenant, plugin));
    let inputs: BTreeMap<u64, _> = using_inputs.map(|input| (input.queue.id, input)).collect();
    for input in inputs.values() {
        let outcome = input.release().await?;
        passed += outcome.decoded;
        dropped += outcome.dropped;
        held += outcome.held as u64;
        faults.extend(last_fault([&input.active().decoder]).filter(|_| outcome.held > 0));
    }
    let mut body = json!({
        "lifted": lifted > 0,
        "subscriptions": subscriptions,
        "inputs": inputs.len(),
        "passed": passed,
        "dropped": dropped,
        "held": held,
    });
    if let Some((plugin, fault)) = faults.into_iter().max_by_key(|(_, fault)| fault.time_ms) {
        body["lastFault"] = add_plugin_id(&plugin, render_fault(&fault));
    }
    if let Some(quarantined) = plugins.iter().find_map(|plugin| app.plugins.quarantine().get(tenant, plugin)) {
        body["quarantine"] = render_quarantine(&quarantined);
    }
    Ok(ok(&body))
}

/// Returns the most recent fault of any of these plugins.
fn last_fault<'a>(instances: impl IntoIterator<Item = &'a PluginInstance>) -> Option<(PluginId, LastFault)> {
    let faults = instances
        .into_iter()
        .filter_map(|instance| Some((instance.plugin().id().clone(), instance.subscription_usage().last_fault?)));
    faults.max_by_key(|(_, fault)| fault.time_ms)
}

/// GET: returns the usage statistics of a subscription's plugins, in execution order, and of its canary.
pub(crate) async fn get_subscription_usage(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = require_plugin_admin_or(&caller, &[Role::Notification2Admin, Role::TidegateConfigRead])?;
    let route = parse_id(&id).and_then(|id| app.routes.get(tenant, id)).ok_or_else(not_found)?;
    let type_filter = route.filters[..route.implicit_filters].first();
    let render_instance = |instance: &PluginInstance| {
        let mut usage = instance.subscription_usage();
        if type_filter.is_some_and(|filter| ptr::eq(filter, instance)) {
            let dropped = app.subscription_index.dropped_count(tenant, route.id);
            usage.messages += dropped;
            usage.dropped += dropped;
        }
        let mut rendered = add_plugin_id(instance.plugin().id(), render_usage(&usage));
        rendered["world"] = instance.plugin().world().name().into();
        rendered
    };
    let mut body = json!({
        "self": format!("{}/tidegate/v1/subscriptions/{id}/usage", caller.base_url),
        "heldMessages": app.topics.held_statistics(&route.topic, route.id).messages,
        "plugins": route.filters.iter().chain(&route.transforms).map(render_instance).collect::<Vec<_>>(),
    });
    if let (Some(active), Some(canary)) = (&route.canary, &route.extension.canary) {
        body["canary"] = render_instance(&active.instance);
        body["canary"]["place"] = String::from(canary.place).into();
    }
    Ok(ok(&body))
}

/// Returns the caller's tenant if the caller may list plugins.
fn require_read_access(caller: &Caller) -> Result<&Tenant, ApiError> {
    require_source_access(caller).or_else(|_| require_plugin_admin_or(caller, &[Role::TidegateConfigRead]))
}

/// A plugin's code can contain secrets. The administrators of what uses plugins may read it.
fn require_source_access(caller: &Caller) -> Result<&Tenant, ApiError> {
    require_plugin_admin_or(caller, &[Role::Notification2Admin, Role::TidegateInputAdmin, Role::TidegateRuleAdmin])
}

fn require_plugin_admin_or<'a>(caller: &'a Caller, roles: &[Role]) -> Result<&'a Tenant, ApiError> {
    let principal = &caller.principal;
    if !roles.iter().any(|role| principal.allows(*role)) {
        principal.require(Role::TidegatePluginAdmin)?;
    }
    Ok(&principal.tenant)
}

pub(crate) fn parse_world(name: &str) -> Result<World, InvalidInput> {
    World::from_name(name).ok_or_else(|| {
        InvalidInput::new(
            "world",
            "must be 'filter', 'transform', 'decoder', 'driver', 'processor', 'rule' or 'metadata'",
        )
    })
}

fn language_from_headers(headers: &HeaderMap) -> Result<PluginLanguage, ApiError> {
    let media_type = headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    let media_type = std::str::from_utf8(media_type).unwrap_or_default().split(';').next().unwrap_or_default();
    PluginLanguage::from_media_type(media_type.trim()).ok_or_else(|| {
        let text = "The Content-Type must be application/wasm, for a component, or text/javascript, for a script.";
        ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "general/unsupportedMediaType", text)
    })
}

async fn find_version(
    app: &AdminState,
    tenant: &Tenant,
    (name, version): (String, String),
) -> Result<PluginVersion, ApiError> {
    match app.registry.version(tenant, &name, parse_version(&version)?).await {
        Err(RegistryError::Missing { version: None, .. })
            if built_ins().any(|(built_in_name, _)| built_in_name == name) =>
        {
            Err(ApiError::not_found("plugin", format!("'{name}' is built in, and has no versions.")))
        }
        result => Ok(result?),
    }
}

/// Parses a version from a path. `latest` yields `None`.
pub(crate) fn parse_version(text: &str) -> Result<Option<u32>, ApiError> {
    match text {
        "latest" => Ok(None),
        number => match number.parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) => Err(ApiError::not_found("plugin", "The version must be a number or 'latest'.")),
        },
    }
}

/// Deletes versions of one plugin, unless any of them is in use. The caller must hold the subscription lock.
pub(crate) async fn delete_versions(
    app: &AdminState,
    tenant: &Tenant,
    versions: &[PluginVersion],
) -> Result<(), ApiError> {
    for row in versions {
        let id = row.id(tenant);
        let rules = app.rules.plugin_users(tenant, &id);
        let mut routes = app.routes.routes_using_plugin(tenant, &id);
        let inputs = app.inputs.using_plugin(tenant, &id);
        let outputs: Vec<_> =
            routes.iter().filter_map(|route| route.topic.owning_output().map(str::to_owned)).collect();
        routes.retain(|route| route.topic.owning_output().is_none());
        let subscriptions = routes.iter().map(|route| format!("{} ({})", route.id, route.topic.name));
        let inputs = inputs.iter().map(|input| input.queue.name.to_string());
        let users: Vec<_> = list_users("subscriptions", subscriptions)
            .into_iter()
            .chain(list_users("inputs", inputs))
            .chain(list_users("outputs", outputs.into_iter()))
            .chain(list_users("rules", rules.iter().map(ToString::to_string)))
            .collect();
        if !users.is_empty() {
            let text =
                format!("Version {} of plugin '{}' is used by {}.", row.version, row.name, users.join("; and by "));
            return Err(ApiError::new(StatusCode::CONFLICT, "plugin/In Use", text));
        }
    }
    Ok(app.registry.delete(tenant, versions).await?)
}

/// Formats the first few names, or returns `None` if there are none.
fn list_users(kind: &str, names: impl ExactSizeIterator<Item = String>) -> Option<String> {
    let more = names.len().saturating_sub(MAX_LISTED_USERS);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let listed: Vec<_> = names.take(MAX_LISTED_USERS).collect();
    (!listed.is_empty()).then(|| format!("{kind}: {}{more}", listed.join(", ")))
}

fn render(app: &AdminState, caller: &Caller, name: &str, versions: &[PluginVersion]) -> Value {
    let world = versions.first().map(|version| version.world.name());
    json!({
        "name": name,
        "self": format!("{}{PATH}/{name}", caller.base_url),
        "builtIn": false,
        "world": world,
        "versions": versions.iter().map(|version| render_version(app, caller, version)).collect::<Vec<_>>(),
    })
}

fn render_built_in(app: &AdminState, caller: &Caller) -> impl Fn((&'static str, World)) -> Value {
    |(name, world)| {
        let body = json!({
            "name": name,
            "self": format!("{}{PATH}/{name}", caller.base_url),
            "builtIn": true,
            "world": world.name(),
            "versions": [],
        });
        add_runtime_state(app, caller, &PluginId::built_in(name), body)
    }
}

fn render_version(app: &AdminState, caller: &Caller, version: &PluginVersion) -> Value {
    let PluginVersion { name, version: number, world, language, digest, size, author, created_ms } = version;
    let body = json!({
        "name": name,
        "version": number,
        "self": format!("{}{PATH}/{name}/versions/{number}", caller.base_url),
        "world": world.name(),
        "language": language.name(),
        "digest": digest,
        "size": size,
        "author": author,
        "creationTime": timestamps::format_ms(*created_ms),
    });
    add_runtime_state(app, caller, &version.id(&caller.principal.tenant), body)
}

/// Adds the plugin's usage and quarantine state in the caller's tenant to `body`.
fn add_runtime_state(app: &AdminState, caller: &Caller, plugin: &PluginId, mut body: Value) -> Value {
    let tenant = &caller.principal.tenant;
    let routes = app.routes.routes_using_plugin(tenant, plugin);
    let held_messages = |route: &Arc<SubscriptionRoute>| app.topics.held_statistics(&route.topic, route.id).messages;
    body["subscriptions"] = routes.len().into();
    let inputs = app.inputs.using_plugin(tenant, plugin);
    body["inputs"] = inputs.len().into();
    body["rules"] = app.rules.plugin_users(tenant, plugin).len().into();
    let held_by_inputs = inputs.iter().map(|input| input.queue.statistics().held_messages as u64);
    body["heldMessages"] = routes.iter().map(held_messages).chain(held_by_inputs).sum::<u64>().into();
    let usage = app.plugins.usage(tenant, plugin);
    body["usage"] = render_usage(&usage);
    body["usage"]["calls"] = usage.calls.into();
    body["usage"]["memoryBytes"] = usage.memory_bytes.into();
    if let Some(quarantined) = app.plugins.quarantine().get(tenant, plugin) {
        body["quarantine"] = render_quarantine(&quarantined);
    }
    body
}

/// Adds the plugin's name to `body`, and its version unless it is built in.
fn add_plugin_id(PluginId { tenant, name, version }: &PluginId, mut body: Value) -> Value {
    body["plugin"] = (&**name).into();
    if tenant.is_some() {
        body["version"] = (*version).into();
    }
    body
}

fn render_quarantine(QuarantineEntry { since_ms, reason }: &QuarantineEntry) -> Value {
    json!({"since": timestamps::format_ms(*since_ms), "reason": reason})
}

fn render_fault(LastFault { time_ms, kind, reason }: &LastFault) -> Value {
    json!({"time": timestamps::format_ms(*time_ms), "kind": kind, "reason": reason})
}

/// Renders message counts, faults and CPU time.
fn render_usage(usage: &PluginUsage) -> Value {
    let faults = PluginFault::KINDS.into_iter().zip(usage.faults).filter(|(_, faults)| *faults > 0);
    let mut body = json!({
        "messages": usage.messages,
        "dropped": usage.dropped,
        "late": usage.late,
        "faults": faults.collect::<BTreeMap<_, _>>(),
        "processorMicroseconds": u64::try_from(usage.cpu_time.as_micros()).unwrap_or(u64::MAX),
    });
    if let Some(fault) = &usage.last_fault {
        body["lastFault"] = render_fault(fault);
    }
    body
}
