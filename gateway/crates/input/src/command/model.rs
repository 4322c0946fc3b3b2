//! Commands, their results, and their rows in the outbox.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_plugin::{Confirmation, DeviceValue};
use tidegate_store::{Statement, Value};

/// A week, which is enough for a LoRaWAN device that listens once a day.
pub const MAX_TIMEOUT_MS: i64 = 7 * 86_400_000;
/// Reasons can quote plugins and devices.
const MAX_REASON_CHARS: usize = 500;

/// What a caller submits to create a command.
#[derive(Clone, Debug)]
pub struct CommandRequest {
    /// What to set or publish.
    pub action: CommandAction,
    /// The default is the timeout that the decoder has declared, or else `commands.timeout_seconds`.
    pub timeout_ms: Option<i64>,
    /// Who asks for it.
    pub origin: CommandIssuer,
    /// For the last off actions of a deleted rule, which nobody could retry.
    pub skips_rate_limit: bool,
}

/// What a command does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CommandAction {
    /// Sets a value. A button takes `true`.
    Set {
        /// The id of the managed object.
        device: u64,
        /// Which of the device's values to change.
        name: String,
        /// What to change it to.
        value: DeviceValue,
    },
    /// Publishes on the gateway's broker.
    Publish {
        /// Where to publish, without wildcards.
        topic: String,
        /// The text of the message.
        payload: String,
    },
}

/// Who asked for a command.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CommandIssuer {
    /// The name of a local user.
    User(String),
    /// The name of the uplink that relayed an operation from the cloud.
    Uplink(String),
    /// The rule gets `tag` back with the result.
    Rule {
        /// Identifies the rule within its tenant.
        name: String,
        /// Chosen by the rule, and not interpreted here.
        tag: String,
    },
}

/// Whether a command has ended, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum CommandState {
    /// It waits to be sent, or for its confirmation.
    Pending,
    /// The device has reported the value, or has acknowledged the command.
    Confirmed,
    /// It was delivered, and no confirmation is expected.
    Sent,
    /// It could not be delivered, was rejected, or was not confirmed in time.
    Failed,
    /// A newer command for the same value has superseded it.
    Replaced,
    /// It was withdrawn, or its device or tenant was deleted.
    Cancelled,
    /// It may have been sent before a restart or the end of a driver's connection, and must not be sent twice.
    Unknown,
    /// After a restart, the clock could not show whether its deadline had passed.
    Discarded,
}

impl CommandState {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Confirmed => "confirmed",
            Self::Sent => "sent",
            Self::Failed => "failed",
            Self::Replaced => "replaced",
            Self::Cancelled => "cancelled",
            Self::Unknown => "unknown",
            Self::Discarded => "discarded",
        }
    }
}

/// A state with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CommandOutcome {
    pub(super) state: CommandState,
    pub(super) reason: Option<String>,
}

impl CommandOutcome {
    pub(super) fn new(state: CommandState, reason: &str) -> Self {
        Self { state, reason: Some(shorten(reason, MAX_REASON_CHARS).into_owned()) }
    }

    pub(super) fn failed(reason: &str) -> Self {
        Self::new(CommandState::Failed, reason)
    }

    pub(super) fn replaced() -> Self {
        Self::new(CommandState::Replaced, "a newer command replaced it")
    }
}

impl From<CommandState> for CommandOutcome {
    fn from(state: CommandState) -> Self {
        Self { state, reason: None }
    }
}

/// How often and until when a command is sent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SendPolicy {
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) at_most_once: bool,
    pub(super) confirmation: Confirmation,
    pub(super) created_ms: i64,
    pub(super) deadline_ms: i64,
    /// Whether the two times come from a clock that could be trusted.
    pub(super) has_trusted_times: bool,
}

/// The column `body` of the outbox.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CommandBody {
    /// As it was requested.
    pub(super) action: CommandAction,
    /// The value in the kind that the device takes. Buttons and publications have none.
    pub(super) value: Option<DeviceValue>,
    /// The input that sends it. A publication has none.
    pub(super) input: Option<String>,
    pub(super) origin: CommandIssuer,
    pub(super) policy: SendPolicy,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) posted: Option<PostedOperation>,
}

