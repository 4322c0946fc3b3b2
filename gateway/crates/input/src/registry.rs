//! The inputs of all tenants: loads them, and connects them to their sources. `edits.rs` changes them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures_util::future::{LocalBoxFuture, join_all};
use parking_lot::{Mutex, RwLock};
use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_broker::DurableSubscriber;
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_plugin::PluginId;
use tidegate_store::StoreError;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::command::served_devices::{Invalidation, ServedDevices};
use super::context::InputContext;
use super::discovery::budget::CatalogBudget;
use super::discovery::declared_topics::TopicDeclarers;
use super::discovery::shared::Discovery;
use super::handle::Input;
use super::origins::ValueOrigins;
use super::queue::budget::InputBudget;
use super::queue::eviction::InputEvictor;
use super::queue::{InputQueue, fallback};
use super::sources::ReaderContext;
use super::spec::{ActiveInput, InputSpec};
use super::worker::InputWorker;

type InputsByName = BTreeMap<Arc<str>, Arc<Input>>;

/// The task that fetches the messages of an input.
struct SourceTask {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// The inputs of the gateway. The methods that change one must run to completion.
pub struct Inputs {
    /// The parts of the gateway that all inputs use.
    pub context: Arc<InputContext>,
    pub(super) served: Arc<ServedDevices>,
    pub(super) origins: Arc<ValueOrigins>,
    pub(super) budget: Arc<InputBudget>,
    catalog_budget: Arc<CatalogBudget>,
    declarers: Arc<TopicDeclarers>,
    evictor: Arc<InputEvictor>,
    by_tenant: RwLock<BTreeMap<Tenant, InputsByName>>,
    /// By the id of the input.
    source_tasks: Mutex<HashMap<u64, SourceTask>>,
    /// Serializes changes. Take it before an input's worker, and that before the subscription lock.
    pub(super) change_locks: KeyedLocks<(Tenant, Arc<str>)>,
}

impl Inputs {
    /// Starts the stored inputs. They store messages at once, and decode them when their plugins are loaded.
    pub fn start(context: InputContext) -> LocalBoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(async move {
            let context = Arc::new(context);
            let budget = Arc::new(InputBudget::new(&context.app.config));
            let inputs = Self {
                evictor: Arc::new(InputEvictor::new(budget.clone())),
                budget,
                catalog_budget: Arc::new(CatalogBudget::new(context.app.config.limits.announcement_bytes)),
                declarers: Arc::default(),
                served: Arc::new(ServedDevices::load(&context.app.store).await?),
                origins: Arc::new(ValueOrigins::load(context.clone()).await?),
                context,
                by_tenant: RwLock::default(),
                source_tasks: Mutex::default(),
                change_locks: KeyedLocks::new(),
            };
            let app = &inputs.context.app;
            let sql = "SELECT id, tenant, name, body, position, created_devices FROM input";
            let rows: Vec<(u64, String, String, String, u64, u64)> = sqlx::query_as(sql).fetch_all(&app.store).await?;
            for (id, tenant, name, body, position, created_devices) in rows {
                let tenant = Tenant::from(tenant.as_str());
                let spec = InputSpec::from_row(&body)
                    .map_err(|error| StoreError::Damaged(format!("the input '{name}' is unreadable: {error}")))?;
                let active = ActiveInput::load(inputs.loader(&tenant, LoadMode::Placeholder), id, spec).await?;
                let queue = inputs.load_queue((id, tenant, name.into()), &active.spec, position).await?;
                inputs.activate(inputs.build(queue, active, created_devices).await?, true);
            }
            inputs.declarers.started.cancel();
            inputs.budget.keep_stored_messages();
            let (evictor, writer) = (inputs.evictor.clone(), app.writer.clone());
            let eviction = async move { evictor.run(&writer).await };
            let eviction = inputs.context.stopping.clone().run_until_cancelled_owned(eviction);
            inputs.context.tasks.spawn(supervised("input eviction", eviction));
            inputs.follow_origins();
            Ok(inputs)
        })
    }

