//! Handlers for `/tidegate/v1/plugins`: a tenant's uploaded components and scripts, and the built-in plugins.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::response::read_response;
use tidegate_engine::pipeline::ReleaseSummary;
use tidegate_engine::plugin_registry::{PluginLanguage, PluginUpload, PluginVersion, RegistryError, UploadResult};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_plugin::{LastFault, PluginId, PluginInstance, World, built_ins};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok, to_json};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{BodyLimit, PathParams, parameter, query, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::plugin_json::{
    NAME_PATTERN, PluginQuarantine, PluginRelease, PluginSummary, RemainingFault, VersionSummary,
};
use super::{PLUGINS_PATH, TAG};
use crate::support::pagination::{ListRequest, paginate};

/// How many users of each kind the "in use" error lists.
const MAX_LISTED_USERS: usize = 10;

/// A plugin's code can contain secrets. The administrators of what uses plugins may read it.
const CODE_READERS: Access = Access::AnyRole(&[
    Role::TidegatePluginAdmin,
    Role::Notification2Admin,
    Role::TidegateInputAdmin,
    Role::TidegateRuleAdmin,
]);
pub(super) const READERS: Access = Access::AnyRole(&[
    Role::TidegatePluginAdmin,
    Role::Notification2Admin,
    Role::TidegateInputAdmin,
    Role::TidegateRuleAdmin,
    Role::TidegateConfigRead,
]);

pub(crate) fn routes() -> Vec<GatewayRoute> {
    let plugin = |suffix: &str| GatewayRoute::new(format!("{PLUGINS_PATH}/{{name}}{suffix}")).parameter(plugin_name);
    let version = |suffix: &str| plugin(&format!("/versions/{{version}}{suffix}")).parameter(plugin_version);
    vec![
        HttpRoute::new(PLUGINS_PATH).get(READERS, list, describe_list).post(
            Access::Role(Role::TidegatePluginAdmin),
            upload,
            describe_upload,
        ),
        plugin("").get(READERS, get, describe_get).delete(
            Access::Role(Role::TidegatePluginAdmin),
            delete,
            describe_delete,
        ),
        plugin("/release").post(Access::Role(Role::TidegatePluginAdmin), release, describe_release),
        version("").get(READERS, get_version, describe_get_version).delete(
            Access::Role(Role::TidegatePluginAdmin),
            delete_version,
            describe_delete_version,
        ),
        version("/wasm").get(CODE_READERS, download, describe_download),
        version("/release").post(Access::Role(Role::TidegatePluginAdmin), release_version, describe_release_version),
    ]
}

pub(super) fn plugin_name() -> Parameter {
    Parameter::path("name", "The plugin name.").schema(json!({"type": "string", "minLength": 1}))
}

fn plugin_version() -> Parameter {
    Parameter::path("version", "A version number, or `latest` for the newest version.")
        .schema(json!({"type": "string", "minLength": 1}))
}

fn describe_upload() -> Operation {
    let name = "The plugin name. All versions of a plugin must be of the same kind. The names of built-in \
                filters, transforms and metadata plugins are reserved.";
    let world = "The kind of plugin that a script is. A component declares its own kind.";
    let worlds = ["filter", "transform", "decoder", "processor", "rule", "driver"];
    let settings = "Settings, as JSON text, that the plugin must accept. Without this parameter, the gateway tries an \
                    empty object. If the plugin rejects the empty object, the upload still succeeds and `configure` \
                    in the response shows the error.";
    let component = "A WebAssembly component that implements a world in `wit/plugin.wit`, at most \
                     `plugins.max_bytes` bytes.";
    let script = "The source code of a JavaScript function.";
    Operation::new(TAG, "Upload a plugin")
        .description(
            "Creates the next version of the plugin `name`, even if the upload is identical to the previous version. \
             Versions are immutable, and the number of a deleted version is never reused. The gateway compiles, links \
             and configures the plugin before storing it. Problems that the plugin's author must fix return 422.",
        )
        .parameter(Parameter::query("name", name).required().schema(json!({"type": "string", "pattern": NAME_PATTERN})))
        .parameter(Parameter::query("world", world).schema(json!({"enum": worlds})))
        .parameter(Parameter::query("settings", settings).schema(json!({"type": "string", "minLength": 1})))
        .body_as("application/wasm", json!({"type": "string", "format": "binary", "description": component}))
        .body_as("text/javascript", json!({"type": "string", "description": script}))
        .response(201, "The new version was stored.", schema::<VersionSummary>())
        .location_header()
        .errors(&[507])
}

async fn upload(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let principal = &caller.principal;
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
    let mut summary = VersionSummary::new(&app, &caller, &version);
    summary.configure = settings_error.map(String::from);
    Ok(created_at(&summary.link, &summary))
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the tenant's plugins and the built-in plugins, sorted by name")
        .page("A page of plugins.", "PluginPage", "plugins", schema::<PluginSummary>())
        .vendor_type("plugincollection")
}

async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let list = ListRequest::parse(&caller, &uri)?;
    let uploaded = app.registry.list(tenant).await?;
    let mut plugins: Vec<_> =
        uploaded.values().filter_map(|versions| PluginSummary::uploaded(&app, &caller, versions)).collect();
    // An uploaded plugin hides a built-in one of the same name, which may have been added after the upload.
    let visible_built_ins = built_ins().filter(|(name, _)| !uploaded.contains_key(*name));
    plugins.extend(visible_built_ins.map(|(name, world)| PluginSummary::built_in(&app, &caller, name, world)));
    plugins.sort_by(|a, b| a.name.cmp(&b.name));
    let body = list.render("plugins", plugins.len(), paginate(plugins, list.page));
    Ok(read_response(&headers, "plugincollection", body))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a plugin with its versions")
        .response(200, "The plugin.", schema::<PluginSummary>())
        .vendor_type("plugin")
        .errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let versions = app.registry.versions_of(tenant, &name).await?;
    let plugin = PluginSummary::uploaded(&app, &caller, &versions).or_else(|| {
        let (name, world) = built_ins().find(|(built_in_name, _)| *built_in_name == name)?;
        Some(PluginSummary::built_in(&app, &caller, name, world))
    });
    let plugin = plugin.ok_or(RegistryError::Missing { name, version: None })?;
    Ok(read_response(&headers, "plugin", to_json(&plugin)))
}

