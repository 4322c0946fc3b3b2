//! Validates changes of inputs, and takes them through the gate. The futures must run to completion.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_engine::subscription_plugin_loader::LoadMode;
use tidegate_server::access::Principal;

use super::handle::Input;
use super::prepared_inputs::{InputChange, PreparedInputs, conflict};
use super::registry::Inputs;
use super::spec::{ActiveInput, InputSpec};

/// An input to create or replace.
pub struct InputDefinition {
    /// The input's name.
    pub name: String,
    /// The new definition.
    pub spec: InputSpec,
    /// The definition from which `spec` has inherited its secrets.
    pub previous: Option<InputSpec>,
}

/// Changes of a tenant's inputs that take effect together.
#[derive(Default)]
pub struct InputEdit {
    /// The inputs to create or replace.
    pub puts: Vec<InputDefinition>,
    /// The names of the inputs to delete, with their messages and state.
    pub deletions: Vec<String>,
}

impl Inputs {
    /// Loads the plugins, and checks the user's rights. Until the result is dropped, these inputs cannot change.
    pub fn prepare<'a>(
        &'a self,
        user: &'a Principal,
        InputEdit { puts, deletions }: InputEdit,
    ) -> BoxFuture<'a, Result<PreparedInputs<'a>, ApiError>> {
        Box::pin(async move {
            let names = puts.iter().map(|put| &put.name).chain(&deletions);
            let names = names.map(|name| name.as_str().into()).collect();
            let mut prepared = PreparedInputs::lock(self, &user.tenant, names).await;
            for put in puts {
                let (input, change) = self.prepare_put(user, put).await?;
                prepared.add(input, change);
            }
            for name in deletions {
                let Some(input) = self.get(&user.tenant, &name) else { continue };
                input.check_rights(user).await?;
                prepared.add(input, InputChange::Delete);
            }
            Ok(prepared)
        })
    }

    async fn prepare_put(
        &self,
        user: &Principal,
        InputDefinition { name, spec, previous }: InputDefinition,
    ) -> Result<(Arc<Input>, InputChange), ApiError> {
        InputSpec::check_name(&name)?;
        let app = &self.context.app;
        let tenant = &user.tenant;
        // Checking the source and loading a driver would already tell a user without the right about the equipment.
        gate::check_use(app, user, &spec.powers(&name, &[]))?;
        spec.source.check_allowed(app)?;
        let source_position = spec.source.start_position(&self.context, user)?;
        let existing = self.get(tenant, &name);
        let id = match &existing {
            Some(input) => {
                input.check_rights(user).await?;
                input.queue.id
            }
            None => app.ids.allocate(1, &app.writer).await?,
        };
        let running = existing.as_ref().map(|input| input.active());
        let before = running.as_ref().map(|running| &running.spec);
        // A site file may have waited for devices since it was planned, and must not undo a maintenance stop.
        let is_outdated = |(previous, before): (&InputSpec, &InputSpec)| {
            previous.source.differs_from(&*before.source) || previous.enabled != before.enabled
        };
        if previous.as_ref().zip(before).is_some_and(is_outdated) {
            return Err(conflict());
        }
        let mut active = ActiveInput::load_new(self.loader(tenant, LoadMode::Strict), id, spec, before).await?;
        active.check_discovery(before)?;
        active.authorize(app, user, &name, running.as_deref())?;
        if let Some(before) = before {
            active.remember_previous_decoder(before);
        }
        if let Some(input) = existing {
            return Ok((input, InputChange::Replace { expected: None, after: Arc::new(active), source_position }));
        }
        let queue = self.load_queue((id, tenant.clone(), name.into()), &active.spec, 0).await?;
        Ok((self.build(queue, active, 0).await?, InputChange::Create { source_position }))
    }

    /// Prepares the start, end or promotion of a canary. The commit fails with 409 if the input is no longer `expected`.
    /// `user` is `None` for an automatic rollback.
    pub async fn prepare_canary(
        &self,
        user: Option<&Principal>,
        input: &Arc<Input>,
        expected: &Arc<ActiveInput>,
        changed: ActiveInput,
    ) -> Result<PreparedInputs<'_>, ApiError> {
        // A canary could announce commands with the rights of the input's author.
        if changed.spec.discovery.is_some() && changed.canary.is_some() {
            return Err(ApiError::unprocessable("An input with discovery cannot have a canary. Update its decoder."));
        }
        if let Some(user) = user {
            input.check_rights(user).await?;
            let name = &input.queue.name;
            gate::check_change(&self.context.app, user, &expected.powers(name), &changed.powers(name))?;
        }
        Ok(self.prepare_replacement(input, expected, changed).await)
    }

    /// Prepares the return to an earlier decoder or driver, with the rights that saving the input needs. The commit fails
    /// with 409 if the input is no longer `expected`.
    pub fn prepare_rollback<'a>(
        &'a self,
        user: &'a Principal,
        input: &'a Arc<Input>,
        expected: &'a Arc<ActiveInput>,
        decoder: PluginRef,
    ) -> BoxFuture<'a, Result<PreparedInputs<'a>, ApiError>> {
        Box::pin(async move {
            input.check_rights(user).await?;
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
            active.authorize(&self.context.app, user, &queue.name, Some(expected))?;
            Ok(self.prepare_replacement(input, expected, active).await)
        })
    }

    async fn prepare_replacement(
        &self,
        input: &Arc<Input>,
        expected: &Arc<ActiveInput>,
        after: ActiveInput,
    ) -> PreparedInputs<'_> {
        let mut prepared = PreparedInputs::lock(self, &input.queue.tenant, vec![input.queue.name.clone()]).await;
        let change =
            InputChange::Replace { expected: Some(expected.clone()), after: Arc::new(after), source_position: None };
        prepared.add(input.clone(), change);
        prepared
    }
}