    fn follow_origins(&self) {
        let stored = self.list(None);
        let origins = self.origins.clone();
        origins.resume(&|id| stored.iter().find(|input| input.queue.id == id).map(|input| input.active()));
        self.context.tasks.spawn(supervised("value origins", async move {
            // Compiling a driver can take longer than the grace period.
            for input in stored {
                let _ = input.wait_until_loaded().await;
            }
            origins.run().await;
        }));
    }

    /// Stops decoding. Messages that are not decoded yet are stored raw, and decoded at the next start.
    pub async fn stop(&self) {
        self.context.stopping.cancel();
        self.context.tasks.close();
        self.context.tasks.wait().await;
        join_all(self.list(None).iter().map(|input| input.save_samples())).await;
    }

    /// Looks up an input in memory.
    pub fn get(&self, tenant: &Tenant, name: &str) -> Option<Arc<Input>> {
        self.by_tenant.read().get(tenant)?.get(name).cloned()
    }

    /// The inputs of one tenant or of all, sorted by tenant and name.
    pub fn list(&self, tenant: Option<&Tenant>) -> Vec<Arc<Input>> {
        let by_tenant = self.by_tenant.read();
        let selected = by_tenant.iter().filter(|(owner, _)| tenant.is_none_or(|tenant| tenant == *owner));
        selected.flat_map(|(_, inputs)| inputs.values().cloned()).collect()
    }

    /// The first result of `find` among the tenant's inputs that use discovery, in the order of [`Inputs::list`].
    pub(crate) fn find_in_discovering<T>(&self, tenant: &Tenant, find: impl Fn(&Input) -> Option<T>) -> Option<T> {
        // `find` takes other locks, so the registry's is released first.
        let inputs: Vec<Arc<Input>> = self
            .by_tenant
            .read()
            .get(tenant)?
            .values()
            .filter(|input| input.queue.discovery.is_some())
            .cloned()
            .collect();
        inputs.iter().find_map(|input| find(input))
    }

    /// The tenant's inputs whose decoder or canary is this plugin.
    pub fn using_plugin(&self, tenant: &Tenant, plugin: &PluginId) -> Vec<Arc<Input>> {
        self.list(Some(tenant)).into_iter().filter(|input| input.active().uses_plugin(plugin)).collect()
    }

