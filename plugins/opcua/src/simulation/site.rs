//! Runs the driver against the simulated server as the gateway would, and checks the gateway's limits on each step.

use std::rc::Rc;

use serde_json::Value as Json;

use super::host::{CLIENT_CERTIFICATE, FakeHost};
use super::server::Server;
use crate::driver::Driver;
use crate::values::message::{DecodedMessage, decode};
use crate::wit::{CommandResult, Event, Link, Step, WaitingCommand};

pub(crate) const START_MS: i64 = 1_800_000_000_000;
const TICK_MS: u64 = 250;
const READ_BYTES: usize = 4096;
const MAX_ROUNDS: usize = 10_000;

type WireEditor = Box<dyn FnMut(&mut Vec<u8>)>;

pub(crate) struct Site {
    pub(crate) driver: Driver,
    pub(crate) host: Rc<FakeHost>,
    pub(crate) server: Server,
    /// Sees the server's bytes before the driver does.
    pub(crate) edit_wire: WireEditor,
    decoder_state: Vec<u8>,
    elapsed_ms: u64,
    wake_at: Option<u64>,
    pub(crate) commands: Vec<WaitingCommand>,
    pub(crate) sent: Vec<u8>,
    pub(crate) messages: Vec<DecodedMessage>,
    pub(crate) results: Vec<CommandResult>,
    pub(crate) answers: Vec<Result<Json, String>>,
    pub(crate) problems: Vec<String>,
    /// Why the driver has ended the connection.
    pub(crate) failure: Option<String>,
}

pub(super) fn parse_json(text: &str) -> Json {
    serde_json::from_str(text).expect("the driver writes valid JSON")
}

impl Site {
    pub(crate) fn new(settings: &Json) -> Self {
        let host = Rc::new(FakeHost::new(CLIENT_CERTIFICATE));
        host.unix_ms.set(START_MS);
        Self {
            driver: Driver::configure(&settings.to_string(), host.clone()).expect("the settings are valid"),
            host,
            server: Server::new(),
            edit_wire: Box::new(|_| {}),
            decoder_state: Vec::new(),
            elapsed_ms: 0,
            wake_at: None,
            commands: Vec::new(),
            sent: Vec::new(),
            messages: Vec::new(),
            results: Vec::new(),
            answers: Vec::new(),
            problems: Vec::new(),
            failure: None,
        }
    }

    pub(crate) fn connect(&mut self) {
        self.failure = None;
        self.server.accept();
        self.handle(Event::Opened(Link::Tcp));
        self.exchange();
        if self.host.wants_reconnection.take() {
            self.handle(Event::Closed);
            self.connect();
        }
    }

    pub(crate) fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds * 1000 / TICK_MS {
            self.elapsed_ms += TICK_MS;
            self.host.unix_ms.update(|time| time + TICK_MS.cast_signed());
            self.exchange();
        }
    }

    /// Passes bytes until both sides are idle.
    pub(crate) fn exchange(&mut self) {
        self.server.unix_ms = self.host.unix_ms.get();
        for _ in 0..MAX_ROUNDS {
            if self.server.serve().is_err() || self.failure.is_some() {
                return;
            }
            let mut bytes = std::mem::take(&mut self.server.transport.outgoing);
            if !bytes.is_empty() {
                (self.edit_wire)(&mut bytes);
                bytes.chunks(READ_BYTES).for_each(|piece| self.handle(Event::Received(piece.to_vec())));
            } else if self.wake_at.is_some_and(|due| due <= self.elapsed_ms) {
                self.handle(Event::Timer);
            } else {
                return;
            }
        }
        panic!("the driver never becomes idle");
    }

    pub(crate) fn handle(&mut self, event: Event) {
        let step = self.driver.handle(event, self.elapsed_ms, &self.commands);
        check_limits(&step);
        self.commands.retain(|command| {
            step.started != Some(command.id) && step.results.iter().all(|result| result.id != command.id)
        });
        self.server.transport.incoming.extend(&step.send);
        self.sent.extend(step.send);
        self.wake_at = step.wake_at;
        self.results.extend(step.results);
        self.answers.extend(step.answers.into_iter().map(|answer| answer.response.map(|text| parse_json(&text))));
        for message in step.messages {
            self.messages
                .push(decode(&message.payload, &mut self.decoder_state).expect("the driver can decode its messages"));
        }
        if let Some(problems) = step.problems {
            self.problems = problems;
        }
        self.failure = self.failure.take().or(step.reopen);
    }
}

fn check_limits(step: &Step) {
    let message_bytes: usize = step.messages.iter().map(|message| message.payload.len()).sum();
    let answer_bytes: usize = step.answers.iter().flat_map(|answer| &answer.response).map(String::len).sum();
    assert!(message_bytes + answer_bytes <= 1 << 20);
    assert!(step.send.len() <= 64 << 10);
    assert!(step.problems.iter().flatten().count() <= 64);
}
