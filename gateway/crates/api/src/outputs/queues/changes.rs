//! Creates, updates and deletes an output together with its queue.
//!
//! The caller must hold the tenant's setup lock, and run these futures to completion.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tidegate_base::json::InvalidInput;
use tidegate_base::process::fault_points;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::subscriptions::subscription_changes::SubscriptionError;
use tidegate_core::subscriptions::{queues, subscription_changes};
use tidegate_engine::audit;
use tidegate_engine::audit::View;
use tidegate_engine::backlog::{TopicKey, TopicSettings};
use tidegate_engine::output::Output;
use tidegate_engine::output::target_options::OutputTarget;
use tidegate_engine::pipeline::OrphanedState;
use tidegate_feature::Gateway;
use tidegate_server::access::{AuthError, Principal};

use super::limits::check_counts;
use super::spec::{NOT_FOR_SITE_LINK, OutputQueueSpec};
use crate::outputs::powers::{active_powers, check_access, powers};
use crate::topics::store_settings;

/// The desired state of an output.
pub struct OutputDefinition {
    /// Where and how it sends.
    pub target: OutputTarget,
    /// Whether messages only wait in the queue.
    pub paused: bool,
    /// Present if the output owns its queue.
    pub own_queue: Option<OwnQueue>,
}

/// The desired state of an output's own queue.
pub struct OwnQueue {
    /// Which messages the queue gets.
    pub spec: OutputQueueSpec,
    /// Its quota and time to live.
    pub settings: TopicSettings,
}

/// Creates an output, with its own queue if it has one.
pub async fn create(
    app: &Gateway,
    user: &Principal,
    topic: Arc<TopicKey>,
    name: &str,
    OutputDefinition { target, paused, own_queue }: OutputDefinition,
) -> Result<Arc<Output>, ApiError> {
    let tenant = &topic.tenant;
    let spec = own_queue.as_ref().map(|queue| &queue.spec);
    gate::check_change(app, user, &[], &powers(app, tenant, name, &target, spec))?;
    check_access(app, tenant, &target)?;
    app.outputs.check_target(tenant, &target)?;
    check_site_link(&target, &topic)?;
    let takes_messages = target.takes_messages();
    if own_queue.is_none()
        && let Some(reason) = target.selection_refusal()
    {
        return Err(InvalidInput::new("subscription", reason).into());
    }
    if own_queue.is_some() {
        if app.outputs.list(tenant).iter().any(|output| output.topic == topic) {
            let message = format!("The output '{name}' already exists. Change it, or choose another name.");
            return Err(ApiError::new(StatusCode::CONFLICT, "output/Duplicate", message));
        }
        // A failed write may have interrupted the deletion of an earlier output of this name.
        audit::suspended(remove_subscription(app, &topic)).await?;
        check_counts(app, tenant)?;
    }
    let id = app.ids.allocate(1, &app.writer).await?;
    let create_parts = async {
        if let Some(queue) = &own_queue {
            if takes_messages {
                audit::suspended(store_subscription(app, id, &topic, &queue.spec, OrphanedState::Refuse)).await?;
            }
            audit::suspended(store_settings(app, &topic, |_| Ok(queue.settings))).await?;
            fault_points::point("output-queue-created");
        }
        let _subscription_guard = app.subscription_lock.lock().await;
        // The tenant may have been removed since the caller authenticated.
        if !app.auth.has_tenant(tenant) {
            return Err(ApiError::from(AuthError::BadCredentials));
        }
        audit::change("output", name, || (None, Some(audit_view(app, id, &topic, target.audit_view(paused)))));
        Ok(app.outputs.create(id, topic.clone(), name.into(), target, paused).await?)
    };
    let created = create_parts.await;
    if created.is_err() {
        audit::suspended(remove_unfinished(app, &topic)).await;
    } else if own_queue.is_some_and(|queue| queue.spec.includes_states()) {
        app.subscription_index.resend_states(tenant);
    }
    created
}

fn check_site_link(target: &OutputTarget, topic: &TopicKey) -> Result<(), InvalidInput> {
    if target.is_site_link() && topic.owning_output().is_none() {
        return Err(InvalidInput::new("subscription", NOT_FOR_SITE_LINK));
    }
    Ok(())
}

