//! Activates the stored subscriptions at startup. Their plugins follow later, because they can be slow to load.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use sqlx::Row as _;

use super::subscription::Subscription;
use super::subscription_index::Index;
use super::subscription_plugins::route;
use crate::base::message::Tenant;
use crate::cumulocity::App;
use crate::engine::plugin_loading::{LoadMode, PluginLoadError, SubscriptionPluginLoader};
use crate::engine::plugin_registry::PluginRegistry;
use crate::engine::routing_table::RoutingTable;

/// Plugins of this many subscriptions per tenant load concurrently, so precompiled ones do not wait for those that need
/// compiling.
const LOADS: usize = 64;

/// Activates all stored subscriptions. Returns those whose plugins still have to be loaded.
pub(crate) async fn load(
    store: &sqlx::SqlitePool,
    registry: &PluginRegistry,
    index: &Index,
    routes: &RoutingTable,
) -> anyhow::Result<Vec<(Tenant, u64)>> {
    let rows = sqlx::query("SELECT tenant, body FROM subscription ORDER BY id").fetch_all(store).await?;
    let mut waiting = Vec::new();
    for row in rows {
        let tenant = Tenant::from(row.try_get::<&str, _>(0)?);
        let (subscription, extension) = Subscription::of_row(row.try_get(1)?)?;
        if extension.plugins().next().is_some() {
            waiting.push((tenant.clone(), subscription.id));
        }
        let loading = SubscriptionPluginLoader { registry, tenant: &tenant, mode: LoadMode::Placeholder };
        routes.insert(route(loading, &subscription, extension).await?);
        index.insert(&tenant, subscription);
    }
    Ok(waiting)
}

/// Loads the plugins of these subscriptions, which is slow if they have to be compiled, and then processes the messages
/// that were held in the meantime. A plugin that is no longer available faults on every message.
pub(crate) async fn load_plugins(app: Arc<App>, waiting: Vec<(Tenant, u64)>) {
    let mut tenants: HashMap<Tenant, Vec<u64>> = HashMap::new();
    for (tenant, id) in waiting {
        tenants.entry(tenant).or_default().push(id);
    }
    let loads = tenants.into_iter().map(|(tenant, ids)| load_plugins_of(&app, tenant, ids));
    if app.stopping.run_until_cancelled(join_all(loads)).await.is_some() {
        app.plugins.warn_if_over_stateful_limit();
    }
}

async fn load_plugins_of(app: &App, tenant: Tenant, subscriptions: Vec<u64>) {
    let load = async |id| match equip(app, &tenant, id).await {
        Ok(()) => {
            let (pipeline, tenant) = (app.pipeline.clone(), tenant.clone());
            tokio::spawn(async move { pipeline.release(&tenant, [id]).await });
        }
        Err(error) => tracing::error!(%tenant, subscription = id, %error, "failed to load the subscription's plugins"),
    };
    stream::iter(subscriptions).for_each_concurrent(LOADS, load).await;
}

/// Replaces a subscription's route with one that has its plugins, between two messages.
async fn equip(app: &App, tenant: &Tenant, id: u64) -> Result<(), PluginLoadError> {
    while let (Some(subscription), Some(waiting)) = (app.index.get(tenant, id), app.routes.get(tenant, id)) {
        let loading = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Lenient };
        let equipped = route(loading, &subscription, waiting.extension.clone()).await?;
        let _subscribing = app.subscription_lock.lock().await;
        // If the route has changed in the meantime, build it again.
        if app.routes.get(tenant, id).is_some_and(|now| Arc::ptr_eq(&now, &waiting)) {
            app.routes.replace(Arc::new(equipped));
            return Ok(());
        }
    }
    Ok(())
}
