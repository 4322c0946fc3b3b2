//! The routes of the NGSI-LD API.

use std::sync::Arc;

use tidegate_server::access::Role;
use tidegate_server::http::methods::{get, post, put};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::{HttpRoute, route};

use super::NgsiApp;
use super::context::handlers as contexts;
use super::entities::batch_operations::{batch_operation, query};
use super::entities::purge::purge;
use super::entities::{discovery, handlers as entities};
use super::request::{WRITE_ROLE, needs_no_login};
use super::subscriptions::handlers as subscriptions;

const READERS: Access = Access::AnyRoleUnless(needs_no_login, &[Role::InventoryRead]);
const WRITERS: Access = Access::AnyRoleUnless(needs_no_login, &[WRITE_ROLE]);

/// All NGSI-LD routes. Their handlers take locks or change in-memory state, so they must run to completion.
pub(crate) fn stateful_routes() -> impl Iterator<Item = HttpRoute<Arc<NgsiApp>>> {
    let collection = get(READERS, entities::list).post(WRITERS, entities::create).delete(WRITERS, purge);
    let entity = get(READERS, entities::get)
        .put(WRITERS, entities::replace)
        .patch(WRITERS, entities::merge)
        .delete(WRITERS, entities::delete);
    let attributes = post(WRITERS, entities::append).patch(WRITERS, entities::update);
    let attribute = put(WRITERS, entities::replace_attribute)
        .patch(WRITERS, entities::patch_attribute)
        .delete(WRITERS, entities::delete_attribute);
    let subscription =
        get(READERS, subscriptions::get).patch(WRITERS, subscriptions::update).delete(WRITERS, subscriptions::delete);
    [
        route("/ngsi-ld/v1/entities", collection),
        route("/ngsi-ld/v1/entities/{id}", entity),
        route("/ngsi-ld/v1/entities/{id}/attrs", attributes),
        route("/ngsi-ld/v1/entities/{id}/attrs/{name}", attribute),
        route("/ngsi-ld/v1/entityOperations/query", post(READERS, query)),
        route("/ngsi-ld/v1/entityOperations/{operation}", post(WRITERS, batch_operation)),
        route("/ngsi-ld/v1/types", get(READERS, discovery::list_types)),
        route("/ngsi-ld/v1/types/{*type}", get(READERS, discovery::get_type)),
        route("/ngsi-ld/v1/attributes", get(READERS, discovery::list_attributes)),
        route("/ngsi-ld/v1/attributes/{*name}", get(READERS, discovery::get_attribute)),
        route("/ngsi-ld/v1/subscriptions", get(READERS, subscriptions::list).post(WRITERS, subscriptions::create)),
        route("/ngsi-ld/v1/subscriptions/{id}", subscription),
        route("/ngsi-ld/v1/jsonldContexts", get(READERS, contexts::list).post(WRITERS, contexts::create)),
        route(
            "/ngsi-ld/v1/jsonldContexts/{*id}",
            get(Access::RoleUnlessPublic(Role::InventoryRead), contexts::get).delete(WRITERS, contexts::delete),
        ),
        route("/ngsi-ld/v1/info/sourceIdentity", get(READERS, super::source_identity::get)),
    ]
    .into_iter()
}
