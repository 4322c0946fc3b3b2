//! Checks a plan against `plugins.instances`, the limit on uses whose instances may keep state.
//!
//! The uses that the plan replaces or deletes make space for its new ones. Deletions run last, and an update loads its
//! plugins before it drops the old ones, so the limit is raised by that many uses while the plan runs.

use std::collections::BTreeSet;

use tidegate_base::message::Tenant;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, FieldErrors};
use tidegate_plugin::{PluginError, PluginInstance};

/// The stateful uses of a site file's subscriptions and outputs.
#[derive(Default)]
pub(super) struct StatefulUses {
    new: Vec<DocumentPath>,
    /// For each use that stays as it is, the id of its route.
    unchanged: Vec<u64>,
}

fn stateful_plugins(route: &SubscriptionRoute) -> impl Iterator<Item = &PluginInstance> {
    route.filters.iter().chain(&route.transforms).filter(|instance| instance.keeps_state())
}

impl StatefulUses {
    pub(super) fn add_new(&mut self, path: &DocumentPath) {
        self.new.push(path.clone());
    }

    /// Adds a plugin that the route keeps, if it is stateful.
    pub(super) fn add_unchanged(&mut self, route: &SubscriptionRoute, named: &PluginRef) {
        let is_named = |instance: &PluginInstance| {
            *instance.plugin().id().name == *named.plugin && instance.settings() == named.settings.as_str()
        };
        if stateful_plugins(route).any(is_named) {
            self.unchanged.push(route.id);
        }
    }

    /// Adds an error for the first use that does not fit. `changing_ids` are the items that the plan updates or deletes.
    /// Returns the number of their present uses.
    pub(super) fn check(
        &self,
        app: &Gateway,
        tenant: &Tenant,
        changing_ids: &BTreeSet<u64>,
        errors: &mut FieldErrors,
    ) -> usize {
        let routes = changing_ids.iter().filter_map(|id| app.routes.get(tenant, *id));
        let ending: usize = routes.map(|route| stateful_plugins(&route).count()).sum();
        let reloaded = self.unchanged.iter().filter(|id| changing_ids.contains(*id)).count();
        if let Some(path) = self.new.get(app.plugins.free_stateful_instances() + ending.saturating_sub(reloaded)) {
            errors.add(path, PluginError::TooManyStatefulInstances(app.config.plugins.instances).to_string());
        }
        ending
    }
}
