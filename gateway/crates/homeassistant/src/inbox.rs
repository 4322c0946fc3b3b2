//! Takes Home Assistant's birth message and its commands, from either kind of broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_base::telemetry::{RefusalReason, RefusedPublication};
use tidegate_broker::{DurableSubscriber, Handover, Publisher};
use tidegate_core::App;
use tidegate_engine::audit::Actor;
use tidegate_input::command::{
    CommandAction, CommandIssuer, CommandOptions, CommandRequest, Commands, RequestUnit, convert_value,
};
use tidegate_plugin::DeviceValue;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_store::Statement;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::snapshot::CommandTargets;
use crate::topics::ONLINE;

/// Allows for the longest text that a device takes.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 1024;
const MAX_WAITING_COMMANDS: usize = 64;
/// A person no longer expects a command that has waited this long for the disk.
const MAX_WAIT: Duration = Duration::from_secs(5);

struct WaitingCommand {
    topic: String,
    action: CommandAction,
    since: Instant,
}

/// The output on whose behalf commands are created and refused.
#[derive(Clone)]
pub(crate) struct Issuer {
    pub(crate) tenant: Tenant,
    pub(crate) output: String,
}

impl Issuer {
    fn refuse(&self, topic: &str, payload: &[u8], explanation: &str) {
        let (reason, client) = (RefusalReason::IgnoredCommand, &format!("(output {})", self.output));
        RefusedPublication { reason, tenant: Some(&self.tenant), client, topic, payload, explanation }.record(1);
    }

    /// Refuses the commands that are no longer expected.
    async fn next_command(&self, waiting: &mut mpsc::Receiver<WaitingCommand>) -> Option<WaitingCommand> {
        loop {
            let command = waiting.recv().await?;
            if command.since.elapsed() <= MAX_WAIT {
                return Some(command);
            }
            self.refuse(&command.topic, b"", "it has waited too long behind other commands");
        }
    }

    /// Runs as a task of its own, because creating a command must not be cancelled.
    async fn execute(self, app: Arc<App>, commands: Arc<Commands>, mut waiting: mpsc::Receiver<WaitingCommand>) {
        while let Some(WaitingCommand { topic, action, .. }) = self.next_command(&mut waiting).await {
            let origin = CommandIssuer::Uplink(self.output.clone());
            let request = CommandRequest {
                action,
                unit: RequestUnit::Shown,
                timeout_ms: None,
                origin,
                options: CommandOptions::default(),
            };
            let actor = Actor::output(&self.tenant, &self.output, None);
            if let Err(error) = app.audited(actor, commands.set(&self.tenant, request)).await {
                self.refuse(&topic, b"", &error.message);
            }
        }
    }
}

pub(crate) struct Inbox {
    issuer: Issuer,
    birth_topic: String,
    has_birth: AtomicBool,
    targets: RwLock<CommandTargets>,
    waiting: mpsc::Sender<WaitingCommand>,
}

impl Inbox {
    pub(crate) fn start(issuer: Issuer, birth_topic: String, app: Arc<App>, commands: Arc<Commands>) -> Arc<Self> {
        let (inbox, receiver) = Self::new(issuer.clone(), birth_topic);
        tokio::spawn(supervised("commands from Home Assistant", issuer.execute(app, commands, receiver)));
        Arc::new(inbox)
    }

    fn new(issuer: Issuer, birth_topic: String) -> (Self, mpsc::Receiver<WaitingCommand>) {
        let (waiting, receiver) = mpsc::channel(MAX_WAITING_COMMANDS);
        (Self { issuer, birth_topic, has_birth: AtomicBool::new(false), targets: RwLock::default(), waiting }, receiver)
    }

    pub(crate) fn set_targets(&self, targets: CommandTargets) {
        *self.targets.write() = targets;
    }

    /// Whether Home Assistant has connected since the last call.
    pub(crate) fn take_birth(&self) -> bool {
        self.has_birth.swap(false, Ordering::Relaxed)
    }

    /// A message is live unless it is retained, is a repetition, or may have waited in a queue.
    pub(crate) fn receive(&self, topic: &str, payload: &[u8], is_live: bool) {
        if topic == self.birth_topic {
            self.has_birth.fetch_or(payload == ONLINE.as_bytes(), Ordering::Relaxed);
            return;
        }
        // That is how a retained command is deleted.
        if payload.is_empty() {
            return;
        }
        if let Err(reason) = self.queue_command(topic, payload, is_live) {
            self.issuer.refuse(topic, payload, &reason);
        }
    }

