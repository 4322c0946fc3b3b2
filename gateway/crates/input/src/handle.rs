//! One input, and the task that runs its worker.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::devices::deferred_data::DeferredDataSource;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_engine::subscription_state::{StateListing, StateSelection};
use tidegate_plugin::{DriverKey, Fingerprint, StatefulEvent};
use tidegate_server::access::Principal;
use tidegate_server::mqtt::topics::filters_overlap;
use tidegate_store::StoreError;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::command::remote_outbox::RemoteOutbox;
use super::context::InputContext;
use super::discovery::declared_topics::{DeclaredTopic, TopicDeclarer};
use super::discovery::requests::{BIRTH_INTERVAL, BIRTH_PERIOD, BirthReceivers, report_timeout, request_announcement};
use super::discovery::sessions::SessionEvent;
use super::driver::identity;
use super::queue::held::HeldMessage;
use super::queue::retries::{PassScope, ReleaseOutcome, ReleasePass};
use super::queue::state::QueueState;
use super::queue::{InputQueue, held};
use super::reported_devices::check_rule_rights;
use super::spec::ActiveInput;
use super::status::notices::InputNotice;
use super::status::shared_values::SharedValue;
use super::worker::InputWorker;
use super::worker::batch::BatchKind;
use crate::hubs::{OfflineHub, offline_hubs};

/// The delay after the store has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay before a decoder that could not be loaded is loaded again. It doubles, because that may compile it.
const INITIAL_RELOAD_DELAY: Duration = Duration::from_secs(5);
const MAX_RELOAD_DELAY: Duration = Duration::from_secs(3_600);

/// An input of a running gateway.
pub struct Input {
    /// Has the input's id, tenant, name, statistics and samples.
    pub queue: Arc<InputQueue>,
    pub(super) context: Arc<InputContext>,
    /// Replaced only while `worker` is locked.
    pub(super) active: RwLock<Arc<ActiveInput>>,
    pub(super) worker: Arc<Mutex<InputWorker>>,
    pub(super) deleted: CancellationToken,
    /// Cancelled once the decoder is no longer a placeholder.
    pub(super) loaded: CancellationToken,
    pub(super) outbox: Arc<RemoteOutbox>,
    /// The ids of the deleted devices whose state the worker has yet to delete.
    pub(super) deleted_devices: parking_lot::Mutex<Vec<ExternalId>>,
}

impl Input {
    /// The hubs that are offline and still have devices. A disabled input has none.
    pub fn offline_hubs(&self) -> Vec<OfflineHub> {
        offline_hubs(&self.context.app, &self.queue)
    }

    /// The current definition.
    pub fn active(&self) -> Arc<ActiveInput> {
        self.active.read().clone()
    }

