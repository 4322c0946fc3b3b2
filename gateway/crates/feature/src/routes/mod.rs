//! The ways in which clients reach a feature, and the router that serves those of all features.

mod router;

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use hyper::{HeaderMap, Uri};
use tidegate_audit::audited;
use tidegate_base::config::{Config, ListenAddr};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::router_bypass::FastRoute;
use tidegate_server::http::routes::{self, HttpRoute, RouteDescription};
use tidegate_server::http::shared_state::HandlerState;
use tidegate_server::mqtt::session::SessionFactory;

pub use self::router::{http_handlers, mqtt_sessions, not_found};
use crate::lock_outs::admitting_lock_outs;
use crate::{Gateway, GatewayRoute};

/// Creates what opens a feature's MQTT sessions. The router is the gateway's, for sessions that call the HTTP API.
pub type MqttSessions = fn(&Arc<Gateway>, &Router) -> Box<dyn SessionFactory>;

/// The routes of one feature.
#[derive(Default)]
pub struct Routes {
    /// Its paths on the gateway's HTTP listeners.
    pub http: Vec<RouteGroup>,
    /// The requests among those that bypass the router, for speed.
    pub fast: Option<fn(&Gateway) -> Vec<FastRoute>>,
    /// Responds to a path that has no route, if it is the feature's and needs an error in the feature's format.
    pub unknown_path: Option<fn(&Uri, &HeaderMap) -> Option<Response>>,
    /// A login goes to the first feature in the list that recognises it.
    pub mqtt: Option<MqttSessions>,
    /// Ports that serve only this feature.
    pub own_listeners: Option<OwnListeners>,
}

impl From<Vec<RouteGroup>> for Routes {
    fn from(http: Vec<RouteGroup>) -> Self {
        Self { http, ..Self::default() }
    }
}

/// A plain and a secure HTTP listener, for clients that cannot add a prefix to their paths.
#[derive(Clone, Copy)]
pub struct OwnListeners {
    /// The section of the settings `addr` and `https_addr`, and the prefix on the gateway's other listeners.
    pub name: &'static str,
    /// Reads those two settings.
    pub addresses: fn(&Config) -> [ListenAddr; 2],
    /// Creates what the listeners serve.
    pub router: fn(&Gateway) -> Router,
}

type RouterFactory = Box<dyn FnOnce(&Arc<Gateway>) -> Router>;

/// HTTP routes whose handlers have the same state, and so the same format of errors.
pub struct RouteGroup {
    /// For the tests that generate and check the OpenAPI document.
    pub paths: Vec<DeclaredPath>,
    router: RouterFactory,
}

/// A route without its handlers.
pub struct DeclaredPath {
    /// In the syntax of OpenAPI.
    pub path: String,
    /// Each method, in upper case, and who may call it.
    pub methods: Vec<(&'static str, Access)>,
    /// What the OpenAPI document says about the path.
    pub description: RouteDescription,
}

impl RouteGroup {
    /// Routes whose handlers get the [`Gateway`].
    pub fn new(routes: impl IntoIterator<Item = GatewayRoute>) -> Self {
        Self::with_state(routes.into_iter().collect(), Arc::clone)
    }

    /// Routes whose handlers get what `state` returns.
    pub fn with_state<S: HandlerState + Clone>(routes: Vec<HttpRoute<S>>, state: fn(&Arc<Gateway>) -> S) -> Self {
        let declare = |route: &HttpRoute<S>| DeclaredPath {
            path: route.path.replace("{*", "{"),
            methods: route.access(),
            description: route.description.clone(),
        };
        Self {
            paths: routes.iter().map(declare).collect(),
            router: Box::new(move |app| {
                let shared = &app.core.shared;
                let routes = routes.into_iter().map(|route| admitting_lock_outs(audited(route, shared), shared));
                routes::router(routes.collect(), state(app))
            }),
        }
    }
}
