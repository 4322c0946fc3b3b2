//! The top-level HTTP router: the admin routes, merged with those of each protocol family.

use std::sync::Arc;

use axum::{Router, middleware};
use tidegate_audit::audited;
use tidegate_influx::routes as influx;
use tidegate_server::http::methods::{delete, get, post, put};
#[cfg(test)]
use tidegate_server::http::routes::RouteDescription;
use tidegate_server::http::routes::{HttpRoute, route};
use tidegate_server::http::shared_state::HandlerState;
use tidegate_server::http::{cors, routes};

use super::cumulocity_api::{device_registration as devices, messaging_management as messaging, users};
use super::monitoring::{health, metrics};
use super::unknown_paths::not_found;
use super::{AdminRoute, AdminState, api, console, monitoring, openapi, site_file};

type RouterFactory = Box<dyn FnOnce(&Arc<AdminState>) -> Router>;

/// The routes of one protocol family.
pub(super) struct RouteFamily {
    /// Each path with its methods and description, for the tests that generate and check the OpenAPI document.
    #[cfg(test)]
    pub(super) paths: Vec<(String, String, RouteDescription)>,
    router: RouterFactory,
}

impl RouteFamily {
    fn new<S: HandlerState + Clone>(routes: Vec<HttpRoute<S>>, state: fn(&Arc<AdminState>) -> S) -> Self {
        Self {
            #[cfg(test)]
            paths: routes
                .iter()
                .map(|route| (route.path.to_string(), route.allowed(), route.description.clone()))
                .collect(),
            router: Box::new(move |app| {
                let routes = routes.into_iter().map(|route| audited(route, &app.core.shared));
                routes::router(routes.collect(), state(app))
            }),
        }
    }
}

/// All routes that [`router`] serves.
pub(super) fn families() -> [RouteFamily; 6] {
    let admin = tidegate_routes().chain(account_routes()).chain(messaging_routes());
    let admin = admin.chain(stateless_routes().map(HttpRoute::stateless));
    let cumulocity = tidegate_cumulocity::routes::stateless_routes().map(HttpRoute::stateless);
    let cumulocity = cumulocity.chain(tidegate_cumulocity::routes::stateful_routes());
    [
        RouteFamily::new(admin.collect(), Arc::clone),
        RouteFamily::new(tidegate_audit::api::routes(), |app| app.core.clone()),
        RouteFamily::new(cumulocity.collect(), |app| app.core.clone()),
        RouteFamily::new(tidegate_dsh::routes::routes(), |app| app.dsh.clone()),
        RouteFamily::new(tidegate_ngsi::routes::stateful_routes().collect(), |app| app.ngsi.clone()),
        RouteFamily::new(influx::routes(influx::PREFIX), |app| app.influx.clone()),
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

/// `/tidegate/v1`. Each file of handlers declares its own routes.
fn tidegate_routes() -> impl Iterator<Item = AdminRoute> {
    [
        api::destinations::routes(),
        api::devices::commands::routes(),
        api::devices::handlers::routes(),
        api::devices::pins::routes(),
        api::devices::replacement::routes(),
        api::devices::settings::routes(),
        api::devices::value_deletion::routes(),
        api::held_messages::routes(),
        api::history_query::routes(),
        api::import::routes(),
        api::inputs::discovery::routes(),
        api::inputs::drivers::routes(),
        api::inputs::handlers::routes(),
        api::inputs::serial_ports::routes(),
        api::link::routes(),
        api::live::mqtt_topics::routes(),
        api::live::stream::routes(),
        api::live::topic_messages::routes(),
        api::live::value_changes::routes(),
        api::login::routes(),
        api::sessions::routes(),
        api::sites::routes(),
        api::subscriptions::routes(),
        api::mqtt::bridges::routes(),
        api::mqtt::broker::routes(),
        api::mqtt::permissions::routes(),
        api::dead_letters::routes(),
        api::outputs::handlers::routes(),
        api::overview::routes(),
        api::replay::deliveries::routes(),
        api::replay::stream::routes(),
        api::plugins::canary::routes(),
        api::plugins::explain::routes(),
        api::plugins::handlers::routes(),
        api::plugins::input_canary::routes(),
        api::plugins::input_explain::routes(),
        api::plugins::logs::routes(),
        api::plugins::script_trial::routes(),
        api::plugins::state::routes(),
        api::plugins::trial::routes(),
        api::plugins::usage::routes(),
        api::rules::firings::routes(),
        api::rules::handlers::routes(),
        api::rules::runs::routes(),
        api::rules::trials::routes(),
        api::storage::backup::routes(),
        api::storage::compaction::routes(),
        api::storage::retention::routes(),
        api::tables::routes(),
        api::tenants::routes(),
        api::topics::routes(),
        api::webhooks::routes(),
        monitoring::status::routes(),
        site_file::handlers::routes(),
    ]
    .into_iter()
    .flatten()
}

/// Cumulocity's users and device registration.
fn account_routes() -> impl Iterator<Item = AdminRoute> {
    [
        route("/user/currentUser", get(users::get_current).put(users::update_current)),
        route("/user/currentUser/password", put(users::update_own_password)),
        route("/user/{tenant}/users", get(users::list).post(users::create)),
        route("/user/{tenant}/users/{id}", get(users::get).put(users::update).delete(users::delete)),
        route("/user/{tenant}/users/{id}/password", put(users::update_password)),
        route("/devicecontrol/newDeviceRequests", get(devices::list).post(devices::create)),
        route("/devicecontrol/newDeviceRequests/acceptAll", post(devices::accept_all)),
        route("/devicecontrol/newDeviceRequests/limit", get(devices::get_limit)),
        route("/devicecontrol/newDeviceRequests/{id}", get(devices::get).put(devices::accept).delete(devices::delete)),
        route("/devicecontrol/deviceCredentials", post(devices::request_credentials)),
    ]
    .into_iter()
}

/// Cumulocity's view of topics and their consumers.
fn messaging_routes() -> impl Iterator<Item = AdminRoute> {
    const NAMESPACES: &str = "/service/messaging-management/tenants/{tenant}/namespaces";
    const TOPIC: &str = "{namespace}/topics/{topic}/types/{persistence}";
    let messaging = |rest: &str, methods| route(format!("{NAMESPACES}{rest}"), methods);
    [
        messaging("", get(messaging::list_namespaces)),
        messaging("/{namespace}", get(messaging::get_namespace)),
        messaging("/{namespace}/policies", get(messaging::get_policies)),
        messaging("/{namespace}/topics", get(messaging::list_namespace_topics)),
        messaging(&format!("/{TOPIC}"), get(messaging::get_topic)),
        messaging(&format!("/{TOPIC}/subscribers"), get(messaging::list_subscribers)),
        messaging(&format!("/{TOPIC}/subscribers/{{subscriber}}"), delete(messaging::unsubscribe)),
    ]
    .into_iter()
}

/// The other routes whose handlers neither take locks nor change in-memory state.
fn stateless_routes() -> impl Iterator<Item = AdminRoute> {
    [
        route("/user/roles", get(users::list_roles)),
        route("/user/roles/{id}", get(users::get_role)),
        route("/user/{tenant}/userByName/{id}", get(users::get)),
        route("/ca.pem", get(api::ca_certificate::get)),
        route("/health/live", get(health::live)),
        route("/health/ready", get(health::ready)),
        route("/metrics", get(metrics::get)),
        route("/openapi.json", get(openapi::document)),
    ]
    .into_iter()
    .chain(console::routes())
}
