//! The handlers for `/tidegate/v1/site`.

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing;
use hyper::HeaderMap;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::http::request::Parts;
use serde_json::Value;
use tidegate_base::json;
use tidegate_base::json::{JsonFields, for_each_field};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_server::access::{AuthError, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{BodyLimit, accepts, json_limits, query, read_body, too_large};
use tidegate_server::http::routes::route;

use super::PLUGIN_CONTENT;
use super::apply::{ApplyOptions, apply};
use super::document::ItemKind;
use super::export::export;
use super::toml_writer::format_site;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

const TOML: &str = "application/toml";

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/site", "GET, PUT", routing::get(get).put(put))]
}

/// GET: returns the current state as a site, with references to environment variables in place of secrets. As TOML, it
/// is the file that `tidegate export` writes, which only names the plugins' files.
pub(crate) async fn get(
    State(app): AdminStateExtractor,
    caller: Caller,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    require_any_site_role(&caller)?;
    let mut site = export(&app, &caller).await?;
    if !accepts(&headers, &ACCEPT, TOML) {
        return Ok(ok(&site));
    }
    let plugins = site.get_mut("plugins").and_then(Value::as_object_mut).into_iter().flatten();
    for fields in plugins.filter_map(|(_, plugin)| plugin.as_object_mut()) {
        fields.remove(PLUGIN_CONTENT);
    }
    let toml = format_site(&site).expect("invariant: an export has the structure of a site");
    Ok(([(CONTENT_TYPE, TOML)], toml).into_response())
}

/// PUT: applies a site, and lists the changes.
pub(crate) async fn put(
    State(app): AdminStateExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    require_any_site_role(&caller)?;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["dryRun", "prune"])?;
    let options = ApplyOptions { dry_run: parse_flag(&query, "dryRun")?, prune: parse_flag(&query, "prune")? };
    let body = read_body(&app, &headers, body, body_limit(&app, &caller)).await?;
    check_body(&app, &body)?;
    let body = app.json_trees.admit(body).await?;
    let site = json::parse(&body)?;
    match apply(&app, &caller, site, options).await {
        Ok(report) => Ok(ok(&report)),
        Err(error) => Ok(error.into_response_with_prefix("The site is invalid, and nothing was changed: ")),
    }
}

/// The roles that a request needs depend on its sections, and are checked later.
fn require_any_site_role(caller: &Caller) -> Result<(), AuthError> {
    // Clients that only send data often have the role for charts, so it does not open this route by itself.
    if ItemKind::ALL.iter().any(|kind| *kind != ItemKind::Chart && caller.principal.allows(kind.role())) {
        return Ok(());
    }
    Err(AuthError::NotAllowed(Role::Notification2Admin))
}

/// The limit of a bulk request, plus the size of all plugins in Base64.
fn body_limit(app: &AdminState, caller: &Caller) -> BodyLimit {
    if !caller.principal.allows(Role::TidegatePluginAdmin) {
        return app.bulk_limit();
    }
    let plugin_bytes = usize::try_from(app.config.plugins.tenant_bytes / 3 * 4).unwrap_or(usize::MAX);
    let bytes = app.config.limits.bulk_bytes.saturating_add(plugin_bytes);
    BodyLimit { bytes, setting: Some("limits.bulk_bytes plus plugins.tenant_bytes") }
}

fn check_body(app: &AdminState, body: &[u8]) -> Result<(), ApiError> {
    let sections = JsonFields::parse(body, &json_limits(&app.config))?;
    // Only the plugins may exceed the usual limit.
    if body.len() - sections.get("plugins").map_or(0, plugin_content_bytes) > app.config.limits.bulk_bytes {
        return Err(too_large(app.bulk_limit()).into());
    }
    Ok(())
}

fn plugin_content_bytes(plugins: &str) -> usize {
    let mut bytes = 0;
    // Planning reports a section that has another shape.
    let _ = for_each_field(plugins, |_, plugin| {
        for_each_field(plugin, |name, raw| {
            if name == PLUGIN_CONTENT && raw.starts_with('"') {
                bytes += raw.len();
            }
            Ok(())
        })
    });
    bytes
}
