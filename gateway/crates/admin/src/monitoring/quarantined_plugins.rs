//! Distinguishes the quarantines that need attention from those of plugin versions that nothing uses.
//!
//! An unused version stays in quarantine, so that it is not called at once if somebody selects it again.

use tidegate_base::message::Tenant;
use tidegate_plugin::{PluginId, QuarantineEntry};

use crate::AdminState;

/// The plugin versions in quarantine.
pub(crate) struct QuarantinedPlugins {
    /// Those that a subscription, an output, an input, a rule or a canary uses.
    pub(crate) in_use: Vec<(Tenant, PluginId, QuarantineEntry)>,
    /// The number of the others.
    pub(crate) unused: usize,
}

impl QuarantinedPlugins {
    /// Collects those of one tenant, or of all.
    pub(crate) fn collect(app: &AdminState, tenant: Option<&Tenant>) -> Self {
        let mut in_use = app.plugins.quarantine().list(tenant);
        let total = in_use.len();
        in_use.retain(|(tenant, plugin, _)| is_in_use(app, tenant, plugin));
        Self { unused: total - in_use.len(), in_use }
    }
}

fn is_in_use(app: &AdminState, tenant: &Tenant, plugin: &PluginId) -> bool {
    !app.routes.routes_using_plugin(tenant, plugin).is_empty()
        || !app.inputs.using_plugin(tenant, plugin).is_empty()
        || !app.rules.plugin_users(tenant, plugin).is_empty()
}
