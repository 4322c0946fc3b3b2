//! `/tidegate/v1/plugins/{name}/logs`: the lines that a plugin has recently logged, and its faults.

use std::collections::HashMap;

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::data_guard::DataOwner;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_engine::plugin_registry::RegistryError;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_monitoring::plugin_uses::UsingItem;
use tidegate_plugin::{LogEntry, RecentLog, SourceDirectory as _, World, built_ins};
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::routes::HttpRoute;

use super::TAG;
use super::handlers::{READERS, plugin_name};

/// The recent lines of all versions of a plugin.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PluginLog {
    /// The lines that the caller may read, oldest first.
    pub lines: Vec<PluginLogLine>,
    /// The number of requested lines that the gateway no longer has, because newer ones have replaced them.
    pub dropped: u64,
    /// The number of requested lines that the caller may not read.
    pub hidden: u64,
    /// The number of the newest line, or 0. Pass it as `after` to get the lines that follow.
    pub last: u64,
}

/// A line that a plugin has logged, or a fault.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct PluginLogLine {
    /// Counts the plugin's lines since the gateway started.
    pub number: u64,
    /// When it was logged.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// The severity. A fault is an `error`.
    #[schemars(extend("enum" = ["debug", "info", "warn", "error"]))]
    pub level: String,
    /// The plugin version. Absent for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub version: Option<u32>,
    /// What the plugin was called for.
    pub used_by: UsingItem,
    /// The device's external id, or else the id of the source. For an input, the source key. Absent if the call was
    /// for several sources or for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The text, truncated.
    pub text: String,
    /// The call stack of a fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new("/tidegate/v1/plugins/{name}/logs").parameter(plugin_name).get(READERS, get, describe_get)]
}

fn describe_get() -> Operation {
    let after = Parameter::query("after", "Only the lines with a higher number.");
    Operation::new(TAG, "Get the recent log lines and faults of a plugin")
        .description(
            "The lines are only in memory. They can quote messages, so the caller gets only the lines of the \
             subscriptions, outputs, inputs and rules whose data the caller may read.",
        )
        .parameter(after.schema(json!({"anyOf": [{"type": "integer", "minimum": 0}, {"const": ""}], "default": 0})))
        .response(200, "The lines.", schema::<PluginLog>())
        .errors(&[404, 422])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["after"])?;
    let after = parameter(&query, "after").map_or(Ok(0), str::parse::<u64>);
    let after = after.map_err(|_| InvalidInput::new("after", "must be the number of a line"))?;
    let is_built_in = built_ins().any(|(built_in_name, _)| built_in_name == name);
    if !is_built_in && app.registry.versions_of(tenant, &name).await?.is_empty() {
        return Err(RegistryError::Missing { name, version: None }.into());
    }
    Ok(ok(&render(&app, &caller.principal, app.plugins.recent_log(tenant, &name, after))))
}

fn render(app: &Gateway, viewer: &Principal, recent: RecentLog) -> PluginLog {
    let mut log = PluginLog { lines: Vec::new(), dropped: recent.dropped, hidden: 0, last: recent.last_number };
    let mut origins: HashMap<(World, u64), Option<UsingItem>> = HashMap::new();
    for LogEntry { number, time_ms, plugin, world, user, source, rule_device, line, stack } in recent.entries {
        let source = source.map(|source| source.to_string());
        let origin = origins.entry((world, user)).or_insert_with(|| visible_origin(app, viewer, world, user));
        let Some(mut used_by) = origin.clone() else {
            log.hidden += 1;
            continue;
        };
        let device = match world {
            // Rules have no id. The source of a call is the rule's name.
            World::Rule => {
                used_by.name = source;
                rule_device.map(String::from)
            }
            World::Decoder | World::Driver => source,
            _ => source.map(|source| app.inventory.external_id(&viewer.tenant, &source).unwrap_or(source)),
        };
        log.lines.push(PluginLogLine {
            number,
            time: format_ms(time_ms),
            level: line.level.into_owned(),
            version: plugin.tenant.as_ref().map(|_| plugin.version),
            used_by,
            device,
            text: line.text.into(),
            stack: stack.map(String::from),
        });
    }
    log
}

/// Names the item with this id, or returns `None` if the viewer may not read its data.
fn visible_origin(app: &Gateway, viewer: &Principal, world: World, id: u64) -> Option<UsingItem> {
    match world {
        World::Rule => DataOwner::Rule.may_read(app, viewer).then(|| UsingItem::new("rule", None, None)),
        World::Decoder | World::Driver => DataOwner::Input.may_read(app, viewer).then(|| {
            let input = app.inputs.list(Some(&viewer.tenant)).into_iter().find(|input| input.queue.id == id);
            UsingItem::new("input", None, input.map(|input| input.queue.name.to_string()))
        }),
        World::Filter | World::Transform | World::Processor | World::Metadata => visible_subscription(app, viewer, id),
    }
}

fn visible_subscription(app: &Gateway, viewer: &Principal, id: u64) -> Option<UsingItem> {
    DataOwner::Subscription(id).check_read(app, viewer).ok()?;
    Some(match app.routes.get(&viewer.tenant, id) {
        Some(route) => UsingItem::of_route(&route),
        None => UsingItem::new("subscription", Some(id.to_string()), None),
    })
}