fn describe_get_version() -> Operation {
    Operation::new(TAG, "Get a plugin version")
        .response(200, "The version.", schema::<VersionSummary>())
        .vendor_type("pluginversion")
        .errors(&[404])
}

async fn get_version(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let version = find_version(&app, &caller.principal.tenant, names).await?;
    Ok(read_response(&headers, "pluginversion", to_json(&VersionSummary::new(&app, &caller, &version))))
}

fn describe_download() -> Operation {
    Operation::new(TAG, "Download a plugin version")
        .description("Returns the uploaded file, byte for byte.")
        .empty_response(200, "The WebAssembly component or the script.")
        .content("application/wasm", json!({}))
        .content("text/javascript", json!({"type": "string"}))
        .errors(&[404])
}

async fn download(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let version = find_version(&app, tenant, names).await?;
    let body = app.registry.body(tenant, &version).await?;
    Ok(([(CONTENT_TYPE, version.language.media_type())], body).into_response())
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete a plugin")
        .empty_response(204, "The plugin and all its versions were deleted.")
        .errors(&[404, 409, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let _subscription_guard = app.subscription_lock.lock().await;
    let versions = app.registry.versions_of(tenant, &name).await?;
    if versions.is_empty() {
        return Err(RegistryError::Missing { name, version: None }.into());
    }
    delete_versions(&app, tenant, &versions).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_delete_version() -> Operation {
    Operation::new(TAG, "Delete a plugin version")
        .empty_response(204, "The version was deleted. Its number is never reused.")
        .errors(&[404, 409, 507])
}

async fn delete_version(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let _subscription_guard = app.subscription_lock.lock().await;
    let version = find_version(&app, tenant, names).await?;
    delete_versions(&app, tenant, &[version]).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_release() -> Operation {
    Operation::new(TAG, "Release a plugin from quarantine")
        .description(
            "Releases all versions of the plugin, or a built-in plugin, in this tenant. Held messages of the \
             subscriptions and inputs that use the plugin are processed again, in order. The response is sent once \
             every held message has been processed or the remaining ones have failed again. Releasing the plugin of a \
             rule needs the rights for that rule.",
        )
        .response(200, "The outcome for the held messages.", schema::<PluginRelease>())
        .errors(&[404, 507])
}

async fn release(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let mut plugins: Vec<_> = app.registry.versions_of(tenant, &name).await?.iter().map(|row| row.id(tenant)).collect();
    if plugins.is_empty() {
        plugins.extend(
            built_ins().filter(|(built_in_name, _)| *built_in_name == name).map(|(name, _)| PluginId::built_in(name)),
        );
    }
    if plugins.is_empty() {
        return Err(RegistryError::Missing { name, version: None }.into());
    }
    lift_quarantine(&app, &caller.principal, &plugins).await
}

fn describe_release_version() -> Operation {
    Operation::new(TAG, "Release a plugin version from quarantine")
        .description("Works like releasing the whole plugin, but for one version.")
        .response(200, "The outcome for the held messages.", schema::<PluginRelease>())
        .errors(&[404, 507])
}

async fn release_version(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(names): PathParams<(String, String)>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let version = find_version(&app, tenant, names).await?;
    lift_quarantine(&app, &caller.principal, &[version.id(tenant)]).await
}

/// Releasing the plugin of a rule starts the rule again, so it needs the same rights as enabling the rule.
fn check_rule_rights(app: &Gateway, caller: &Principal, plugins: &[PluginId]) -> Result<(), ApiError> {
    let tenant = &caller.tenant;
    let quarantined = plugins.iter().filter(|plugin| app.plugins.quarantine().get(tenant, plugin).is_some());
    let names: BTreeSet<_> = quarantined.flat_map(|plugin| app.rules.plugin_users(tenant, plugin)).collect();
    for rule in app.rules.compiled(tenant).iter().filter(|rule| rule.enabled && names.contains(&rule.name)) {
        gate::check_use(app, caller, &rule.powers())?;
    }
    Ok(())
}

/// Lifts the tenant's quarantine of `plugins`, and evaluates the held messages of their subscriptions and inputs
/// again.
async fn lift_quarantine(app: &Gateway, caller: &Principal, plugins: &[PluginId]) -> Result<Response, ApiError> {
    check_rule_rights(app, caller, plugins)?;
    let tenant = &caller.tenant;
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
    let latest_fault = faults.into_iter().max_by_key(|(_, fault)| fault.time_ms);
    Ok(ok(&PluginRelease {
        lifted: lifted > 0,
        subscriptions,
        inputs: inputs.len(),
        passed,
        dropped,
        held,
        last_fault: latest_fault.map(|(plugin, fault)| RemainingFault::new(app, caller, &plugin, fault)),
        quarantine: plugins.iter().find_map(|plugin| PluginQuarantine::find(app, caller, plugin)),
    }))
}

/// Returns the most recent fault of any of these plugins.
fn last_fault<'a>(instances: impl IntoIterator<Item = &'a PluginInstance>) -> Option<(PluginId, LastFault)> {
    let faults = instances
        .into_iter()
        .filter_map(|instance| Some((instance.plugin().id().clone(), instance.subscription_usage().last_fault?)));
    faults.max_by_key(|(_, fault)| fault.time_ms)
}

/// Parses the name of a kind of plugin.
pub fn parse_world(name: &str) -> Result<World, InvalidInput> {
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
    app: &Gateway,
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
pub async fn delete_versions(app: &Gateway, tenant: &Tenant, versions: &[PluginVersion]) -> Result<(), ApiError> {
    for row in versions {
        let id = row.id(tenant);
        let rules = app.rules.plugin_users(tenant, &id);
        let mut routes = app.routes.routes_using_plugin(tenant, &id);
        let inputs = app.inputs.using_plugin(tenant, &id);
        let outputs: Vec<_> =
            routes.iter().filter_map(|route| route.topic.owning_output().map(str::to_owned)).collect();
        routes.retain(|route| route.topic.owning_output().is_none());
        let subscriptions = routes.iter().map(|route| match &route.protocol {
            Some(subscription) => subscription.name().to_owned(),
            None => format!("{} ({})", route.id, route.topic.name),
        });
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
