//! The exports of the world `driver`.

#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::cell::RefCell;

use self::exports::tidegate::plugin::decoding::{self, Decoded, DecodedObject, Interest, RawMessage};
use self::exports::tidegate::plugin::driving::{self, Answer, DriverMessage, Event, Step, WaitingCommand};
use self::tidegate::plugin::quality::{self, ValueClass, ValueFacts};
use self::tidegate::plugin::{discovery, notices, values};
use crate::decoder::{ValueKind, decode};
use crate::listener::Listener;
use crate::settings::MeterSettings;

wit_bindgen::generate!({ path: "../../wit", world: "driver" });

/// Three readings of the slowest sub-meters. The telegrams repeat the last one for ever once a battery is empty.
const SUB_METER_MAX_AGE_SECONDS: u32 = 3 * 3600;

thread_local! {
    static LISTENER: RefCell<Option<Listener>> = const { RefCell::new(None) };
}

fn with_listener<T>(call: impl FnOnce(&mut Listener) -> T) -> T {
    LISTENER.with_borrow_mut(|listener| call(listener.as_mut().expect("invariant: the host configures first")))
}

struct Component;

impl decoding::Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        LISTENER.set(Some(Listener::new(MeterSettings::parse(&settings)?)));
        // One source for all topics keeps "offline" in order with the telegrams.
        Ok(Interest { source_key: Some("{clientId}".to_owned()) })
    }

    fn decode(message: RawMessage, mut state: Vec<u8>) -> Result<Decoded, String> {
        let settings = with_listener(|listener| listener.settings().clone());
        let decoded = decode(&settings, &message.topic, &message.payload, &mut state)?;
        for (subject, text) in &decoded.notices {
            notices::report(subject, text);
        }
        if let Some(is_online) = decoded.is_online {
            let value = values::DiscreteValue::OnOff(is_online);
            values::report(&settings.device, None, None, &[values::NamedValue { name: "online".to_owned(), value }]);
        }
        if !decoded.unavailable.is_empty() {
            quality::report_unavailable(&settings.device, None, None, &decoded.unavailable);
        }
        describe(&settings.device, decoded.kinds);
        let object = decoded.measurement.map(|object| DecodedObject {
            api: object.api.to_owned(),
            external_id: object.device,
            external_id_type: None,
            body: object.body.submit(),
        });
        Ok(Decoded { objects: object.into_iter().collect(), state })
    }
}

fn describe(device: &str, kinds: Vec<(String, ValueKind)>) {
    let mut facts = Vec::new();
    let mut values = Vec::new();
    for (name, kind) in kinds {
        let class = if kind == ValueKind::State { ValueClass::State } else { ValueClass::Counter };
        let max_age_seconds = (kind == ValueKind::SubMeter).then_some(SUB_METER_MAX_AGE_SECONDS);
        facts.push(ValueFacts { name: name.clone(), class: Some(class), max_age_seconds });
        values.push(discovery::AnnouncedValue { name, label: None, unit: None, is_diagnostic: false, decimals: None });
    }
    quality::add_facts(&facts);
    discovery::describe(device, &values);
}

impl driving::Guest for Component {
    fn handle(event: Event, elapsed_ms: u64, _commands: Vec<WaitingCommand>) -> Result<Step, String> {
        Ok(with_listener(|listener| handle(listener, event, elapsed_ms)))
    }
}

fn handle(listener: &mut Listener, event: Event, now: u64) -> Step {
    let mut messages = Vec::new();
    let mut answers = Vec::new();
    let mut timeout = None;
    let is_closed = matches!(event, Event::Closed);
    match event {
        Event::Opened(_) => listener.open(now),
        Event::Received(bytes) => {
            messages = listener.receive(&bytes, now);
            // Bytes come before the timer, so endless noise could keep it from firing.
            timeout = listener.check_timeout(now);
        }
        Event::Timer => timeout = listener.check_timeout(now),
        Event::Query(query) => {
            answers.push(Answer { id: query.id, response: Err("a P1 port takes no requests".to_owned()) });
        }
        Event::Closed => messages.extend(listener.close(now)),
        Event::Command => {}
    }
    let (offline, reopen) = timeout.unzip();
    let convert = |(topic, payload): (&str, _)| DriverMessage { topic: topic.to_owned(), payload };
    Step {
        send: Vec::new(),
        messages: messages.into_iter().chain(offline).map(convert).collect(),
        // A meter is never idle.
        wake_at: (!is_closed).then(|| listener.deadline()),
        started: None,
        results: Vec::new(),
        answers,
        problems: Some(listener.problem().map(str::to_owned).into_iter().collect()),
        reopen,
    }
}

export!(Component);
