//! Which subscriptions depend on a table.

use serde::Deserialize;
use tidegate_plugin::PluginInstance;

use crate::routing_table::SubscriptionRoute;

#[derive(Deserialize)]
struct LookupSettings {
    table: String,
}

/// Whether a plugin of the route can look up rows in this table. An uploaded plugin can compute the names of its tables,
/// so one that can read any table counts for all.
#[must_use]
pub fn may_read_table(route: &SubscriptionRoute, table: &str) -> bool {
    let may_read = |instance: &PluginInstance| {
        let id = instance.plugin().id();
        if id.tenant.is_some() {
            return instance.plugin().may_read_tables();
        }
        &*id.name == "lookup"
            && serde_json::from_str::<LookupSettings>(instance.settings()).is_ok_and(|settings| settings.table == table)
    };
    let canary = route.canary.iter().map(|canary| &canary.instance);
    route.filters.iter().chain(&route.transforms).chain(canary).any(may_read)
}
