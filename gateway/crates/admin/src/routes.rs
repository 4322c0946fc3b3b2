//! The top-level HTTP router: the admin routes, merged with those of each protocol family.

use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete, get, post, put};
use axum::{Router, middleware};
use hyper::{HeaderMap, Uri};
use tidegate_core::error::ApiError;
use tidegate_server::http::routes::{HttpRoute, route};
use tidegate_server::http::shared_state::HandlerState;
use tidegate_server::http::{cors, routes};

use super::api::devices::{DEVICES_PATH, commands, handlers as device_handlers, pins};
use super::api::inputs::{discovery, drivers, handlers as inputs, serial_ports};
use super::api::mqtt::{bridges, broker};
use super::api::outputs::{dead_letters, handlers as push};
use super::api::plugins::{canary, explain, handlers as plugins, input_canary, input_explain, script_trial, trial};
use super::api::rules::{RULES_PATH, SITE_SETTINGS_PATH, TRIALS_PATH, firings, handlers as rules, trials};
use super::api::storage::{backup, compaction, retention};
use super::api::{
    destinations, held_messages, history_query, import, live, login, overview, tenants, topics, webhooks,
};
use super::cumulocity_api::{device_registration as devices, messaging_management as messaging, users};
use super::monitoring::{health, metrics, status};
use super::site::handlers as site;
use super::{AdminState, console, openapi};

type RouterFactory = Box<dyn FnOnce(&Arc<AdminState>) -> Router>;

/// The routes of one protocol family.
pub(super) struct RouteFamily {
    /// Each path with its methods, which a test compares with the OpenAPI document.
    #[cfg(test)]
    pub(super) paths: Vec<(String, &'static str)>,
    router: RouterFactory,
}

impl RouteFamily {
    fn new<S: HandlerState + Clone>(
        stateful: impl Iterator<Item = HttpRoute<S>>,
        stateless: impl Iterator<Item = HttpRoute<S>>,
        state: fn(&Arc<AdminState>) -> S,
    ) -> Self {
        let stateful: Vec<_> = stateful.collect();
        let stateless: Vec<_> = stateless.collect();
        Self {
            #[cfg(test)]
            paths: stateful.iter().chain(&stateless).map(|route| (route.path.to_string(), route.allowed)).collect(),
            router: Box::new(move |app| routes::router(stateful.into_iter(), stateless.into_iter(), state(app))),
        }
    }
}

/// All routes that [`router`] serves.
pub(super) fn families() -> [RouteFamily; 4] {
    [
        RouteFamily::new(stateful_routes(), stateless_routes(), Arc::clone),
        RouteFamily::new(
            tidegate_cumulocity::routes::stateful_routes(),
            tidegate_cumulocity::routes::stateless_routes(),
            |app| app.core.clone(),
        ),
        RouteFamily::new(tidegate_dsh::routes::stateful_routes(), tidegate_dsh::routes::stateless_routes(), |app| {
            app.dsh.clone()
        }),
        RouteFamily::new(tidegate_ngsi::routes::stateful_routes(), std::iter::empty(), |app| app.ngsi.clone()),
    ]
}

/// Builds the gateway's router. It expects paths without empty segments, which the listener removes.
pub fn router(app: &Arc<AdminState>) -> Router {
    let routers = families().into_iter().map(|family| (family.router)(app));
    let router = routers.fold(Router::new(), Router::merge).fallback(not_found);
    if app.config.http.cors_origins.is_none() {
        return router;
    }
    router.layer(middleware::from_fn_with_state(Arc::new(app.config.http.clone()), cors::apply))
}

/// The 404 fallback. Clients check the error identifier to detect whether a microservice is installed.
pub(super) async fn not_found(uri: Uri, headers: HeaderMap) -> Response {
    if let Some(response) = tidegate_ngsi::unknown_paths::response(uri.path(), &headers) {
        return response;
    }
    let api = if uri.path().starts_with("/service/") { "microservice" } else { "general" };
    ApiError::not_found(api, "There is nothing at this path.").into_response()
}

/// Routes whose handlers take locks or change in-memory state, and so run in their own task.
fn stateful_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    let backup_route = route("/tidegate/v1/backup", "POST", post(backup::create));
    let compact_route = route("/tidegate/v1/compact", "POST", post(compaction::compact));
    let site_route = route("/tidegate/v1/site", "GET, PUT", get(site::get).put(site::put));
    subscription_routes()
        .chain(account_routes())
        .chain(topic_routes())
        .chain(broker_routes())
        .chain(device_routes())
        .chain(commands::routes())
        .chain(pins::routes())
        .chain(destinations::routes())
        .chain(retention::routes())
        .chain(input_routes())
        .chain(rule_routes())
        .chain(plugin_routes())
        .chain(webhook_routes())
        .chain(login::routes())
        .chain(live::routes())
        .chain(overview::routes())
        .chain([backup_route, compact_route, site_route])
}

