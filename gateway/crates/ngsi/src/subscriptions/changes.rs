//! Creates, changes and deletes subscriptions that have been validated: their rows, routes and deliveries.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_engine::audit::{self, View};
use tidegate_engine::pipeline::{OrphanedState, RouteChange, RouteChangeError};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::SubscriptionExtension;
use tidegate_engine::subscription_plugin_loader::{
    LoadMode, PluginLoadError, SubscriptionPluginLoader, reject_processors,
};
use tidegate_plugin::{UseItem, World};
use tidegate_server::access::AuthError;
use tidegate_store::{Statement, Value as Column};

use super::notifier::SubscriptionNotifier;
use super::status::DeliveryStatus;
use super::{CONSUMER, NgsiSubscription, SubscriptionSettings, secrets};
use crate::NgsiApp;
use crate::context::registry::ContextKind;
use crate::error::{Error, ErrorKind};

const AUDIT_KIND: &str = "ngsiSubscription";

/// A subscription that is valid, except that its plugins have not been loaded yet.
pub(crate) struct PreparedSubscription {
    pub(super) tenant: Tenant,
    pub(super) id: String,
    pub(super) settings: SubscriptionSettings,
    /// The plugins.
    pub(crate) extension: SubscriptionExtension,
    pub(super) inline_context: Option<InlineContext>,
}

/// A context without a URL, which the gateway hosts so that notifications can link to it.
pub(super) struct InlineContext {
    pub(super) id: String,
    pub(super) json: Value,
}

impl InlineContext {
    pub(super) async fn host(self, app: &NgsiApp, tenant: &Tenant) -> Result<(), Error> {
        if app.contexts.get(tenant, &self.id).is_some() {
            return Ok(());
        }
        app.contexts.host(tenant, &self.id, ContextKind::ImplicitlyCreated, self.json).await
    }
}

/// Loads the plugins of a new subscription, stores it, and starts its delivery.
pub(super) async fn create(app: &NgsiApp, prepared: PreparedSubscription) -> Result<(), Error> {
    let PreparedSubscription { tenant, id, settings, extension, inline_context } = prepared;
    app.tenants.create(&tenant).await?;
    let row_id = app.ids.allocate(1, &app.writer).await?;
    let subscription =
        Arc::new(NgsiSubscription::new(&id, row_id, &tenant, app.clock.now_ms(), settings, DeliveryStatus::default()));
    let settings = subscription.settings();
    let loader = strict_loader(app, &tenant);
    let route = build_route(loader, &subscription, extension).await?;
    let _guard = app.subscription_lock.lock().await;
    // The tenant may have been removed since the user logged in.
    if settings.subscriber.is_some() && !app.auth.has_tenant(&tenant) {
        return Err(AuthError::BadCredentials.into());
    }
    loader.ensure_not_deleted(route.extension.plugins()).await?;
    check_capacity(app, &tenant)?;
    if app.subscriptions.get(&tenant, &id).is_some() {
        return Err(Error::new(ErrorKind::AlreadyExists, format!("the subscription {id} already exists")));
    }
    // Host the context only after all checks, so that a rejected subscription leaves no orphaned context.
    if let Some(context) = inline_context {
        context.host(app, &tenant).await?;
    }
    start_delivery(app, &subscription).await?;
    let (context, mut statements) = context_rows(&settings);
    statements.push(insert_statement(&subscription, &settings, context, &route.extension));
    audit::change(AUDIT_KIND, &id, || (None, Some(audit_view(&settings.fields, Some(&route.extension)))));
    let commit_result = app.writer.commit_rows(statements).await;
    if let Err(error) = commit_result {
        // Without the subscription's row, the consumer would be orphaned.
        let _ = app.writer.unsubscribe(subscription.topic.clone(), CONSUMER).await;
        return Err(error.into());
    }
    app.routes.insert(route);
    app.subscriptions.insert(subscription);
    app.timer_wakeup.notify_one();
    Ok(())
}

/// Checks that the tenant may have one more subscription.
pub(super) fn check_capacity(app: &NgsiApp, tenant: &Tenant) -> Result<(), Error> {
    let limit = app.config.limits.subscriptions_per_tenant;
    if app.subscriptions.count(tenant) < limit {
        return Ok(());
    }
    let reason = format!("the limit of {limit} subscriptions is reached (limits.subscriptions_per_tenant)");
    Err(Error::new(ErrorKind::OperationNotSupported, reason))
}

