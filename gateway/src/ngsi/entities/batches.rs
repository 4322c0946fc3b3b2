//! Commits entity changes and their notifications in one transaction.

use std::sync::Arc;

use super::Stored;
use super::index::{ANY_TYPE, json_list};
use crate::base::message::{Action, Message, Tenant};
use crate::engine::pipeline::PipelineRequest;
use crate::engine::writer::Change;
use crate::ngsi::App;
use crate::ngsi::entity::Entity;
use crate::ngsi::error::Error;
use crate::ngsi::subscriptions::timing::Throttled;
use crate::ngsi::subscriptions::{Happened, Subscription, notice};
use crate::store::{Statement, StoreError, Value, WriteEffect};

/// The creation, update or deletion of one entity.
pub(crate) struct Changed {
    /// `None` if the entity is being created.
    pub(crate) before: Option<Stored>,
    /// `None` if the entity is being deleted.
    pub(crate) after: Option<Entity>,
}

/// Changes that are ready to be stored.
pub(crate) struct Prepared {
    /// The SQL statements and the notifications.
    pub(crate) request: PipelineRequest,
    /// To be applied to the entity cache after the commit.
    pub(crate) kept: Vec<Kept>,
    /// Notifications for throttled subscriptions, to be settled after the commit.
    pub(crate) throttled: Vec<Throttled>,
}

/// The state of an entity after the commit. `stored` is `None` if it was deleted.
pub(crate) struct Kept {
    id: Box<str>,
    pub(crate) stored: Option<Stored>,
    pub(crate) bytes: usize,
}

/// A notification message and the subscription it is for.
type News = (Arc<Subscription>, Arc<Message>);

/// Commits the changes and their notifications atomically. Each entity must be locked and occur only once.
pub(crate) async fn store(app: &App, tenant: &Tenant, all: Vec<Changed>) -> Result<(), Error> {
    let Prepared { request, kept, throttled } = prepare(app, tenant, all).await?;
    let stored = app.pipeline.submit(tenant, request).await;
    settle(app, throttled, stored.is_ok());
    stored?;
    for Kept { id, stored, bytes } in kept {
        app.entities.keep(tenant, &id, stored, bytes);
    }
    Ok(())
}

/// Confirms or cancels throttled notifications, depending on whether their change was committed.
pub(crate) fn settle(app: &App, throttled: Vec<Throttled>, is_stored: bool) {
    if !throttled.is_empty() {
        throttled.into_iter().for_each(|news| news.settle(is_stored));
        app.timing.notify_one();
    }
}

/// Builds the SQL statements and notifications for the changes, without committing them.
pub(crate) async fn prepare(app: &App, tenant: &Tenant, all: Vec<Changed>) -> Result<Prepared, Error> {
    let now_ms = app.clock.now_ms();
    let new = all.iter().filter(|changed| changed.before.is_none()).count() as u64;
    let mut row = if new > 0 { app.ids.allocate(new, &app.writer).await? } else { 0 };
    let effect =
        if all.iter().all(|changed| changed.after.is_none()) { WriteEffect::Frees } else { WriteEffect::Grows };
    let (mut statements, mut news, mut kept) = (Vec::new(), Vec::new(), Vec::new());
    for Changed { before, after } in all {
        let old = before.as_ref().map(|stored| &*stored.entity);
        let happened = Happened { before: old, after: after.as_ref(), now_ms };
        let Some(entity) = happened.entity() else { continue };
        tell(app, tenant, &happened, &mut news, &mut statements).await?;
        let id = entity.id.clone();
        let (stored, bytes) = match after {
            Some(entity) => {
                let at = before.as_ref().map_or(row, |before| before.row);
                row += u64::from(before.is_none());
                let body = serde_json::to_string(&entity).expect("invariant: an entity serializes");
                let bytes = body.len();
                write(tenant, at, &entity, before.as_ref(), body, &mut statements);
                (Some(Stored { row: at, entity: Arc::new(entity) }), bytes)
            }
            None => {
                statements.extend(before.iter().flat_map(|before| deletion(before.row)));
                (None, 0)
            }
        };
        kept.push(Kept { id, stored, bytes });
    }
    // Group by subscription: messages about several entities become one notification, and are throttled as one.
    news.sort_by_key(|(subscription, _)| subscription.row);
    let (mut notices, mut throttled) = (Vec::new(), Vec::new());
    for own in news.chunk_by(|(one, _), (other, _)| one.row == other.row) {
        let (subscription, messages) = (&own[0].0, own.iter().map(|(_, message)| message.clone()));
        let timed = Throttled::new(subscription, app.clock.running_ms(), messages.clone());
        if !timed.as_ref().is_some_and(|timed| timed.is_held) {
            notices.extend(messages.map(|message| (subscription.row, message)));
        }
        throttled.extend(timed);
    }
    let change = Change { effect, statements, skip_full: true, ..Change::default() };
    Ok(Prepared {
        request: PipelineRequest { notifications: notices, change, ..PipelineRequest::default() },
        kept,
        throttled,
    })
}

/// Appends a message for each subscription that matches the event. If a subscription cannot accept the messages,
/// appends its status update instead.
async fn tell(
    app: &App,
    tenant: &Tenant,
    happened: &Happened<'_>,
    all: &mut Vec<News>,
    statements: &mut Vec<Statement>,
) -> Result<(), StoreError> {
    let Some(entity) = happened.entity() else { return Ok(()) };
    let subscriptions = app.subscriptions.about(tenant, entity);
    if subscriptions.is_empty() {
        return Ok(());
    }
    let changes = happened.changes();
    let action = match (happened.before, happened.after) {
        (None, _) => Action::Create,
        (_, None) => Action::Delete,
        _ => Action::Update,
    };
    for subscription in subscriptions {
        let terms = subscription.terms();
        if !terms.meaning.is_in_force(happened.now_ms) || !terms.meaning.concerns(happened, &changes) {
            continue;
        }
        let visibility = terms.visibility(app, tenant);
        if !visibility.includes(&app.store, tenant, &entity.id).await? {
            continue;
        }
        let related = notice::related(app, tenant, &visibility, &terms.meaning, entity).await?;
        let news = (action, terms.news(happened, &changes, &related));
        let messages = notice::messages(&subscription, &terms, entity, news, &related);
        if notice::admit(app, &subscription, &messages) {
            all.extend(messages.into_iter().map(|message| (subscription.clone(), message)));
        } else {
            statements.push(subscription.status_row());
        }
    }
    Ok(())
}

/// Appends the statements that insert or update an entity and its type index.
fn write(
    tenant: &Tenant,
    row: u64,
    entity: &Entity,
    before: Option<&Stored>,
    body: String,
    statements: &mut Vec<Statement>,
) {
    let id = Value::Int(row.cast_signed());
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

fn deletion(row: u64) -> [Statement; 2] {
    ["DELETE FROM ngsi_entity WHERE id = ?", "DELETE FROM ngsi_type WHERE entity = ?"]
        .map(|sql| Statement { sql, values: vec![Value::Int(row.cast_signed())] })
}