/// Tidegate's extensions for subscriptions and consumers.
fn subscription_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    [
        route(
            "/tidegate/v1/subscriptions/{id}/canary",
            "GET, PUT, DELETE",
            get(canary::get).put(canary::update).delete(canary::delete),
        ),
        route("/tidegate/v1/subscriptions/{id}/canary/promote", "POST", post(canary::promote)),
        route("/tidegate/v1/subscriptions/{id}/usage", "GET", get(plugins::get_subscription_usage)),
        route(
            "/tidegate/v1/subscriptions/{id}/held",
            "GET, DELETE",
            get(held_messages::list).delete(held_messages::discard),
        ),
        route("/tidegate/v1/subscriptions/{id}/release", "POST", post(held_messages::release)),
        route("/tidegate/v1/consumers", "GET, POST", get(push::list).post(push::create)),
        route("/tidegate/v1/consumers/{id}", "GET, PUT, DELETE", get(push::get).put(push::update).delete(push::delete)),
        route("/tidegate/v1/consumers/{id}/test", "POST", post(push::test)),
        route(
            "/tidegate/v1/consumers/{id}/dead-letters",
            "GET, DELETE",
            get(dead_letters::list).delete(dead_letters::delete_all),
        ),
        route("/tidegate/v1/consumers/{id}/dead-letters/{messageId}", "DELETE", delete(dead_letters::delete)),
        route("/tidegate/v1/consumers/{id}/dead-letters/{messageId}/retry", "POST", post(dead_letters::retry)),
    ]
    .into_iter()
}

/// Users, tenants and device registration.
fn account_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    [
        route("/user/currentUser", "GET, PUT", get(users::get_current).put(users::update_current)),
        route("/user/currentUser/password", "PUT", put(users::update_own_password)),
        route("/user/{tenant}/users", "GET, POST", get(users::list).post(users::create)),
        route(
            "/user/{tenant}/users/{id}",
            "GET, PUT, DELETE",
            get(users::get).put(users::update).delete(users::delete),
        ),
        route("/user/{tenant}/users/{id}/password", "PUT", put(users::update_password)),
        route("/devicecontrol/newDeviceRequests", "GET, POST", get(devices::list).post(devices::create)),
        route("/devicecontrol/newDeviceRequests/acceptAll", "POST", post(devices::accept_all)),
        route("/devicecontrol/newDeviceRequests/limit", "GET", get(devices::get_limit)),
        route(
            "/devicecontrol/newDeviceRequests/{id}",
            "GET, PUT, DELETE",
            get(devices::get).put(devices::accept).delete(devices::delete),
        ),
        route("/devicecontrol/deviceCredentials", "POST", post(devices::request_credentials)),
        route("/tidegate/v1/tenants", "GET, POST", get(tenants::list).post(tenants::create)),
        route("/tidegate/v1/tenants/{id}", "GET, DELETE", get(tenants::get).delete(tenants::delete)),
    ]
    .into_iter()
}

/// Topics and their consumers.
fn topic_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    const NAMESPACES: &str = "/service/messaging-management/tenants/{tenant}/namespaces";
    const TOPIC: &str = "{namespace}/topics/{topic}/types/{persistence}";
    let messaging = |rest: &str, allowed, methods| route(format!("{NAMESPACES}{rest}"), allowed, methods);
    [
        route("/tidegate/v1/topics", "GET", get(topics::list)),
        route(
            "/tidegate/v1/topics/{persistence}/{topic}",
            "GET, PUT, DELETE",
            get(topics::get).put(topics::update).delete(topics::delete),
        ),
        route(
            "/tidegate/v1/tenants/{tenant}/backlog",
            "GET, PUT, DELETE",
            get(topics::get_defaults).put(topics::update_defaults).delete(topics::delete_defaults),
        ),
        messaging("", "GET", get(messaging::list_namespaces)),
        messaging("/{namespace}", "GET", get(messaging::get_namespace)),
        messaging("/{namespace}/policies", "GET", get(messaging::get_policies)),
        messaging("/{namespace}/topics", "GET", get(messaging::list_namespace_topics)),
        messaging(&format!("/{TOPIC}"), "GET", get(messaging::get_topic)),
        messaging(&format!("/{TOPIC}/subscribers"), "GET", get(messaging::list_subscribers)),
        messaging(&format!("/{TOPIC}/subscribers/{{subscriber}}"), "DELETE", delete(messaging::unsubscribe)),
    ]
    .into_iter()
}

/// The MQTT broker.
fn broker_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    [
        route("/tidegate/v1/bridges", "GET", get(bridges::list)),
        route(
            "/tidegate/v1/bridges/{name}",
            "GET, PUT, DELETE",
            get(bridges::get).put(bridges::put).delete(bridges::delete),
        ),
        route(import::IMPORT_PATH, "POST", post(import::create)),
        route("/tidegate/v1/mqtt/clients", "GET", get(broker::list_clients)),
        route("/tidegate/v1/mqtt/clients/{clientId}", "DELETE", delete(broker::disconnect)),
        route("/tidegate/v1/mqtt/sessions", "GET", get(broker::list_sessions)),
        route("/tidegate/v1/mqtt/sessions/{clientId}", "DELETE", delete(broker::delete_session)),
        route("/tidegate/v1/mqtt/retained", "GET", get(broker::list_retained)),
        route("/tidegate/v1/mqtt/permissions", "GET", get(broker::list_permissions)),
        route(
            "/tidegate/v1/mqtt/permissions/{user}",
            "GET, PUT, DELETE",
            get(broker::get_permissions).put(broker::update_permissions).delete(broker::delete_permissions),
        ),
    ]
    .into_iter()
}

