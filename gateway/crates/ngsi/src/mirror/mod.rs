//! Mirrors devices as entities. The mirror is a durable output of all messages from the gateway's other APIs,
//! and its transport writes to the entity store.
//!
//! It receives the messages through `RoutingTable::set_catch_all_topic`. NGSI-LD notifications do not take that route,
//! so there is no loop.

mod history;
mod mapping;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sqlx::Row as _;
use tidegate_base::process::supervisor::supervised;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_engine::backlog::TopicKey;
use tidegate_engine::output::transport::{
    DeliveryOptions, OutgoingMessage, OutputNotifier, OutputTransport, Transport,
};
use tidegate_server::access::DEFAULT_TENANT;
use tokio::sync::{mpsc, oneshot};

use self::history::FieldHistory;
use self::mapping::{DeviceReport, from_managed_object, parse_notification};
use super::NgsiApp;
use super::entities::{EntityChange, StoredEntity, prepare_changes, settle_throttled};
use super::error::Error;
use super::visibility::MIRRORED_ID_PREFIX as ID;
use crate::settings::NgsiConfig;

/// This topic receives the messages of all tenants.
const TOPIC: &str = "ngsi-ld:mirror";
const CONSUMER: &str = "entities";
/// The number of reports applied per batch.
const MAX_BATCH_SIZE: usize = 256;

type QueuedMessage = (Bytes, oneshot::Sender<Result<(), ClientFailure>>);

/// Starts the mirror if `ngsi.mirror` is on, and otherwise removes its consumer.
///
/// # Errors
/// If the consumer cannot be created or removed.
pub(super) async fn start(app: &Arc<NgsiApp>) -> anyhow::Result<()> {
    let topic = TopicKey { tenant: DEFAULT_TENANT.into(), name: TOPIC.into(), non_persistent: false };
    let topic = Arc::new(topic);
    if !app.config.section::<NgsiConfig>().mirror {
        if app.topics.contains(&topic) {
            app.writer.unsubscribe(topic, CONSUMER).await?;
        }
        return Ok(());
    }
    // Without a consumer, changes were missed while the mirror was off, so all objects must be backfilled.
    let is_new = !app.topics.contains(&topic);
    let (sender, receiver) = mpsc::unbounded_channel();
    app.outputs
        .spawn_with_notifier(&topic, CONSUMER, Arc::new(MirrorNotifier(Arc::new(MirrorTransport(sender)))))
        .await?;
    app.routes.set_catch_all_topic(topic);
    app.tasks.spawn(supervised("NGSI-LD mirror", run(app.clone(), receiver, is_new)));
    Ok(())
}

struct MirrorNotifier(Arc<MirrorTransport>);

impl OutputNotifier for MirrorNotifier {
    fn options(&self) -> Option<DeliveryOptions> {
        let endpoint = RemoteEndpoint { scheme: "ngsi-ld", host: CONSUMER.to_owned(), port: 0 };
        Some(DeliveryOptions::new(Transport::Single(self.0.clone()), endpoint))
    }

    fn render<'a>(
        &'a self,
        _id: u64,
        stored: &'a Bytes,
    ) -> BoxFuture<'a, Result<Option<OutgoingMessage>, ClientFailure>> {
        let message = OutgoingMessage { body: stored.clone(), ..OutgoingMessage::default() };
        async { Ok(Some(message)) }.boxed()
    }
}

struct MirrorTransport(mpsc::UnboundedSender<QueuedMessage>);

impl OutputTransport for MirrorTransport {
    fn window(&self) -> usize {
        MAX_BATCH_SIZE
    }

    fn send(&self, message: OutgoingMessage) -> BoxFuture<'static, Result<(), ClientFailure>> {
        let (reply, outcome) = oneshot::channel();
        // The send fails once the gateway is stopping. The message is then redelivered.
        let _ = self.0.send((message.body, reply));
        async {
            outcome
                .await
                .unwrap_or_else(|_| Err(ClientFailure::new(ClientFailureKind::Unavailable, "the gateway is stopping")))
        }
        .boxed()
    }
}

async fn run(app: Arc<NgsiApp>, mut receiver: mpsc::UnboundedReceiver<QueuedMessage>, is_new: bool) {
    match app.stopping.run_until_cancelled(backfill(&app, is_new)).await {
        None => return,
        Some(Ok(())) => {}
        Some(Err(error)) => tracing::error!(?error, "could not create entities for managed objects"),
    }
    let mut batch = Vec::new();
    while let Some(1..) = app.stopping.run_until_cancelled(receiver.recv_many(&mut batch, MAX_BATCH_SIZE)).await {
        let (mut reports, mut replies) = (Vec::new(), Vec::new());
        for (stored, reply) in batch.drain(..) {
            match parse_notification(&stored) {
                Some(report) => {
                    reports.push(report);
                    replies.push(reply);
                }
                None => drop(reply.send(Ok(()))),
            }
        }
        let (mut replies, mut outcome) = (replies.into_iter(), Ok(()));
        for tenant_reports in reports.chunk_by(|report, next| report.tenant == next.tenant) {
            if outcome.is_ok() {
                outcome = apply_reports(&app, tenant_reports).await.map_err(|error| {
                    ClientFailure::new(
                        ClientFailureKind::Unavailable,
                        format!("entities could not be stored: {}", error.detail()),
                    )
                });
            }
            // After a failure the messages are redelivered. That is safe, since applying a report is idempotent.
            replies.by_ref().take(tenant_reports.len()).for_each(|reply| drop(reply.send(outcome.clone())));
        }
    }
}

