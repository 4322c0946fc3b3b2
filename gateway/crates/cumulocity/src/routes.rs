//! The HTTP routes of the Cumulocity APIs.

use std::sync::Arc;

use tidegate_core::App;
use tidegate_core::alarms::alarm::Alarm;
use tidegate_core::devices::relation::LinkKind;
use tidegate_core::events::event::Event;
use tidegate_core::measurements::measurement::Measurement;
use tidegate_core::operations::operation::Operation;
use tidegate_server::access::Role;
use tidegate_server::http::methods::{get, post};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::router_bypass::FastRoute;
use tidegate_server::http::routes::{HttpRoute, route};

use super::alarms::handlers as alarms;
use super::binaries::{event_handlers as attachments, inventory_handlers as files};
use super::device_data::{delete_handlers, get_handlers, post_handlers};
use super::discovery;
use super::events::handlers as events;
use super::inventory::{
    child_handlers as children, create_and_bulk_handlers as collection, external_id_handlers as identity,
    handlers as inventory,
};
use super::measurements::{series_handlers, supported_series};
use super::notifications::{
    subscription_handlers as subscriptions, token_handlers as tokens, websocket_upgrade as consumer,
};
use super::operations::handlers as operations;

const CREATORS: Access = Access::AnyRole(&[Role::InventoryCreate, Role::InventoryAdmin]);
const CONSUMERS: Access = Access::Credentials(&["consumer"]);

/// The routes whose handlers take locks or change in-memory state.
pub(crate) fn stateful_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    inventory_routes().chain(object_routes()).chain(subscription_routes())
}

fn inventory_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    let children = LinkKind::ALL.into_iter().flat_map(|kind| {
        let collection = format!("/inventory/managedObjects/{{id}}/{}", kind.collection_name());
        let child_path = format!("{collection}/{{child}}");
        [
            route(
                collection,
                get(Access::Role(Role::InventoryRead), children::list)
                    .post(Access::RoleOrOwner(Role::InventoryAdmin), children::create)
                    .delete(Access::RoleOrOwner(Role::InventoryAdmin), children::delete_many),
            ),
            route(
                child_path,
                get(Access::Role(Role::InventoryRead), children::get)
                    .delete(Access::RoleOrOwner(Role::InventoryAdmin), children::delete),
            ),
        ]
    });
    children.chain([
        route(
            "/inventory/managedObjects",
            get(Access::Role(Role::InventoryRead), inventory::list)
                .post(CREATORS, collection::create)
                .put(Access::Role(Role::InventoryAdmin), collection::update),
        ),
        route("/inventory/managedObjects/count", get(Access::Role(Role::InventoryRead), inventory::count)),
        route(
            "/inventory/managedObjects/{id}",
            get(Access::RoleOrOwner(Role::InventoryRead), inventory::get)
                .put(Access::RoleOrOwner(Role::InventoryAdmin), inventory::update)
                .delete(Access::RoleOrOwner(Role::InventoryAdmin), inventory::delete),
        ),
        route("/inventory/binaries", get(Access::Role(Role::InventoryRead), files::list).post(CREATORS, files::create)),
        route(
            "/inventory/binaries/{id}",
            get(Access::Role(Role::InventoryRead), files::get)
                .put(Access::Role(Role::InventoryAdmin), files::replace)
                .delete(Access::RoleOrOwner(Role::InventoryAdmin), files::delete),
        ),
        route("/inventory/managedObjects/{id}/user", get(Access::Role(Role::InventoryRead), inventory::owner)),
        route(
            "/inventory/managedObjects/{id}/availability",
            get(Access::RoleOrOwner(Role::InventoryRead), inventory::availability),
        ),
        route("/identity/search", post(Access::Role(Role::IdentityRead), identity::search)),
        route(
            "/identity/globalIds/{id}/externalIds",
            get(Access::RoleOrOwner(Role::IdentityRead), identity::list)
                .post(Access::RoleOrOwner(Role::IdentityAdmin), identity::create),
        ),
        // A value may contain slashes that the client did not encode.
        route(
            "/identity/externalIds/{type}/{*externalId}",
            get(Access::RoleOrOwner(Role::IdentityRead), identity::get)
                .delete(Access::Role(Role::IdentityAdmin), identity::delete),
        ),
    ])
}

