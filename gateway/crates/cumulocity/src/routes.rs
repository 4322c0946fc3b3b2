//! The HTTP routes of the Cumulocity APIs.

use std::sync::Arc;

use tidegate_core::App;
use tidegate_core::alarms::alarm::Alarm;
use tidegate_core::devices::relation::LinkKind;
use tidegate_core::events::event::Event;
use tidegate_core::measurements::measurement::Measurement;
use tidegate_core::operations::operation::Operation;
use tidegate_server::http::methods::{get, post};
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

/// The routes whose handlers take locks or change in-memory state.
pub fn stateful_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    inventory_routes().chain(object_routes()).chain(subscription_routes())
}

fn inventory_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    let children = LinkKind::ALL.into_iter().flat_map(|kind| {
        let collection = format!("/inventory/managedObjects/{{id}}/{}", kind.collection_name());
        let child_path = format!("{collection}/{{child}}");
        [
            route(collection, get(children::list).post(children::create).delete(children::delete_many)),
            route(child_path, get(children::get).delete(children::delete)),
        ]
    });
    children.chain([
        route("/inventory/managedObjects", get(inventory::list).post(collection::create).put(collection::update)),
        route("/inventory/managedObjects/count", get(inventory::count)),
        route("/inventory/managedObjects/{id}", get(inventory::get).put(inventory::update).delete(inventory::delete)),
        route("/inventory/binaries", get(files::list).post(files::create)),
        route("/inventory/binaries/{id}", get(files::get).put(files::replace).delete(files::delete)),
        route("/inventory/managedObjects/{id}/user", get(inventory::owner)),
        route("/inventory/managedObjects/{id}/availability", get(inventory::availability)),
        route("/identity/search", post(identity::search)),
        route("/identity/globalIds/{id}/externalIds", get(identity::list).post(identity::create)),
        // A value may contain slashes that the client did not encode.
        route("/identity/externalIds/{type}/{*externalId}", get(identity::get).delete(identity::delete)),
    ])
}

/// The routes that modify objects belonging to a managed object.
fn object_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    [
        route(
            "/measurement/measurements/{id}",
            get(get_handlers::get::<Measurement>).delete(delete_handlers::delete::<Measurement>),
        ),
        route(
            "/event/events/{id}",
            get(get_handlers::get::<Event>).put(events::update).delete(delete_handlers::delete::<Event>),
        ),
        route(
            "/event/events/{id}/binaries",
            get(attachments::get).post(attachments::create).put(attachments::replace).delete(attachments::delete),
        ),
        route(
            "/alarm/alarms",
            get(get_handlers::list::<Alarm>).post(alarms::create).put(alarms::update_all).delete(alarms::delete_all),
        ),
        route("/alarm/alarms/count", get(alarms::count)),
        route("/alarm/alarms/upsert", post(alarms::upsert)),
        route("/alarm/alarms/{id}", get(get_handlers::get::<Alarm>).put(alarms::update)),
        route(
            "/devicecontrol/operations",
            get(operations::list).post(operations::create).delete(operations::delete_all),
        ),
        route("/devicecontrol/operations/{id}", get(get_handlers::get::<Operation>).put(operations::update)),
    ]
    .into_iter()
}

fn subscription_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    [
        route(
            "/notification2/subscriptions",
            get(subscriptions::list).post(subscriptions::create).delete(subscriptions::delete_by_query),
        ),
        route("/notification2/subscriptions/{id}", get(subscriptions::get).delete(subscriptions::delete)),
    ]
    .into_iter()
    .chain(subscriptions::routes())
}

/// Fast paths for the most frequent of the [`stateless_routes`].
pub fn fast_routes(app: &Arc<App>) -> [FastRoute; 2] {
    [
        FastRoute::post("/measurement/measurements", post_handlers::create::<Measurement>, app.clone()),
        FastRoute::post("/event/events", post_handlers::create::<Event>, app.clone()),
    ]
}

/// The routes whose handlers take no locks and change no in-memory state, and so need no task of their own.
pub fn stateless_routes() -> impl Iterator<Item = HttpRoute<Arc<App>>> {
    let resources = discovery::resource_paths().map(|path| route(path, get(discovery::resource)));
    resources.chain([
        route(
            "/measurement/measurements",
            get(get_handlers::list::<Measurement>)
                .post(post_handlers::create::<Measurement>)
                .delete(delete_handlers::delete_all::<Measurement>),
        ),
        route("/measurement/measurements/series", get(series_handlers::series)),
        route("/inventory/managedObjects/{id}/supportedSeries", get(supported_series::series)),
        route("/inventory/managedObjects/{id}/supportedMeasurements", get(supported_series::fragments)),
        route(
            "/event/events",
            get(get_handlers::list::<Event>)
                .post(post_handlers::create::<Event>)
                .delete(delete_handlers::delete_all::<Event>),
        ),
        route("/notification2", get(subscriptions::resource)),
        route("/notification2/token", get(tokens::get).post(tokens::create)),
        route("/notification2/unsubscribe", post(tokens::unsubscribe)),
        route("/notification2/consumer", get(consumer::connect)),
        route("/platform", get(discovery::platform)),
        route("/tenant/currentTenant", get(discovery::tenant)),
        route("/tenant/loginOptions", get(discovery::login_options)),
    ])
}
