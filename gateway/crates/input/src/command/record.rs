//! The operation that records a command, and the command as users see it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::json;
use tidegate_base::message::{Action, Message};
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::App;
use tidegate_core::api::Api;
use tidegate_core::device_data::object::stored_text;
use tidegate_core::operations::executor::COMMAND_FRAGMENT;
use tidegate_core::operations::operation::{FAILED, Operation, PENDING, SUCCESSFUL};
use tidegate_core::operations::storage;
use tidegate_plugin::DeviceValue;
use tidegate_server::http::caller::Caller;

use super::model::{Command, CommandAction, CommandIssuer, CommandOutcome, CommandState};

const FAILURE_REASON: &str = "failureReason";
const TYPICAL_BODY_BYTES: usize = 256;

/// The contents of [`COMMAND_FRAGMENT`].
#[derive(Serialize, Deserialize)]
struct CommandFragment {
    name: String,
    value: DeviceValue,
    state: CommandState,
    deadline: String,
    by: Author,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Author {
    User(String),
    Uplink(String),
    Rule(String),
}

impl From<&CommandIssuer> for Author {
    fn from(origin: &CommandIssuer) -> Self {
        match origin {
            CommandIssuer::User(name) => Self::User(name.clone()),
            CommandIssuer::Uplink(name) => Self::Uplink(name.clone()),
            CommandIssuer::Rule { name, .. } => Self::Rule(name.clone()),
        }
    }
}

/// Builds the operation of a command in the given state. A publication has none.
pub(super) fn to_operation(command: &Command, outcome: &CommandOutcome) -> Option<Operation> {
    let Command { id, body, .. } = command;
    let CommandAction::Set { device, name, .. } = &body.action else { return None };
    let mut fields = Vec::with_capacity(TYPICAL_BODY_BYTES);
    match (&body.posted, &body.value) {
        (Some(posted), _) => fields.extend_from_slice(posted.fields.as_bytes()),
        (None, Some(value)) => json::write_string_field("description", &format!("Set {name} to {value}"), &mut fields),
        (None, None) => json::write_string_field("description", &format!("Press {name}"), &mut fields),
    }
    let fragment = CommandFragment {
        name: name.clone(),
        value: body.value.clone().unwrap_or(DeviceValue::OnOff(true)),
        state: outcome.state,
        deadline: format_ms(body.policy.deadline_ms),
        by: Author::from(&body.origin),
    };
    let fragment = serde_json::to_string(&fragment).expect("invariant: the fragment has only text keys");
    json::write_field(COMMAND_FRAGMENT, &fragment, &mut fields);
    let status = match outcome.state {
        CommandState::Pending => PENDING,
        CommandState::Confirmed | CommandState::Sent => SUCCESSFUL,
        _ => FAILED,
    };
    json::write_string_field("status", status, &mut fields);
    if let Some(reason) = &outcome.reason {
        json::write_string_field(FAILURE_REASON, reason, &mut fields);
    }
    Some(Operation {
        id: *id,
        device: *device,
        kind: body.posted.as_ref().and_then(|posted| posted.kind.clone()),
        created_ms: body.policy.created_ms,
        status: status.into(),
        body: fields.into(),
    })
}

/// The message about a command's operation, unless nobody subscribes to it or its device was deleted.
pub(super) fn notification(app: &App, caller: &Caller, operation: &Operation, action: Action) -> Option<Arc<Message>> {
    let tenant = &caller.principal.tenant;
    let is_needed = app.subscription_index.may_match(tenant, Api::Operations, operation.device)
        && app.inventory.exists(tenant, operation.device);
    is_needed.then(|| storage::build_message(app, caller, operation, action))
}

/// A command in the API.
#[derive(Serialize)]
pub struct CommandView {
    id: String,
    #[serde(flatten)]
    fragment: CommandFragment,
    created: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
}

impl CommandView {
    /// Returns `None` for an ordinary operation.
    pub(super) fn from_operation(operation: &Operation) -> Option<Self> {
        Some(Self {
            id: operation.id.to_string(),
            fragment: serde_json::from_str(&operation.fragment(COMMAND_FRAGMENT)?).ok()?,
            created: format_ms(operation.created_ms),
            reason: stored_text(&operation.body, FAILURE_REASON).map(String::from),
        })
    }

    pub(super) fn state(&self) -> CommandState {
        self.fragment.state
    }
}
