//! The inputs of all tenants: loads, creates, changes and deletes them, and connects them to their sources.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use futures_util::future::{BoxFuture, LocalBoxFuture, join_all};
use hyper::StatusCode;
use parking_lot::{Mutex, RwLock};
use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_broker::DurableSubscriber;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_engine::audit;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_plugin::PluginId;
use tidegate_server::access::{AuthError, Principal};
use tidegate_store::{Statement, StoreError, Value};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::command::declarations::DeclarationRecorder;
use super::command::link::site_queue::SiteDirectory;
use super::command::served_devices::{Invalidation, ServedDevices};
use super::context::InputContext;
use super::discovery::budget::CatalogBudget;
use super::discovery::declared_topics::TopicDeclarers;
use super::discovery::shared::Discovery;
use super::handle::Input;
use super::origins::{ValueOrigins, grace_after_edit};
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
    /// Routes the commands for the devices of sites. Set at startup.
    pub sites: OnceLock<Arc<dyn SiteDirectory>>,
    pub(super) served: Arc<ServedDevices>,
    pub(super) origins: Arc<ValueOrigins>,
    budget: Arc<InputBudget>,
    catalog_budget: Arc<CatalogBudget>,
    declarers: Arc<TopicDeclarers>,
    evictor: Arc<InputEvictor>,
    by_tenant: RwLock<BTreeMap<Tenant, InputsByName>>,
    /// By the id of the input.
    source_tasks: Mutex<HashMap<u64, SourceTask>>,
    /// Serializes changes. Take it before an input's worker, and that before the subscription lock.
    change_locks: KeyedLocks<(Tenant, Arc<str>)>,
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
                sites: OnceLock::new(),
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

    /// Creates or replaces an input. Also returns whether it is new. `spec` has inherited its secrets from `previous`.
    pub fn put<'a>(
        &'a self,
        principal: &'a Principal,
        name: &'a str,
        spec: InputSpec,
        previous: Option<&'a InputSpec>,
    ) -> BoxFuture<'a, Result<(Arc<Input>, bool), ApiError>> {
        Box::pin(async move {
            InputSpec::check_name(name)?;
            let (app, tenant) = (&self.context.app, &principal.tenant);
            // Checking the source and loading a driver would already tell a user without the right about the equipment.
            gate::check_use(app, principal, &spec.powers(name, &[]))?;
            spec.source.check_allowed(app)?;
            let source_position = spec.source.start_position(&self.context, principal)?;
            let _change_guard = self.change_locks.lock((tenant.clone(), name.into())).await;
            let existing = self.get(tenant, name);
            if previous
                .zip(existing.as_ref())
                .is_some_and(|(previous, input)| previous.source.differs_from(&*input.active().spec.source))
            {
                return Err(conflict());
            }
            let id = match &existing {
                Some(input) => input.queue.id,
                None => app.ids.allocate(1, &app.writer).await?,
            };
            let running = existing.as_ref().map(|input| input.active());
            let before = running.as_ref().map(|running| &running.spec);
            let mut active = ActiveInput::load_new(self.loader(tenant, LoadMode::Strict), id, spec, before).await?;
            active.check_discovery(before)?;
            active.authorize(app, principal, name, running.as_deref())?;
            if let Some(before) = before {
                active.remember_previous_decoder(before);
            }
            if let Some(input) = existing {
                self.replace(&input, None, active, source_position).await?;
                return Ok((input, false));
            }
            let queue = self.load_queue((id, tenant.clone(), name.into()), &active.spec, 0).await?;
            let input = self.build(queue, active, 0).await?;
            let subscription_guard = app.subscription_lock.lock().await;
            self.check_can_store(tenant, &input.active()).await?;
            let limit = app.config.limits.inputs_per_tenant;
            if self.by_tenant.read().get(tenant).is_some_and(|inputs| inputs.len() >= limit) {
                let message = format!("A tenant may have at most {limit} inputs (limits.inputs_per_tenant).");
                return Err(ApiError::unprocessable(message));
            }
            let mut values = vec![Value::Int(id.cast_signed()), source_position.map_or(Value::Null, Value::Text)];
            values.extend([tenant.to_string(), name.to_owned(), input.active().spec.to_row()].map(Value::Text));
            let sql = "INSERT INTO input(id, source_position, tenant, name, body) VALUES (?, ?, ?, ?, ?)";
            audit::change("input", name, || (None, Some(input.active().spec.audit_view())));
            app.writer.commit_rows(vec![Statement { sql, values }]).await?;
            let _worker = input.worker.lock().await;
            self.activate(input.clone(), false);
            drop(subscription_guard);
            self.find_served_devices(&input).await;
            Ok((input.clone(), true))
        })
    }

    /// Starts, ends or promotes a canary. Fails with 409 if the input is no longer `expected`. `user` is `None` for an
    /// automatic rollback.
    pub fn change_canary<'a>(
        &'a self,
        user: Option<&'a Principal>,
        input: &'a Input,
        expected: &'a Arc<ActiveInput>,
        changed: ActiveInput,
    ) -> BoxFuture<'a, Result<Arc<ActiveInput>, ApiError>> {
        Box::pin(async move {
            // A canary could announce commands with the rights of the input's author.
            if changed.spec.discovery.is_some() && changed.canary.is_some() {
                return Err(ApiError::unprocessable(
                    "An input with discovery cannot have a canary. Update its decoder.",
                ));
            }
            if let Some(user) = user {
                let name = &input.queue.name;
                gate::check_change(&self.context.app, user, &expected.powers(name), &changed.powers(name))?;
            }
            let _change_guard = self.change_locks.lock((input.queue.tenant.clone(), input.queue.name.clone())).await;
            self.replace(input, Some(expected), changed, None).await
        })
    }

    /// Returns to an earlier decoder or driver, with the rights that a roll needs. Fails with 409 if the input is no
    /// longer `expected`.
    pub fn restore_decoder<'a>(
        &'a self,
        principal: &'a Principal,
        input: &'a Input,
        expected: &'a Arc<ActiveInput>,
        decoder: PluginRef,
    ) -> BoxFuture<'a, Result<Arc<ActiveInput>, ApiError>> {
        Box::pin(async move {
            let before = &expected.spec;
            let queue = &input.queue;

            let loader = self.loader(&queue.tenant, LoadMode::for_rollback(&decoder));
            let mut spec = before.clone();
            spec.decoder = decoder;
            spec.previous_decoder = None;
            // Loading takes the current secrets from `before`, if the earlier settings may receive them.
            spec.secrets.clear();
            let mut active = ActiveInput::load_new(loader, queue.id, spec, Some(before)).await?;
            active.check_discovery(Some(before))?;
            active.authorize(&self.context.app, principal, &queue.name, Some(expected))?;
            let _change_guard = self.change_locks.lock((queue.tenant.clone(), queue.name.clone())).await;
            self.replace(input, Some(expected), active, None).await
        })
    }

    /// `source_position` applies only if the source changes.
    async fn replace(
        &self,
        input: &Input,
        expected: Option<&Arc<ActiveInput>>,
        after: ActiveInput,
        source_position: Option<String>,
    ) -> Result<Arc<ActiveInput>, ApiError> {
        let mut worker = input.lock_idle_worker().await;
        let queue = &input.queue;
        let before = input.active();
        let after = Arc::new(after);
        if input.deleted.is_cancelled() || expected.is_some_and(|expected| !Arc::ptr_eq(expected, &before)) {
            return Err(conflict());
        }
        let mut statements = vec![queue.rows().statement("UPDATE input SET body = ?2 WHERE id = ?1", [])];
        statements[0].values.push(Value::Text(after.spec.to_row()));
        // Another plugin could not interpret the state.
        let is_other_plugin = before.spec.decoder.plugin != after.spec.decoder.plugin;
        if is_other_plugin {
            statements.push(queue.rows().statement("DELETE FROM plugin_state WHERE owner = ?", []));
        }
        let is_other_source = before.spec.source.differs_from(&*after.spec.source);
        // What a driver remembers about its equipment stays true at a new address.
        let keeps_driver = before.spec.source.has_driver() && after.spec.source.has_driver();
        let resets_position = if keeps_driver { is_other_plugin } else { is_other_source };
        if resets_position {
            statements.push(queue.rows().source_position_statement(source_position));
        }
        let invalidation = invalidation_by(&before, &after);
        statements.extend(invalidation.map(|invalidation| invalidation.statement(queue.rows())));
        let grace_ms = grace_after_edit(&before.spec, &after);
        // A driver would restart by itself, but could still add messages with its old settings.
        let must_restart = is_other_source
            || (keeps_driver && grace_ms.is_some())
            || resets_position
            || before.spec.topic != after.spec.topic
            || before.spec.enabled != after.spec.enabled;
        if must_restart {
            self.stop_source(queue.id).await;
        }
        let subscription_guard = self.context.app.subscription_lock.lock().await;
        let stored = async {
            self.check_can_store(&queue.tenant, &after).await?;
            audit::change("input", &queue.name, || (Some(before.spec.audit_view()), Some(after.spec.audit_view())));
            // A full store must not prevent the change that empties the input.
            Ok::<_, ApiError>(self.context.app.writer.commit_bookkeeping(statements).await?)
        };
        let stored = stored.await;
        if stored.is_ok() {
            worker.on_changed(is_other_plugin);
            queue.notices.clear();
            self.budget.value_writers.forget(&queue.tenant, &queue.name);
            self.budget.value_writers.register(&queue.tenant, &queue.name, &after.spec.decoder, &after.filter);
            if let Some(invalidation) = invalidation {
                self.served.invalidate(queue.id, invalidation);
            }
            input.set_active(after.clone());
            self.update_subscription(queue, before.spec.local_filter(), after.spec.local_filter());
            if let Some(grace_ms) = grace_ms {
                worker.first_current_seq = queue.inspect(|state| state.last_seq) + 1;
                self.origins.on_edited(queue.id, grace_ms).await;
            }
        }
        if must_restart {
            self.start_source(input);
        }
        drop(subscription_guard);
        stored?;
        if invalidation.is_some() {
            self.find_served_devices(input).await;
        }
        Ok(after)
    }

    /// The caller must hold the input's idle worker.
    async fn find_served_devices(&self, input: &Input) {
        let active = &input.active();
        if active.sends_commands() {
            // An announcement may have one of its command topics.
            self.context.app.broker.notify_inputs(&input.queue.tenant);
            let recorder =
                DeclarationRecorder { app: &self.context.app, served: &self.served, queue: &input.queue, active };
            recorder.record_earlier_messages().await;
        }
    }

    /// Deletes an input with its messages and state. Returns `false` if it does not exist.
    pub async fn delete(&self, user: &Principal, name: &str) -> Result<bool, ApiError> {
        let tenant = &user.tenant;
        let _change_guard = self.change_locks.lock((tenant.clone(), name.into())).await;
        let Some(input) = self.get(tenant, name) else { return Ok(false) };
        gate::check_change(&self.context.app, user, &input.active().powers(name), &[])?;
        let _worker = input.lock_idle_worker().await;
        let statement = input.queue.rows().statement("DELETE FROM input WHERE id = ?", []);
        audit::change("input", name, || (Some(input.active().spec.audit_view()), None));
        self.context.app.writer.delete_rows(vec![statement]).await?;
        self.by_tenant.write().get_mut(tenant).map(|inputs| inputs.remove(name));
        // A serial port is then free for the next input.
        self.stop_source(input.queue.id).await;
        self.deactivate(&input);
        self.origins.on_deleted(input.queue.id).await;
        Ok(true)
    }

    /// Stops the inputs of a removed tenant, whose rows the caller has deleted.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        let removed = self.by_tenant.write().remove(tenant);
        removed.iter().flat_map(BTreeMap::values).for_each(|input| self.deactivate(input));
    }

    fn loader<'a>(&'a self, tenant: &'a Tenant, mode: LoadMode) -> SubscriptionPluginLoader<'a> {
        SubscriptionPluginLoader { registry: &self.context.app.registry, tenant, mode }
    }

    /// Checks that the tenant and the plugins still exist. The caller must hold the subscription lock.
    async fn check_can_store(&self, tenant: &Tenant, active: &ActiveInput) -> Result<(), ApiError> {
        if !self.context.app.auth.has_tenant(tenant) {
            return Err(AuthError::BadCredentials.into());
        }
        let mut plugins = vec![&active.spec.decoder];
        plugins.extend(active.spec.canary.as_ref().map(|canary| &canary.named));
        Ok(self.loader(tenant, LoadMode::Strict).ensure_not_deleted(plugins).await?)
    }

    async fn load_queue(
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

    async fn build(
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
        let worker = worker.await?.into();
        let input = Input {
            loaded: CancellationToken::new(),
            outbox: Arc::default(),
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

    fn activate(&self, input: Arc<Input>, must_load_plugins: bool) {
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

    fn deactivate(&self, input: &Input) {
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
    fn update_subscription(&self, queue: &Arc<InputQueue>, before: Option<&str>, after: Option<&str>) {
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

    fn start_source(&self, input: &Input) {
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
    async fn stop_source(&self, input: u64) {
        let Some(SourceTask { stop, task }) = self.source_tasks.lock().remove(&input) else { return };
        stop.cancel();
        let _ = task.await;
    }
}

fn invalidation_by(before: &ActiveInput, after: &ActiveInput) -> Option<Invalidation> {
    let is_other_plugin = before.spec.decoder.plugin != after.spec.decoder.plugin;
    if is_other_plugin || after.spec.reads_elsewhere(&before.spec) {
        Some(Invalidation::Devices)
    } else if before.spec.decoder == after.spec.decoder {
        None
    } else if after.sends_commands() {
        Some(Invalidation::Values)
    } else {
        Some(Invalidation::Devices)
    }
}

fn conflict() -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "input/Conflict", "The input was changed by another request. Try again.")
}
