//! Commits entity changes and their notifications in one transaction.

use std::sync::Arc;

use tidegate_base::message::{Action, Message, Tenant};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::Change;
use tidegate_store::{Statement, StoreError, Value, WriteEffect};

use super::StoredEntity;
use super::type_index::{ANY_TYPE, json_list};
use crate::NgsiApp;
use crate::entity_model::Entity;
use crate::error::Error;
use crate::subscriptions::throttling_and_intervals::ThrottledMessages;
use crate::subscriptions::triggers::EntityEvent;
use crate::subscriptions::{NgsiSubscription, payload};

/// The creation, update or deletion of one entity.
pub(crate) struct EntityChange {
    /// `None` if the entity is being created.
    pub(crate) before: Option<StoredEntity>,
    /// `None` if the entity is being deleted.
    pub(crate) after: Option<Entity>,
}

/// Changes that are ready to be stored.
pub(crate) struct PreparedChanges {
    /// The SQL statements and the notifications.
    pub(crate) request: PipelineRequest,
    /// To be applied to the entity cache after the commit.
    pub(crate) cache_updates: Vec<CacheUpdate>,
    /// Notifications for throttled subscriptions. Pass them to [`settle_throttled`] after the commit.
    pub(crate) throttled: Vec<ThrottledMessages>,
}

/// The state of an entity after the commit. `stored` is `None` if it was deleted.
pub(crate) struct CacheUpdate {
    id: Box<str>,
    pub(crate) stored: Option<StoredEntity>,
    pub(crate) bytes: usize,
}

/// A notification message and the subscription it is for.
type SubscriberMessage = (Arc<NgsiSubscription>, Arc<Message>);

/// Commits the changes and their notifications atomically. Each entity must be locked and occur only once.
pub(crate) async fn commit_changes(
    app: &NgsiApp,
    tenant: &Tenant,
    entity_changes: Vec<EntityChange>,
) -> Result<(), Error> {
    let PreparedChanges { request, cache_updates, throttled } = prepare_changes(app, tenant, entity_changes).await?;
    let commit_result = app.pipeline.submit(tenant, request).await;
    settle_throttled(app, throttled, commit_result.is_ok());
    commit_result?;
    for CacheUpdate { id, stored, bytes } in cache_updates {
        app.entities.update_cache(tenant, &id, stored, bytes);
    }
    Ok(())
}

/// Confirms or cancels throttled notifications, depending on whether their change was committed.
pub(crate) fn settle_throttled(app: &NgsiApp, throttled: Vec<ThrottledMessages>, is_committed: bool) {
    if !throttled.is_empty() {
        throttled.into_iter().for_each(|messages| messages.settle(is_committed));
        app.timer_wakeup.notify_one();
    }
}

/// Builds the SQL statements and notifications for the changes, without committing them.
pub(crate) async fn prepare_changes(
    app: &NgsiApp,
    tenant: &Tenant,
    entity_changes: Vec<EntityChange>,
) -> Result<PreparedChanges, Error> {
    let now_ms = app.clock.now_ms();
    let new_count = entity_changes.iter().filter(|change| change.before.is_none()).count() as u64;
    let mut next_row_id = if new_count > 0 { app.ids.allocate(new_count, &app.writer).await? } else { 0 };
    let effect = if entity_changes.iter().all(|change| change.after.is_none()) {
        WriteEffect::Frees
    } else {
        WriteEffect::Grows
    };
    let mut statements = Vec::new();
    let mut outgoing = Vec::new();
    let mut cache_updates = Vec::new();
    for EntityChange { before, after } in entity_changes {
        let old = before.as_ref().map(|stored| &*stored.entity);
        let event = EntityEvent { before: old, after: after.as_ref(), now_ms };
        let Some(entity) = event.entity() else { continue };
        collect_notifications(app, tenant, &event, &mut outgoing, &mut statements).await?;
        let id = entity.id.clone();
        let (stored, bytes) = match after {
            Some(entity) => {
                let entity_row_id = before.as_ref().map_or(next_row_id, |before| before.row_id);
                next_row_id += u64::from(before.is_none());
                let body = serde_json::to_string(&entity).expect("invariant: an entity serializes");
                let bytes = body.len();
                push_write_statements(tenant, entity_row_id, &entity, before.as_ref(), body, &mut statements);
                (Some(StoredEntity { row_id: entity_row_id, entity: Arc::new(entity) }), bytes)
            }
            None => {
                statements.extend(before.iter().flat_map(|before| delete_statements(before.row_id)));
                (None, 0)
            }
        };
        cache_updates.push(CacheUpdate { id, stored, bytes });
    }
    // Group by subscription: messages about several entities become one notification, and are throttled as one.
    outgoing.sort_by_key(|(subscription, _)| subscription.row_id);
    let (mut notifications, mut throttled) = (Vec::new(), Vec::new());
    for group in outgoing.chunk_by(|(a, _), (b, _)| a.row_id == b.row_id) {
        let (subscription, messages) = (&group[0].0, group.iter().map(|(_, message)| message.clone()));
        let throttle = ThrottledMessages::new(subscription, app.clock.monotonic_ms(), messages.clone());
        if !throttle.as_ref().is_some_and(|throttle| throttle.is_delayed) {
            notifications.extend(messages.map(|message| (subscription.row_id, message)));
        }
        throttled.extend(throttle);
    }
    let deleted = cache_updates.iter().filter(|update| update.stored.is_none());
    let deleted_sources = app.routes.source_deletion(tenant, deleted.map(|update| (&*update.id).into()));
    let change = Change { effect, statements, deleted_sources, skip_full: true, ..Change::default() };
    Ok(PreparedChanges {
        request: PipelineRequest { notifications, change, ..PipelineRequest::default() },
        cache_updates,
        throttled,
    })
}

