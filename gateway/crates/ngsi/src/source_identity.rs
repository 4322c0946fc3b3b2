//! `/ngsi-ld/v1/info/sourceIdentity`: how a broker that has registered the gateway as a context source identifies it.

use axum::extract::State;
use axum::response::Response;
use hyper::{HeaderMap, Uri};
use serde_json::json;
use tidegate_base::time::timestamps;

use super::NgsiAppExtractor;
use super::context::hash_id;
use super::entities::query_parameters::QueryParameters;
use super::error::Error;
use super::request::{NgsiCaller, context_from_headers, negotiate_media_type, ok_response};
use super::subscriptions::endpoint::MediaType;

/// GET (GS CIM 009, 5.15.1).
pub(super) async fn get(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    QueryParameters::parse(&uri, &[])?;
    let accept = negotiate_media_type(&headers, false)?;
    let context = context_from_headers(&app, &caller, &headers).await?;
    // Derived from the address, not stored: gateways that are cloned from one disk image must still differ.
    let alias = format!("tidegate-{}", hash_id(&format!("{} {}", caller.base_url, caller.tenant)));
    let mut identity = json!({
        "id": format!("urn:ngsi-ld:ContextSourceIdentity:{alias}"),
        "type": "ContextSourceIdentity",
        "contextSourceAlias": alias,
        "contextSourceUptime": format!("PT{}S", app.clock.monotonic_ms() / 1_000),
        "contextSourceTimeAt": timestamps::format_ms(app.clock.now_ms()),
    });
    if accept == MediaType::JsonLd {
        identity["@context"] = context.reference().into();
    }
    Ok(caller.response(ok_response(accept, &context, identity.to_string())))
}