/// Devices and their current values.
fn device_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    [
        route(DEVICES_PATH, "GET", get(device_handlers::list)),
        route(
            format!("{DEVICES_PATH}/{{id}}"),
            "GET, PUT, DELETE",
            get(device_handlers::get).put(device_handlers::rename).delete(device_handlers::delete),
        ),
    ]
    .into_iter()
}

/// Inputs and their messages.
fn input_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    const INPUT: &str = "/tidegate/v1/inputs/{name}";
    [
        route("/tidegate/v1/inputs", "GET", get(inputs::list)),
        route(INPUT, "GET, PUT, DELETE", get(inputs::get).put(inputs::put).delete(inputs::delete)),
        route(discovery::DISCOVERY_PATH, "GET", get(discovery::overview)),
        route(format!("{INPUT}/entities"), "GET", get(discovery::list_entities)),
        route(format!("{INPUT}/approve"), "POST", post(discovery::approve)),
        route(format!("{INPUT}/samples"), "GET", get(inputs::list_samples)),
        route(format!("{INPUT}/frames"), "GET", get(drivers::list_frames)),
        route(format!("{INPUT}/held"), "GET, DELETE", get(inputs::list_held).delete(inputs::discard_held)),
        route(format!("{INPUT}/release"), "POST", post(inputs::release)),
        route(
            format!("{INPUT}/canary"),
            "GET, PUT, DELETE",
            get(input_canary::get).put(input_canary::update).delete(input_canary::delete),
        ),
        route(format!("{INPUT}/canary/promote"), "POST", post(input_canary::promote)),
    ]
    .into_iter()
}

/// Rules, and the time zone and location that they use.
fn rule_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    [
        route(RULES_PATH, "GET", get(rules::list)),
        route("/tidegate/v1/firings", "GET", get(firings::list)),
        route(
            format!("{RULES_PATH}/{{name}}"),
            "GET, PUT, DELETE",
            get(rules::get).put(rules::put).delete(rules::delete),
        ),
        route(SITE_SETTINGS_PATH, "GET, PUT", get(rules::get_settings).put(rules::put_settings)),
    ]
    .into_iter()
}

/// The webhooks of inputs, without and with a topic.
fn webhook_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    [
        route("/tidegate/v1/webhooks/{tenant}/{name}", "POST", post(webhooks::receive)),
        route("/tidegate/v1/webhooks/{tenant}/{name}/{*topic}", "POST", post(webhooks::receive)),
    ]
    .into_iter()
}

/// The plugin registry.
fn plugin_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    const VERSION: &str = "/tidegate/v1/plugins/{name}/versions/{version}";
    [
        route("/tidegate/v1/plugins", "GET, POST", get(plugins::list).post(plugins::upload)),
        route("/tidegate/v1/plugins/{name}", "GET, DELETE", get(plugins::get).delete(plugins::delete)),
        route("/tidegate/v1/plugins/{name}/release", "POST", post(plugins::release)),
        route(VERSION, "GET, DELETE", get(plugins::get_version).delete(plugins::delete_version)),
        route(format!("{VERSION}/wasm"), "GET", get(plugins::download)),
        route(format!("{VERSION}/release"), "POST", post(plugins::release_version)),
    ]
    .into_iter()
}

/// Routes whose handlers neither take locks nor change in-memory state, and so need no task of their own.
fn stateless_routes() -> impl Iterator<Item = HttpRoute<Arc<AdminState>>> {
    [
        route("/tidegate/v1/subscriptions/{id}/explain", "POST", post(explain::explain)),
        route("/tidegate/v1/inputs/{name}/explain", "POST", post(input_explain::explain)),
        route("/tidegate/v1/inputs/{name}/query", "POST", post(drivers::query)),
        route(serial_ports::SERIAL_PORTS_PATH, "GET", get(serial_ports::list)),
        route("/tidegate/v1/plugins/{name}/versions/{version}/try", "POST", post(trial::try_plugin)),
        route("/tidegate/v1/script-trials", "POST", post(script_trial::try_script)),
        route(history_query::HISTORY_PATH, "GET", get(history_query::get)),
        route(TRIALS_PATH, "POST", post(trials::create)),
        route("/user/roles", "GET", get(users::list_roles)),
        route("/user/roles/{id}", "GET", get(users::get_role)),
        route("/user/{tenant}/userByName/{id}", "GET", get(users::get)),
        route("/health/live", "GET", get(health::live)),
        route("/health/ready", "GET", get(health::ready)),
        route("/metrics", "GET", get(metrics::get)),
        route("/tidegate/v1/status", "GET", get(status::get)),
        route("/openapi.json", "GET", get(openapi::document)),
    ]
    .into_iter()
    .chain(console::routes())
}