/// Creates entities for the managed objects that have none. With `include_existing`, also updates the others.
async fn backfill(app: &NgsiApp, include_existing: bool) -> Result<(), Error> {
    let sql = "SELECT id, tenant, body, updated FROM managed_object WHERE id > ? AND (? OR NOT EXISTS
                 (SELECT 1 FROM ngsi_entity WHERE tenant = managed_object.tenant AND name = ? || managed_object.id))
               ORDER BY id LIMIT ?";
    let (mut last_id, mut count) = (0_i64, 0);
    loop {
        let rows = sqlx::query(sql)
            .bind(last_id)
            .bind(include_existing)
            .bind(ID)
            .bind(MAX_BATCH_SIZE as i64)
            .fetch_all(&app.store)
            .await?;
        let mut reports = Vec::with_capacity(rows.len());
        for row in &rows {
            last_id = row.try_get(0)?;
            let body = format!("{{{}}}", String::from_utf8_lossy(row.try_get(2)?));
            reports.extend(from_managed_object(
                row.try_get::<&str, _>(1)?,
                &last_id.to_string(),
                &body,
                Some(row.try_get(3)?),
            ));
        }
        for tenant_reports in reports.chunk_by(|report, next| report.tenant == next.tenant) {
            apply_reports(app, tenant_reports).await?;
        }
        count += rows.len();
        if rows.len() < MAX_BATCH_SIZE {
            if count > 0 {
                tracing::info!(count, "mirrored managed objects as entities");
            }
            return Ok(());
        }
    }
}

/// Loads the managed object that `report` refers to, and converts it to a separate report.
async fn load_object_report(app: &NgsiApp, report: &DeviceReport) -> Result<Option<DeviceReport>, Error> {
    let Some(id) = report.object_id() else { return Ok(None) };
    let sql = "SELECT body, updated FROM managed_object WHERE id = ? AND tenant = ?";
    let query = sqlx::query_as(sql).bind(id).bind(report.tenant.as_str());
    let row: Option<(Vec<u8>, i64)> = query.fetch_optional(&app.store).await?;
    Ok(row.and_then(|(body, updated_ms)| {
        let body = format!("{{{}}}", String::from_utf8_lossy(&body));
        from_managed_object(report.tenant.as_str(), &id.to_string(), &body, Some(updated_ms))
    }))
}

/// Applies the reports of one tenant in order. Each report causes its own notifications.
async fn apply_reports(app: &NgsiApp, reports: &[DeviceReport]) -> Result<(), Error> {
    let tenant = &reports[0].tenant;
    let _locks = app.entities.lock(tenant, reports.iter().map(|report| &*report.entity_id)).await;
    let mut throttled = Vec::new();
    let (mut requests, mut stored) = (Vec::new(), HashMap::<&str, (Option<StoredEntity>, usize)>::new());
    // The histories that this batch has changed, which are not in the database yet.
    let mut histories = HashMap::<i64, FieldHistory>::new();
    for report in reports {
        let Some(id) = report.object_id() else { continue };
        let before = match stored.get(&*report.entity_id) {
            Some((cached, _)) => cached.clone(),
            None => app.entities.get(tenant, &report.entity_id).await?,
        };
        let now_ms = app.clock.now_ms();
        let mut history = FieldHistory::default();
        if before.as_ref().is_some_and(|before| report.needs_history(&before.entity)) {
            history = match histories.get(&id) {
                Some(history) => history.clone(),
                None => FieldHistory::load(&app.store, id).await?,
            };
        }
        let old_history = history.clone();
        // If the first report is not the managed object itself, load the object to get its type and fields.
        let object =
            if before.is_none() && !report.is_managed_object() { load_object_report(app, report).await? } else { None };
        let object = object.and_then(|object| object.apply(None, &mut history, now_ms).transpose()).transpose()?;
        let old = before.as_ref().map(|stored| &*stored.entity).or(object.as_ref());
        let after = report.apply(old, &mut history, now_ms)?;
        let has_new_history = history != old_history;
        if before.as_ref().map(|stored| &*stored.entity) == after.as_ref() && !has_new_history {
            continue;
        }
        let mut prepared = prepare_changes(app, tenant, vec![EntityChange { before, after }]).await?;
        if has_new_history {
            prepared.request.change.statements.push(history.upsert_statement(id));
            histories.insert(id, history);
        }
        requests.push(prepared.request);
        throttled.push(prepared.throttled);
        stored.extend(
            prepared.cache_updates.into_iter().map(|update| (&*report.entity_id, (update.stored, update.bytes))),
        );
    }
    let outcomes = app.pipeline.queue_all(tenant, requests).await.outcomes().await;
    for (notifications, outcome) in throttled.into_iter().zip(&outcomes) {
        settle_throttled(app, notifications, outcome.is_ok());
    }
    let first_error = outcomes.into_iter().find_map(Result::err);
    for (entity, (stored, bytes)) in stored {
        app.entities.update_cache(tenant, entity, stored.filter(|_| first_error.is_none()), bytes);
    }
    first_error.map_or(Ok(()), |error| Err(error.into()))
}
