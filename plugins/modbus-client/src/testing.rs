//! A driver that is wired to simulated units and a simulated clock, for native tests.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::driver::Driver;
use crate::profile::Profile;
use crate::request::{self, Table};
use crate::wit::{
    DeviceValue, DiscreteValue, DriverMessage, Event, Link, Query, Settable, ValueClass, ValueTraits, WaitingCommand,
};
use crate::{rtu, tcp};

const RECONNECT_MS: u64 = 1000;
const MAX_WAIT_MS: u64 = 120_000;

/// Maps a request's frame and its answer's frame to the bytes that arrive, each with their delay in milliseconds.
pub type Line = Box<dyn FnMut(&[u8], Vec<u8>) -> Vec<(u64, Vec<u8>)>>;
/// Can answer a request's PDU instead of the unit, which then does not see it.
pub type Intercept = Box<dyn FnMut(&[u8]) -> Option<Vec<u8>>>;

/// Plays the gateway and the equipment. An unset address gives exception 2, and an unknown unit is silent.
pub struct Bench<P> {
    /// The device and the values of each message.
    pub polls: Vec<(String, Value)>,
    /// The values that are unavailable now: they have been reported so, and have had no reading since.
    pub unavailable: BTreeSet<String>,
    /// The last class of each value.
    pub classes: BTreeMap<String, ValueClass>,
    /// The current problems.
    pub problems: Vec<String>,
    /// The time, the unit and the PDU of each request.
    pub requests: Vec<(u64, u8, Vec<u8>)>,
    /// The last declaration.
    pub settables: Vec<Settable>,
    /// The traits of that declaration.
    pub traits: Vec<ValueTraits>,
    /// The commands that have succeeded without being read back.
    pub unconfirmed: Vec<u64>,
    /// Why the driver has closed connections.
    pub reopens: Vec<String>,
    /// The commands that have not been started.
    pub commands: Vec<WaitingCommand>,
    /// By default, an answer takes a millisecond.
    pub line: Line,
    /// By default, the units answer.
    pub intercept: Intercept,
    driver: Driver<P>,
    decoder: Driver<P>,
    /// The decoder's state, by topic.
    states: BTreeMap<String, Vec<u8>>,
    link: Link,
    is_rtu: bool,
    units: BTreeMap<u8, BTreeMap<(Table, u32), u16>>,
    now: u64,
    /// Sorted by time.
    events: Vec<(u64, Event)>,
    result: Option<Result<(), String>>,
    answer: Option<Result<String, String>>,
}

impl<P: Profile> Bench<P> {
    /// Connects over TCP.
    pub fn new(settings: &str) -> Self {
        Self::with_link(settings, Link::Tcp)
    }

    /// Connects over `link`.
    pub fn with_link(settings: &str, link: Link) -> Self {
        Self {
            polls: Vec::new(),
            unavailable: BTreeSet::new(),
            classes: BTreeMap::new(),
            problems: Vec::new(),
            requests: Vec::new(),
            settables: Vec::new(),
            traits: Vec::new(),
            unconfirmed: Vec::new(),
            reopens: Vec::new(),
            commands: Vec::new(),
            line: Box::new(|_, answer| vec![(1, answer)]),
            intercept: Box::new(|_| None),
            driver: Driver::configure(settings).expect("valid settings"),
            decoder: Driver::configure(settings).expect("valid settings"),
            states: BTreeMap::new(),
            link,
            is_rtu: matches!(link, Link::Serial(_)) || settings.contains("\"rtu\""),
            units: BTreeMap::new(),
            now: 0,
            events: vec![(0, Event::Opened(link))],
            result: None,
            answer: None,
        }
    }

    /// Sets consecutive registers or bits.
    pub fn set(&mut self, unit: u8, table: Table, address: u16, values: &[u16]) {
        let addresses = (u32::from(address)..).map(|address| (table, address));
        self.units.entry(unit).or_default().extend(addresses.zip(values.iter().copied()));
    }

