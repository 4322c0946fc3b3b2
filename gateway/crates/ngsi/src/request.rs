//! Helpers for all NGSI-LD handlers: the caller, tenants, contexts and content negotiation.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LINK};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use serde_json::Value;
use tidegate_base::config::Config;
use tidegate_base::json::{JsonFields, JsonLimits, count_plain_fields};
use tidegate_base::message::Tenant;
use tidegate_server::access::{DEFAULT_TENANT, Principal, Role};
use tidegate_server::http::caller::{BaseUrl, Caller};
use tidegate_server::http::problem::{Problem, ProblemKind as Common};
use tidegate_server::http::request::{json_limits, read_body};

use super::NgsiApp;
use super::context::JsonLdContext;
use super::error::{Error, ErrorKind};
use super::subscriptions::endpoint::MediaType;
use super::subscriptions::notifier::context_link;
use super::tenants::{self, TENANT_HEADER, header_value};
use super::visibility::EntityVisibility;
use crate::settings::{NgsiAuth, NgsiConfig};

/// The relation type of a `Link` header that names a context.
const CONTEXT_LINK_REL: &str = "http://www.w3.org/ns/json-ld#context";

/// An attribute takes as much memory when it is written as a plain value as when it is written as an object.
const SIMPLIFIED_ATTRIBUTE_NODES: usize = 10;
/// The usual fields with plain values that are not attributes.
const ATTRIBUTE_FIELDS: [&str; 5] = ["type", "value", "object", "observedAt", "unitCode"];

pub(crate) const WRITE_ROLE: Role = Role::InventoryAdmin;

/// The user and tenant of a request.
pub(crate) struct NgsiCaller {
    pub(crate) tenant: Tenant,
    /// The gateway's URL as the caller sees it.
    pub(crate) base_url: String,
    /// `None` with `ngsi.auth = none`.
    pub(crate) principal: Option<Principal>,
}

/// Whether the configuration opens the API to anyone.
pub(crate) fn needs_no_login(config: &Config) -> bool {
    config.section::<NgsiConfig>().auth == NgsiAuth::None
}

impl FromRequestParts<Arc<NgsiApp>> for NgsiCaller {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<NgsiApp>) -> Result<Self, Error> {
        let header =
            parts.headers.get(TENANT_HEADER).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        if needs_no_login(&app.config) {
            let BaseUrl(base_url) = BaseUrl::from_request_parts(parts, app).await?;
            let tenant = header.map_or_else(|| Ok(DEFAULT_TENANT.into()), |name| tenants::tenant_from_header(&name))?;
            return Ok(Self { tenant, base_url, principal: None });
        }
        let Caller { principal, base_url } = Caller::from_request_parts(parts, app).await?;
        if let Some(name) = header.filter(|name| name != principal.tenant.as_str()) {
            let reason = format!("{TENANT_HEADER}: '{name}' is not the tenant of this user");
            return Err(Error::new(ErrorKind::NonexistentTenant, reason));
        }
        Ok(Self { tenant: principal.tenant.clone(), base_url, principal: Some(principal) })
    }
}

impl NgsiCaller {
    /// Whether the caller may create, change and delete.
    pub(crate) fn may_write(&self) -> bool {
        self.principal.as_ref().is_none_or(|principal| principal.allows(WRITE_ROLE))
    }

    /// Which entities the caller may read.
    pub(crate) fn visibility(&self) -> EntityVisibility {
        self.principal.as_ref().map_or(EntityVisibility::All, EntityVisibility::for_principal)
    }

    /// Returns the tenant, or an error if it does not exist.
    pub(crate) fn existing_tenant(&self, app: &NgsiApp) -> Result<&Tenant, Error> {
        if app.tenants.exists(&self.tenant) {
            return Ok(&self.tenant);
        }
        let name = header_value(&self.tenant).unwrap_or_default();
        Err(Error::new(ErrorKind::NonexistentTenant, format!("{TENANT_HEADER}: there is no tenant '{name}' yet")))
    }

    /// Adds the tenant header to a response.
    pub(crate) fn response(&self, response: impl IntoResponse) -> Response {
        let mut response = response.into_response();
        if let Some(name) = header_value(&self.tenant).and_then(|name| HeaderValue::from_bytes(name.as_bytes()).ok()) {
            response.headers_mut().insert(TENANT_HEADER, name);
        }
        response
    }
}

/// A request body with its JSON-LD context.
pub(crate) struct JsonLdBody {
    pub(crate) text: Bytes,
    pub(crate) context: Arc<JsonLdContext>,
    /// The context as given in the body or the `Link` header. Null if there is none.
    pub(crate) context_json: Value,
    pub(crate) limits: JsonLimits,
}

impl JsonLdBody {
    /// Reads a JSON object, and resolves the context from the body or the `Link` header.
    pub(crate) async fn read(
        app: &NgsiApp,
        caller: &NgsiCaller,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Self, Error> {
        let (text, is_json_ld) = read_json_body(app, headers, body).await?;
        let limits = json_limits(&app.config);
        let body_context = JsonFields::parse(&text, &limits)?.get("@context").map(str::to_owned);
        let context_json = context_for_body(headers, body_context.as_deref(), is_json_ld)?;
        let context = app.contexts.resolve(&caller.tenant, &context_json).await?;
        Ok(Self { text, context, context_json, limits })
    }

    pub(crate) fn fields(&self) -> Result<JsonFields<'_>, Error> {
        Ok(JsonFields::parse(&self.text, &self.limits)?)
    }
}

