//! Checks new commands and adds them to the caller's commit. They are activated once it has succeeded.
//!
//! A command that may be repeated can also be sent without a commit, so that control does not depend on the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;
use tidegate_base::message::{Action, Tenant};
use tidegate_base::text::{join_with_or, shorten, suggestion};
use tidegate_core::error::ApiError;
use tidegate_core::operations::operation::Operation;
use tidegate_core::operations::storage;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_engine::audit;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::WriteError;
use tidegate_plugin::{Confirmation, DeviceValue, Settable, SettableKind};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_store::Statement;
use tokio::time::Instant;

use super::limits::CommandPermit;
use super::model::{
    Command, CommandAction, CommandBody, CommandIssuer, CommandOptions, CommandRequest, CommandState, MAX_TIMEOUT_MS,
    Relay, RequestUnit, SendPolicy,
};
use super::outbox::PendingCommand;
use super::record::{notification, to_operation};
use super::route_loss::TARGET_CLOSED;
use super::units::{ConvertedNumber, to_device_unit};
use super::{Commands, SharedOutbox, values};
use crate::CommandRoute;
use crate::metrics;

/// How much of an unknown name an error repeats.
const MAX_ECHO_CHARS: usize = 64;

/// Commands that wait for their commit. If it fails, drop them.
pub struct StagedCommands {
    outbox: Arc<SharedOutbox>,
    accepted: Vec<PendingCommand>,
    outcomes: Vec<Result<u64, ApiError>>,
}

impl StagedCommands {
    /// For each request, the id of its command or why it was refused. A refused one gets no further result.
    pub fn outcomes(&self) -> &[Result<u64, ApiError>] {
        &self.outcomes
    }

    fn push(&mut self, result: Result<PendingCommand, ApiError>) {
        match result {
            Ok(pending) => {
                self.outcomes.push(Ok(pending.command.id));
                self.accepted.push(pending);
            }
            Err(error) => {
                metrics::COMMANDS_FINISHED.of("refused").increment(1);
                self.outcomes.push(Err(error));
            }
        }
    }

    /// Starts sending. Call it after the commit, if any. Of two commands for one value, the one activated last wins.
    pub fn activate(self) {
        if !self.accepted.is_empty() {
            self.outbox.update(|outbox| self.accepted.into_iter().for_each(|pending| outbox.insert(pending)));
        }
    }
}

impl Commands {
    /// Checks a rule's `set`: that the device can set the value, and that it takes the constant, if there is one.
    pub async fn check(
        &self,
        tenant: &Tenant,
        device: u64,
        name: &str,
        value: Option<&DeviceValue>,
        unit: &RequestUnit,
    ) -> Result<(), ApiError> {
        let route = self.find_route(tenant, device, name).await?;
        let Some(value) = value else { return Ok(()) };
        if self.convert_unit(tenant, device, &route, value, unit).await?.is_none() {
            convert_value(&route.settable, value)?;
        }
        Ok(())
    }

    /// Returns `None` unless the value is a number in another unit than the device takes.
    async fn convert_unit(
        &self,
        tenant: &Tenant,
        device: u64,
        route: &CommandRoute,
        value: &DeviceValue,
        unit: &RequestUnit,
    ) -> Result<Option<ConvertedNumber>, ApiError> {
        let named = match unit {
            RequestUnit::Named(unit) => Some(unit),
            RequestUnit::Shown if self.app.device_settings.of_device(tenant, device).is_some() => None,
            RequestUnit::Shown | RequestUnit::Device => return Ok(None),
        };
        let units = self.inputs.number_units(tenant, device, std::slice::from_ref(route)).await?;
        let Some(units) = units.into_values().next() else { return Ok(None) };
        let converted = to_device_unit(&route.settable, value, named.unwrap_or(&units.shown), &units.device);
        converted.map_err(|reason| ApiError::unprocessable(format!("'{}' {reason}", route.settable.name)))
    }

