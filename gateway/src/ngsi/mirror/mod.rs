//! Mirrors devices as entities. The mirror is a durable push consumer of all messages from the gateway's other APIs,
//! and its transport writes to the entity store.

mod history;
mod reports;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use sqlx::Row as _;
use tokio::sync::{mpsc, oneshot};

use self::history::History;
use self::reports::{Report, of_object, read};
use super::App;
use super::entities::{Changed, Stored, prepare, settle};
use super::error::Error;
use super::visibility::MIRRORED_ID as ID;
use crate::access::DEFAULT_TENANT;
use crate::base::supervisor::supervised;
use crate::engine::backlog::TopicKey;
use crate::engine::push::endpoint::PushEndpoint;
use crate::engine::push::transport::{
    DeliveryOptions, OutgoingMessage, PushFailure, PushFailureKind, PushNotifier, PushTransport,
};

/// This topic receives the messages of all tenants.
const TOPIC: &str = "ngsi-ld:mirror";
const CONSUMER: &str = "entities";
/// The number of reports applied per batch.
const BATCH: usize = 256;

type Sent = (Bytes, oneshot::Sender<Result<(), PushFailure>>);

/// Starts the mirror if `ngsi.mirror` is on, and otherwise removes its consumer.
///
/// # Errors
/// If the consumer cannot be created or removed.
pub(super) async fn begin(app: &Arc<App>) -> anyhow::Result<()> {
    let topic = TopicKey { tenant: DEFAULT_TENANT.into(), name: TOPIC.into(), non_persistent: false };
    let topic = Arc::new(topic);
    if !app.config.ngsi.mirror {
        if app.topics.contains(&topic) {
            app.writer.unsubscribe(topic, CONSUMER).await?;
        }
        return Ok(());
    }
    // Without a consumer, changes were missed while the mirror was off, so all objects must be backfilled.
    let is_new = !app.topics.contains(&topic);
    let (sender, waiting) = mpsc::unbounded_channel();
    app.pushes.spawn_with_notifier(&topic, CONSUMER, Arc::new(Mirror(Arc::new(ToEntities(sender))))).await?;
    app.routes.send_everything_to(topic);
    app.consumers.spawn(supervised("NGSI-LD mirror", run(app.clone(), waiting, is_new)));
    Ok(())
}

struct Mirror(Arc<ToEntities>);

impl PushNotifier for Mirror {
    fn options(&self) -> Option<DeliveryOptions> {
        let endpoint = PushEndpoint { scheme: "ngsi-ld", host: CONSUMER.to_owned(), port: 0 };
        Some(DeliveryOptions {
            transport: self.0.clone(),
            endpoint,
            cooldown: std::time::Duration::ZERO,
            max_refusals: None,
        })
    }

    fn render<'a>(
        &'a self,
        _id: u64,
        stored: &'a Bytes,
    ) -> BoxFuture<'a, Result<Option<OutgoingMessage>, PushFailure>> {
        let parcel = OutgoingMessage { headers: Vec::new(), media_type: "", body: stored.clone() };
        async { Ok(Some(parcel)) }.boxed()
    }
}

struct ToEntities(mpsc::UnboundedSender<Sent>);

impl PushTransport for ToEntities {
    fn window(&self) -> usize {
        BATCH
    }

    fn send(&self, parcel: OutgoingMessage) -> BoxFuture<'static, Result<(), PushFailure>> {
        let (answer, outcome) = oneshot::channel();
        // The send fails once the gateway is stopping. The message is then redelivered.
        let _ = self.0.send((parcel.body, answer));
        async {
            outcome
                .await
                .unwrap_or_else(|_| Err(PushFailure::new(PushFailureKind::Unavailable, "the gateway is stopping")))
        }
        .boxed()
    }
}

async fn run(app: Arc<App>, mut waiting: mpsc::UnboundedReceiver<Sent>, is_new: bool) {
    match app.stopping.run_until_cancelled(fill(&app, is_new)).await {
        None => return,
        Some(Ok(())) => {}
        Some(Err(error)) => tracing::error!(?error, "could not create entities for managed objects"),
    }
    let mut sent = Vec::new();
    while let Some(1..) = app.stopping.run_until_cancelled(waiting.recv_many(&mut sent, BATCH)).await {
        let (mut reports, mut answers) = (Vec::new(), Vec::new());
        for (stored, answer) in sent.drain(..) {
            match read(&stored) {
                Some(report) => {
                    reports.push(report);
                    answers.push(answer);
                }
                None => drop(answer.send(Ok(()))),
            }
        }
        let (mut answers, mut outcome) = (answers.into_iter(), Ok(()));
        for part in reports.chunk_by(|one, next| one.tenant == next.tenant) {
            if outcome.is_ok() {
                outcome = carry_out(&app, part).await.map_err(|error| {
                    PushFailure::new(
                        PushFailureKind::Unavailable,
                        format!("entities could not be stored: {}", error.detail()),
                    )
                });
            }
            // After a failure the messages are redelivered. That is safe, since applying a report is idempotent.
            answers.by_ref().take(part.len()).for_each(|answer| drop(answer.send(outcome.clone())));
        }
    }
}