/// Replaces the settings of a subscription, and its plugins if `extension` is set. The queue and the state of the
/// plugins remain. The caller must hold the subscription lock.
pub(super) async fn replace(
    app: &NgsiApp,
    subscription: &Arc<NgsiSubscription>,
    settings: SubscriptionSettings,
    extension: Option<SubscriptionExtension>,
) -> Result<(), Error> {
    let tenant = &subscription.topic.tenant;
    let active = app.routes.get(tenant, subscription.row_id).ok_or_else(|| not_found(&subscription.id))?;
    let route = match extension {
        None => None,
        Some(mut extension) => {
            extension.keep_built_ins(&active.extension);
            let route = build_route(strict_loader(app, tenant), subscription, extension).await?;
            Some(route.continuing(&active).map_err(|position| {
                InvalidInput::new(&format!("tidegate.{position}"), "has a canary; promote it or roll it back first")
            })?)
        }
    };
    let (context, mut statements) = context_rows(&settings);
    statements.push(Statement {
        sql: "UPDATE ngsi_subscription SET body = ?, context = ?, subscriber = ? WHERE id = ?",
        values: vec![
            Column::Text(json!(settings.fields).to_string()),
            context,
            subscriber_column(&settings),
            Column::Int(subscription.row_id.cast_signed()),
        ],
    });
    audit::change(AUDIT_KIND, &subscription.id, || {
        let before = audit_view(&subscription.settings().fields, Some(&active.extension));
        let after = audit_view(&settings.fields, Some(&route.as_ref().unwrap_or(&active).extension));
        (Some(before), Some(after))
    });
    if let Some(route) = route {
        statements.push(plugins_statement(subscription, &route.extension));
        // These subscriptions have no processors, and the selector does not depend on the route.
        let change = RouteChange {
            route: Arc::new(route),
            statements,
            orphaned_state: OrphanedState::Discard,
            update_selector: Box::new(|| ()),
        };
        // Without a route, the subscription has been deleted, and there is nothing to update.
        if let Err(RouteChangeError::Refused(error)) = app.pipeline.change_route(change).await {
            return Err(error.into());
        }
    } else {
        app.writer.commit_rows(statements).await?;
    }
    app.subscriptions.update(subscription, settings);
    app.timer_wakeup.notify_one();
    Ok(())
}

/// Deletes a subscription and its undelivered notifications. The caller must hold the subscription lock.
pub(super) async fn delete(app: &NgsiApp, subscription: &NgsiSubscription) -> Result<(), Error> {
    let tenant = &subscription.topic.tenant;
    let active = app.routes.get(tenant, subscription.row_id);
    audit::change(AUDIT_KIND, &subscription.id, || {
        (Some(audit_view(&subscription.settings().fields, active.as_ref().map(|route| &route.extension))), None)
    });
    let values = vec![Column::Int(subscription.row_id.cast_signed())];
    app.writer.delete_rows(vec![Statement { sql: "DELETE FROM ngsi_subscription WHERE id = ?", values }]).await?;
    app.subscriptions.remove(subscription);
    app.routes.remove(tenant, subscription.row_id);
    app.writer.unsubscribe(subscription.topic.clone(), CONSUMER).await?;
    Ok(())
}

/// Adds a change of the plugins alone to the audit log, and returns the statement that stores it.
pub(super) fn record_plugin_change(
    subscription: &NgsiSubscription,
    before: &SubscriptionExtension,
    after: &SubscriptionExtension,
) -> Statement {
    let settings = subscription.settings();
    audit::change(AUDIT_KIND, &subscription.id, || {
        (Some(audit_view(&settings.fields, Some(before))), Some(audit_view(&settings.fields, Some(after))))
    });
    plugins_statement(subscription, after)
}

pub(super) fn not_found(id: &str) -> Error {
    Error::not_found(format!("there is no subscription {id}"))
}

