//! Commits and activates changes of inputs, between two of their messages.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::prepared_change::{self, PreparedChange};
use tidegate_engine::audit;
use tidegate_engine::subscription_plugin_loader::LoadMode;
use tidegate_engine::writer::Change;
use tidegate_server::access::AuthError;
use tidegate_store::{Statement, Value, WriteEffect};
use tokio::sync::{MutexGuard, OwnedMutexGuard};

use super::command::declarations::DeclarationRecorder;
use super::command::served_devices::Invalidation;
use super::command::{InputLoss, RouteLoss};
use super::handle::Input;
use super::origins::grace_after_edit;
use super::registry::Inputs;
use super::spec::ActiveInput;
use super::worker::InputWorker;

/// What happens to one input. `source_position` applies only to a new source.
pub(super) enum InputChange {
    Create { source_position: Option<String> },
    Replace { expected: Option<Arc<ActiveInput>>, after: Arc<ActiveInput>, source_position: Option<String> },
    Delete,
}

/// Changes of a tenant's inputs that have passed the gate. To commit them with other changes, hold the tenant's setup
/// lock, and call [`PreparedInputs::resume`] after [`PreparedChange::finish`].
pub struct PreparedInputs<'a> {
    inputs: &'a Inputs,
    tenant: Tenant,
    waiting: Vec<(Arc<Input>, InputChange)>,
    paused: Vec<PausedInput>,
    is_committed: bool,
    /// A commit that rules share must not hold the subscription lock, because their steps lock objects. Its caller
    /// holds the setup lock instead. Either lock keeps the tenant and its plugins from being deleted.
    has_own_commit: bool,
    subscription_guard: Option<MutexGuard<'a, ()>>,
    _change_guards: Vec<OwnedMutexGuard<()>>,
}

/// An input that decodes nothing until this is dropped.
struct PausedInput {
    input: Arc<Input>,
    change: InputChange,
    /// The definition until the change is activated. A new input already has its new one.
    current: Arc<ActiveInput>,
    worker: OwnedMutexGuard<InputWorker>,
    is_source_stopped: bool,
}

/// What a new definition does to the state of an input.
struct ReplacementEffects {
    /// Another plugin could not interpret the state.
    is_other_plugin: bool,
    resets_position: bool,
    restarts_source: bool,
    invalidation: Option<Invalidation>,
    grace_ms: Option<i64>,
}

impl<'a> PreparedInputs<'a> {
    /// Waits for other changes of the named inputs.
    pub(super) async fn lock(inputs: &'a Inputs, tenant: &Tenant, names: Vec<Arc<str>>) -> Self {
        let keys = names.into_iter().map(|name| (tenant.clone(), name)).collect();
        Self {
            inputs,
            tenant: tenant.clone(),
            waiting: Vec::new(),
            paused: Vec::new(),
            is_committed: false,
            has_own_commit: false,
            subscription_guard: None,
            _change_guards: inputs.change_locks.lock_all(keys).await,
        }
    }

    pub(super) fn add(&mut self, input: Arc<Input>, change: InputChange) {
        self.waiting.push((input, change));
    }

    /// The routes of commands that the changes take away. Call it before the commit.
    pub fn route_loss(&self) -> RouteLoss {
        let loss_of = |(input, change): &(Arc<Input>, InputChange)| match change {
            InputChange::Create { .. } => None,
            InputChange::Replace { after, .. } => {
                InputLoss::of_edit(input, &after.spec, after.decoder.default_settables())
            }
            InputChange::Delete => InputLoss::of_deletion(input),
        };
        RouteLoss::Inputs(self.waiting.iter().filter_map(loss_of).collect())
    }

