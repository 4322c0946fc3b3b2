//! Combines the routes of all features.

use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use axum::{Router, middleware};
use hyper::{HeaderMap, Uri};
use tidegate_core::error::ApiError;
use tidegate_server::http::cors;
use tidegate_server::http::router_bypass::HttpHandlers;
use tidegate_server::mqtt::session::SessionFactory;

use super::Routes;
use crate::{Feature, Gateway};

/// Builds what the HTTP listeners serve. The router expects paths without empty segments, which the listener removes.
pub fn http_handlers(app: &Arc<Gateway>) -> HttpHandlers {
    let mut router = Router::new();
    let mut fast_routes = Vec::new();
    for Routes { http, fast, .. } in app.features.iter().map(Feature::routes) {
        router = http.into_iter().fold(router, |router, group| router.merge((group.router)(app)));
        fast_routes.extend(fast.into_iter().flat_map(|fast| fast(app)));
    }
    router = router.fallback(unknown_path_handler(app));
    if app.config.http.cors_origins.is_some() {
        router = router.layer(middleware::from_fn_with_state(Arc::new(app.config.http.clone()), cors::apply));
    }
    HttpHandlers { router, fast_routes: fast_routes.into() }
}

/// What opens the MQTT sessions of each feature that has some.
pub fn mqtt_sessions(app: &Arc<Gateway>, router: &Router) -> Vec<Box<dyn SessionFactory>> {
    app.features.iter().filter_map(|feature| feature.routes().mqtt).map(|create| create(app, router)).collect()
}

fn unknown_path_handler(app: &Gateway) -> impl Fn(Uri, HeaderMap) -> std::future::Ready<Response> + Clone + use<> {
    let handlers: Arc<[_]> = app.features.iter().filter_map(|feature| feature.routes().unknown_path).collect();
    move |uri, headers| {
        let of_feature = handlers.iter().find_map(|respond| respond(&uri, &headers));
        std::future::ready(of_feature.unwrap_or_else(|| not_found(&uri)))
    }
}

/// The 404 for a path that no feature has. Clients check its identifier to detect whether a microservice is installed.
pub fn not_found(uri: &Uri) -> Response {
    let api = if uri.path().starts_with("/service/") { "microservice" } else { "general" };
    ApiError::not_found(api, "There is nothing at this path.").into_response()
}
