//! Commands, their results, and their rows in the outbox.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_plugin::{Confirmation, DeviceValue};
use tidegate_store::{Statement, Value};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// A week, which is enough for a LoRaWAN device that listens once a day.
pub const MAX_TIMEOUT_MS: i64 = 7 * 86_400_000;
/// Reasons can quote plugins and devices.
const MAX_REASON_CHARS: usize = 500;
/// Commands that are not stored have ids from here on. Object ids never get this far, and JavaScript still represents
/// these exactly.
pub(super) const FIRST_UNSTORED_ID: u64 = 1 << 52;
const CHANGED_AT_DEVICE: &str = "the value was changed at the device";

/// What a caller submits to create a command.
#[derive(Clone, Debug)]
pub struct CommandRequest {
    /// What to set or publish.
    pub action: CommandAction,
    /// The unit of a number to set.
    pub unit: RequestUnit,
    /// The default is the timeout that the decoder has declared, or else `commands.timeout_seconds`.
    pub timeout_ms: Option<i64>,
    /// Who asks for it.
    pub origin: CommandIssuer,
    /// What a rule asks for in addition.
    pub options: CommandOptions,
}

/// The unit of a requested number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RequestUnit {
    /// The one that the device takes.
    #[default]
    Device,
    /// The one that the device's page shows.
    Shown,
    /// Such as `°F`.
    Named(String),
}

/// How a rule's command differs from a person's.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommandOptions {
    /// It leads to a safe state. No limit refuses it, and it is repeated until it is confirmed. Ignored for what is
    /// sent at most once.
    pub is_safe: bool,
    /// Refuses a value that is sent at most once.
    pub must_be_repeatable: bool,
    /// Rounds a number to the step.
    pub is_computed: bool,
    /// Has the device switch back by itself after this time. Refuses a value without a timer.
    pub lease_ms: Option<i64>,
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
        /// Whether the broker keeps it for later subscribers.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        retain: bool,
    },
}

/// Who asked for a command.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CommandIssuer {
    /// The name of a local user.
    User(String),
    /// The name of the output that relayed a request from the cloud, a central gateway or Home Assistant.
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
    /// The device has reported the value, already had it, or has acknowledged the command.
    Confirmed,
    /// It was delivered, and no confirmation is expected.
    Sent,
    /// It could not be delivered, was rejected, or was not confirmed in time.
    Failed,
    /// A newer command for the same value has superseded it, or the value was changed at the device.
    Replaced,
    /// It was withdrawn, or its device or tenant was deleted.
    Cancelled,
    /// It may have been sent before a restart or the end of a driver's connection, and must not be sent twice.
    Unknown,
    /// After a restart, the clock could not show whether its deadline had passed, or its device was replaced.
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
pub struct CommandOutcome {
    /// How the command ended.
    pub state: CommandState,
    /// The explanation of `state`, if there is one.
    pub reason: Option<String>,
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

    /// The outcome for a command that a driver has started, and that the equipment may therefore carry out.
    pub(super) fn after_start(self) -> Self {
        match (self.state, &self.reason) {
            (CommandState::Replaced, _) => {
                Self::new(CommandState::Unknown, "it was sent, but a newer command came before its confirmation")
            }
            (CommandState::Cancelled, Some(reason)) => {
                Self::new(self.state, &format!("{reason}, but it was already sent"))
            }
            _ => self,
        }
    }

    pub(super) fn overridden() -> Self {
        Self::new(CommandState::Replaced, CHANGED_AT_DEVICE)
    }

    /// Whether the command gave way to a change at the device.
    pub fn is_overridden(&self) -> bool {
        self.state == CommandState::Replaced && self.reason.as_deref() == Some(CHANGED_AT_DEVICE)
    }

