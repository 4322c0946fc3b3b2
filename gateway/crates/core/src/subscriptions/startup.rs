//! Activates the stored subscriptions at startup. Their plugins follow later, because they can be slow to load.
//!
//! Until its plugins are loaded, a subscription's messages are held, regardless of `onFault`.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{StreamExt as _, stream};
use sqlx::Row as _;
use tidegate_base::message::Tenant;
use tidegate_engine::plugin_registry::PluginRegistry;
use tidegate_engine::routing_table::RoutingTable;
use tidegate_engine::subscription_plugin_loader::{LoadMode, PluginLoadError, SubscriptionPluginLoader};

use super::subscription::Subscription;
use super::subscription_index::SubscriptionIndex;
use super::subscription_plugins::build_route;
use crate::App;

/// Plugins of this many subscriptions per tenant load concurrently, so precompiled ones do not wait for those that need
/// compiling.
const MAX_CONCURRENT_LOADS: usize = 64;

/// Activates all stored subscriptions. Returns those whose plugins still have to be loaded.
pub async fn activate_stored(
    store: &sqlx::SqlitePool,
    registry: &PluginRegistry,
    index: &SubscriptionIndex,
    routes: &RoutingTable,
) -> anyhow::Result<Vec<(Tenant, u64)>> {
    let rows = sqlx::query("SELECT tenant, body FROM subscription ORDER BY id").fetch_all(store).await?;
    let mut pending = Vec::new();
    for row in rows {
        let tenant = Tenant::from(row.try_get::<&str, _>(0)?);
        let (subscription, extension) = Subscription::from_row(row.try_get(1)?)?;
        if extension.plugins().next().is_some() {
            pending.push((tenant.clone(), subscription.id));
        }
        let loader = SubscriptionPluginLoader { registry, tenant: &tenant, mode: LoadMode::Placeholder };
        let route = build_route(loader, &subscription, extension).await?;
        routes.insert(route);
        index.insert(&tenant, subscription);
    }
    Ok(pending)
}

/// Loads the plugins of these subscriptions, which is slow if they have to be compiled, and then processes the messages
/// that were held in the meantime. A plugin that is no longer available faults on every message.
pub fn load_plugins(app: Arc<App>, pending: Vec<(Tenant, u64)>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut tenants: HashMap<Tenant, Vec<u64>> = HashMap::new();
        for (tenant, id) in pending {
            tenants.entry(tenant).or_default().push(id);
        }
        let loads = tenants.into_iter().map(|(tenant, ids)| load_tenant_plugins(&app, tenant, ids));
        if app.stopping.run_until_cancelled(join_all(loads)).await.is_some() {
            app.plugins.warn_if_over_stateful_limit();
        }
    })
}

async fn load_tenant_plugins(app: &App, tenant: Tenant, subscriptions: Vec<u64>) {
    let load = async |id| match attach_plugins(app, &tenant, id).await {
        Ok(()) => {
            let (pipeline, tenant) = (app.pipeline.clone(), tenant.clone());
            tokio::spawn(async move { pipeline.release_due(&tenant, id).await });
        }
        Err(error) => tracing::error!(%tenant, subscription = id, %error, "failed to load the subscription's plugins"),
    };
    stream::iter(subscriptions).for_each_concurrent(MAX_CONCURRENT_LOADS, load).await;
}

/// Replaces a subscription's route with one that has its plugins, between two messages.
async fn attach_plugins(app: &App, tenant: &Tenant, id: u64) -> Result<(), PluginLoadError> {
    // An update changes the index before the route, so the subscription is at least as new as the route.
    while let (Some(placeholder_route), Some(subscription)) =
        (app.routes.get(tenant, id), app.subscription_index.get(tenant, id))
    {
        let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Lenient };
        let loaded = build_route(loader, &subscription, placeholder_route.extension.clone()).await?;
        let _subscription_guard = app.subscription_lock.lock().await;
        // If the route has changed in the meantime, build it again.
        if app.routes.get(tenant, id).is_some_and(|current| Arc::ptr_eq(&current, &placeholder_route)) {
            app.routes.replace(Arc::new(loaded));
            return Ok(());
        }
    }
    Ok(())
}