    /// Adds the rows and notifications of commands to `commit`. Takes no object lock, and calls no plugin.
    pub async fn stage(
        &self,
        tenant: &Tenant,
        requests: Vec<CommandRequest>,
        commit: &mut PipelineRequest,
    ) -> Result<StagedCommands, ApiError> {
        let first_id = self.app.ids.allocate(requests.len() as u64, &self.app.writer).await?;
        let mut staged = StagedCommands { outbox: self.outbox.clone(), accepted: Vec::new(), outcomes: Vec::new() };
        for (id, request) in (first_id..).zip(requests) {
            match self.accept(tenant, id, request).await {
                Err(error) if error.is_temporary() => return Err(error),
                result => staged.push(result),
            }
        }
        let accepted: Vec<&Command> = staged.accepted.iter().map(|pending| &*pending.command).collect();
        self.add_to_commit(tenant, &accepted, commit);
        Ok(staged)
    }

    /// Like [`Commands::stage`], for commands that never write anything. It refuses what is sent at most once.
    pub async fn stage_unstored(
        &self,
        tenant: &Tenant,
        requests: Vec<CommandRequest>,
    ) -> Result<StagedCommands, ApiError> {
        let mut staged = StagedCommands { outbox: self.outbox.clone(), accepted: Vec::new(), outcomes: Vec::new() };
        for mut request in requests {
            request.options.must_be_repeatable = true;
            // A failed read refuses only its own command, because the others may be all that keeps equipment safe.
            staged.push(self.accept(tenant, self.unstored_id(), request).await);
        }
        Ok(staged)
    }

    async fn accept(&self, tenant: &Tenant, id: u64, request: CommandRequest) -> Result<PendingCommand, ApiError> {
        let command = self.prepare(tenant, id, request).await?;
        let permit = self.admit(&command)?;
        let created_ms = command.body.policy.created_ms;
        Ok(PendingCommand::new(command, permit, Instant::now(), created_ms))
    }

