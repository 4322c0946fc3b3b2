//! Names the item that a use of a plugin belongs to, and tells whether messages wait for it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_engine::backlog::HeldStatistics;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_feature::Gateway;
use tidegate_plugin::{PluginUse, UseItem};

/// The subscription, output, input or rule that uses a plugin.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct UsingItem {
    /// The kind of item.
    #[schemars(extend("enum" = ["subscription", "output", "input", "rule"]))]
    pub kind: String,
    /// The id of a subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The name. For a subscription, that of its queue. Absent for a subscription of NGSI-LD, and for an item that no
    /// longer exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl UsingItem {
    /// An item of this kind. What the viewer may not see is `None`.
    pub fn new(kind: &str, id: Option<String>, name: Option<String>) -> Self {
        Self { kind: kind.to_owned(), id, name }
    }

    /// The subscription or output that a route belongs to.
    pub fn of_route(route: &SubscriptionRoute) -> Self {
        let name = route.name().to_owned();
        if route.protocol.is_some() {
            Self::new("subscription", Some(name), None)
        } else if route.topic.owning_output().is_some() {
            Self::new("output", None, Some(name))
        } else {
            Self::new("subscription", Some(route.id.to_string()), Some(name))
        }
    }
}

impl fmt::Display for UsingItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.id, &self.name) {
            (Some(id), Some(name)) => write!(f, "{} {id} ({name})", self.kind),
            (Some(label), None) | (None, Some(label)) => write!(f, "{} {label}", self.kind),
            (None, None) => f.write_str(&self.kind),
        }
    }
}

/// `None` if the item is still being created, or has just been deleted.
pub fn describe(app: &Gateway, tenant: &Tenant, item: &UseItem) -> Option<UsingItem> {
    match item {
        UseItem::Input(id) => {
            let input = app.inputs.list(Some(tenant)).into_iter().find(|input| input.queue.id == *id)?;
            Some(UsingItem::new("input", None, Some(input.queue.name.to_string())))
        }
        UseItem::Rule(name) => Some(UsingItem::new("rule", None, Some(name.to_string()))),
        _ => Some(UsingItem::of_route(&*app.routes.get(tenant, item.route_id()?)?)),
    }
}

/// The name under which the status lists a use, such as `threshold in output hook`.
pub fn problem_name(app: &Gateway, plugin_use: &PluginUse) -> Option<String> {
    Some(format!("{} in {}", plugin_use.plugin(), describe(app, plugin_use.tenant(), plugin_use.item())?))
}

/// Makes the refusals of the memory budget name items as the status does.
pub fn name_items_in_memory_refusals(app: &Arc<Gateway>) {
    // The state owns the budget.
    let weak_app = Arc::downgrade(app);
    app.plugins.memory().set_item_namer(move |owner| {
        let app = weak_app.upgrade()?;
        Some(describe(&app, &owner.tenant, &owner.item)?.to_string())
    });
}

/// Whether the held messages of a topic, which are given by subscription, wait for a slow plugin and not for one that
/// has failed. After a restart, a use is not known to be slow until it has been called, so it is enough that no use has
/// had a fault.
pub(crate) fn waits_for_slow_plugin(app: &Gateway, tenant: &Tenant, held: &BTreeMap<u64, HeldStatistics>) -> bool {
    let routes = Vec::from_iter(held.keys().filter_map(|subscription| app.routes.get(tenant, *subscription)));
    let mut uses = routes.iter().flat_map(|route| route.evaluating_uses());
    let has_no_faults = !routes.is_empty() && uses.all(|plugin_use| plugin_use.usage().own_faults() == 0);
    (has_no_faults || routes.iter().any(|route| route.is_slow()))
        && held.values().all(|held| held.set_aside == 0)
        && !routes.iter().any(|route| route.has_failed())
}