    /// Makes the changes in a commit of their own.
    pub fn commit(&mut self) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let inputs = self.inputs;
            self.has_own_commit = true;
            let result = prepared_change::commit(&inputs.context.app, self).await;
            self.resume().await;
            result
        })
    }

    /// Lets the inputs decode again. The caller must not hold the lock of the rules.
    pub fn resume(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            for paused in std::mem::take(&mut self.paused) {
                if self.is_committed {
                    paused.update_devices(self.inputs).await;
                }
            }
        })
    }

    async fn check_can_store(&self) -> Result<(), ApiError> {
        let app = &self.inputs.context.app;
        if !app.auth.has_tenant(&self.tenant) {
            return Err(AuthError::BadCredentials.into());
        }
        for active in self.paused.iter().filter_map(PausedInput::after) {
            let mut plugins = vec![&active.spec.decoder];
            plugins.extend(active.spec.canary.as_ref().map(|canary| &canary.named));
            self.inputs.loader(&self.tenant, LoadMode::Strict).ensure_not_deleted(plugins).await?;
        }
        let new_count = self.paused.iter().filter(|paused| matches!(paused.change, InputChange::Create { .. })).count();
        let limit = app.config.limits.inputs_per_tenant;
        if new_count > 0 && self.inputs.list(Some(&self.tenant)).len() + new_count > limit {
            let message = format!("A tenant may have at most {limit} inputs (limits.inputs_per_tenant).");
            return Err(ApiError::unprocessable(message));
        }
        Ok(())
    }
}

impl PreparedChange for PreparedInputs<'_> {
    fn pause(&mut self) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            if self.waiting.is_empty() {
                return Ok(());
            }
            for (input, change) in std::mem::take(&mut self.waiting) {
                self.paused.push(PausedInput::new(self.inputs, input, change).await?);
            }
            if self.has_own_commit {
                self.subscription_guard = Some(self.inputs.context.app.subscription_lock.lock().await);
            }
            self.check_can_store().await
        })
    }

    fn audit_and_build_rows(&self) -> Change {
        let mut rows = Change::default();
        for paused in &self.paused {
            audit::change("input", &paused.input.queue.name, || {
                let existed = !matches!(paused.change, InputChange::Create { .. });
                (existed.then(|| paused.current.spec.audit_view()), paused.after().map(|after| after.spec.audit_view()))
            });
            rows.join_rows(paused.rows());
        }
        rows
    }

    fn finish(&mut self, is_committed: bool) {
        self.is_committed = is_committed;
        for paused in &mut self.paused {
            if is_committed {
                paused.activate(self.inputs);
            }
            if paused.is_source_stopped && !paused.input.deleted.is_cancelled() {
                self.inputs.start_source(&paused.input);
            }
        }
        self.subscription_guard = None;
    }
}

impl PausedInput {
    async fn new(inputs: &Inputs, input: Arc<Input>, change: InputChange) -> Result<Self, ApiError> {
        let worker = input.lock_idle_worker().await;
        let current = input.active();
        let is_outdated = matches!(&change, InputChange::Replace { expected: Some(expected), .. } if !Arc::ptr_eq(expected, &current));
        if is_outdated || input.deleted.is_cancelled() {
            return Err(conflict());
        }
        let is_source_stopped = match &change {
            InputChange::Create { .. } => false,
            InputChange::Replace { after, .. } => ReplacementEffects::of(&current, after).restarts_source,
            // A serial port is then free for the next input.
            InputChange::Delete => true,
        };
        if is_source_stopped {
            inputs.stop_source(input.queue.id).await;
        }
        Ok(Self { input, change, current, worker, is_source_stopped })
    }

    fn after(&self) -> Option<&ActiveInput> {
        match &self.change {
            InputChange::Create { .. } => Some(&self.current),
            InputChange::Replace { after, .. } => Some(after),
            InputChange::Delete => None,
        }
    }