    /// Returns a register or bit.
    pub fn get(&self, unit: u8, table: Table, address: u16) -> u16 {
        self.units[&unit][&(table, address.into())]
    }

    /// Lets time pass.
    pub fn run(&mut self, ms: u64) {
        let end = self.now + ms;
        while self.advance(end) {}
        self.now = end;
    }

    /// Ends the connection, and opens the next a second later.
    pub fn disconnect(&mut self) {
        self.events = vec![(self.now, Event::Closed), (self.now + RECONNECT_MS, Event::Opened(self.link))];
    }

    /// Ends the connection. Each further attempt fails, until `ms` have passed.
    pub fn make_unreachable(&mut self, ms: u64) {
        self.events = vec![(self.now, Event::Closed)];
        self.events.extend((1..ms / RECONNECT_MS).map(|attempt| (self.now + attempt * RECONNECT_MS, Event::Closed)));
        self.events.push((self.now + ms, Event::Opened(self.link)));
    }

    /// Starts a new instance, as after a restart of the gateway.
    pub fn restart(&mut self, settings: &str) {
        self.driver = Driver::configure(settings).expect("valid settings");
        self.events = vec![(self.now, Event::Opened(self.link))];
    }

    /// Adds a waiting command.
    pub fn submit(&mut self, device: &str, name: &str, value: DeviceValue) {
        let id = self.commands.last().map_or(self.now, |last| last.id + 1);
        self.commands.push(WaitingCommand { id, external_id: device.into(), name: name.into(), value: Some(value) });
        self.schedule(self.now, Event::Command);
    }

    /// Runs until a new command has ended or expired.
    pub fn command(&mut self, device: &str, name: &str, value: DeviceValue) -> Result<(), String> {
        self.result = None;
        self.submit(device, name, value);
        let end = self.now + MAX_WAIT_MS;
        while self.result.is_none() && self.advance(end) {}
        self.commands.clear();
        self.result.take().ok_or("expired")?
    }

    /// Runs until a query has been answered.
    pub fn query(&mut self, request: &str) -> Result<Value, String> {
        self.schedule(self.now, Event::Query(Query { id: 1, request: request.to_owned() }));
        let end = self.now + MAX_WAIT_MS;
        while self.answer.is_none() && self.advance(end) {}
        let answer = self.answer.take().expect("an answer")?;
        Ok(serde_json::from_str(&answer).expect("JSON"))
    }

    fn schedule(&mut self, time: u64, event: Event) {
        let index = self.events.partition_point(|(other, _)| *other <= time);
        self.events.insert(index, (time, event));
    }

    /// Handles the next event, if there is one before `end`.
    fn advance(&mut self, end: u64) -> bool {
        if self.events.first().is_none_or(|(time, _)| *time >= end) {
            return false;
        }
        let (time, event) = self.events.remove(0);
        self.now = time;
        let is_closed = matches!(event, Event::Closed);
        let step = self.driver.handle(event, time, &self.commands);
        self.unconfirmed.extend(self.driver.take_unconfirmed());
        for message in &step.messages {
            self.decode(message);
        }
        self.commands.retain(|command| Some(command.id) != step.started);
        for result in step.results {
            self.commands.retain(|command| command.id != result.id);
            self.result = Some(result.failure.map_or(Ok(()), Err));
        }
        self.answer = step.answers.into_iter().next().map(|answer| answer.response);
        if let Some(problems) = step.problems {
            self.problems = problems;
        }
        if !step.send.is_empty() {
            self.transmit(&step.send);
        }
        self.events.retain(|(_, event)| !matches!(event, Event::Timer));
        if let Some(wake_at) = step.wake_at.filter(|_| !is_closed) {
            self.schedule(wake_at.max(time), Event::Timer);
        }
        if let Some(reason) = step.reopen {
            self.reopens.push(reason);
            self.disconnect();
        }
        true
    }

