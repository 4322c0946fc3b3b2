//! Problem details for paths below `/ngsi-ld` that have no route.

use axum::response::{IntoResponse, Response};
use hyper::HeaderMap;

use super::error::{Error, ErrorKind};
use super::middleware::echo_tenant;
use super::tenants::TENANT_HEADER;

const REGISTRATIONS: &str = "context source registrations are not supported: the gateway does not forward requests. \
    Send the attributes to /ngsi-ld/v1/entities instead; provision IoT Agent devices without commands and lazy \
    attributes";
const ENTITY_MAPS: &str = "entity maps are not supported; page through /ngsi-ld/v1/entities with limit and offset";

/// The resources below `/ngsi-ld/v1` that the standard has and the gateway lacks, each with the alternative.
const UNSUPPORTED: [(&str, &str); 6] = [
    (
        "temporal",
        "the temporal API is not supported: the gateway keeps only the current state of an entity. Use a subscription \
         to send changes to a time series database",
    ),
    ("csourceRegistrations", REGISTRATIONS),
    (
        "csourceSubscriptions",
        "subscriptions to context source registrations are not supported; subscribe to entities at \
         /ngsi-ld/v1/subscriptions",
    ),
    ("entityMaps", ENTITY_MAPS),
    ("entityMap", ENTITY_MAPS),
    ("snapshots", "snapshots are not supported; query the current state at /ngsi-ld/v1/entities"),
];

/// The response to a request that matched no route. `None` if the path is not below `/ngsi-ld`.
pub(crate) fn response(path: &str, headers: &HeaderMap) -> Option<Response> {
    let rest = path.strip_prefix("/ngsi-ld").filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
    let resource = rest.strip_prefix("/v1/").and_then(|rest| rest.split('/').next());
    let error = match UNSUPPORTED.into_iter().find(|(name, _)| Some(*name) == resource) {
        Some((_, detail)) => Error::new(ErrorKind::OperationNotSupported, detail),
        None => Error::not_found("there is nothing at this path; /openapi.json lists the paths below /ngsi-ld/v1"),
    };
    Some(echo_tenant(headers.get(TENANT_HEADER).cloned(), error.into_response()))
}
