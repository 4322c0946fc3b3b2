//! Notes for a command that deletes the state of a filter or transform by changing its settings.

use serde::Deserialize;
use tidegate_api::plugins::usage::{SubscriptionUsage, with_changed_settings};
use tidegate_engine::subscription_extension::PluginRef;

use super::arguments::subscription_path;
use crate::cli::client::{GatewayClient, decode};
use crate::cli::selection::Selection;
use crate::cli::terminal::eprint;

/// The plugins of a subscription or an output.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ActivePlugins {
    filters: Vec<PluginRef>,
    transforms: Vec<PluginRef>,
}

/// The names of the plugins whose state a change deletes.
#[derive(Default)]
pub(crate) struct EndedState(Vec<String>);

impl EndedState {
    /// Call this before the change. `owner` is the name or id of a subscription or an output.
    pub(in crate::cli) async fn of_update(
        client: &GatewayClient,
        owner: &str,
        active: &ActivePlugins,
        selection: &Selection,
    ) -> anyhow::Result<Self> {
        let mut changed = with_changed_settings(&active.filters, &selection.filters);
        changed.extend(with_changed_settings(&active.transforms, &selection.transforms));
        Self::of_plugins(client, owner, changed.into_iter().map(str::to_owned).collect()).await
    }

    /// Call this before the settings of these plugins change.
    pub(super) async fn of_plugins(
        client: &GatewayClient,
        owner: &str,
        mut names: Vec<String>,
    ) -> anyhow::Result<Self> {
        if !names.is_empty() {
            let path = format!("{}/usage", subscription_path(owner));
            let SubscriptionUsage { plugins, .. } = decode(&client.get(&path).await?)?;
            names.retain(|name| plugins.iter().any(|usage| usage.plugin == *name && usage.state_ends_with_settings));
        }
        Ok(Self(names))
    }

    /// Call this after the change.
    pub(crate) fn print(&self) {
        for plugin in &self.0 {
            eprint(&format!("the settings of {plugin} have changed, so it starts again with empty state"));
        }
    }
}
