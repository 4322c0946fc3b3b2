//! Starts, resumes and deletes the replays to consumers and outputs. Each receiver has at most one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use tidegate_base::process::supervisor::supervised;
use tidegate_engine::backlog::{GapKind, ReplayKind, ReplayReceiver};
use tidegate_server::http::problem::{Problem, ProblemKind};

use super::delivery::{ReplayDelivery, find_output, refusal};
use super::plan::{ReplaySpec, ReplaySubject};
use super::progress::{Outcome, Progress, ReplayStatus};
use super::stored::{self, StoredReplay};
use crate::App;
use crate::error::ApiError;

/// Limits on running replays, each of which keeps a page of history and its plugins in memory.
const MAX_PER_TENANT: usize = 4;
const MAX_IN_TOTAL: usize = 6;

/// The latest replay of each receiver that has had one.
#[derive(Default)]
pub struct Replays {
    /// By the id of the receiver.
    deliveries: Mutex<BTreeMap<u64, Arc<ReplayDelivery>>>,
    /// Held while a replay is started or deleted.
    change_lock: tokio::sync::Mutex<()>,
}

impl Replays {
    /// Continues the stored replays and refills. Call this before consumers can connect, so that they get their messages in order.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn resume(app: &Arc<App>) -> sqlx::Result<()> {
        for replay in stored::load_all(&app.store).await? {
            let StoredReplay { id, topic, consumer, kind, spec, mut progress, batch } = replay;
            let Some(receiver) = ReplayReceiver::find(&app.topics, &topic, &consumer) else { continue };
            let receiver = receiver.with_kind(kind);
            let is_damaged = batch.is_none();
            receiver.offer(batch.into_iter().flatten());
            if kind == ReplayKind::Refill {
                if is_damaged {
                    tracing::error!(tenant = %topic.tenant, topic = %topic.name, consumer, "the last batch of a refill is damaged; check the disk");
                }
                if progress.refill.is_some_and(|refill| refill.kind == GapKind::Queue && refill.last_part.is_some()) {
                    receiver.record_refilled(progress.results);
                }
                receiver.request_refill(&app.topics);
                continue;
            }
            if is_damaged {
                let error = "The stored messages are damaged. Check the disk, and start the replay again.";
                progress.outcome = Some(Outcome::Failed(error.to_owned()));
            }
            Self::activate(app, ReplayDelivery::new(id, receiver, spec, progress));
        }
        Ok(())
    }

    fn activate(app: &Arc<App>, delivery: Arc<ReplayDelivery>) {
        app.replays.deliveries().insert(delivery.receiver().id, delivery.clone());
        if delivery.is_running() {
            app.tasks.spawn(supervised("replay", delivery.run(app.clone())));
        }
    }

    /// Fails if a user must not start a replay to the receiver, or if it gets no data that history has.
    pub fn check_receiver(app: &App, receiver: &ReplayReceiver) -> Result<(), ApiError> {
        if find_output(app, receiver).is_some_and(|output| output.settings().target.is_site_link()) {
            return Err(ApiError::unprocessable(format!(
                "History cannot be replayed to {}: a link to a central gateway cannot take a replay on request, because \
                 it fills its gaps by itself. To give the central gateway other readings, import them there.",
                receiver.name
            )));
        }
        if let Some(reason) = refusal(app, receiver) {
            return Err(ApiError::unprocessable(reason));
        }
        ReplaySubject::of_topic(app, receiver.topic()).check_selection()
    }

    fn check_limits(app: &App, receiver: &ReplayReceiver) -> Result<(), ApiError> {
        let deliveries = app.replays.deliveries();
        if deliveries.get(&receiver.id).is_some_and(|delivery| delivery.is_running()) {
            let message =
                format!("A replay to {} is running. Wait until it has finished, or cancel it.", receiver.name);
            return Err(ApiError::new(StatusCode::CONFLICT, "reliable-notification/Conflict", message));
        }
        let running = || deliveries.values().filter(|delivery| delivery.is_running());
        let of_tenant = running().filter(|delivery| delivery.receiver().topic().tenant == receiver.topic().tenant);
        let (owner, limit) = if of_tenant.count() >= MAX_PER_TENANT {
            ("tenant", MAX_PER_TENANT)
        } else if running().count() >= MAX_IN_TOTAL {
            ("gateway", MAX_IN_TOTAL)
        } else {
            return Ok(());
        };
        let message = format!(
            "A {owner} may have at most {limit} running replays. Wait for one, or cancel it; `tidegate status` lists them."
        );
        Err(Problem::new(ProblemKind::TooManyRequests, message).into())
    }

    /// Starts a replay, which replaces the receiver's finished or failed one.
    pub fn start(
        app: &Arc<App>,
        receiver: ReplayReceiver,
        spec: ReplaySpec,
    ) -> BoxFuture<'_, Result<ReplayStatus, ApiError>> {
        Box::pin(async move {
            let _guard = app.replays.change_lock.lock().await;
            Self::check_limits(app, &receiver)?;
            let id = app.ids.allocate(spec.owner_count(), &app.writer).await?;
            let progress = Progress::new(&spec);
            let statements = vec![stored::delete(&receiver), stored::insert(id, &receiver, &spec, &progress)];
            app.writer.commit_bookkeeping(statements).await?;
            let delivery = ReplayDelivery::new(id, receiver, spec, progress);
            let status = delivery.status(app);
            Self::activate(app, delivery);
            Ok(status)
        })
    }

    /// Cancels a running replay, or forgets one that has ended. Returns false if the receiver has none.
    pub async fn delete(app: &App, receiver: &ReplayReceiver) -> Result<bool, ApiError> {
        let _guard = app.replays.change_lock.lock().await;
        let Some(delivery) = app.replays.deliveries().get(&receiver.id).cloned() else { return Ok(false) };
        app.writer.delete_rows(vec![stored::delete(receiver)]).await?;
        delivery.sender.cancelled.cancel();
        delivery.ended.cancelled().await;
        app.replays.deliveries().remove(&receiver.id);
        Ok(true)
    }

    /// The status of the receiver's latest replay.
    pub fn status(app: &App, receiver: &ReplayReceiver) -> Option<ReplayStatus> {
        let delivery = app.replays.deliveries().get(&receiver.id).cloned()?;
        Some(delivery.status(app))
    }

    /// The latest replay of each receiver, of all tenants.
    pub fn list(app: &App) -> Vec<(ReplayReceiver, ReplayStatus)> {
        let deliveries: Vec<_> = app.replays.deliveries().values().cloned().collect();
        deliveries.iter().map(|delivery| (delivery.receiver().clone(), delivery.status(app))).collect()
    }

    /// Leaves out the replays to deleted consumers. A trigger has deleted their rows.
    fn deliveries(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ReplayDelivery>>> {
        let mut deliveries = self.deliveries.lock();
        deliveries.retain(|_, delivery| delivery.receiver().exists());
        deliveries
    }
}
