//! Checks new commands and adds them to the caller's commit. They are activated once it has succeeded.

use std::sync::Arc;

use tidegate_base::message::{Action, Tenant};
use tidegate_base::telemetry::commands_finished;
use tidegate_base::text::{join_with_or, shorten, suggestion};
use tidegate_core::error::ApiError;
use tidegate_core::operations::operation::Operation;
use tidegate_core::operations::storage;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_plugin::{Confirmation, DeviceValue, Settable};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_store::Statement;
use tokio::time::Instant;

use super::model::{Command, CommandAction, CommandBody, CommandRequest, CommandState, MAX_TIMEOUT_MS, SendPolicy};
use super::outbox::PendingCommand;
use super::record::{notification, to_operation};
use super::{Commands, SharedOutbox, values};
use crate::CommandRoute;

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

    /// Starts sending. Call it after the commit, in the order of the commits.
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
    ) -> Result<(), ApiError> {
        let route = self.find_route(tenant, device, name).await?;
        value.map_or(Ok(()), |value| convert_value(&route.settable, value).map(drop))
    }

    /// Adds the rows and notifications of commands to `commit`. Takes no object lock, and calls no plugin.
    pub async fn stage(
        &self,
        tenant: &Tenant,
        requests: Vec<CommandRequest>,
        commit: &mut PipelineRequest,
    ) -> Result<StagedCommands, ApiError> {
        let first_id = self.app.ids.allocate(requests.len() as u64, &self.app.writer).await?;
        let mut accepted = Vec::with_capacity(requests.len());
        let mut outcomes = Vec::with_capacity(requests.len());
        for (id, request) in (first_id..).zip(requests) {
            let skips_rate_limit = request.skips_rate_limit;
            match self.prepare(tenant, id, request).await.and_then(|command| self.admit(command, skips_rate_limit)) {
                Ok(pending) => {
                    accepted.push(pending);
                    outcomes.push(Ok(id));
                }
                Err(error) if error.is_temporary() => return Err(error),
                Err(error) => {
                    commands_finished("refused").increment(1);
                    outcomes.push(Err(error));
                }
            }
        }
        self.add_to_commit(tenant, &accepted, commit);
        Ok(StagedCommands { outbox: self.outbox.clone(), accepted, outcomes })
    }

    /// Commits and activates a command that sets a value, and returns its operation. It must run to completion.
    pub async fn set(&self, tenant: &Tenant, request: CommandRequest) -> Result<Operation, ApiError> {
        let id = self.app.ids.allocate(1, &self.app.writer).await?;
        let command = self.prepare(tenant, id, request).await?;
        self.commit_one(command, Vec::new()).await
    }

    pub(super) async fn commit_one(&self, command: Command, statements: Vec<Statement>) -> Result<Operation, ApiError> {
        let tenant = command.tenant.clone();
        let operation = to_operation(&command, &CommandState::Pending.into()).expect("invariant: it sets a value");
        let pending = self.admit(command, false)?;
        // A full topic would otherwise fail the request although its rows are stored.
        let mut commit = ProcessingOptions::skipping_full_topics().into_request();
        commit.change.statements = statements;
        self.add_to_commit(&tenant, std::slice::from_ref(&pending), &mut commit);
        self.app.pipeline.submit(&tenant, commit).await?;
        if let CommandAction::Set { device, name, value } = &pending.command.body.action
            && let Some(observer) = self.app.observer()
        {
            observer.on_manual_set(&tenant, *device, name, value);
        }
        self.outbox.update(|outbox| outbox.insert(pending));
        Ok(operation)
    }

    /// Checks a request, and decides how it is sent.
    pub(super) async fn prepare(&self, tenant: &Tenant, id: u64, request: CommandRequest) -> Result<Command, ApiError> {
        let CommandRequest { action, timeout_ms, origin, .. } = request;
        let (value, route) = match &action {
            CommandAction::Set { device, name, value } => {
                let route = self.find_route(tenant, *device, name).await?;
                (convert(&route.settable, value)?, Some(route))
            }
            CommandAction::Publish { .. } => (None, None),
        };
        let policy = self.policy(route.as_ref().map(|route| &route.settable), timeout_ms);
        let input = route.map(|route| route.input_name().to_string());
        Ok(Command {
            id,
            tenant: tenant.clone(),
            body: CommandBody { action, value, input, origin, policy, posted: None },
        })
    }

    fn policy(&self, settable: Option<&Settable>, timeout_ms: Option<i64>) -> SendPolicy {
        let declared_seconds = settable.and_then(|settable| settable.timeout_seconds);
        let default_seconds = declared_seconds.map_or(self.app.config.commands.timeout_seconds, u64::from);
        let default_ms = i64::try_from(default_seconds.saturating_mul(1000)).unwrap_or(i64::MAX);
        let created_ms = self.app.clock.now_ms();
        SendPolicy {
            at_most_once: settable.is_some_and(|settable| settable.at_most_once),
            confirmation: settable.map_or(Confirmation::Sending, |settable| settable.confirmation),
            created_ms,
            deadline_ms: created_ms + timeout_ms.unwrap_or(default_ms).min(MAX_TIMEOUT_MS),
            has_trusted_times: self.app.clock.is_trusted(),
        }
    }

    async fn find_route(&self, tenant: &Tenant, device: u64, name: &str) -> Result<CommandRoute, ApiError> {
        if let Some(route) = self.inputs.command_route(tenant, device, name).await? {
            return Ok(route);
        }
        let name = shorten(name, MAX_ECHO_CHARS);
        let routes = self.inputs.settables(tenant, device).await?;
        let names = || routes.iter().map(|route| route.settable.name.as_str());
        let advice = if routes.is_empty() {
            "the device offers no commands; it must have reported the value through an input that has `commands`"
                .to_owned()
        } else {
            format!("the device can set {}{}", join_with_or(names()), suggestion(&name, names()))
        };
        Err(ApiError::unprocessable(format!("'{name}' cannot be set: {advice}")))
    }

    fn admit(&self, command: Command, skips_rate_limit: bool) -> Result<PendingCommand, ApiError> {
        let now = Instant::now();
        let is_replacement = self.outbox.state.lock().pending_for_same_value(&command).is_some();
        let permit = if skips_rate_limit {
            self.limits.reserve(&command, is_replacement)
        } else {
            self.limits.admit(&command, is_replacement, now)
        };
        let permit = permit.map_err(|message| Problem::new(ProblemKind::TooManyRequests, message))?;
        let created_ms = command.body.policy.created_ms;
        Ok(PendingCommand::new(command, permit, now, created_ms))
    }

    fn add_to_commit(&self, tenant: &Tenant, accepted: &[PendingCommand], commit: &mut PipelineRequest) {
        if accepted.is_empty() {
            return;
        }
        let caller = Caller::internal(tenant, &self.base_url);
        let commands = || accepted.iter().map(|pending| &*pending.command);
        commit.change.statements.extend(commands().map(Command::insert_statement));
        for operation in commands().filter_map(|command| to_operation(command, &CommandState::Pending.into())) {
            commit.change.statements.push(storage::insert_statement(tenant, &operation));
            commit.messages.extend(notification(&self.app, &caller, &operation, Action::Create));
        }
        commit.change.is_urgent = true;
        commit.change.defer_until = None;
    }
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
    let converted = values::convert(&settable.kind, value);
    converted.map_err(|reason| ApiError::unprocessable(format!("'{}' {reason}", settable.name)))
}