    fn decode(&mut self, message: &DriverMessage) {
        let state = self.states.entry(message.topic.clone()).or_default();
        let (device, output) = self.decoder.decode(&message.payload, state).expect("the driver's own message");
        let mut values = Map::new();
        for body in &output.measurements {
            let fragments: Map<String, Value> = serde_json::from_str(&body.to_json()).expect("JSON");
            let series = fragments.iter().filter(|(name, _)| *name != "type");
            values.extend(series.map(|(name, fragment)| (name.clone(), fragment[name]["value"].clone())));
        }
        values.extend(output.discrete.into_iter().map(|named| match named.value {
            DiscreteValue::OnOff(is_on) => (named.name, is_on.into()),
            DiscreteValue::Text(text) => (named.name, text.into()),
        }));
        self.unavailable.retain(|name| !values.contains_key(name));
        self.unavailable.extend(output.unavailable);
        self.classes.extend(output.facts.into_iter().filter_map(|facts| Some((facts.name, facts.class?))));
        if let Some(settables) = output.settables {
            self.settables = settables;
            self.traits = output.traits;
        }
        self.polls.push((device, values.into()));
    }

    fn transmit(&mut self, frame: &[u8]) {
        let body = if self.is_rtu { &frame[..frame.len() - 2] } else { &frame[6..] };
        let (&unit, pdu) = body.split_first().expect("a unit id");
        self.requests.push((self.now, unit, pdu.to_vec()));
        let Some(memory) = self.units.get_mut(&unit) else { return };
        let answer = (self.intercept)(pdu).or_else(|| serve(memory, pdu));
        let answer = answer.unwrap_or_else(|| vec![pdu[0] | request::EXCEPTION_FLAG, request::ILLEGAL_ADDRESS]);
        let answer = if self.is_rtu { rtu::frame(unit, &answer) } else { tcp::frame(word(frame), unit, &answer) };
        for (delay, bytes) in (self.line)(frame, answer) {
            self.schedule(self.now + delay, Event::Received(bytes));
        }
    }
}

fn word(bytes: &[u8]) -> u16 {
    u16::from_be_bytes([bytes[0], bytes[1]])
}

fn serve(memory: &mut BTreeMap<(Table, u32), u16>, pdu: &[u8]) -> Option<Vec<u8>> {
    let addresses = u32::from(word(&pdu[1..]))..;
    let (table, values) = match pdu[0] {
        request::WRITE_COIL => (Table::Coil, vec![u16::from(pdu[3] != 0)]),
        request::WRITE_COILS => (Table::Coil, vec![u16::from(pdu[6])]),
        request::WRITE_REGISTER => (Table::Holding, vec![word(&pdu[3..])]),
        request::WRITE_REGISTERS => (Table::Holding, pdu[6..].chunks(2).map(word).collect()),
        function => {
            let table = Table::ALL[usize::from(function) - 1];
            let values = addresses.take(word(&pdu[3..]).into()).map(|address| memory.get(&(table, address)).copied());
            let data = pack(table, &values.collect::<Option<Vec<_>>>()?);
            return Some([vec![function, data.len() as u8], data].concat());
        }
    };
    for (address, value) in addresses.zip(values) {
        *memory.get_mut(&(table, address))? = value;
    }
    Some(pdu[..5].to_vec())
}

fn pack(table: Table, values: &[u16]) -> Vec<u8> {
    if table.has_bits() {
        values.chunks(8).map(|bits| bits.iter().rfold(0, |byte, bit| byte << 1 | u8::from(*bit != 0))).collect()
    } else {
        values.iter().flat_map(|value| value.to_be_bytes()).collect()
    }
}

/// A seeded xorshift generator for property tests.
#[derive(Debug)]
pub struct Random(u64);

impl Random {
    /// The same seed gives the same numbers.
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// Returns a number from 0 to `limit - 1`.
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % limit as u64) as usize
    }

    /// Returns fewer than `limit` bytes.
    pub fn bytes(&mut self, limit: usize) -> Vec<u8> {
        (0..self.below(limit)).map(|_| self.below(256) as u8).collect()
    }
}
