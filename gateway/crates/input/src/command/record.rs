//! The operation that records a command, and the command as users see it.

use std::collections::BTreeMap;
use std::sync::Arc;

use schemars::JsonSchema;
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
use tidegate_server::http::open_enum::OpenEnum;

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
    #[serde(skip_serializing_if = "Option::is_none")]
    recorded: Option<bool>,
}

impl CommandFragment {
    /// Returns `None` for an ordinary operation.
    fn from_operation(operation: &Operation) -> Option<Self> {
        serde_json::from_str(&operation.fragment(COMMAND_FRAGMENT)?).ok()
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
enum Author {
    User(String),
    Uplink(String),
    Rule(String),
}

impl Author {
    fn into_map(self) -> BTreeMap<String, String> {
        let (kind, name) = match self {
            Self::User(name) => ("user", name),
            Self::Uplink(name) => ("uplink", name),
            Self::Rule(name) => ("rule", name),
        };
        BTreeMap::from([(kind.to_owned(), name)])
    }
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
        recorded: (!command.is_stored()).then_some(false),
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

/// A request to set a value of a device, and its result.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Command")]
pub struct CommandView {
    /// The ID of the command.
    pub id: String,
    /// The name of the value.
    pub name: String,
    /// What the value is set to.
    pub value: DeviceValue,
    /// The unit of `value`, if the device's page shows another than the device takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// Whether the command has ended, and how.
    pub state: OpenEnum<CommandState>,
    /// Why it did not succeed, or what it waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// When the command was created.
    #[schemars(extend("format" = "date-time"))]
    pub created: String,
    /// When the gateway stops trying.
    #[schemars(extend("format" = "date-time"))]
    pub deadline: String,
    /// Has one field, which names the author.
    // A map, so that the command line can show any kind of author.
    #[schemars(with = "Author")]
    pub by: BTreeMap<String, String>,
    /// False if the store was failing or full. The command is sent, but is in no list, and a restart forgets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recorded: Option<bool>,
}

impl CommandView {
    /// Returns `None` for an ordinary operation.
    pub(super) fn from_operation(operation: &Operation) -> Option<Self> {
        let CommandFragment { name, value, state, deadline, by, recorded } =
            CommandFragment::from_operation(operation)?;
        Some(Self {
            id: operation.id.to_string(),
            name,
            value,
            unit: None,
            state: state.into(),
            reason: failure_reason(operation),
            created: format_ms(operation.created_ms),
            deadline,
            by: by.into_map(),
            recorded,
        })
    }
}

/// The value that a pending command sets.
#[derive(Clone, Debug)]
pub struct PendingValue {
    /// The name of the value.
    pub name: String,
    /// What it is set to.
    pub value: DeviceValue,
    /// As [`CommandView::by`].
    pub by: BTreeMap<String, String>,
    /// When the command was created, in wall time.
    pub created_ms: i64,
}

impl PendingValue {
    /// Returns `None` for a button or a publication.
    pub(super) fn from_command(command: &Command) -> Option<Self> {
        let (_, name) = command.target()?;
        let body = &command.body;
        Some(Self {
            name: name.to_owned(),
            value: body.value.clone()?,
            by: Author::from(&body.origin).into_map(),
            created_ms: body.policy.created_ms,
        })
    }
}

/// The outcome that an operation has recorded, or `None` for an ordinary operation.
pub(super) fn recorded_outcome(operation: &Operation) -> Option<CommandOutcome> {
    let fragment = CommandFragment::from_operation(operation)?;
    Some(CommandOutcome { state: fragment.state, reason: failure_reason(operation) })
}

fn failure_reason(operation: &Operation) -> Option<String> {
    stored_text(&operation.body, FAILURE_REASON).map(String::from)
}
