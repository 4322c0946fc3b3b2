//! The routes of the NGSI-LD API.

use std::sync::Arc;

use tidegate_server::http::methods::{get, post, put};
use tidegate_server::http::routes::{HttpRoute, route};

use super::NgsiApp;
use super::context::handlers as contexts;
use super::entities::batch_operations::{batch_operation, query};
use super::entities::purge::purge;
use super::entities::{discovery, handlers as entities};
use super::subscriptions::handlers as subscriptions;

/// All NGSI-LD routes. Their handlers take locks or change in-memory state, so they must run to completion.
pub fn stateful_routes() -> impl Iterator<Item = HttpRoute<Arc<NgsiApp>>> {
    let collection = get(entities::list).post(entities::create).delete(purge);
    let entity = get(entities::get).put(entities::replace).patch(entities::merge).delete(entities::delete);
    let attributes = post(entities::append).patch(entities::update);
    let attribute =
        put(entities::replace_attribute).patch(entities::patch_attribute).delete(entities::delete_attribute);
    let subscription = get(subscriptions::get).patch(subscriptions::update).delete(subscriptions::delete);
    [
        route("/ngsi-ld/v1/entities", collection),
        route("/ngsi-ld/v1/entities/{id}", entity),
        route("/ngsi-ld/v1/entities/{id}/attrs", attributes),
        route("/ngsi-ld/v1/entities/{id}/attrs/{name}", attribute),
        route("/ngsi-ld/v1/entityOperations/query", post(query)),
        route("/ngsi-ld/v1/entityOperations/{operation}", post(batch_operation)),
        route("/ngsi-ld/v1/types", get(discovery::list_types)),
        route("/ngsi-ld/v1/types/{*type}", get(discovery::get_type)),
        route("/ngsi-ld/v1/attributes", get(discovery::list_attributes)),
        route("/ngsi-ld/v1/attributes/{*name}", get(discovery::get_attribute)),
        route("/ngsi-ld/v1/subscriptions", get(subscriptions::list).post(subscriptions::create)),
        route("/ngsi-ld/v1/subscriptions/{id}", subscription),
        route("/ngsi-ld/v1/jsonldContexts", get(contexts::list).post(contexts::create)),
        route("/ngsi-ld/v1/jsonldContexts/{*id}", get(contexts::get).delete(contexts::delete)),
        route("/ngsi-ld/v1/info/sourceIdentity", get(super::source_identity::get)),
    ]
    .into_iter()
}