    /// Stops the inputs of a removed tenant, whose rows the caller has deleted.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        let removed = self.by_tenant.write().remove(tenant);
        removed.iter().flat_map(BTreeMap::values).for_each(|input| self.deactivate(input));
    }

    pub(super) fn loader<'a>(&'a self, tenant: &'a Tenant, mode: LoadMode) -> SubscriptionPluginLoader<'a> {
        SubscriptionPluginLoader { registry: &self.context.app.registry, tenant, mode }
    }

    pub(super) async fn load_queue(
        &self,
        identity: (u64, Tenant, Arc<str>),
        spec: &InputSpec,
        position: u64,
    ) -> Result<Arc<InputQueue>, StoreError> {
        let app = &self.context.app;
        let mut discovery = None;
        if let Some(format) = spec.discovery {
            let (id, tenant, _) = &identity;
            let budget = self.catalog_budget.clone();
            let loaded = Discovery::load(app, budget, self.declarers.clone(), (*id, tenant), format).await?;
            discovery = Some(Arc::new(loaded));
        }
        let (activate_fallback, activations) = mpsc::channel(1);
        let queue = InputQueue::load(app, &self.budget, identity, position, discovery, activate_fallback).await?;
        tokio::spawn(supervised("input fallback", fallback::run(activations, app.writer.clone())));
        self.evictor.register(&queue);
        Ok(queue)
    }

    pub(super) async fn build(
        &self,
        queue: Arc<InputQueue>,
        active: ActiveInput,
        created_devices: u64,
    ) -> Result<Arc<Input>, StoreError> {
        let (context, active) = (self.context.clone(), Arc::new(active));
        let worker = InputWorker::load(
            context.clone(),
            queue.clone(),
            self.served.clone(),
            self.origins.clone(),
            created_devices,
        );
        let worker = Arc::new(worker.await?.into());
        let input = Input {
            loaded: CancellationToken::new(),
            outbox: Arc::default(),
            deleted_devices: parking_lot::Mutex::default(),
            queue,
            context,
            active: RwLock::new(active.clone()),
            worker,
            deleted: CancellationToken::new(),
        };
        input.set_active(active);
        // Eviction needs the senders before the plugins are loaded.
        input.queue.identify_senders().await?;
        Ok(Arc::new(input))
    }

    pub(super) fn activate(&self, input: Arc<Input>, must_load_plugins: bool) {
        self.context.app.deferred_data.register(&input.queue.tenant, &input);
        let InputQueue { tenant, name, .. } = &*input.queue;
        self.by_tenant.write().entry(tenant.clone()).or_default().insert(name.clone(), input.clone());
        if input.queue.discovery.is_none() {
            self.declarers.add(input.queue.id, tenant, Arc::downgrade(&input));
        }
        let active = input.active();
        self.budget.value_writers.register(tenant, name, &active.spec.decoder, &active.filter);
        self.update_subscription(&input.queue, None, active.spec.local_filter());
        self.start_source(&input);
        let queue = input.queue.clone();
        // Each future that wraps an unboxed one doubles its size.
        let work = Box::pin(async move {
            if must_load_plugins {
                input.load_plugins().await;
            }
            input.loaded.cancel();
            tokio::join!(
                input.run(),
                input.reload_unavailable_decoder(),
                input.send_birth_message(),
                input.request_announcements()
            );
        });
        let work = self.context.stopping.clone().run_until_cancelled_owned(work);
        self.context.tasks.spawn(supervised("input", async move {
            work.await;
            queue.close();
        }));
    }

    pub(super) fn deactivate(&self, input: &Input) {
        if let Some(inputs) = self.by_tenant.write().get_mut(&input.queue.tenant) {
            inputs.remove(&input.queue.name);
        }
        input.deleted.cancel();
        self.declarers.remove(input.queue.id);
        self.budget.value_writers.forget(&input.queue.tenant, &input.queue.name);
        self.served.invalidate(input.queue.id, Invalidation::Devices);
        self.update_subscription(&input.queue, input.active().spec.local_filter(), None);
        if let Some(source) = self.source_tasks.lock().remove(&input.queue.id) {
            source.stop.cancel();
        }
    }

    /// Changes the input's filter at the gateway's own broker.
    pub(super) fn update_subscription(&self, queue: &Arc<InputQueue>, before: Option<&str>, after: Option<&str>) {
        let (broker, subscriber): (_, Arc<dyn DurableSubscriber>) = (&self.context.app.broker, queue.clone());
        if let Some(discovery) = queue.discovery.as_ref().filter(|_| after.is_some() && before != after) {
            discovery.mark_interruption();
        }
        match (before, after) {
            (Some(before), _) => broker.move_subscriber(&queue.tenant, before, after, &subscriber),
            (None, Some(after)) => broker.add_subscriber(&queue.tenant, after, subscriber),
            (None, None) => {}
        }
    }

    pub(super) fn start_source(&self, input: &Input) {
        let (active, stop) = (input.active(), self.context.stopping.child_token());
        input.queue.update_statistics(|statistics| statistics.connection_error = None);
        // A driver still has to say which of its values are unavailable.
        if !active.spec.enabled && !active.spec.source.has_driver() {
            return;
        }
        let context = ReaderContext {
            context: self.context.clone(),
            queue: input.queue.clone(),
            filter: active.filter.clone(),
            outbox: input.outbox.clone(),
            stop: stop.clone(),
        };
        if let Some(reading) = active.spec.source.reader(context) {
            let task = self.context.tasks.spawn(supervised("input source", reading));
            self.source_tasks.lock().insert(input.queue.id, SourceTask { stop, task });
        }
    }

    /// Waits for the task, so that it cannot store a position after the change.
    pub(super) async fn stop_source(&self, input: u64) {
        let Some(SourceTask { stop, task }) = self.source_tasks.lock().remove(&input) else { return };
        stop.cancel();
        let _ = task.await;
    }
}
