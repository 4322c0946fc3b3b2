//! Starts, resumes and deletes the replays to consumers and outputs. Each receiver has at most one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use tidegate_base::process::supervisor::supervised;
use tidegate_engine::backlog::{GapKind, ReplayKind, ReplayReceiver};
use tidegate_server::http::problem::{Problem, ProblemKind};

use super::delivery::{ReplayDelivery, is_site_link, refusal};
use super::plan::{ReplaySpec, ReplaySubject};
use super::progress::{Outcome, Progress, ReplayStatus};
use super::stored::{self, StoredReplay};
use super::work_permits::WorkPermits;
use crate::App;
use crate::error::ApiError;

const MAX_PER_TENANT: usize = 4;
/// Limit on the replays that keep a page of history and their plugins in memory. A tenant's first replay may start beyond
/// it, so that the forgotten ones of other tenants cannot lock it out. The replays then share the permits.
const MAX_WORKING: usize = 6;

/// The latest replay of each receiver that has had one.
pub struct Replays {
    /// By the id of the receiver.
    deliveries: Mutex<BTreeMap<u64, Arc<ReplayDelivery>>>,
    /// Held while a replay is started or deleted.
    change_lock: tokio::sync::Mutex<()>,
    work_permits: Arc<WorkPermits>,
}

impl Default for Replays {
    fn default() -> Self {
        let work_permits = Arc::new(WorkPermits::new(MAX_WORKING));
        Self { deliveries: Mutex::default(), change_lock: tokio::sync::Mutex::default(), work_permits }
    }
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
            app.tasks.spawn(supervised("replay", delivery.run(app.clone(), app.replays.work_permits.clone())));
        }
    }

    /// Fails if a user must not start a replay to the receiver, or if it gets no data that history has.
    pub fn check_receiver(app: &App, receiver: &ReplayReceiver) -> Result<(), ApiError> {
        if is_site_link(app, receiver) {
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
        let reason = match of_tenant.count() {
            MAX_PER_TENANT.. => format!("A tenant may have at most {MAX_PER_TENANT} running replays"),
            1.. if running().count() >= MAX_WORKING => {
                format!("While the gateway has {MAX_WORKING} running replays, a tenant that has one gets no more")
            }
            _ => return Ok(()),
        };
        let message = format!("{reason}. Wait for one, or cancel it; `tidegate status` lists them.");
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
