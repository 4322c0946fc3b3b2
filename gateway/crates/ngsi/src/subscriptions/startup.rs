//! Activates the stored subscriptions at startup. Their plugins follow later, because they can be slow to load.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Context as _;
use serde_json::{Map, Value};
use sqlx::Row as _;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_engine::subscription_plugin_loader::{LoadMode, PluginLoadError, SubscriptionPluginLoader};
use tidegate_store::Statement;

use super::changes::{build_route, start_delivery};
use super::spec::SubscriptionSpec;
use super::{NgsiSubscription, SubscriptionSettings, throttling_and_intervals, unsupported};
use crate::NgsiApp;
use crate::context::JsonLdContext;

/// Loads and activates the stored subscriptions at startup.
pub(crate) async fn resume(app: &Arc<NgsiApp>) -> anyhow::Result<()> {
    let sql = "SELECT id, tenant, name, context, body, plugins, status, created, subscriber \
               FROM ngsi_subscription ORDER BY id";
    let mut with_plugins = Vec::new();
    let mut cache = StoredContexts::load(app).await?;
    for row in sqlx::query(sql).fetch_all(&app.store).await? {
        let (id, name): (i64, &str) = (row.try_get(0)?, row.try_get(2)?);
        let tenant = Tenant::from(row.try_get::<&str, _>(1)?);
        let [context, notification_context] = cache.resolve(row.try_get(3)?)?;
        let fields: Map<String, Value> = serde_json::from_str(row.try_get(4)?)?;
        let spec = SubscriptionSpec::parse(&fields, &context);
        let spec = spec.with_context(|| format!("subscription {name} of {tenant} cannot be read"))?;
        if let Err(error) = unsupported::check(&fields) {
            tracing::warn!(subscription = name, %tenant, reason = error.detail(), "a stored field has no effect");
        }
        let subscriber = row.try_get::<Option<&str>, _>(8)?.map(Arc::from);
        let settings = SubscriptionSettings { fields, context, notification_context, spec, subscriber };
        let status = serde_json::from_str(row.try_get(6)?).unwrap_or_default();
        let subscription = NgsiSubscription::new(name, id.cast_unsigned(), &tenant, row.try_get(7)?, settings, status);
        let subscription = Arc::new(subscription);
        throttling_and_intervals::resume(app, &subscription);
        let extension: SubscriptionExtension = serde_json::from_str(row.try_get(5)?)?;
        if extension.plugins().next().is_some() {
            with_plugins.push(subscription.clone());
        }
        let loader = SubscriptionPluginLoader { registry: &app.registry, tenant: &tenant, mode: LoadMode::Placeholder };
        app.routes.insert(build_route(loader, &subscription, extension).await?);
        if let Err(error) = start_delivery(app, &subscription).await {
            tracing::error!(subscription = name, %tenant, ?error, "notifications cannot be sent");
        }
        app.subscriptions.insert(subscription);
    }
    if !with_plugins.is_empty() {
        app.tasks.spawn(supervised("plugin loading", load_plugins(app.clone(), with_plugins)));
    }
    Ok(())
}

/// Compiles each stored context only once at startup, since most subscriptions share the same one.
struct StoredContexts {
    terms: HashMap<String, String>,
    compiled: HashMap<(String, String), Arc<JsonLdContext>>,
}

impl StoredContexts {
    async fn load(app: &NgsiApp) -> anyhow::Result<Self> {
        // Delete the terms that only deleted subscriptions used.
        let sql = "DELETE FROM ngsi_terms WHERE id NOT IN
                     (SELECT part.value ->> 0 FROM ngsi_subscription, json_each(ngsi_subscription.context) AS part)";
        app.writer.delete_rows(vec![Statement { sql, values: Vec::new() }]).await?;
        let terms = sqlx::query_as("SELECT id, body FROM ngsi_terms").fetch_all(&app.store).await?;
        Ok(Self { terms: terms.into_iter().collect(), compiled: HashMap::new() })
    }

    fn resolve(&mut self, stored: &str) -> anyhow::Result<[Arc<JsonLdContext>; 2]> {
        let [subscription_context, notification_context]: [(String, String); 2] = serde_json::from_str(stored)?;
        let mut context = |key: (String, String)| {
            if let Some(cached) = self.compiled.get(&key) {
                return Ok(cached.clone());
            }
            let body = self.terms.get(&key.0).context("the stored context of a subscription is missing")?;
            let context = Arc::new(JsonLdContext::from_stored(&key.1, body)?);
            self.compiled.insert(key, context.clone());
            anyhow::Ok(context)
        };
        Ok([context(subscription_context)?, context(notification_context)?])
    }
}

/// Loads plugins in the background, since they may have to be compiled. Then releases the messages held in the
/// meantime.
async fn load_plugins(app: Arc<NgsiApp>, with_plugins: Vec<Arc<NgsiSubscription>>) {
    for subscription in with_plugins {
        let tenant = &subscription.topic.tenant;
        match app.stopping.run_until_cancelled(replace_placeholders(&app, &subscription)).await {
            None => return,
            Some(Ok(())) => {
                app.pipeline.release_due(tenant, subscription.row_id).await;
            }
            Some(Err(error)) => {
                tracing::error!(
                    %tenant,
                    subscription = %subscription.id,
                    %error,
                    "the subscription's plugins cannot be loaded"
                );
            }
        }
    }
}

async fn replace_placeholders(app: &NgsiApp, subscription: &Arc<NgsiSubscription>) -> Result<(), PluginLoadError> {
    let tenant = &subscription.topic.tenant;
    let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Lenient };
    // A PATCH or a canary can change the route in the meantime, and keep some of its placeholders.
    while let Some(before) = app.routes.get(tenant, subscription.row_id) {
        let route = build_route(loader, subscription, before.extension.clone()).await?;
        let _guard = app.subscription_lock.lock().await;
        if app.routes.get(tenant, subscription.row_id).is_some_and(|current| Arc::ptr_eq(&current, &before)) {
            app.routes.replace(Arc::new(route));
            break;
        }
    }
    Ok(())
}
