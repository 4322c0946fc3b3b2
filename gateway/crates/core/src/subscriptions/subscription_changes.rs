//! Creates, updates and deletes subscriptions, for the REST API and for site files.
//!
//! These functions take the subscription lock, and update memory after their commit, so their futures must run to
//! completion. Plugins are loaded before the lock is taken, so that other requests do not wait for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_engine::audit::View;
use tidegate_engine::pipeline::{JointChange, OrphanedState, RouteChange, RouteChangeError};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::{PluginPosition, PluginRef, SubscriptionExtension};
use tidegate_engine::subscription_plugin_loader::{LoadMode, PluginLoadError, SubscriptionPluginLoader};
use tidegate_engine::tables::PreparedTables;
use tidegate_engine::writer::WriteError;
use tidegate_plugin::{UseItem, World};
use tidegate_store::{Statement, Value};

use super::queues;
use super::subscription::{Subscription, SubscriptionContext};
use super::subscription_plugins::build_route;
use crate::App;

/// Why a subscription was not created, updated or deleted.
#[derive(Debug, thiserror::Error)]
pub enum SubscriptionError {
    /// A field is invalid, or a limit is reached.
    #[error(transparent)]
    Invalid(#[from] InvalidInput),
    /// A plugin could not be read or run.
    #[error(transparent)]
    Plugin(PluginLoadError),
    /// The subscription does not exist, or was deleted meanwhile.
    #[error("There is no such subscription.")]
    NotFound,
    /// No managed object has the id in `source`.
    #[error("There is no managed object '{0}'.")]
    UnknownSource(u64),
    /// The tenant was removed after the caller authenticated.
    #[error("The tenant has been removed.")]
    TenantRemoved,
    /// Another subscription has the same topic, context and source. The text is Cumulocity's.
    #[error("{0}")]
    Duplicate(String),
    /// The update would change or move the plugin at this position, which has a canary.
    #[error(
        "A canary is running for the plugin at {0}, which the update would change or move. Promote or delete the \
         canary first."
    )]
    CanaryRunning(PluginPosition),
    /// The caller adds how to ask for [`OrphanedState::Discard`].
    #[error("The update removes the processor '{plugin}', which has state such as open windows (sources: {sources}).")]
    OrphanedState {
        /// The name of the processor.
        plugin: String,
        /// How many sources have state in it.
        sources: usize,
    },
    /// The commit failed.
    #[error(transparent)]
    Refused(#[from] WriteError),
}

impl From<PluginLoadError> for SubscriptionError {
    fn from(error: PluginLoadError) -> Self {
        match error {
            PluginLoadError::Invalid(invalid) => Self::Invalid(invalid),
            error => Self::Plugin(error),
        }
    }
}

impl From<RouteChangeError> for SubscriptionError {
    fn from(error: RouteChangeError) -> Self {
        match error {
            RouteChangeError::Deleted => Self::NotFound,
            RouteChangeError::OrphanedState { plugin, sources } => Self::OrphanedState { plugin, sources },
            RouteChangeError::Refused(error) => Self::Refused(error),
        }
    }
}

/// Stores and activates a new subscription. Returns it with the versions of its plugins filled in, and with a new id
/// unless it had one.
pub fn create<'a>(
    app: &'a App,
    tenant: &'a Tenant,
    mut subscription: Subscription,
    extension: SubscriptionExtension,
) -> BoxFuture<'a, Result<(Subscription, SubscriptionExtension), SubscriptionError>> {
    Box::pin(async move {
        check_can_create(app, tenant, &subscription)?;
        if subscription.id == 0 {
            subscription.id = app.ids.allocate(1, &app.writer).await?;
        }
        let loader = strict_loader(app, tenant);
        let route = build_route(loader, &subscription, extension).await?;
        let _subscription_guard = app.subscription_lock.lock().await;
        check_can_create(app, tenant, &subscription)?;
        loader.ensure_not_deleted(route.extension.plugins()).await?;
        let statement = Statement {
            sql: "INSERT INTO subscription(id, tenant, source, body) VALUES (?, ?, ?, ?)",
            values: vec![
                Value::Int(subscription.id.cast_signed()),
                Value::Text(tenant.to_string()),
                subscription.source.map_or(Value::Null, |source| Value::Int(source.cast_signed())),
                Value::Text(subscription.to_row(&route.extension)),
            ],
        };
        let queue = route.topic.clone();
        // The queue comes first, because a start removes it if a crash has left it without a subscription.
        queues::keep_from_now(app, &queue).await?;
        subscription.audit_change(None, Some(subscription.audit_view(&route.extension)));
        if let Err(error) = app.writer.commit_rows(vec![statement]).await {
            queues::remove_orphaned(app).await;
            return Err(error.into());
        }
        let created = (subscription.clone(), route.extension.clone());
        let includes_states = subscription.include_states;
        app.activate_subscription(subscription, route);
        if includes_states {
            app.subscription_index.resend_states(tenant);
        }
        Ok(created)
    })
}

