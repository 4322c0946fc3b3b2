//! The files that the binary embeds and serves: the web console, and the OpenAPI document.

mod console;
mod embedded;
mod openapi;

use tidegate_feature::Feature;
use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_server::http::methods::get;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::{HttpRoute, route};

pub use self::openapi::api_schemas;

/// Serves the embedded files.
pub struct AssetsFeature;

impl Feature for AssetsFeature {
    fn routes(&self) -> Routes {
        let routes = console::routes().chain([route("/openapi.json", get(Access::Public, openapi::document))]);
        vec![RouteGroup::new(routes.map(HttpRoute::stateless))].into()
    }
}