/// The routes that modify objects belonging to a managed object.
fn object_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    [
        route(
            "/measurement/measurements/{id}",
            get(Access::RoleOrOwner(Role::MeasurementRead), get_handlers::get::<Measurement>)
                .delete(Access::Role(Role::MeasurementAdmin), delete_handlers::delete::<Measurement>),
        ),
        route(
            "/event/events/{id}",
            get(Access::RoleOrOwner(Role::EventRead), get_handlers::get::<Event>)
                .put(Access::RoleOrOwner(Role::EventAdmin), events::update)
                .delete(Access::Role(Role::EventAdmin), delete_handlers::delete::<Event>),
        ),
        route(
            "/event/events/{id}/binaries",
            get(Access::RoleOrOwner(Role::EventRead), attachments::get)
                .post(Access::RoleOrOwner(Role::EventAdmin), attachments::create)
                .put(Access::RoleOrOwner(Role::EventAdmin), attachments::replace)
                .delete(Access::RoleOrOwner(Role::EventAdmin), attachments::delete),
        ),
        route(
            "/alarm/alarms",
            get(Access::RoleOrOwner(Role::AlarmRead), get_handlers::list::<Alarm>)
                .post(Access::RoleOrOwner(Role::AlarmAdmin), alarms::create)
                .put(Access::Role(Role::AlarmAdmin), alarms::update_all)
                .delete(Access::Role(Role::AlarmAdmin), alarms::delete_all),
        ),
        route("/alarm/alarms/count", get(Access::RoleOrOwner(Role::AlarmRead), alarms::count)),
        route("/alarm/alarms/upsert", post(Access::RoleOrOwner(Role::AlarmAdmin), alarms::upsert)),
        route(
            "/alarm/alarms/{id}",
            get(Access::RoleOrOwner(Role::AlarmRead), get_handlers::get::<Alarm>)
                .put(Access::RoleOrOwner(Role::AlarmAdmin), alarms::update),
        ),
        route(
            "/devicecontrol/operations",
            get(Access::RoleOrOwner(Role::DeviceControlRead), operations::list)
                .post(Access::RoleOrOwner(Role::DeviceControlAdmin), operations::create)
                .delete(Access::Role(Role::DeviceControlAdmin), operations::delete_all),
        ),
        route(
            "/devicecontrol/operations/{id}",
            get(Access::RoleOrOwner(Role::DeviceControlRead), get_handlers::get::<Operation>)
                .put(Access::RoleOrOwner(Role::DeviceControlAdmin), operations::update),
        ),
    ]
    .into_iter()
}

fn subscription_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    [
        route(
            "/notification2/subscriptions",
            get(Access::Role(Role::Notification2Admin), subscriptions::list)
                .post(Access::Role(Role::Notification2Admin), subscriptions::create)
                .delete(Access::Role(Role::Notification2Admin), subscriptions::delete_by_query),
        ),
        route(
            "/notification2/subscriptions/{id}",
            get(Access::Role(Role::Notification2Admin), subscriptions::get)
                .delete(Access::Role(Role::Notification2Admin), subscriptions::delete),
        ),
    ]
    .into_iter()
    .chain(subscriptions::routes())
}

/// Fast paths for the most frequent of the [`stateless_routes`]. Their handlers authenticate, and check the role or owner.
pub(crate) fn fast_routes(app: &Arc<App>) -> [FastRoute; 2] {
    [
        FastRoute::post("/measurement/measurements", post_handlers::create::<Measurement>, app.clone()),
        FastRoute::post("/event/events", post_handlers::create::<Event>, app.clone()),
    ]
}

/// The routes whose handlers take no locks and change no in-memory state, and so need no task of their own.
pub(crate) fn stateless_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    let resources = discovery::resource_paths().map(|path| route(path, get(Access::AnyUser, discovery::resource)));
    resources.chain([
        route(
            "/measurement/measurements",
            get(Access::RoleOrOwner(Role::MeasurementRead), get_handlers::list::<Measurement>)
                .post(Access::RoleOrOwner(Role::MeasurementAdmin), post_handlers::create::<Measurement>)
                .delete(Access::Role(Role::MeasurementAdmin), delete_handlers::delete_all::<Measurement>),
        ),
        route(
            "/measurement/measurements/series",
            get(Access::RoleOrOwner(Role::MeasurementRead), series_handlers::series),
        ),
        route(
            "/inventory/managedObjects/{id}/supportedSeries",
            get(Access::RoleOrOwner(Role::InventoryRead), supported_series::series),
        ),
        route(
            "/inventory/managedObjects/{id}/supportedMeasurements",
            get(Access::RoleOrOwner(Role::InventoryRead), supported_series::fragments),
        ),
        route(
            "/event/events",
            get(Access::RoleOrOwner(Role::EventRead), get_handlers::list::<Event>)
                .post(Access::RoleOrOwner(Role::EventAdmin), post_handlers::create::<Event>)
                .delete(Access::Role(Role::EventAdmin), delete_handlers::delete_all::<Event>),
        ),
        route("/notification2", get(Access::Role(Role::Notification2Admin), subscriptions::resource)),
        route(
            "/notification2/token",
            get(Access::Role(Role::Notification2Admin), tokens::get)
                .post(Access::Role(Role::Notification2Admin), tokens::create),
        ),
        route("/notification2/unsubscribe", post(CONSUMERS, tokens::unsubscribe)),
        route("/notification2/consumer", get(CONSUMERS, consumer::connect)),
        route("/platform", get(Access::AnyUser, discovery::platform)),
        route("/tenant/currentTenant", get(Access::AnyUser, discovery::tenant)),
        route("/tenant/loginOptions", get(Access::Public, discovery::login_options)),
    ])
}