    /// Whether the command is confirmed, or was sent and needs no confirmation.
    pub fn is_success(&self) -> bool {
        matches!(self.state, CommandState::Confirmed | CommandState::Sent)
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
pub struct SendPolicy {
    /// It must never be sent again, not even as a new command.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_most_once: bool,
    /// It leads to a safe state. Never set together with `at_most_once`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_safe: bool,
    /// A driver writes it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_driver: bool,
    /// A site of this central gateway carries it out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_site: bool,
    /// The time after which the device switches back by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u32>,
    /// What makes it successful.
    pub confirmation: Confirmation,
    /// In wall time.
    pub created_ms: i64,
    /// In wall time.
    pub deadline_ms: i64,
    /// Whether the two times come from a clock that could be trusted.
    pub has_trusted_times: bool,
}

impl SendPolicy {
    /// For a repeatable command that is not safe, and is created by a trusted clock.
    pub fn new(confirmation: Confirmation, created_ms: i64, deadline_ms: i64) -> Self {
        Self {
            at_most_once: false,
            is_safe: false,
            is_for_driver: false,
            is_for_site: false,
            lease_ms: None,
            confirmation,
            created_ms,
            deadline_ms,
            has_trusted_times: true,
        }
    }

    /// Whether this command is never sent again. A driver's value must be read back before it is written again,
    /// and a site does its own repeating.
    pub(super) fn is_sent_once(&self) -> bool {
        self.at_most_once || self.is_for_driver || self.is_for_site
    }
}

/// The column `body` of the outbox.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CommandBody {
    /// As it was requested.
    pub(super) action: CommandAction,
    /// The value in the kind and unit that the device takes. Buttons and publications have none.
    pub(super) value: Option<DeviceValue>,
    /// The input that sends it. A publication has none.
    pub(super) input: Option<String>,
    pub(super) origin: CommandIssuer,
    pub(super) policy: SendPolicy,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) posted: Option<PostedOperation>,
    /// Copied from the settable value, for the rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) step: Option<f64>,
    /// The step in the unit of the request, if that is not the device's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) requested_step: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) enabled_by: Option<String>,
    #[serde(skip)]
    pub(super) relay: Option<Relay>,
}

/// What a command from a central gateway has in addition.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) deadline: Instant,
    /// Gets the outcome, and whether the command has reached the device.
    pub(super) result: mpsc::Sender<(CommandOutcome, bool)>,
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
    /// Whether it has a row, and an operation if it sets a value.
    pub(super) fn is_stored(&self) -> bool {
        self.id < FIRST_UNSTORED_ID
    }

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
            CommandAction::Publish { topic, payload, .. } => topic.len() + payload.len(),
        }
    }

    pub(super) fn insert_statement(&self) -> Statement {
        let body = serde_json::to_string(&self.body).expect("invariant: a command has only text keys");
        Statement {
            sql: "INSERT INTO command(id, tenant, body) VALUES (?, ?, ?)",
            values: vec![Value::Int(self.id.cast_signed()), Value::Text(self.tenant.to_string()), Value::Text(body)],
        }
    }

    /// What the command's rule must learn, if anything.
    pub(super) fn rule_result(&self, outcome: &CommandOutcome, was_received: bool) -> Option<RuleResult> {
        let CommandIssuer::Rule { name, tag } = &self.body.origin else { return None };
        let policy = self.body.policy;
        let is_lost = matches!(outcome.state, CommandState::Failed | CommandState::Discarded);
        if self.target().is_none() && !is_lost && !policy.is_safe {
            return None;
        }
        let needs_read_back = policy.is_for_driver && (was_received || outcome.state == CommandState::Unknown);
        // A rule may set a value again that a driver has not written, for example once the equipment is back.
        let is_unwritten = policy.is_for_driver && !needs_read_back && self.body.value.is_some();
        Some(RuleResult {
            tenant: self.tenant.clone(),
            id: self.id,
            rule: name.clone(),
            tag: tag.clone(),
            action: self.body.action.clone(),
            at_most_once: policy.at_most_once && !is_unwritten,
            is_safe: policy.is_safe,
            is_stored: self.is_stored(),
            was_received,
            was_overridden: outcome.is_overridden(),
            needs_read_back,
            has_lost_link: policy.is_for_site,
            step: self.body.requested_step.or(self.body.step),
            enabled_by: self.body.enabled_by.clone(),
            state: outcome.state,
            reason: outcome.reason.clone(),
        })
    }

    /// Whether the requested value or payload is "on".
    pub(super) fn switches_on(&self) -> bool {
        let is_on = match &self.body.action {
            CommandAction::Set { value, .. } => value.as_on_off(),
            CommandAction::Publish { payload, .. } => DeviceValue::Text(payload.as_str().into()).as_on_off(),
        };
        is_on == Some(true)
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

/// The result of a rule's command. If it is stored, each start reports it again until the command's row is deleted.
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
    /// Whether it was handled as a safe command.
    pub is_safe: bool,
    /// Whether the rule must delete its row. False for an unstored command, and for a result that is reported before
    /// its commit because the store fails.
    pub is_stored: bool,
    /// Whether it has reached the device, or a driver has written it.
    pub was_received: bool,
    /// Whether it gave way to a change at the device.
    pub was_overridden: bool,
    /// Whether a driver has written it, or may have.
    pub needs_read_back: bool,
    /// Whether it was for a site, and has ended without an answer from there.
    pub has_lost_link: bool,
    /// The step of a number, in the unit of the request.
    pub step: Option<f64>,
    /// The on/off value that must be on for this value to have an effect.
    pub enabled_by: Option<String>,
    /// How it ended.
    pub state: CommandState,
    /// The explanation of `state`, if there is one.
    pub reason: Option<String>,
}
