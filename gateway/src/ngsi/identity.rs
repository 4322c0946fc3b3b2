//! `/ngsi-ld/v1/info/sourceIdentity`: how a broker that has registered the gateway as a context source identifies it.

use axum::extract::State;
use axum::response::Response;
use hyper::{HeaderMap, Uri};
use serde_json::json;

use super::AppState;
use super::context::id_of;
use super::entities::parameters::Parameters;
use super::error::Error;
use super::request::{ReadAccess, accepted, context, found};
use super::subscriptions::endpoint::Accept;
use crate::base::timestamps;

/// GET (GS CIM 009, 5.15.1).
pub(super) async fn get(
    State(app): AppState,
    ReadAccess(asker): ReadAccess,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    Parameters::of(&uri, &[])?;
    let accept = accepted(&headers, false)?;
    let context = context(&app, &asker, &headers).await?;
    // Derived from the address, not stored: gateways that are cloned from one disk image must still differ.
    let alias = format!("tidegate-{}", id_of(&format!("{} {}", asker.base_url, asker.tenant)));
    let mut identity = json!({
        "id": format!("urn:ngsi-ld:ContextSourceIdentity:{alias}"),
        "type": "ContextSourceIdentity",
        "contextSourceAlias": alias,
        "contextSourceUptime": format!("PT{}S", app.clock.running_ms() / 1_000),
        "contextSourceTimeAt": timestamps::format_ms(app.clock.now_ms()),
    });
    if accept == Accept::JsonLd {
        identity["@context"] = context.reference().into();
    }
    Ok(asker.answer(found(accept, &context, identity.to_string())))
}
