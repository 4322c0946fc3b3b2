//! Finds the owner of what the routes for plugins show, and asks the guard about it.

use std::sync::Arc;

use tidegate_core::data_guard::DataOwner;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::lookup;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_feature::Gateway;
use tidegate_plugin::{PluginId, PluginUse, UseItem};
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;

/// Looks up a route in the caller's tenant, and checks that the caller may read its data.
pub(crate) fn find_accessible_route(
    app: &Gateway,
    caller: &Caller,
    id: &str,
) -> Result<Arc<SubscriptionRoute>, ApiError> {
    let route = lookup::find_route(app, &caller.principal.tenant, id)?;
    DataOwner::Subscription(route.id).check_read(app, &caller.principal)?;
    Ok(route)
}

/// Guards an error that is shown for a whole plugin. It belongs to the use that has had it, if that still exists.
pub(super) fn visible_plugin_error(app: &Gateway, viewer: &Principal, plugin: &PluginId, error: Box<str>) -> Box<str> {
    let has_error = |plugin_use: &PluginUse| {
        plugin_use.usage().last_fault.is_some_and(|fault| fault.reason == error)
            || plugin_use.quarantine().is_some_and(|quarantine| quarantine.reason == error)
    };
    let uses = app.plugins.uses(Some(&viewer.tenant));
    let with_error = uses.iter().filter(|plugin_use| plugin_use.plugin() == plugin && has_error(plugin_use));
    let owner = with_error.map(|plugin_use| owner_of(plugin_use.item())).find(|owner| owner.may_read(app, viewer));
    owner.unwrap_or(DataOwner::Unknown).visible_error(app, viewer, error)
}

fn owner_of(item: &UseItem) -> DataOwner<'static> {
    match item {
        UseItem::Input(_) => DataOwner::Input,
        UseItem::Rule(_) => DataOwner::Rule,
        _ => item.route_id().map_or(DataOwner::Unknown, DataOwner::Subscription),
    }
}
