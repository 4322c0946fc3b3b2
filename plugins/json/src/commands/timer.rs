//! The field `timer` of a switch: the messages that start and cancel the device's own timer.

use readings::settings::Settings;
use serde_json::Value;

use super::definition::{CommandKind, VALUE, switch_payload};
use super::payload::Payload;
use super::template::Placeholder;
use super::topic::Topic;

/// What a command does with the device's timer, besides setting the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimerRequest {
    /// The device switches back after this many milliseconds.
    Start(u32),
    /// The value stays.
    Cancel,
}

#[derive(Debug)]
pub(super) struct TimerMessage {
    /// `None` stands for the topic of the command.
    pub(super) topic: Option<Topic>,
    pub(super) payload: Payload,
}

#[derive(Debug)]
pub(super) struct Timer {
    pub(super) start: TimerMessage,
    /// `None` if the ordinary command cancels the timer.
    pub(super) cancel: Option<TimerMessage>,
}

impl Timer {
    pub(super) fn parse(fields: &Value, kind: &CommandKind) -> Result<Self, String> {
        let CommandKind::OnOff { on, off } = kind else {
            return Err("only a value with `on` and `off` can have a timer".to_owned());
        };
        let fields = Settings::parse(&fields.to_string(), &["start", "cancel"])?;
        let read = |name| fields.read(name, |message: Value| TimerMessage::parse(&message, on, off));
        let start = read("start")?.ok_or(r#"needs `start`, such as {"payload":"{value} for {seconds}"}"#)?;
        if !start.payload.has_duration() {
            return Err("start: payload: needs the placeholder {seconds} or {milliseconds}".to_owned());
        }
        let cancel = read("cancel")?;
        if cancel.as_ref().is_some_and(|cancel| cancel.payload.has_duration()) {
            return Err("cancel: payload: only `start` has a duration".to_owned());
        }
        Ok(Self { start, cancel })
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &TimerMessage> {
        std::iter::once(&self.start).chain(&self.cancel)
    }

    pub(super) fn has_id_in_every_message(&self) -> bool {
        self.messages().all(|message| message.payload.placeholders().contains(&Placeholder::Id))
    }
}

impl TimerMessage {
    fn parse(fields: &Value, on: &str, off: &str) -> Result<Self, String> {
        let fields = Settings::parse(&fields.to_string(), &["topic", "payload"])?;
        let payload: Option<String> = fields.read("payload", Ok)?;
        let payload = payload.filter(|payload| payload.contains(VALUE));
        let payload = payload.ok_or("needs a `payload` with {value}, because it also sets the value")?;
        Ok(Self { topic: fields.text("topic", Topic::parse)?, payload: switch_payload(&payload, on, off)? })
    }
}
