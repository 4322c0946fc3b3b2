//! Talks to an oven, which answers `READ` with its temperature and target, as in `21.5 20`. `SET 22` changes the
//! target. Settings: `{"device": "oven"}`.
//!
//! The gateway runs two instances: `handle` turns bytes into messages, and `decode` turns those into measurements.

use std::sync::{Mutex, OnceLock};
use std::{mem, panic};

use exports::tidegate::plugin::decoding::{self, Decoded, DecodedObject, Interest, RawMessage};
use exports::tidegate::plugin::driving::{self, Answer, DeviceValue, DriverMessage, Event, Step, WaitingCommand};
use serde::Deserialize;
use serde_json::json;
use tidegate::plugin::commands::{self, Confirmation, NumberRange, Settable, SettableKind};
use tidegate::plugin::log::{self, Level};
use tidegate::plugin::values::{self, DiscreteValue, NamedValue};

wit_bindgen::generate!({ path: "wit", world: "driver" });

const POLL_MS: u64 = 5000;
const MAX_SILENCE_MS: u64 = 3 * POLL_MS;
const MAX_LINE_BYTES: usize = 100;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    device: String,
}

struct Connection {
    /// The incomplete line.
    line: Vec<u8>,
    next_poll_ms: u64,
    last_answer_ms: u64,
}

static SETTINGS: OnceLock<Settings> = OnceLock::new();
static CONNECTION: Mutex<Connection> = Mutex::new(Connection::new(0));

struct Plugin;

impl driving::Guest for Plugin {
    fn handle(event: Event, elapsed_ms: u64, commands: Vec<WaitingCommand>) -> Result<Step, String> {
        let mut connection = CONNECTION.lock().map_err(|error| error.to_string())?;
        let mut step = empty_step();
        match event {
            Event::Opened(_) => *connection = Connection::new(elapsed_ms),
            Event::Received(bytes) => connection.receive(&bytes, elapsed_ms, &mut step),
            Event::Query(query) => {
                step.answers.push(Answer { id: query.id, response: Err("this driver has no queries".to_owned()) });
            }
            Event::Closed => return Ok(step),
            Event::Timer | Event::Command => {}
        }
        if step.reopen.is_none() {
            connection.send_next(commands.first(), elapsed_ms, &mut step);
        }
        // Each step replaces the timer.
        step.wake_at = Some(connection.next_poll_ms);
        Ok(step)
    }
}

impl Connection {
    const fn new(elapsed_ms: u64) -> Self {
        Self { line: Vec::new(), next_poll_ms: elapsed_ms, last_answer_ms: elapsed_ms }
    }

    /// Bytes arrive in pieces of any size, and can be noise.
    fn receive(&mut self, bytes: &[u8], elapsed_ms: u64, step: &mut Step) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend(piece);
            if self.line.len() > MAX_LINE_BYTES {
                step.reopen = Some("the oven has sent a line that is too long".to_owned());
                return;
            }
            if !piece.ends_with(b"\n") {
                return;
            }
            let payload = mem::take(&mut self.line);
            if parse_line(&payload).is_some() {
                self.last_answer_ms = elapsed_ms;
                let topic = SETTINGS.get().expect("configured first").device.clone();
                step.messages.push(DriverMessage { topic, payload });
            }
        }
    }

    fn send_next(&mut self, command: Option<&WaitingCommand>, elapsed_ms: u64, step: &mut Step) {
        if elapsed_ms - self.last_answer_ms >= MAX_SILENCE_MS {
            step.reopen = Some("the oven does not answer".to_owned());
        } else if let Some(WaitingCommand { id, value: Some(DeviceValue::Number(target)), .. }) = command {
            step.send = format!("SET {target}\n").into_bytes();
            step.started = Some(*id);
        } else if elapsed_ms >= self.next_poll_ms {
            step.send = b"READ\n".to_vec();
            self.next_poll_ms = elapsed_ms + POLL_MS;
        }
    }
}

fn empty_step() -> Step {
    Step {
        send: Vec::new(),
        messages: Vec::new(),
        wake_at: None,
        started: None,
        results: Vec::new(),
        answers: Vec::new(),
        problems: None,
        reopen: None,
    }
}

/// Returns the temperature and the target.
fn parse_line(line: &[u8]) -> Option<(f64, f64)> {
    let (temperature, target) = std::str::from_utf8(line).ok()?.trim().split_once(' ')?;
    let number = |text: &str| text.parse().ok().filter(|number: &f64| number.is_finite());
    number(temperature).zip(number(target))
}

impl decoding::Guest for Plugin {
    fn configure(settings: String) -> Result<Interest, String> {
        // Log panic messages, so that they appear in the gateway's log and when you try the plugin.
        panic::set_hook(Box::new(|panic| log::write(Level::Error, &panic.to_string())));
        let settings = serde_json::from_str(&settings).map_err(|error| error.to_string())?;
        SETTINGS.set(settings).map_err(|_| "configured twice".to_owned())?;
        let range = NumberRange { min: Some(0.0), max: Some(250.0), step: None, unit: Some("C".to_owned()) };
        commands::declare_defaults(&[Settable {
            name: "target".to_owned(),
            kind: SettableKind::Number(range),
            at_most_once: true,
            // The command succeeds when a later reading shows the value.
            confirmation: Confirmation::Report,
            timeout_seconds: None,
            requires: None,
        }]);
        Ok(Interest { source_key: None })
    }

    fn decode(message: RawMessage, state: Vec<u8>) -> Result<Decoded, String> {
        let (temperature, target) = parse_line(&message.payload).ok_or("expected two numbers")?;
        // The gateway turns this off when it cannot reach the oven.
        let online = NamedValue { name: "online".to_owned(), value: DiscreteValue::OnOff(true) };
        values::report(&message.topic, None, None, &[online]);
        let body = json!({
            "type": "telemetry",
            "temperature": {"temperature": {"value": temperature, "unit": "C"}},
            "target": {"target": {"value": target, "unit": "C"}},
        });
        let measurement = DecodedObject {
            api: "measurements".to_owned(),
            external_id: message.topic,
            external_id_type: None,
            body: body.to_string(),
        };
        Ok(Decoded { objects: vec![measurement], state })
    }
}

export!(Plugin);
