//! Properties that hold for any bytes. The fuzz target and the seeded tests share them.

use serde_json::json;

use super::site::{Site, parse_json};
use crate::binary::{NodeAddress, Reader};
use crate::values::message::{DecodedMessage, decode};
use crate::wit::{DeviceValue, Event, Query, WaitingCommand};

/// About as many as the dialogue has.
const RESPONSES: u8 = 46;

/// Checks the decoders, or a whole dialogue in which `data` damages one response.
///
/// # Panics
/// If a property does not hold.
pub fn fuzz(data: &[u8]) {
    let Some((&[mode, target, offset_low, offset_high], bytes)) = data.split_first_chunk() else { return };
    let offset = u16::from_le_bytes([offset_low, offset_high]).into();
    let mut damage =
        Damage { countdown: Some(target % RESPONSES), offset, inserts: mode & 0x80 != 0, bytes: bytes.to_vec() };
    let is_secure = mode & 0x40 != 0;
    match mode % 4 {
        0 => check_decoders(bytes),
        1 => {
            run_dialogue(is_secure, |site| site.server.edit = Box::new(move |_, response| damage.apply(response)));
        }
        2 => {
            run_dialogue(false, |site| site.server.variables.values_mut().for_each(|value| *value = bytes.to_vec()));
        }
        _ => {
            let site = run_dialogue(is_secure, |site| site.edit_wire = Box::new(move |wire| damage.apply(wire)));
            let mut bodies = site.messages.iter().flat_map(|message| &message.measurements);
            let is_genuine = |body: &str| body.ends_with(":1.5}}}") || body.ends_with(":2.5}}}");
            assert!(
                !is_secure || bodies.all(|body| is_genuine(&body.to_json())),
                "damage in transit has become a value"
            );
        }
    }
}

struct Damage {
    countdown: Option<u8>,
    offset: usize,
    inserts: bool,
    bytes: Vec<u8>,
}

impl Damage {
    fn apply(&mut self, message: &mut Vec<u8>) {
        if self.countdown == Some(0) {
            let start = self.offset % message.len();
            let end = if self.inserts { start } else { message.len().min(start + self.bytes.len()) };
            message.splice(start..end, self.bytes.drain(..));
        }
        self.countdown = self.countdown.and_then(|count| count.checked_sub(1));
    }
}

fn run_dialogue(is_secure: bool, prepare: impl FnOnce(&mut Site)) -> Site {
    let nodes = json!([{"name": "level", "node": "ns=1;s=level", "writable": true}]);
    let security = if is_secure { "best" } else { "none" };
    let mut site = Site::new(&json!({"device": "plc", "security": security, "user": "gateway", "nodes": nodes}));
    site.server.lifetime_ms = 6000;
    prepare(&mut site);
    let value = Some(DeviceValue::Number(2.5));
    site.commands.push(WaitingCommand { id: 1, external_id: "plc".to_owned(), name: "level".to_owned(), value });
    site.connect();
    for request in [r#"{"recursive":true}"#, r#"{"read":["ns=1;s=level"]}"#] {
        site.handle(Event::Query(Query { id: 1, request: request.to_owned() }));
    }
    site.wait(6);
    site.messages.iter().for_each(check_measurements);
    site
}

fn check_measurements(message: &DecodedMessage) {
    for body in &message.measurements {
        parse_json(&body.to_json());
    }
}

fn check_decoders(bytes: &[u8]) {
    let mut reader = Reader::new(bytes);
    if let Ok(data) = reader.data_value() {
        parse_json(&data.value.to_json());
        let used = bytes.len() - reader.rest().len();
        assert!(Reader::new(&bytes[..used - 1]).data_value().is_err(), "a part of a value is a value");
    }
    if let Ok(message) = decode(bytes, &mut Vec::new()) {
        check_measurements(&message);
    }
    // Escaping can take a longer text beyond the limit.
    if let Ok(address) = NodeAddress::parse(&String::from_utf8_lossy(&bytes[..bytes.len().min(1000)])) {
        let again = NodeAddress::parse(&address.to_string()).expect("a printed node id is valid");
        assert_eq!((again.namespace, again.identifier), (address.namespace, address.identifier));
    }
}