    fn unstored_id(&self) -> u64 {
        self.next_unstored_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Commits and activates a command that sets a value, and returns its operation. It must run to completion. If the
    /// store fails or is full, a user's command that may be repeated is sent without being stored.
    pub async fn set(&self, tenant: &Tenant, request: CommandRequest) -> Result<Operation, ApiError> {
        self.set_with(tenant, request, None).await
    }

    pub(super) async fn set_with(
        &self,
        tenant: &Tenant,
        request: CommandRequest,
        relay: Option<Relay>,
    ) -> Result<Operation, ApiError> {
        let allocated = self.app.ids.allocate(1, &self.app.writer).await;
        let mut command = self.prepare(tenant, allocated.clone().unwrap_or_default(), request).await?;
        // The deadline of a relayed command must not depend on the wall clock, so a restart discards it.
        command.body.policy.has_trusted_times &= relay.is_none();
        command.body.relay = relay;
        let Err(cause) = allocated else { return self.commit_one(command, Vec::new()).await };
        let permit = self.admit(&command)?;
        self.send_unstored(command, permit, cause)
    }

    pub(super) async fn commit_one(&self, command: Command, statements: Vec<Statement>) -> Result<Operation, ApiError> {
        let permit = self.admit(&command)?;
        let admitted = Instant::now();
        // A full topic would otherwise fail the request although its rows are stored.
        let mut commit = ProcessingOptions::skipping_full_topics().into_request();
        commit.change.statements = statements;
        self.add_to_commit(&command.tenant, &[&command], &mut commit);
        self.audit(&command);
        if let Err(cause) = self.app.pipeline.submit(&command.tenant, commit).await {
            return self.send_unstored(command, permit, cause);
        }
        let operation = pending_operation(&command);
        self.activate_manual(command, permit, admitted);
        Ok(operation)
    }

    /// Gives a command that could not be stored a new id, and sends it. One from the cloud is refused, because the
    /// cloud would send it again.
    pub(super) fn send_unstored(
        &self,
        mut command: Command,
        permit: CommandPermit,
        cause: WriteError,
    ) -> Result<Operation, ApiError> {
        let is_store_error =
            matches!(cause, WriteError::StoreFull | WriteError::Unwritable | WriteError::Locked | WriteError::Failed);
        let is_asked_once = matches!(command.body.origin, CommandIssuer::User(_)) || command.body.relay.is_some();
        if !is_store_error || !is_asked_once || command.body.policy.at_most_once {
            return Err(cause.into());
        }
        command.id = self.unstored_id();
        self.audit(&command);
        let operation = pending_operation(&command);
        // The client's fields can be large, and no stored operation needs them.
        command.body.posted = None;
        self.activate_manual(command, permit, Instant::now());
        Ok(operation)
    }

    fn audit(&self, command: &Command) {
        if let CommandAction::Set { device, name, value } = &command.body.action {
            // The converted value, so that `off` and `false` read the same.
            let value = command.body.value.as_ref().unwrap_or(value);
            audit::action("command", "device", &self.app.inventory.audit_name(*device), || json!({name: value}));
        }
    }

    /// The timeout runs from `start`.
    fn activate_manual(&self, command: Command, permit: CommandPermit, start: Instant) {
        if let CommandAction::Set { device, name, value } = &command.body.action
            && let Some(observer) = self.app.observer()
        {
            observer.on_manual_set(&command.tenant, *device, name, command.body.value.as_ref().unwrap_or(value));
        }
        let created_ms = command.body.policy.created_ms;
        self.outbox.update(|outbox| outbox.insert(PendingCommand::new(command, permit, start, created_ms)));
    }

    /// Checks a request, and decides how it is sent.
    pub(super) async fn prepare(&self, tenant: &Tenant, id: u64, request: CommandRequest) -> Result<Command, ApiError> {
        let CommandRequest { action, unit, timeout_ms, origin, options } = request;
        let mut converted = None;
        let (value, route) = match &action {
            CommandAction::Set { device, name, value } => {
                let route = self.find_route(tenant, *device, name).await?;
                // A safe command waits as in an outage, so that it leaves as soon as the input is enabled.
                if !options.is_safe
                    && let Err(reason) = route.check_enabled()
                {
                    return Err(ApiError::unprocessable(format!("'{name}' cannot be set: {reason}")));
                }
                if !options.is_safe && matches!(origin, CommandIssuer::Rule { .. }) && self.is_closed(*device, name) {
                    return Err(ApiError::unprocessable(format!("'{name}' cannot be set: {TARGET_CLOSED}")));
                }
                converted = self.convert_unit(tenant, *device, &route, value, &unit).await?;
                let rounded = match &converted {
                    Some(converted) => Some(DeviceValue::Number(converted.number)),
                    None => options.is_computed.then(|| values::round_to_step(&route.settable.kind, value)).flatten(),
                };
                (convert(&route.settable, rounded.as_ref().unwrap_or(value))?, Some(route))
            }
            CommandAction::Publish { .. } => (None, None),
        };
        let policy = self.policy(route.as_ref(), value.as_ref(), timeout_ms, options)?;
        let input = route.as_ref().map(|route| route.input_name().to_string());
        let step = match route.as_ref().map(|route| &route.settable.kind) {
            Some(SettableKind::Number { step, .. }) => converted.as_ref().map(|converted| converted.step).or(*step),
            _ => None,
        };
        let enabled_by = route.and_then(|route| route.settable.enabled_by);
        let requested_step = converted.map(|converted| converted.requested_step);
        let body = CommandBody {
            action,
            value,
            input,
            origin,
            policy,
            posted: None,
            step,
            requested_step,
            enabled_by,
            relay: None,
        };
        Ok(Command { id, tenant: tenant.clone(), body })
    }

    /// A publication has no route.
    fn policy(
        &self,
        route: Option<&CommandRoute>,
        value: Option<&DeviceValue>,
        timeout_ms: Option<i64>,
        options: CommandOptions,
    ) -> Result<SendPolicy, ApiError> {
        let settable = route.map(|route| &route.settable);
        let refusal = |reason: &str| match settable {
            Some(settable) => ApiError::unprocessable(format!("'{}' {reason}", settable.name)),
            None => ApiError::unprocessable(format!("a publication {reason}")),
        };
        let at_most_once = settable.is_some_and(|settable| settable.is_at_most_once_for(value));
        if at_most_once && options.must_be_repeatable {
            return Err(refusal("is sent at most once, and would be late or repeated"));
        }
        if options.lease_ms.is_some() && !settable.is_some_and(|settable| settable.has_timer) {
            return Err(refusal("has no `timer` in the commands of its input, so it cannot have a lease"));
        }
        let lease_ms = options.lease_ms.map(u32::try_from).transpose();
        let lease_ms = lease_ms.map_err(|_| refusal("cannot have such a long lease"))?;
        let is_for_site = route.is_some_and(CommandRoute::leads_to_site);
        let confirmation = match settable {
            // A report from a site may have waited in its queue since before the command.
            _ if is_for_site => Confirmation::Acknowledgement,
            Some(settable) if !settable.is_optimistic => settable.confirmation,
            _ => Confirmation::Sending,
        };
        let declared_seconds = settable.and_then(|settable| settable.timeout_seconds);
        let default_seconds = declared_seconds.map_or(self.app.config.commands.timeout_seconds, u64::from);
        let default_ms = i64::try_from(default_seconds.saturating_mul(1000)).unwrap_or(i64::MAX);
        let created_ms = self.app.clock.now_ms();
        Ok(SendPolicy {
            at_most_once,
            is_safe: options.is_safe && !at_most_once,
            is_for_driver: route.is_some_and(CommandRoute::has_driver),
            is_for_site,
            lease_ms,
            confirmation,
            created_ms,
            deadline_ms: created_ms + timeout_ms.unwrap_or(default_ms).min(MAX_TIMEOUT_MS),
            has_trusted_times: self.app.clock.is_trusted(),
        })
    }

    async fn find_route(&self, tenant: &Tenant, device: u64, name: &str) -> Result<CommandRoute, ApiError> {
        if let Some(route) = self.inputs.command_route(tenant, device, name).await? {
            return Ok(route);
        }
        let name = shorten(name, MAX_ECHO_CHARS);
        let routes = self.inputs.settables(tenant, device).await?;
        let names = || routes.iter().map(|route| route.settable.name.as_str());
        let site_refusal = self.inputs.site_device(tenant, device).await?.and_then(|device| device.settable.err());
        let advice = if let Some(reason) = site_refusal {
            reason
        } else if routes.is_empty() {
            "the device offers no commands; it must have reported the value through an input that has `commands`, or \
             whose driver has it as `writable`"
                .to_owned()
        } else {
            format!("the device can set {}{}", join_with_or(names()), suggestion(&name, names()))
        };
        Err(ApiError::unprocessable(format!("'{name}' cannot be set: {advice}")))
    }

    pub(super) fn admit(&self, command: &Command) -> Result<CommandPermit, ApiError> {
        let is_replacement = self.outbox.state.lock().pending_for_same_value(command).is_some();
        let permit = self.limits.admit(command, is_replacement, Instant::now());
        permit.map_err(|message| Problem::new(ProblemKind::TooManyRequests, message).into())
    }

    fn add_to_commit(&self, tenant: &Tenant, accepted: &[&Command], commit: &mut PipelineRequest) {
        if accepted.is_empty() {
            return;
        }
        let caller = Caller::internal(tenant, &self.base_url);
        let commands = || accepted.iter().copied();
        commit.change.statements.extend(commands().map(Command::insert_statement));
        for operation in commands().filter_map(|command| to_operation(command, &CommandState::Pending.into())) {
            commit.change.statements.push(storage::insert_statement(tenant, &operation));
            commit.messages.extend(notification(&self.app, &caller, &operation, Action::Create));
        }
        commit.change.is_urgent = true;
        commit.change.defer_until = None;
    }
}

fn pending_operation(command: &Command) -> Operation {
    to_operation(command, &CommandState::Pending.into()).expect("invariant: it sets a value")
}

/// Converts the constant of a rule's `set` to the kind that the device takes, which is `None` for a button.
pub fn convert_value(settable: &Settable, value: &DeviceValue) -> Result<Option<DeviceValue>, ApiError> {
    convert(settable, value).map_err(|error| match value {
        DeviceValue::Text(_) => {
            ApiError::unprocessable(format!("{error}; for an expression or a toggle, use `compute` instead of `to`"))
        }
        _ => error,
    })
}

fn convert(settable: &Settable, value: &DeviceValue) -> Result<Option<DeviceValue>, ApiError> {
    let converted = values::convert(settable, value);
    converted.map_err(|reason| ApiError::unprocessable(format!("'{}' {reason}", settable.name)))
}
