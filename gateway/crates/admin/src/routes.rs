//! The top-level HTTP router: the admin routes, merged with those of each protocol family.

use std::sync::Arc;

use axum::{Router, middleware};
use tidegate_audit::audited;
use tidegate_influx::routes as influx;
use tidegate_server::access::Role;
use tidegate_server::http::methods::{delete, get, post, put};
use tidegate_server::http::route_access::Access;
#[cfg(test)]
use tidegate_server::http::routes::RouteDescription;
use tidegate_server::http::routes::{HttpRoute, route};
use tidegate_server::http::shared_state::HandlerState;
use tidegate_server::http::{cors, routes};

use super::cumulocity_api::{device_registration as devices, messaging_management as messaging, users};
use super::lock_outs::admitting_lock_outs;
use super::monitoring::status::STATISTICS_READERS;
use super::monitoring::{health, metrics};
use super::unknown_paths::not_found;
use super::{AdminRoute, AdminState, api, console, monitoring, openapi, site_file};

type RouterFactory = Box<dyn FnOnce(&Arc<AdminState>) -> Router>;

/// The routes of one protocol family.
pub(super) struct RouteFamily {
    /// Each path with its methods and description, for the tests that generate and check the OpenAPI document.
    #[cfg(test)]
    pub(super) paths: Vec<DeclaredPath>,
    router: RouterFactory,
}

#[cfg(test)]
pub(super) struct DeclaredPath {
    /// In the syntax of OpenAPI.
    pub(super) path: String,
    pub(super) methods: Vec<(&'static str, Access)>,
    pub(super) description: RouteDescription,
}

impl RouteFamily {
    fn new<S: HandlerState + Clone>(routes: Vec<HttpRoute<S>>, state: fn(&Arc<AdminState>) -> S) -> Self {
        Self {
            #[cfg(test)]
            paths: routes
                .iter()
                .map(|route| DeclaredPath {
                    path: route.path.replace("{*", "{"),
                    methods: route.access(),
                    description: route.description.clone(),
                })
                .collect(),
            router: Box::new(move |app| {
                let shared = &app.core.shared;
                let routes = routes.into_iter().map(|route| admitting_lock_outs(audited(route, shared), shared));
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
        api::rollouts::routes(),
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
        api::plugins::ranking::routes(),
        api::rules::firings::routes(),
        api::rules::handlers::routes(),
        api::rules::runs::routes(),
        api::rules::trials::routes(),
        api::storage::backup::routes(),
        monitoring::losses::routes(),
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
        route(
            "/user/currentUser",
            get(Access::AnyUser, users::get_current).put(Access::AnyUser, users::update_current),
        ),
        route("/user/currentUser/password", put(Access::AnyUser, users::update_own_password)),
        route(
            "/user/{tenant}/users",
            get(Access::Role(Role::UserManagementAdmin), users::list)
                .post(Access::Role(Role::UserManagementAdmin), users::create),
        ),
        route(
            "/user/{tenant}/users/{id}",
            get(Access::Role(Role::UserManagementAdmin), users::get)
                .put(Access::Role(Role::UserManagementAdmin), users::update)
                .delete(Access::Role(Role::UserManagementAdmin), users::delete),
        ),
        route(
            "/user/{tenant}/users/{id}/password",
            put(Access::Role(Role::UserManagementAdmin), users::update_password),
        ),
        route(
            "/devicecontrol/newDeviceRequests",
            get(Access::Role(Role::DeviceControlRead), devices::list)
                .post(Access::Role(Role::DeviceControlAdmin), devices::create),
        ),
        route(
            "/devicecontrol/newDeviceRequests/acceptAll",
            post(Access::Role(Role::DeviceControlAdmin), devices::accept_all),
        ),
        route("/devicecontrol/newDeviceRequests/limit", get(Access::Role(Role::DeviceControlRead), devices::get_limit)),
        route(
            "/devicecontrol/newDeviceRequests/{id}",
            get(Access::Role(Role::DeviceControlRead), devices::get)
                .put(Access::Role(Role::DeviceControlAdmin), devices::accept)
                .delete(Access::Role(Role::DeviceControlAdmin), devices::delete),
        ),
        route(
            "/devicecontrol/deviceCredentials",
            post(Access::Role(Role::DeviceBootstrap), devices::request_credentials),
        ),
    ]
    .into_iter()
}

/// Cumulocity's view of topics and their consumers.
fn messaging_routes() -> impl Iterator<Item = AdminRoute> {
    const NAMESPACES: &str = "/service/messaging-management/tenants/{tenant}/namespaces";
    const TOPIC: &str = "{namespace}/topics/{topic}/types/{persistence}";
    let messaging = |rest: &str, methods| route(format!("{NAMESPACES}{rest}"), methods);
    [
        messaging("", get(STATISTICS_READERS, messaging::list_namespaces)),
        messaging("/{namespace}", get(STATISTICS_READERS, messaging::get_namespace)),
        messaging("/{namespace}/policies", get(STATISTICS_READERS, messaging::get_policies)),
        messaging("/{namespace}/topics", get(STATISTICS_READERS, messaging::list_namespace_topics)),
        messaging(&format!("/{TOPIC}"), get(STATISTICS_READERS, messaging::get_topic)),
        messaging(&format!("/{TOPIC}/subscribers"), get(STATISTICS_READERS, messaging::list_subscribers)),
        messaging(
            &format!("/{TOPIC}/subscribers/{{subscriber}}"),
            delete(Access::AnyRole(&[Role::Notification2Admin, Role::TenantManagementAdmin]), messaging::unsubscribe),
        ),
    ]
    .into_iter()
}

/// The other routes whose handlers neither take locks nor change in-memory state.
fn stateless_routes() -> impl Iterator<Item = AdminRoute> {
    [
        route("/user/roles", get(Access::AnyUser, users::list_roles)),
        route("/user/roles/{id}", get(Access::AnyUser, users::get_role)),
        route("/user/{tenant}/userByName/{id}", get(Access::Role(Role::UserManagementAdmin), users::get)),
        route("/ca.pem", get(Access::Public, api::ca_certificate::get)),
        route("/health/live", get(Access::Public, health::live)),
        route("/health/ready", get(Access::Public, health::ready)),
        route(
            "/metrics",
            get(
                Access::AnyRoleUnless(
                    |config| config.metrics.public,
                    &[Role::TidegateMetricsRead, Role::TidegateOperator],
                ),
                metrics::get,
            ),
        ),
        route("/openapi.json", get(Access::Public, openapi::document)),
    ]
    .into_iter()
    .chain(console::routes())
}