/// What a client has written into the operation with which it asked for a command.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PostedOperation {
    pub(super) kind: Option<Box<str>>,
    /// JSON fields without the braces.
    pub(super) fields: String,
}

#[derive(Debug)]
pub(super) struct Command {
    pub(super) id: u64,
    pub(super) tenant: Tenant,
    pub(super) body: CommandBody,
}

impl Command {
    /// The device and the name of the value, unless this is a publication.
    pub(super) fn target(&self) -> Option<(u64, &str)> {
        match &self.body.action {
            CommandAction::Set { device, name, .. } => Some((*device, name)),
            CommandAction::Publish { .. } => None,
        }
    }

    /// Like [`Command::target`], but not for a button, because each press counts.
    pub(super) fn replaceable_target(&self) -> Option<(u64, &str)> {
        self.target().filter(|_| self.body.value.is_some())
    }

    /// The size of the parts that can be large.
    pub(super) fn variable_bytes(&self) -> usize {
        match &self.body.action {
            CommandAction::Set { .. } => self.body.posted.as_ref().map_or(0, |posted| posted.fields.len()),
            CommandAction::Publish { topic, payload } => topic.len() + payload.len(),
        }
    }

    pub(super) fn insert_statement(&self) -> Statement {
        let body = serde_json::to_string(&self.body).expect("invariant: a command has only text keys");
        Statement {
            sql: "INSERT INTO command(id, tenant, body) VALUES (?, ?, ?)",
            values: vec![Value::Int(self.id.cast_signed()), Value::Text(self.tenant.to_string()), Value::Text(body)],
        }
    }

    /// Whether a rule must learn this result. If so, the rule deletes the command from the outbox.
    pub(super) fn is_reported_to_rule(&self, state: CommandState) -> bool {
        let is_of_rule = matches!(self.body.origin, CommandIssuer::Rule { .. });
        is_of_rule && (self.target().is_some() || state == CommandState::Failed)
    }

    /// What the command's rule must learn, if anything.
    pub(super) fn rule_result(&self, outcome: CommandOutcome) -> Option<RuleResult> {
        let CommandIssuer::Rule { name, tag } = &self.body.origin else { return None };
        self.is_reported_to_rule(outcome.state).then(|| RuleResult {
            tenant: self.tenant.clone(),
            id: self.id,
            rule: name.clone(),
            tag: tag.clone(),
            action: self.body.action.clone(),
            at_most_once: self.body.policy.at_most_once,
            state: outcome.state,
            reason: outcome.reason,
        })
    }
}

/// Deletes commands from the outbox. Those of one step have consecutive ids, and so share a statement.
pub fn delete_statements(mut ids: Vec<u64>) -> Vec<Statement> {
    ids.sort_unstable();
    let delete = |run: &[u64]| Statement {
        sql: "DELETE FROM command WHERE id BETWEEN ? AND ?",
        values: vec![Value::Int(run[0].cast_signed()), Value::Int(run[run.len() - 1].cast_signed())],
    };
    ids.chunk_by(|id, next| id + 1 == *next).map(delete).collect()
}

/// The result of a rule's command. Each start reports it again, until the command is deleted from the outbox.
#[derive(Clone, Debug)]
pub struct RuleResult {
    /// The owner of the rule.
    pub tenant: Tenant,
    /// Identifies the command in the outbox.
    pub id: u64,
    /// The name in [`CommandIssuer::Rule`].
    pub rule: String,
    /// What the rule attached to the command.
    pub tag: String,
    /// What the command was to do.
    pub action: CommandAction,
    /// Whether the command must not be sent again, as for a button.
    pub at_most_once: bool,
    /// How it ended.
    pub state: CommandState,
    /// The explanation of `state`, if there is one.
    pub reason: Option<String>,
}