/// The steps that can refuse the request come first, so that only a crash or a failed write leaves it partly applied.
/// Unchanged parts are not written, so that the target can still be corrected while the store is full.
pub async fn update(
    app: &Gateway,
    user: &Principal,
    output: &Arc<Output>,
    OutputDefinition { target, paused, own_queue }: OutputDefinition,
    orphaned_state: OrphanedState,
) -> Result<(), ApiError> {
    let Output { id, topic, consumer, .. } = &**output;
    let after = powers(app, &topic.tenant, consumer, &target, own_queue.as_ref().map(|queue| &queue.spec));
    gate::check_change(app, user, &active_powers(app, output), &after)?;
    // An output whose destination has been closed to the tenant can still be paused.
    if !paused || target.used_item() != output.settings().target.used_item() {
        check_access(app, &topic.tenant, &target)?;
    }
    check_site_link(&target, topic)?;
    if let Some(OwnQueue { spec, settings }) = own_queue {
        if target.to_stored_json() != output.settings().target.to_stored_json() {
            app.outputs.check_target(&topic.tenant, &target)?;
        }
        let active = OutputQueueSpec::of(app, output).unwrap_or_default();
        if active.to_subscription(*id, topic) != spec.to_subscription(*id, topic) {
            store_subscription(app, *id, topic, &spec, orphaned_state).await?;
            if spec.includes_states() {
                app.subscription_index.resend_states(&topic.tenant);
            }
        }
        if settings != app.topics.topic_settings(topic) {
            store_settings(app, topic, |_| Ok(settings)).await?;
        }
    }
    let _subscription_guard = app.subscription_lock.lock().await;
    Ok(app.outputs.update(output, target, paused).await?)
}

/// Removes a consumer of any kind, and the queue if the consumer owns it. Returns whether the consumer existed.
pub async fn delete(app: &Gateway, user: &Principal, topic: &Arc<TopicKey>, consumer: &str) -> Result<bool, ApiError> {
    let outputs = app.outputs.list(&topic.tenant);
    if let Some(output) = outputs.iter().find(|output| output.topic == *topic && *output.consumer == *consumer) {
        gate::check_use(app, user, &active_powers(app, output))?;
        let target = output.settings().target.audit_view(output.settings().paused);
        audit::change("output", consumer, || (Some(audit_view(app, output.id, topic, target)), None));
    }
    remove_consumer(app, topic, consumer).await
}

async fn remove_consumer(app: &Gateway, topic: &Arc<TopicKey>, consumer: &str) -> Result<bool, ApiError> {
    let existed = app.writer.unsubscribe(topic.clone(), consumer).await?;
    if topic.owning_output() == Some(consumer) {
        fault_points::point("output-unsubscribed");
        audit::suspended(remove_subscription(app, topic)).await?;
    }
    Ok(existed)
}

/// Removes what a crash has left of outputs and queues that were being created or deleted. Runs before clients can
/// connect.
///
/// It asks the database and not the output manager, so that an output that failed to resume keeps its messages.
pub fn remove_leftovers(app: &Gateway) -> BoxFuture<'_, sqlx::Result<()>> {
    Box::pin(async move {
        queues::remove_orphaned(app).await;
        let sql = "SELECT tenant, body ->> 'subscription' FROM subscription
               UNION SELECT tenant, name FROM topic_setting
               EXCEPT SELECT tenant, topic FROM push";
        let without_output: Vec<(String, String)> = sqlx::query_as(sql).fetch_all(&app.store).await?;
        for (tenant, name) in without_output {
            let topic = TopicKey { tenant: tenant.as_str().into(), name: name.into(), non_persistent: false };
            remove_unfinished(app, &Arc::new(topic)).await;
        }
        Ok(())
    })
}

async fn remove_unfinished(app: &Gateway, topic: &Arc<TopicKey>) {
    if let Some(output) = topic.owning_output()
        && let Err(error) = remove_consumer(app, topic, output).await
    {
        tracing::warn!(%error, output, "cannot remove an unfinished output; the next start tries again");
    }
}

/// Removes a queue's subscription and settings.
async fn remove_subscription(app: &Gateway, queue: &Arc<TopicKey>) -> Result<(), ApiError> {
    subscription_changes::delete(app, &queue.tenant, |subscription| *subscription.subscription == *queue.name).await?;
    if app.topics.topic_settings(queue) != TopicSettings::default() {
        store_settings(app, queue, |_| Ok(TopicSettings::default())).await?;
    }
    Ok(())
}

/// Creates or updates the subscription that feeds a queue.
async fn store_subscription(
    app: &Gateway,
    id: u64,
    queue: &TopicKey,
    spec: &OutputQueueSpec,
    orphaned_state: OrphanedState,
) -> Result<(), ApiError> {
    let tenant = &queue.tenant;
    let (subscription, extension) = spec.to_subscription(id, queue);
    let mut stored = if app.subscription_index.get(tenant, id).is_some() {
        subscription_changes::update(app, tenant, subscription, extension, orphaned_state).await.map(drop)
    } else {
        subscription_changes::create(app, tenant, subscription, extension).await.map(drop)
    };
    // Rewrite the paths in the error: a subscription nests these fields, but an output has them at its top level.
    if let Err(SubscriptionError::Invalid(invalid)) = &mut stored {
        invalid.field = invalid.field.trim_start_matches("tidegate.").to_owned();
        invalid.reason = invalid.reason.replace("subscriptionFilter.", "");
    }
    Ok(stored?)
}

fn audit_view(app: &Gateway, id: u64, topic: &TopicKey, target: View) -> View {
    match subscription_changes::active_view(app, &topic.tenant, id) {
        Some(selection) => target.and(&selection),
        None => target.with_public("subscription", topic.owning_output().is_none().then_some(&*topic.name)),
    }
}