/// Creates entities for the managed objects that have none. With `include_existing`, also updates the others.
async fn fill(app: &App, all: bool) -> Result<(), Error> {
    let sql = "SELECT id, tenant, body, updated FROM managed_object WHERE id > ? AND (? OR NOT EXISTS
                 (SELECT 1 FROM ngsi_entity WHERE tenant = managed_object.tenant AND name = ? || managed_object.id))
               ORDER BY id LIMIT ?";
    let (mut after, mut count) = (0_i64, 0);
    loop {
        let rows = sqlx::query(sql).bind(after).bind(all).bind(ID).bind(BATCH as i64).fetch_all(&app.store).await?;
        let mut reports = Vec::with_capacity(rows.len());
        for row in &rows {
            after = row.try_get(0)?;
            let body = format!("{{{}}}", String::from_utf8_lossy(row.try_get(2)?));
            reports.extend(of_object(row.try_get::<&str, _>(1)?, &after.to_string(), &body, Some(row.try_get(3)?)));
        }
        for part in reports.chunk_by(|one, next| one.tenant == next.tenant) {
            carry_out(app, part).await?;
        }
        count += rows.len();
        if rows.len() < BATCH {
            if count > 0 {
                tracing::info!(count, "mirrored managed objects as entities");
            }
            return Ok(());
        }
    }
}

/// Loads the managed object that `report` is about, as a report of its own.
async fn object(app: &App, report: &Report) -> Result<Option<Report>, Error> {
    let Some(id) = report.object() else { return Ok(None) };
    let sql = "SELECT body, updated FROM managed_object WHERE id = ? AND tenant = ?";
    let query = sqlx::query_as(sql).bind(id).bind(report.tenant.as_str());
    let row: Option<(Vec<u8>, i64)> = query.fetch_optional(&app.store).await?;
    Ok(row.and_then(|(body, updated_ms)| {
        let body = format!("{{{}}}", String::from_utf8_lossy(&body));
        of_object(report.tenant.as_str(), &id.to_string(), &body, Some(updated_ms))
    }))
}

/// Applies the reports of one tenant in order. Each report causes its own notifications.
async fn carry_out(app: &App, reports: &[Report]) -> Result<(), Error> {
    let tenant = &reports[0].tenant;
    let _held = app.entities.lock(tenant, reports.iter().map(|report| &*report.entity)).await;
    let mut throttled = Vec::new();
    let (mut requests, mut stored) = (Vec::new(), HashMap::<&str, (Option<Stored>, usize)>::new());
    // The histories that this batch has changed, which are not in the database yet.
    let mut histories = HashMap::<i64, History>::new();
    for report in reports {
        let Some(id) = report.object() else { continue };
        let before = match stored.get(&*report.entity) {
            Some((known, _)) => known.clone(),
            None => app.entities.get(tenant, &report.entity).await?,
        };
        let now_ms = app.clock.now_ms();
        let mut history = History::default();
        if before.as_ref().is_some_and(|before| report.needs_history(&before.entity)) {
            history = match histories.get(&id) {
                Some(history) => history.clone(),
                None => History::load(&app.store, id).await?,
            };
        }
        let old_history = history.clone();
        // If the first report is not the managed object itself, load the object to get its type and fields.
        let object = if before.is_none() && !report.is_whole() { object(app, report).await? } else { None };
        let object = object.and_then(|object| object.applied(None, &mut history, now_ms).transpose()).transpose()?;
        let old = before.as_ref().map(|stored| &*stored.entity).or(object.as_ref());
        let after = report.applied(old, &mut history, now_ms)?;
        let has_new_history = history != old_history;
        if before.as_ref().map(|stored| &*stored.entity) == after.as_ref() && !has_new_history {
            continue;
        }
        let mut prepared = prepare(app, tenant, vec![Changed { before, after }]).await?;
        if has_new_history {
            prepared.request.change.statements.push(history.statement(id));
            histories.insert(id, history);
        }
        requests.push(prepared.request);
        throttled.push(prepared.throttled);
        stored.extend(prepared.kept.into_iter().map(|kept| (&*report.entity, (kept.stored, kept.bytes))));
    }
    let outcomes = app.pipeline.queue_all(tenant, requests).await.outcomes().await;
    for (news, outcome) in throttled.into_iter().zip(&outcomes) {
        settle(app, news, outcome.is_ok());
    }
    let failed = outcomes.into_iter().find_map(Result::err);
    for (entity, (stored, bytes)) in stored {
        app.entities.keep(tenant, entity, stored.filter(|_| failed.is_none()), bytes);
    }
    failed.map_or(Ok(()), |refused| Err(refused.into()))
}