    fn queue_command(&self, topic: &str, payload: &[u8], is_live: bool) -> Result<(), String> {
        if !is_live {
            return Err("a retained, repeated or queued command is ignored; publish it without the retain flag".into());
        }
        let targets = self.targets.read();
        let (device, settable) =
            targets.get(topic).ok_or("the topic names no settable value, or its device is not in `setValues`")?;
        let text = str::from_utf8(payload).ok().filter(|text| text.len() <= MAX_PAYLOAD_BYTES);
        let value = DeviceValue::Text(text.ok_or("the payload is not a short text")?.into());
        let converted = convert_value(settable, &value);
        // The advice after the semicolon is for the authors of rules.
        let converted = converted.map_err(|error| error.message.split(';').next().unwrap_or_default().to_owned())?;
        let value = converted.unwrap_or(DeviceValue::OnOff(true));
        let action = CommandAction::Set { device: *device, name: settable.name.clone(), value };
        let command = WaitingCommand { topic: topic.to_owned(), action, since: Instant::now() };
        self.waiting.try_send(command).map_err(|_| format!("{MAX_WAITING_COMMANDS} commands are already waiting"))
    }
}

/// The inbox looks at each message as it is routed, and takes none, so the broker never stores one for it.
impl DurableSubscriber for Inbox {
    fn wants(&self, message: &ApplicationMessage, publisher: &Publisher) -> bool {
        // Devices often share a user that may publish to `#`, and one of them must not switch the others.
        if !publisher.is_allowed_by_name && *message.topic != *self.birth_topic {
            let reason = format!(
                "a permission that begins with a wildcard does not allow commands; if this is Home Assistant, run: \
                 tidegate mqtt allow {} --publish 'tidegate/+/+/+/set'",
                publisher.user
            );
            self.issuer.refuse(&message.topic, &message.payload, &reason);
            return false;
        }
        let is_late = publisher.reception.is_duplicate || publisher.reception.max_delay_ms > 0;
        self.receive(&message.topic, &message.payload, !message.retain && !is_late);
        false
    }

    fn on_broker_changed(&self) {}

    fn refusal(&self, _message: &ApplicationMessage, _publisher: &Publisher) -> Option<String> {
        None
    }

    fn show_refused(&self, _message: &ApplicationMessage, _publisher: &Publisher) {}

    fn offer(&self, _message: &ApplicationMessage, _publisher: &Publisher, _handover: Handover) {
        unreachable!("the inbox wants no message");
    }

    fn expedite(&self) {}

    fn stage(&self, _message: &ApplicationMessage, _publisher: &Publisher, _statements: &mut Vec<Statement>) -> u64 {
        unreachable!("the inbox wants no message");
    }

    fn finish(&self, _ticket: u64, _is_stored: bool) {}
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    fn inbox() -> (Inbox, mpsc::Receiver<WaitingCommand>) {
        let (inbox, receiver) = Inbox::new(Issuer { tenant: "edge".into(), output: "ha".into() }, "status".into());
        let settable = json!({"name": "note", "type": "text", "atMostOnce": false, "confirmation": "report"});
        inbox.set_targets([("set".to_owned(), (1, serde_json::from_value(settable).unwrap()))].into());
        (inbox, receiver)
    }

    #[test]
    fn commands_are_limited_in_size_and_number() {
        let (inbox, mut receiver) = inbox();
        let queue = |payload: &[u8]| inbox.queue_command("set", payload, true);
        assert_eq!(queue(&[b'a'; MAX_PAYLOAD_BYTES + 1]).unwrap_err(), "the payload is not a short text");
        for _ in 0..MAX_WAITING_COMMANDS {
            queue(b"a").unwrap();
        }
        assert_eq!(queue(b"a").unwrap_err(), "64 commands are already waiting");
        receiver.try_recv().unwrap();
        queue(b"a").unwrap();
    }

    #[tokio::test]
    async fn command_that_has_waited_too_long_is_skipped() {
        let (inbox, mut receiver) = inbox();
        inbox.receive("set", b"a", true);
        let since = Instant::now() - 2 * MAX_WAIT;
        let old = WaitingCommand { topic: "old".to_owned(), since, ..receiver.try_recv().unwrap() };
        inbox.waiting.try_send(old).unwrap();
        inbox.receive("set", b"b", true);
        assert_eq!(inbox.issuer.next_command(&mut receiver).await.unwrap().topic, "set");
    }

    #[test]
    fn many_birth_messages_cause_one_repetition() {
        let (inbox, _) = inbox();
        inbox.receive("status", b"offline", true);
        assert!(!inbox.take_birth());
        for payload in ["online", "online", "offline"] {
            inbox.receive("status", payload.as_bytes(), true);
        }
        assert!(inbox.take_birth());
        assert!(!inbox.take_birth());
    }
}