/// Appends a message for each subscription that matches the event. If a subscription cannot accept the messages,
/// appends its status update instead.
async fn collect_notifications(
    app: &NgsiApp,
    tenant: &Tenant,
    event: &EntityEvent<'_>,
    outgoing: &mut Vec<SubscriberMessage>,
    statements: &mut Vec<Statement>,
) -> Result<(), StoreError> {
    let Some(entity) = event.entity() else { return Ok(()) };
    let subscriptions = app.subscriptions.candidates_for(tenant, entity);
    if subscriptions.is_empty() {
        return Ok(());
    }
    let changes = event.changes();
    let action = match (event.before, event.after) {
        (None, _) => Action::Create,
        (_, None) => Action::Delete,
        _ => Action::Update,
    };
    for subscription in subscriptions {
        let settings = subscription.settings();
        if !settings.spec.is_running(&app.clock) || !settings.spec.should_notify(event, &changes) {
            continue;
        }
        let visibility = settings.visibility(app, tenant);
        if !visibility.includes(&app.store, tenant, &entity.id).await? {
            continue;
        }
        let related = payload::load_related(app, tenant, &visibility, &settings.spec, entity).await?;
        let content = (action, settings.render_event(event, &changes, &related));
        let messages = payload::build_messages(&subscription, &settings, entity, content, &related);
        if payload::check_size(app, &subscription, &messages) {
            outgoing.extend(messages.into_iter().map(|message| (subscription.clone(), message)));
        } else {
            statements.push(subscription.status_statement());
        }
    }
    Ok(())
}

/// Appends the statements that insert or update an entity and its type index.
fn push_write_statements(
    tenant: &Tenant,
    row_id: u64,
    entity: &Entity,
    before: Option<&StoredEntity>,
    body: String,
    statements: &mut Vec<Statement>,
) {
    let id = Value::Int(row_id.cast_signed());
    if before.is_some() {
        let values = vec![Value::Text(body), id.clone()];
        statements.push(Statement { sql: "UPDATE ngsi_entity SET body = ? WHERE id = ?", values });
    } else {
        statements.push(Statement {
            sql: "INSERT INTO ngsi_entity(id, tenant, name, body) VALUES (?, ?, ?, ?)",
            values: vec![
                id.clone(),
                Value::Text(tenant.to_string()),
                Value::Text(entity.id.to_string()),
                Value::Text(body),
            ],
        });
    }
    if before.is_none_or(|before| before.entity.types != entity.types) {
        let types = json_list(&entity.types.iter().map(|name| &**name).chain([ANY_TYPE]).collect::<Vec<_>>());
        statements.push(Statement { sql: "DELETE FROM ngsi_type WHERE entity = ?", values: vec![id.clone()] });
        statements.push(Statement {
            sql: "INSERT INTO ngsi_type(tenant, type, entity) SELECT ?, value, ? FROM json_each(?)",
            values: vec![Value::Text(tenant.to_string()), id, Value::Text(types)],
        });
    }
}

fn delete_statements(row_id: u64) -> [Statement; 2] {
    ["DELETE FROM ngsi_entity WHERE id = ?", "DELETE FROM ngsi_type WHERE entity = ?"]
        .map(|sql| Statement { sql, values: vec![Value::Int(row_id.cast_signed())] })
}