/// Replaces the filter, fragments and extension of the subscription that has the id of `subscription`, between two
/// messages. Its held messages are then evaluated again. Returns the extension with the versions filled in.
pub fn update<'a>(
    app: &'a App,
    tenant: &'a Tenant,
    subscription: Subscription,
    extension: SubscriptionExtension,
    orphaned_state: OrphanedState,
) -> BoxFuture<'a, Result<SubscriptionExtension, SubscriptionError>> {
    Box::pin(async move {
        let update = PreparedUpdate::load(app, tenant, subscription, extension, orphaned_state).await?;
        let _subscription_guard = app.subscription_lock.lock().await;
        let change = update.into_route_change(app, tenant).await?;
        let route = change.route.clone();
        app.pipeline.change_route(change).await?;
        retry_held(app, tenant, vec![route.id]);
        Ok(route.extension.clone())
    })
}

/// Updates subscriptions in the commit of the tables that they read, and between the same two messages. Those with the
/// ids in `dropped` keep the present tables.
pub fn change_with_tables<'a>(
    app: &'a App,
    tenant: &'a Tenant,
    updates: Vec<PreparedUpdate>,
    dropped: Vec<u64>,
    mut tables: PreparedTables<'a>,
) -> BoxFuture<'a, Result<(), SubscriptionError>> {
    Box::pin(async move {
        let _subscription_guard = app.subscription_lock.lock().await;
        let mut routes = Vec::new();
        for update in updates {
            routes.push(update.into_route_change(app, tenant).await?);
        }
        let updated_ids: Vec<u64> = routes.iter().map(|change| change.route.id).collect();
        tables.release(&updated_ids);
        let dropped: Vec<_> = dropped.into_iter().filter_map(|id| app.routes.get(tenant, id)).collect();
        tables.keep_for(&dropped);
        let rows = tables.audit_and_build_rows();
        let activate = Box::new(tables.activation());
        app.pipeline.change_jointly(tenant, JointChange { routes, rows, activate }).await?;
        retry_held(app, tenant, updated_ids);
        Ok(())
    })
}

/// An update of a subscription whose plugins are loaded.
pub struct PreparedUpdate {
    /// `None` if a protocol family defines the subscription.
    subscription: Option<Subscription>,
    route: SubscriptionRoute,
    orphaned_state: OrphanedState,
}

impl PreparedUpdate {
    /// Takes the arguments of [`update`], and changes nothing yet.
    pub fn load<'a>(
        app: &'a App,
        tenant: &'a Tenant,
        mut subscription: Subscription,
        mut extension: SubscriptionExtension,
        orphaned_state: OrphanedState,
    ) -> BoxFuture<'a, Result<Self, SubscriptionError>> {
        Box::pin(async move {
            check_can_update(app, tenant, &subscription)?;
            if let Some(active) = app.routes.get(tenant, subscription.id) {
                extension.keep_built_ins(&active.extension);
            }
            subscription.has_sent_audit_log =
                app.subscription_index.get(tenant, subscription.id).is_some_and(|active| active.may_hold_audit_log());
            let route = build_route(strict_loader(app, tenant), &subscription, extension).await?;
            Ok(Self { subscription: Some(subscription), route, orphaned_state })
        })
    }

    /// Replaces only the filters and transforms of a subscription that a protocol family defines.
    pub async fn load_plugins(
        app: &App,
        tenant: &Tenant,
        id: u64,
        plugins: [Vec<PluginRef>; 2],
    ) -> Result<Self, SubscriptionError> {
        let mut route = app.routes.get(tenant, id).ok_or(SubscriptionError::NotFound)?.without_canary(None);
        let SubscriptionExtension { filters, transforms, .. } = &mut route.extension;
        [*filters, *transforms] = plugins;
        let (loader, item) = (strict_loader(app, tenant), UseItem::NgsiSubscription(id));
        route.filters = loader.load_list(World::Filter, filters, item.clone(), "filters").await?;
        route.transforms = loader.load_list(World::Transform, transforms, item, "transforms").await?;
        Ok(Self { subscription: None, route, orphaned_state: OrphanedState::Discard })
    }

    /// The caller holds the subscription lock until the change is made.
    async fn into_route_change(self, app: &App, tenant: &Tenant) -> Result<RouteChange, SubscriptionError> {
        let Self { subscription, route, orphaned_state } = self;
        strict_loader(app, tenant).ensure_not_deleted(route.extension.plugins()).await?;
        let active = app.routes.get(tenant, route.id).ok_or(SubscriptionError::NotFound)?;
        let route = Arc::new(route.continuing(&active).map_err(SubscriptionError::CanaryRunning)?);
        let Some(subscription) = subscription else {
            let owners = route.protocol.iter();
            let statements =
                owners.map(|owner| owner.record_plugin_change(&active.extension, &route.extension)).collect();
            return Ok(RouteChange { route, statements, orphaned_state, update_selector: Box::new(|| ()) });
        };
        let statements = vec![update_statement(tenant, &subscription, &route.extension)];
        subscription.audit_change(active_view(app, tenant, route.id), Some(subscription.audit_view(&route.extension)));
        let index = app.subscription_index.clone();
        let owner = tenant.clone();
        let adds_states = subscription.include_states && active.extension.include_states != Some(true);
        let update_selector = Box::new(move || {
            index.replace(&owner, subscription);
            if adds_states {
                index.resend_states(&owner);
            }
        });
        Ok(RouteChange { route, statements, orphaned_state, update_selector })
    }
}