/// Reads a body, and also returns whether it is JSON-LD.
pub(crate) async fn read_json_body(app: &NgsiApp, headers: &HeaderMap, body: Body) -> Result<(Bytes, bool), Error> {
    let media_type =
        headers.get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase());
    let name = media_type.as_deref().map(|name| name.split(';').next().unwrap_or_default().trim());
    let is_json_ld = match name {
        Some("application/ld+json") => true,
        Some("application/json" | "application/merge-patch+json") => false,
        None if headers.get(CONTENT_LENGTH).is_none_or(|length| length == "0") => {
            return Err(Error::new(ErrorKind::InvalidRequest, "the request has no body"));
        }
        _ => {
            let reason = "Content-Type must be application/json or application/ld+json.";
            return Err(Problem::new(Common::UnsupportedMediaType, reason).into());
        }
    };
    let text = read_body(app, headers, body, app.bulk_limit()).await?;
    let extra_nodes = count_plain_fields(&text, &ATTRIBUTE_FIELDS) * SIMPLIFIED_ATTRIBUTE_NODES;
    Ok((app.json_trees.admit_with(text, extra_nodes).await?, is_json_ld))
}

/// Returns the context of a body: its `@context` for JSON-LD, and the `Link` header for plain JSON.
pub(crate) fn context_for_body(
    headers: &HeaderMap,
    body_context: Option<&str>,
    is_json_ld: bool,
) -> Result<Value, Error> {
    match (context_link_url(headers)?, body_context) {
        (Some(_), _) if is_json_ld => Err(Error::bad_request(
            "Link: JSON-LD has its context in the body; leave the link out, or send application/json",
        )),
        (None, Some(body_context)) if is_json_ld => {
            serde_json::from_str(body_context).map_err(|error| Error::new(ErrorKind::InvalidRequest, error.to_string()))
        }
        (None, None) if is_json_ld => {
            Err(Error::bad_request("@context: is missing, but application/ld+json requires it"))
        }
        (_, Some(_)) => {
            Err(Error::bad_request("@context: is allowed with application/ld+json only; otherwise use a Link header"))
        }
        (url, None) => Ok(url.map_or(Value::Null, Value::String)),
    }
}

/// Returns the context URL from the `Link` headers.
fn context_link_url(headers: &HeaderMap) -> Result<Option<String>, Error> {
    let mut context_url = None;
    for value in headers.get_all(LINK) {
        let value = String::from_utf8_lossy(value.as_bytes());
        for part in value.split(",<").flat_map(|part| part.split(", <")) {
            let part = part.trim().trim_start_matches('<');
            let Some((url, parameters)) = part.split_once('>') else {
                return Err(Error::bad_request("Link: must be like <URL>; rel=\"...\""));
            };
            let relation = parameters.split(';').find_map(|parameter| {
                let (name, value) = parameter.split_once('=')?;
                name.trim().eq_ignore_ascii_case("rel").then(|| value.trim().trim_matches('"'))
            });
            match relation {
                Some(CONTEXT_LINK_REL) if context_url.is_some() => {
                    return Err(Error::bad_request("Link: names more than one context"));
                }
                Some(CONTEXT_LINK_REL) => context_url = Some(url.to_owned()),
                Some(_) => {}
                None => return Err(Error::bad_request(format!("Link: needs rel=\"{CONTEXT_LINK_REL}\""))),
            }
        }
    }
    Ok(context_url)
}

/// Resolves the context of a request without a body.
pub(crate) async fn context_from_headers(
    app: &NgsiApp,
    caller: &NgsiCaller,
    headers: &HeaderMap,
) -> Result<Arc<JsonLdContext>, Error> {
    let context_json = context_link_url(headers)?.map_or(Value::Null, Value::String);
    app.contexts.resolve(&caller.tenant, &context_json).await
}

/// The media type that the client prefers for the response (RFC 9110, 12.5.1).
pub(crate) fn negotiate_media_type(headers: &HeaderMap, allow_geojson: bool) -> Result<MediaType, Error> {
    let mut ranges: Vec<(String, f32)> = Vec::new();
    for value in headers.get_all(ACCEPT) {
        for range in String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase().split(',') {
            let mut parts = range.split(';').map(str::trim);
            let name = parts.next().unwrap_or_default().to_owned();
            ranges.push((name, parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0)));
        }
    }
    if ranges.is_empty() {
        return Ok(MediaType::Json);
    }
    // The most specific range decides, so a wildcard does not re-enable a type that has `q=0`.
    let weight = |media_type: &str| {
        [media_type, "application/*", "*/*"].into_iter().find_map(|range| {
            ranges.iter().filter(|(name, _)| name == range).map(|(_, weight)| *weight).max_by(f32::total_cmp)
        })
    };
    let available = MediaType::ALL.into_iter().filter(|(_, accept)| allow_geojson || *accept != MediaType::GeoJson);
    let acceptable =
        available.filter_map(|(name, accept)| Some((accept, weight(name).filter(|weight| *weight > 0.0)?)));
    // `max_by` returns the last of equal weights, and the standard prefers the first.
    let best = acceptable.rev().max_by(|(_, a), (_, b)| a.total_cmp(b));
    let reason = "Accept: must allow application/json or application/ld+json.";
    best.map(|(accept, _)| accept).ok_or_else(|| Problem::new(Common::NotAcceptable, reason).into())
}

/// Builds a 200 response. Plain JSON gets a `Link` header that names the context.
pub(crate) fn ok_response(accept: MediaType, context: &JsonLdContext, body: String) -> Response {
    let mut response = (StatusCode::OK, [(CONTENT_TYPE, accept.media_type())], body).into_response();
    if accept == MediaType::Json
        && let Ok(link) = HeaderValue::from_str(&context_link(context.reference()))
    {
        response.headers_mut().append(LINK, link);
    }
    response
}
