//! Shorthands for setting up a site, and for reading its results.

use serde_json::{Value as Json, json};

use crate::binary::{DataType, Value, Writer};
use crate::connection::service::Service;
use crate::driver::Driver;
use crate::simulation::server::encode;
use crate::simulation::site::{START_MS, Site};
use crate::wit::{DeviceValue, Event, Query, WaitingCommand};

/// Without `nodes`, the site has the writable node `level`.
pub(super) fn new_site(mut settings: Json) -> Site {
    if settings["nodes"].is_null() {
        settings["nodes"] = json!([{"name": "level", "node": "ns=1;s=level", "writable": true}]);
    }
    settings["device"] = json!("plc");
    Site::new(&settings)
}

pub(super) fn connected(settings: Json) -> Site {
    let mut site = new_site(settings);
    site.connect();
    assert_eq!(site.failure, None);
    site
}

pub(super) fn node(name: &str) -> Json {
    json!({"name": name, "node": format!("ns=1;s={name}")})
}

pub(super) fn double(number: f64) -> Vec<u8> {
    encode(&Value::Double(number), DataType::Double)
}

pub(super) fn byte_array(elements: &[u8]) -> Vec<u8> {
    Writer(vec![1, 0x83]).bytes(elements).0.clone()
}

#[track_caller]
pub(super) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{text:?} lacks {part:?}");
}

impl Site {
    pub(super) fn set(&mut self, name: &str, data_value: Vec<u8>) {
        self.server.variables.insert(format!("ns=1;s={name}"), data_value);
    }

    /// Replaces the driver, as a restart of the gateway or a change of the input does.
    pub(super) fn restart(&mut self, nodes: &[Json]) {
        self.driver =
            Driver::configure(&json!({"device": "plc", "nodes": nodes}).to_string(), self.host.clone()).unwrap();
        self.connect();
    }

    pub(super) fn reconnect(&mut self) {
        self.handle(Event::Closed);
        self.connect();
    }

    /// Returns the milliseconds since the start, and the number unless it is unavailable.
    pub(super) fn readings(&self, name: &str) -> Vec<(i64, Option<f64>)> {
        let mut readings = Vec::new();
        for message in &self.messages {
            for body in &message.measurements {
                let body: Json = serde_json::from_str(&body.to_json()).unwrap();
                let time = readings::time::parse(body["time"].as_str().unwrap()).unwrap();
                if let Some(number) = body[name][name]["value"].as_f64() {
                    readings.push((time - START_MS, Some(number)));
                }
            }
            let unavailable = message.unavailable.iter().filter(|(_, names)| names.iter().any(|other| other == name));
            readings.extend(unavailable.map(|(time, _)| (time - START_MS, None)));
        }
        readings
    }

    pub(super) fn numbers(&self, name: &str) -> Vec<Option<f64>> {
        self.readings(name).into_iter().map(|(_, number)| number).collect()
    }

    pub(super) fn count_calls(&self, service: Service) -> usize {
        self.server.calls.iter().filter(|(called, _)| *called == service).count()
    }

    pub(super) fn send_command(&mut self, id: u64, device: &str, name: &str, value: DeviceValue) {
        self.commands.push(WaitingCommand { id, external_id: device.into(), name: name.into(), value: Some(value) });
        self.handle(Event::Command);
        self.exchange();
    }

    /// Sets `level`, and returns why that has failed.
    pub(super) fn write(&mut self, value: DeviceValue) -> Option<String> {
        self.send_command(1, "plc", "level", value);
        self.wait_until(10, |site| !site.results.is_empty());
        self.results.pop().unwrap().failure
    }

    #[track_caller]
    pub(super) fn wait_until(&mut self, max_seconds: u64, condition: impl Fn(&Self) -> bool) {
        for _ in 0..max_seconds {
            if !condition(self) {
                self.wait(1);
            }
        }
        assert!(condition(self), "not within {max_seconds} seconds; {:?}, {:?}", self.failure, self.problems);
    }

    /// Returns `None` if the value is unavailable, or has never had a reading.
    pub(super) fn current(&self, name: &str) -> Option<f64> {
        self.numbers(name).pop().flatten()
    }

    pub(super) fn query(&mut self, request: &Json) -> Result<Json, String> {
        self.handle(Event::Query(Query { id: 1, request: request.to_string() }));
        self.exchange();
        self.wait_until(19, |site| !site.answers.is_empty());
        self.answers.pop().unwrap()
    }

    #[track_caller]
    pub(super) fn assert_failure(&self, part: &str) {
        assert_contains(self.failure.as_deref().unwrap_or("the connection is open"), part);
    }

    #[track_caller]
    pub(super) fn assert_problem(&self, part: &str) {
        assert_contains(&self.problems.join("\n"), part);
    }
}