fn retry_held(app: &App, tenant: &Tenant, subscriptions: Vec<u64>) {
    if subscriptions.is_empty() {
        return;
    }
    let pipeline = app.pipeline.clone();
    let tenant = tenant.clone();
    tokio::spawn(async move { pipeline.release(&tenant, subscriptions).await });
}

/// Deletes the tenant's subscriptions that `select` accepts, and returns their number. Their topics remain if they
/// have consumers.
pub async fn delete(
    app: &App,
    tenant: &Tenant,
    select: impl Fn(&Subscription) -> bool,
) -> Result<usize, SubscriptionError> {
    let _subscription_guard = app.subscription_lock.lock().await;
    let subscriptions = app.subscription_index.list(tenant, select);
    if subscriptions.is_empty() {
        return Ok(0);
    }
    for subscription in &subscriptions {
        subscription.audit_change(active_view(app, tenant, subscription.id), None);
    }
    app.writer
        .delete_rows(subscriptions.iter().map(|subscription| delete_statement(subscription.id)).collect())
        .await?;
    for subscription in &subscriptions {
        app.deactivate_subscription(tenant, subscription.id);
    }
    queues::remove_orphaned(app).await;
    Ok(subscriptions.len())
}

fn delete_statement(id: u64) -> Statement {
    Statement { sql: "DELETE FROM subscription WHERE id = ?", values: vec![Value::Int(id.cast_signed())] }
}

/// Returns the statement that stores a changed subscription.
pub fn update_statement(tenant: &Tenant, subscription: &Subscription, extension: &SubscriptionExtension) -> Statement {
    Statement {
        sql: "UPDATE subscription SET body = ? WHERE id = ? AND tenant = ?",
        values: vec![
            Value::Text(subscription.to_row(extension)),
            Value::Int(subscription.id.cast_signed()),
            Value::Text(tenant.to_string()),
        ],
    }
}

/// An active subscription for the audit log.
pub fn active_view(app: &App, tenant: &Tenant, id: u64) -> Option<View> {
    Some(app.subscription_index.get(tenant, id)?.audit_view(&app.routes.get(tenant, id)?.extension))
}

fn strict_loader<'a>(app: &'a App, tenant: &'a Tenant) -> SubscriptionPluginLoader<'a> {
    SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Strict }
}

fn check_can_create(app: &App, tenant: &Tenant, new: &Subscription) -> Result<(), SubscriptionError> {
    if !app.auth.has_tenant(tenant) {
        return Err(SubscriptionError::TenantRemoved);
    }
    if let Some(source) = new.source
        && !app.inventory.exists(tenant, source)
    {
        return Err(SubscriptionError::UnknownSource(source));
    }
    if !app.subscription_index.list(tenant, |existing| existing.is_duplicate_of(new)).is_empty() {
        let source = new.source.map_or_else(String::new, |source| format!("source <'{source}'>, "));
        let context = if new.context == SubscriptionContext::Mo { "mo" } else { "tenant" };
        return Err(SubscriptionError::Duplicate(format!(
            "Subscription with {source}context <'{context}'> & subscription <'{}'> already exists!",
            new.subscription
        )));
    }
    let limit = app.config.limits.subscriptions_per_tenant;
    if app.subscription_index.count(tenant) >= limit {
        return Err(InvalidInput::new("", format!("A tenant may have at most {limit} subscriptions.")).into());
    }
    Ok(())
}

fn check_can_update(app: &App, tenant: &Tenant, new: &Subscription) -> Result<(), SubscriptionError> {
    let old = app.subscription_index.get(tenant, new.id).ok_or(SubscriptionError::NotFound)?;
    let fixed_fields = [
        ("subscription", old.subscription == new.subscription),
        ("context", old.context == new.context),
        ("source", old.source == new.source),
        ("nonPersistent", old.non_persistent == new.non_persistent),
    ];
    match fixed_fields.into_iter().find(|(_, is_unchanged)| !is_unchanged) {
        Some((field, _)) => Err(InvalidInput::new(field, "cannot be changed; create another subscription").into()),
        None => Ok(()),
    }
}

/// Deactivates the subscriptions of deleted objects. Their rows were deleted along with the objects.
pub(crate) async fn deactivate_for_sources(app: &App, tenant: &Tenant, sources: &BTreeSet<u64>) {
    let has_deleted_source = |subscription: &Subscription| subscription.source.is_some_and(|id| sources.contains(&id));
    for subscription in app.subscription_index.list(tenant, has_deleted_source) {
        app.deactivate_subscription(tenant, subscription.id);
    }
    queues::remove_orphaned(app).await;
}