    fn rows(&self) -> Change {
        let queue = &self.input.queue;
        match &self.change {
            InputChange::Create { source_position } => {
                let position = source_position.clone().map_or(Value::Null, Value::Text);
                let mut values = vec![Value::Int(queue.id.cast_signed()), position];
                values.extend(
                    [queue.tenant.to_string(), queue.name.to_string(), self.current.spec.to_row()].map(Value::Text),
                );
                let sql = "INSERT INTO input(id, source_position, tenant, name, body) VALUES (?, ?, ?, ?, ?)";
                Change::writing_rows(vec![Statement { sql, values }])
            }
            InputChange::Replace { after, source_position, .. } => {
                let effects = ReplacementEffects::of(&self.current, after);
                let mut statements = vec![queue.rows().statement("UPDATE input SET body = ?2 WHERE id = ?1", [])];
                statements[0].values.push(Value::Text(after.spec.to_row()));
                if effects.is_other_plugin {
                    statements.push(queue.rows().statement("DELETE FROM plugin_state WHERE owner = ?", []));
                }
                if effects.resets_position {
                    statements.push(queue.rows().source_position_statement(source_position.clone()));
                }
                statements.extend(effects.invalidation.map(|invalidation| invalidation.statement(queue.rows())));
                // A full store must not prevent the change that empties the input.
                Change { effect: WriteEffect::Bookkeeping, statements, ..Change::default() }
            }
            InputChange::Delete => {
                Change::deleting_rows(vec![queue.rows().statement("DELETE FROM input WHERE id = ?", [])])
            }
        }
    }

    fn activate(&mut self, inputs: &Inputs) {
        let after = match &self.change {
            InputChange::Create { .. } => return inputs.activate(self.input.clone(), false),
            InputChange::Replace { after, .. } => after,
            InputChange::Delete => return inputs.deactivate(&self.input),
        };
        let queue = &self.input.queue;
        let effects = ReplacementEffects::of(&self.current, after);
        self.worker.on_changed(effects.is_other_plugin);
        queue.notices.clear();
        inputs.budget.value_writers.forget(&queue.tenant, &queue.name);
        inputs.budget.value_writers.register(&queue.tenant, &queue.name, &after.spec.decoder, &after.filter);
        if let Some(invalidation) = effects.invalidation {
            inputs.served.invalidate(queue.id, invalidation);
        }
        self.input.set_active(after.clone());
        inputs.update_subscription(queue, self.current.spec.local_filter(), after.spec.local_filter());
        if effects.grace_ms.is_some() {
            self.worker.first_current_seq = queue.inspect(|state| state.last_seq) + 1;
        }
    }

    /// Updates which values the input vouches for, and which devices it serves.
    async fn update_devices(&self, inputs: &Inputs) {
        let queue = &self.input.queue;
        match &self.change {
            InputChange::Create { .. } => {}
            InputChange::Replace { after, .. } => {
                let effects = ReplacementEffects::of(&self.current, after);
                if let Some(grace_ms) = effects.grace_ms {
                    inputs.origins.on_edited(queue.id, grace_ms).await;
                }
                if effects.invalidation.is_none() {
                    return;
                }
            }
            InputChange::Delete => return inputs.origins.on_deleted(queue.id).await,
        }
        let active = &self.input.active();
        if active.sends_commands() {
            let app = &inputs.context.app;
            // An announcement may have one of its command topics.
            app.broker.notify_inputs(&queue.tenant);
            DeclarationRecorder { app, served: &inputs.served, queue, active }.record_earlier_messages().await;
        }
    }
}

impl ReplacementEffects {
    fn of(before: &ActiveInput, after: &ActiveInput) -> Self {
        let is_other_plugin = before.spec.decoder.plugin != after.spec.decoder.plugin;
        let is_other_source = before.spec.source.differs_from(&*after.spec.source);
        // What a driver remembers about its equipment stays true at a new address.
        let keeps_driver = before.spec.source.has_driver() && after.spec.source.has_driver();
        let resets_position = if keeps_driver { is_other_plugin } else { is_other_source };
        let grace_ms = grace_after_edit(&before.spec, after);
        // A driver would restart by itself, but could still add messages with its old settings.
        let restarts_source = is_other_source
            || (keeps_driver && grace_ms.is_some())
            || resets_position
            || before.spec.topic != after.spec.topic
            || before.spec.enabled != after.spec.enabled;
        let invalidation = if is_other_plugin || after.spec.reads_elsewhere(&before.spec) {
            Some(Invalidation::Devices)
        } else if before.spec.decoder == after.spec.decoder {
            None
        } else if after.sends_commands() {
            Some(Invalidation::Values)
        } else {
            Some(Invalidation::Devices)
        };
        Self { is_other_plugin, resets_position, restarts_source, invalidation, grace_ms }
    }
}

pub(super) fn conflict() -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "input/Conflict", "The input was changed by another request. Try again.")
}
