//! Parses requests to set a value, and executes the operations that contain one.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::time::duration;
use tidegate_core::device_data::object::with_braces;
use tidegate_core::error::ApiError;
use tidegate_core::operations::executor::{
    COMMAND_FRAGMENT, CommandExecutor, InputIdTypes, Requester, SET_VALUE_FRAGMENT,
};
use tidegate_core::operations::operation::Operation;
use tidegate_core::operations::storage::check_device;
use tidegate_engine::writer::WriteError;
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::json_limits;
use tidegate_store::Statement;

use super::Commands;
use super::model::{
    Command, CommandAction, CommandIssuer, CommandOptions, CommandOutcome, CommandRequest, CommandState,
    MAX_TIMEOUT_MS, PostedOperation, RequestUnit,
};

/// The id with which a decoder reports a refusal that does not say to which command it belongs.
const UNNAMED_COMMAND: u64 = 0;
/// How long a cancellation waits for its commit.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(8);
/// The limit on the JSON of a value, which is kept as it was requested. It allows for the longest text with escapes.
const MAX_VALUE_BYTES: usize = 4096;

/// Parses `{"value", "unit", "timeout"}`.
pub fn parse_set_request(
    fields: &JsonFields<'_>,
    device: u64,
    name: String,
    origin: CommandIssuer,
    default_unit: RequestUnit,
) -> Result<CommandRequest, InvalidInput> {
    fields.reject_unknown(&["value", "unit", "timeout"])?;
    let raw = fields.get("value").ok_or_else(|| InvalidInput::new("value", r#"is required, as in {"value":true}"#))?;
    let value = Some(raw).filter(|raw| raw.len() <= MAX_VALUE_BYTES).and_then(|raw| serde_json::from_str(raw).ok());
    let value = value.ok_or_else(|| InvalidInput::new("value", "must be true, false, a number or a short text"))?;
    let timeout_ms = fields.get("timeout").map(parse_timeout).transpose()?;
    let unit = fields.get("unit").map(|raw| json::string(raw, "unit")).transpose()?;
    Ok(CommandRequest {
        action: CommandAction::Set { device, name, value },
        unit: unit.map_or(default_unit, |unit| RequestUnit::Named(unit.into_owned())),
        timeout_ms,
        origin,
        options: CommandOptions::default(),
    })
}

fn parse_timeout(raw: &str) -> Result<i64, InvalidInput> {
    let invalid = |reason: String| InvalidInput::new("timeout", reason);
    let text = json::string(raw, "timeout").map_err(|_| invalid(r#"must be a duration such as "30s""#.to_owned()))?;
    let timeout_ms = duration::parse_ms(&text).map_err(invalid)?;
    if timeout_ms > MAX_TIMEOUT_MS {
        return Err(invalid(format!("must be at most {}", duration::format_ms(MAX_TIMEOUT_MS))));
    }
    Ok(timeout_ms)
}

fn parse_fragment(
    operation: &Operation,
    origin: CommandIssuer,
    limits: &JsonLimits,
) -> Result<CommandRequest, InvalidInput> {
    let fragment = operation.fragment(SET_VALUE_FRAGMENT).unwrap_or_default();
    let fields = JsonFields::parse(fragment.as_bytes(), limits)?;
    let name = fields.get("name").ok_or_else(|| InvalidInput::new("name", "is required"))?;
    let name = json::string(name, "name")?.into_owned();
    parse_set_request(&fields.without(&["name"]), operation.device, name, origin, RequestUnit::Device)
}

/// Keeps the client's fields. A client that repeats a finished operation also copies the gateway's record of it.
fn posted_part(operation: &Operation, limits: &JsonLimits) -> Result<PostedOperation, InvalidInput> {
    let body = with_braces(&operation.body);
    let mut fields = Vec::with_capacity(body.len());
    for field in JsonFields::parse(&body, limits)?.without(&["status", COMMAND_FRAGMENT]).iter() {
        json::write_field(&field.name, field.raw, &mut fields);
    }
    Ok(PostedOperation { kind: operation.kind.clone(), fields: String::from_utf8_lossy(&fields).into_owned() })
}

impl Commands {
    async fn prepare_posted(
        &self,
        tenant: &Tenant,
        operation: &Operation,
        requester: Requester,
    ) -> Result<Command, ApiError> {
        check_device(&self.app, tenant, operation.device)?;
        let (origin, age_ms) = match requester {
            Requester::User(name) => (CommandIssuer::User(name), 0),
            Requester::Uplink { name, age_ms } => (CommandIssuer::Uplink(name), age_ms),
        };
        let limits = json_limits(&self.app.config);
        let request = parse_fragment(operation, origin, &limits).map_err(|error| error.within(SET_VALUE_FRAGMENT))?;
        let mut command = self.prepare(tenant, operation.id, request).await?;
        command.body.posted = Some(posted_part(operation, &limits)?);
        let policy = &mut command.body.policy;
        policy.deadline_ms -= age_ms;
        if policy.deadline_ms <= policy.created_ms {
            return Err(ApiError::unprocessable(
                "it timed out before it reached the gateway; give it a longer timeout",
            ));
        }
        Ok(command)
    }

    async fn cancel_and_wait(&self, ids: &[u64], by: &str) -> Result<bool, ApiError> {
        let outcome = CommandOutcome::new(CommandState::Cancelled, &format!("cancelled by {by}"));
        let mut has_cancelled = false;
        for id in ids {
            has_cancelled |= self.outbox.update(|outbox| outbox.finish(*id, outcome.clone()));
        }
        if !self.wait_for_results(ids, CANCEL_TIMEOUT).await {
            let message = "The command is no longer sent, but the store has not recorded that yet. Until it has, a \
                           restart could resume the command.";
            return Err(Problem::unavailable(message).into());
        }
        Ok(has_cancelled)
    }
}

impl CommandExecutor for Commands {
    fn create<'a>(
        &'a self,
        tenant: &'a Tenant,
        operation: &'a Operation,
        requester: Requester,
        statements: Vec<Statement>,
    ) -> BoxFuture<'a, Result<Operation, ApiError>> {
        Box::pin(async move {
            let command = self.prepare_posted(tenant, operation, requester).await?;
            self.commit_one(command, statements).await
        })
    }

    fn create_unstored<'a>(
        &'a self,
        tenant: &'a Tenant,
        operation: &'a Operation,
        requester: Requester,
        cause: WriteError,
    ) -> BoxFuture<'a, Result<Operation, ApiError>> {
        Box::pin(async move {
            let command = self.prepare_posted(tenant, operation, requester).await?;
            let permit = self.admit(&command)?;
            self.send_unstored(command, permit, cause)
        })
    }

    fn cancel<'a>(&'a self, ids: &'a [u64], by: &'a str) -> BoxFuture<'a, Result<bool, ApiError>> {
        Box::pin(self.cancel_and_wait(ids, by))
    }

    fn has_settable_values<'a>(&'a self, tenant: &'a Tenant, device: u64) -> BoxFuture<'a, Result<bool, ApiError>> {
        Box::pin(async move { Ok(!self.inputs.settables(tenant, device).await?.is_empty()) })
    }

    fn id_types(&self, tenant: &Tenant) -> InputIdTypes {
        let mut types = InputIdTypes::default();
        for input in self.inputs.list(Some(tenant)) {
            input.active().spec.add_id_types(&mut types);
        }
        types
    }

    fn pending_ids(&self, tenant: &Tenant) -> Vec<u64> {
        self.outbox.state.lock().pending_ids(tenant)
    }

    fn acknowledge(&self, device: u64, id: u64, failure: Option<&str>) {
        self.outbox.update(|outbox| {
            if id == UNNAMED_COMMAND && failure.is_some() {
                let leased = outbox.pending_of(device).filter(|command| command.body.policy.lease_ms.is_some());
                let names: Vec<_> = leased.filter_map(|command| Some(command.target()?.1.to_owned())).collect();
                return outbox.memory.note_refusal(device, &names, self.app.clock.now_ms());
            }
            let Some(pending) = outbox.get_mut(id) else { return };
            let is_for_device = pending.command.target().is_some_and(|(target, _)| target == device);
            if is_for_device && pending.progress().was_sent() {
                outbox.finish(id, failure.map_or(CommandState::Confirmed.into(), CommandOutcome::failed));
            }
        });
    }
}