/// Starts the output that notifies the subscription's endpoint.
pub(super) async fn start_delivery(app: &NgsiApp, subscription: &Arc<NgsiSubscription>) -> Result<(), Error> {
    let notifier = SubscriptionNotifier::new(app, subscription.clone());
    app.outputs.spawn_with_notifier(&subscription.topic, CONSUMER, Arc::new(notifier)).await?;
    Ok(())
}

fn strict_loader<'a>(app: &'a NgsiApp, tenant: &'a Tenant) -> SubscriptionPluginLoader<'a> {
    SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Strict }
}

/// Loads the plugins of a subscription and builds its route for the engine.
pub(super) async fn build_route(
    loader: SubscriptionPluginLoader<'_>,
    subscription: &Arc<NgsiSubscription>,
    mut extension: SubscriptionExtension,
) -> Result<SubscriptionRoute, PluginLoadError> {
    let item = UseItem::NgsiSubscription(subscription.row_id);
    let filters = loader.load_list(World::Filter, &mut extension.filters, item.clone(), "tidegate.filters").await?;
    let transforms =
        loader.load_list(World::Transform, &mut extension.transforms, item.clone(), "tidegate.transforms").await?;
    reject_processors(&transforms, "which NGSI-LD subscriptions do not support")?;
    let metadata = match &mut extension.metadata {
        None => None,
        Some(reference) => Some(loader.load(World::Metadata, reference, item.clone(), "tidegate.metadata").await?),
    };
    let canary = extension.canary.take();
    let route = SubscriptionRoute {
        id: subscription.row_id,
        topic: subscription.topic.clone(),
        extension,
        filters,
        implicit_filters: 0,
        transforms,
        metadata,
        canary: None,
        protocol: Some(subscription.clone()),
    };
    let Some(mut canary) = canary else { return Ok(route) };
    let instance = loader.load_canary(item, &mut canary).await?;
    Ok(route.with_canary(canary, instance))
}

/// Returns the value of a subscription's `context` column, and the statements that store the terms it refers to.
fn context_rows(settings: &SubscriptionSettings) -> (Column, Vec<Statement>) {
    let (mut keys, mut statements) = (Vec::new(), Vec::new());
    for context in [&settings.context, &settings.notification_context] {
        let (id, body) = context.to_stored();
        keys.push(json!([id, context.url]));
        let sql = "INSERT OR IGNORE INTO ngsi_terms(id, body) VALUES (?, ?)";
        statements.push(Statement { sql, values: vec![Column::Text(id), Column::Text(body)] });
    }
    (Column::Text(Value::from(keys).to_string()), statements)
}

fn plugins_statement(subscription: &NgsiSubscription, extension: &SubscriptionExtension) -> Statement {
    Statement {
        sql: "UPDATE ngsi_subscription SET plugins = ? WHERE id = ?",
        values: vec![Column::Text(extension_json(extension)), Column::Int(subscription.row_id.cast_signed())],
    }
}

fn insert_statement(
    subscription: &NgsiSubscription,
    settings: &SubscriptionSettings,
    context: Column,
    extension: &SubscriptionExtension,
) -> Statement {
    Statement {
        sql: "INSERT INTO ngsi_subscription(id, tenant, name, context, body, plugins, status, created, subscriber)
              VALUES (?, ?, ?, ?, ?, ?, '{}', ?, ?)",
        values: vec![
            Column::Int(subscription.row_id.cast_signed()),
            Column::Text(subscription.topic.tenant.to_string()),
            Column::Text(subscription.id.to_string()),
            context,
            Column::Text(json!(settings.fields).to_string()),
            Column::Text(extension_json(extension)),
            Column::Int(subscription.created_ms),
            subscriber_column(settings),
        ],
    }
}

fn subscriber_column(settings: &SubscriptionSettings) -> Column {
    settings.subscriber.as_ref().map_or(Column::Null, |user| Column::Text(user.to_string()))
}

fn extension_json(extension: &SubscriptionExtension) -> String {
    serde_json::to_string(extension).expect("invariant: an extension serializes")
}

fn audit_view(fields: &Map<String, Value>, extension: Option<&SubscriptionExtension>) -> View {
    let mut masked = fields.clone();
    secrets::mask_for_reader(&mut masked);
    let view = View::redacted(fields.clone().into(), masked.into());
    match extension {
        Some(extension) => view.with_extension(extension),
        None => view,
    }
}