    /// Checks that the user may delete or change the input as it is now.
    pub fn check_rights<'a>(&'a self, user: &'a Principal) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            // A placeholder would seem to have no commands.
            self.wait_until_loaded().await?;
            gate::check_use(&self.context.app, user, &self.active().powers(&self.queue.name))?;
            check_rule_rights(&self.context.app, user, &self.queue).await
        })
    }

    /// The quota that applies.
    pub fn quota_bytes(&self) -> u64 {
        self.active().spec.quota_bytes.unwrap_or(self.context.app.config.backlog.quota_bytes)
    }

    /// Fails with the reason to give to a client while the input is disabled.
    pub fn check_enabled(&self) -> Result<(), String> {
        if self.queue.is_enabled() {
            return Ok(());
        }
        Err(format!("the input '{0}' is disabled; enable it with `tidegate input enable {0}`", self.queue.name))
    }

    /// The key of the input's driver, which is created on first use.
    pub fn driver_key(&self) -> BoxFuture<'_, Result<Arc<DriverKey>, ApiError>> {
        Box::pin(async {
            self.wait_until_loaded().await?;
            if !self.active().decoder.plugin().imports_interface("cryptography") {
                return Err(ApiError::unprocessable("The input has no driver that uses certificates."));
            }
            Ok(identity::load_or_create(&self.context.app, &self.queue).await?.key)
        })
    }

    /// Replaces the approved certificate of the equipment, and reconnects. It must run to completion.
    pub async fn approve_peer(&self, fingerprint: Option<Fingerprint>) -> Result<(), ApiError> {
        self.driver_key().await?;
        identity::store_approval(&self.context.app, &self.queue, fingerprint).await
    }

    /// Whether the input takes the messages of this topic.
    pub fn reads(&self, topic: &str) -> bool {
        match &self.queue.discovery {
            Some(discovery) => discovery.reads(topic) && filters_overlap(&self.active().filter, topic),
            None => filters_overlap(&self.active().filter, topic),
        }
    }

    /// Some of the values that another input writes too.
    pub fn shared_values(&self) -> Vec<SharedValue> {
        let InputQueue { tenant, name, budget, clock, .. } = &*self.queue;
        budget.value_writers.shared_by(tenant, name, clock.now_ms())
    }

    /// The probable mistakes, including those that involve another input.
    pub fn notices(&self) -> Vec<InputNotice> {
        let shared = self.shared_values().into_iter().map(InputNotice::from);
        shared.chain(self.queue.notices.list()).collect()
    }

    /// What the decoder would get for this message.
    pub fn event_for(&self, message: Arc<RawMessage>) -> StatefulEvent {
        self.queue.event_for(message, &self.active())
    }

    /// Approves the announcements that wait, and returns the number of their entities. It must run to completion.
    pub fn approve_announcements(&self) -> BoxFuture<'_, Result<usize, ApiError>> {
        Box::pin(async move {
            self.wait_until_loaded().await?;
            let approved = self.lock_idle_worker().await.approve_announcements(&self.active()).await;
            self.queue.wakeup.notify_one();
            approved
        })
    }

    pub(super) fn set_active(&self, active: Arc<ActiveInput>) {
        *self.active.write() = active;
        let active = self.active();
        let has_family = active.built_in_settings().is_some_and(|settings| settings.has_family);
        self.queue.notices.set_allows_shared_series(has_family || active.spec.discovery.is_some());
        self.queue.configure(&active, self.quota_bytes());
        self.queue.wakeup.notify_one();
    }

    /// Waits until the plugins of a stored input have replaced their placeholders.
    ///
    /// # Errors
    /// Fails if the gateway stops first, because a placeholder would seem to have no commands.
    pub async fn wait_until_loaded(&self) -> Result<(), StoreError> {
        tokio::select! {
            biased;
            () = self.loaded.cancelled() => Ok(()),
            () = self.context.stopping.cancelled() => Err(StoreError::Interrupted),
        }
    }

    /// Locks the worker, and commits what it has decoded.
    pub(super) async fn lock_idle_worker(&self) -> OwnedMutexGuard<InputWorker> {
        let mut worker = self.worker.clone().lock_owned().await;
        worker.flush().await;
        worker
    }

    /// Call this at shutdown, once the worker's task has ended.
    pub(super) async fn save_samples(&self) {
        let _worker = self.lock_idle_worker().await;
        self.queue.save_samples().await;
    }

    /// The oldest held messages.
    pub async fn held(&self, limit: u32) -> Result<Vec<HeldMessage>, StoreError> {
        held::read_oldest(&self.context.app.store, self.queue.id, limit).await
    }

    /// Decodes the held messages again. Like the two methods below, it must run to completion.
    pub async fn release(&self) -> Result<ReleaseOutcome, ApiError> {
        self.run_pass(BatchKind::Retry).await
    }

    /// Decodes the held messages again, and deletes those that fail.
    pub async fn discard_failed(&self) -> Result<ReleaseOutcome, ApiError> {
        self.run_pass(BatchKind::Discard).await
    }

    /// Locks the worker for one batch at a time, so that new messages are decoded in between.
    async fn run_pass(&self, kind: BatchKind) -> Result<ReleaseOutcome, ApiError> {
        let mut pass = ReleasePass::new(kind, self.queue.inspect(PassScope::all));
        while !self.context.stopping.is_cancelled() && !self.deleted.is_cancelled() {
            let mut worker = self.worker.lock().await;
            if !worker.continue_pass(&self.active(), &mut pass).await? {
                break;
            }
        }
        self.queue.wakeup.notify_one();
        Ok(ReleaseOutcome { held: self.queue.statistics().held_messages, ..pass.outcome })
    }

    /// Deletes all held messages, and returns their number.
    pub async fn discard_all(&self) -> Result<u64, ApiError> {
        Ok(self.lock_idle_worker().await.discard_all().await?)
    }

    /// Deletes a part of the decoder's state between two batches, and returns its size. It must run to completion.
    pub async fn reset_decoder_state(&self, selection: &StateSelection) -> Result<StateListing, ApiError> {
        let deleted = self.lock_idle_worker().await.reset_state(selection).await;
        self.queue.wakeup.notify_one();
        Ok(deleted?)
    }

    /// Replaces the placeholders of a stored input with its plugins, which may have to be compiled. Messages wait in
    /// the meantime.
    pub(super) async fn load_plugins(&self) {
        let _worker = self.lock_idle_worker().await;
        let InputQueue { id, tenant, name, .. } = &*self.queue;
        let loader = SubscriptionPluginLoader { registry: &self.context.app.registry, tenant, mode: LoadMode::Lenient };
        match ActiveInput::load(loader, *id, self.active().spec.clone()).await {
            Ok(active) => self.set_active(Arc::new(active)),
            Err(error) => tracing::error!(%tenant, input = %name, %error, "cannot load the decoder of an input"),
        }
    }

    /// Loads the decoder again for as long as it is unavailable. A busy machine may have been too slow to compile it.
    pub(super) async fn reload_unavailable_decoder(&self) {
        let mut backoff = ExponentialBackoff::new(INITIAL_RELOAD_DELAY, MAX_RELOAD_DELAY);
        while self.active().decoder.is_unavailable() {
            if self.deleted.run_until_cancelled(sleep(backoff.delay())).await.is_none() {
                return;
            }
            backoff.grow();
            if self.active().decoder.is_unavailable() {
                self.load_plugins().await;
                self.lock_idle_worker().await.on_changed(false);
                self.queue.wakeup.notify_one();
            }
        }
    }

    /// Has hubs repeat their announcements, including the hubs that connect only after the input has started.
    pub(super) async fn send_birth_message(&self) {
        let mut receivers = BirthReceivers::default();
        let end = Instant::now() + BIRTH_PERIOD;
        while self.queue.discovery.is_some() && !self.deleted.is_cancelled() && Instant::now() < end {
            if self.queue.is_enabled() {
                receivers.send_to_new(&self.context.app, &self.queue, &self.active());
            }
            self.deleted.run_until_cancelled(sleep(BIRTH_INTERVAL)).await;
        }
    }

    /// Asks devices with sessions for the announcements that the decoder lacks, until the input is deleted.
    pub(super) async fn request_announcements(&self) {
        let Some(sessions) = self.queue.sessions() else { return };
        let app = &self.context.app;
        while let Some(event) = self.deleted.run_until_cancelled(sessions.next_event()).await {
            let active = self.active();
            if !active.spec.enabled {
                continue;
            }
            let (topic, publisher) = match event {
                SessionEvent::Request(topic, publisher) => (topic, publisher),
                SessionEvent::Timeout(topic) => {
                    report_timeout(&self.queue, topic).await;
                    continue;
                }
            };
            let sent = request_announcement(app, &self.queue.tenant, &active, &self.outbox, topic, publisher).await;
            if let Err(reason) = sent {
                let text = format!("a device is not asked to announce itself again: {reason}");
                self.queue.notices.report("discovery:request", &text, app.clock.now_ms());
            }
        }
    }

    /// Decodes messages until the input is deleted.
    pub(super) async fn run(&self) {
        let mut has_failed = false;
        let mut retry_at = None;
        loop {
            let mut worker = self.worker.lock().await;
            if self.deleted.is_cancelled() {
                return;
            }
            let active = self.active();
            let has_more_unstored = worker.show_unstored(&active).await;
            if has_more_unstored {
                self.queue.wakeup.notify_one();
            }
            retry_at.take_if(|retry_at| *retry_at <= Instant::now());
            if retry_at.is_some() {
                drop((worker, active));
                self.wait_for_work(retry_at).await;
                continue;
            }
            let deleted_devices = std::mem::take(&mut *self.deleted_devices.lock());
            if !deleted_devices.is_empty() {
                Box::pin(worker.forget_devices(&deleted_devices)).await;
            }
            let stepped = worker.step(&active).await;
            drop((worker, active));
            if stepped.is_err() || has_failed {
                let error = stepped.as_ref().err().map(ToString::to_string);
                if !has_failed {
                    tracing::warn!(tenant = %self.queue.tenant, input = %self.queue.name, error, "an input cannot store its results, and keeps trying");
                }
                has_failed = error.is_some();
                self.queue.update(|state| state.statistics.store_error = error);
            }
            match stepped {
                // `yield_now` would leave the plugin threads idle until this thread has run all its other tasks.
                Ok(Some(due)) if due <= Instant::now() => consume_budget().await,
                Ok(due) => self.wait_for_work(due).await,
                Err(_) => retry_at = Some(Instant::now() + RETRY_DELAY),
            }
        }
    }

    async fn wait_for_work(&self, due: Option<Instant>) {
        let woken = self.deleted.run_until_cancelled(self.queue.wakeup.notified());
        match due {
            Some(due) => drop(timeout_at(due, woken).await),
            None => drop(woken.await),
        }
    }
}

impl TopicDeclarer for Input {
    fn wait_for_decoder(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async {
            if self.active().spec.source.reads_own_broker() { self.wait_until_loaded().await } else { Ok(()) }
        })
    }

    fn declared_topics(&self) -> Vec<DeclaredTopic> {
        let active = self.active();
        if !active.spec.source.reads_own_broker() {
            return Vec::new();
        }
        let to_declared = |filter: &String| DeclaredTopic { input: self.queue.name.clone(), filter: filter.clone() };
        active.decoder.command_topics().iter().map(to_declared).collect()
    }
}

impl DeferredDataSource for Input {
    fn commit_deferred(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if self.queue.inspect(QueueState::has_deferred_messages) {
                drop(self.lock_idle_worker().await);
            }
        })
    }

    fn forget_devices(&self, ids: &[ExternalId]) {
        self.deleted_devices.lock().extend_from_slice(ids);
        self.queue.wakeup.notify_one();
    }
}
