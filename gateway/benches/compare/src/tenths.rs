//! A load for four consumers, each of which wants the tenth of the measurements in which one value is too high.

use std::sync::Arc;
use std::time::Instant;

use crate::requests::{RequestTemplate, SendTimes, TYPES, body, now};
use crate::system::{DEVICES, IN_FLIGHT};

/// No ordinary value exceeds this.
pub(crate) const LIMIT: f64 = 2_000.0;
const HIGH_VALUE: &str = "5000";

/// The value that one consumer watches.
pub(crate) struct WatchedValue {
    pub(crate) pointer: &'static str,
    /// As it is in [`body`].
    ordinary: &'static str,
}

pub(crate) static WATCHED_VALUES: [WatchedValue; 4] = [
    WatchedValue { pointer: "/c8y_Temperature/inside/value", ordinary: "21.5" },
    WatchedValue { pointer: "/c8y_Pressure/line/value", ordinary: "1013.25" },
    WatchedValue { pointer: "/c8y_Pressure/tank/value", ordinary: "998.5" },
    WatchedValue { pointer: "/c8y_Battery/T/value", ordinary: "87" },
];

impl WatchedValue {
    /// The filter of a client that gets all messages. It parses them, as an ordinary program would.
    pub(crate) fn is_too_high(&self, payload: &[u8]) -> bool {
        let body = serde_json::from_slice::<serde_json::Value>(payload).unwrap_or_default();
        body.pointer(self.pointer).and_then(serde_json::Value::as_f64).is_some_and(|value| value > LIMIT)
    }
}

/// The consumer with the index N wants the messages whose sequence numbers end in N.
pub(crate) fn payloads() -> Arc<[RequestTemplate]> {
    let time = now();
    let payload = |device: usize| {
        let mut text = body(&(1000 + device).to_string(), TYPES[0], &time);
        if let Some(watched) = WATCHED_VALUES.get(device % 10) {
            text = text.replace(&format!(r#""value":{}"#, watched.ordinary), &format!(r#""value":{HIGH_VALUE}"#));
        }
        RequestTemplate::new(text.into())
    };
    (0..DEVICES).map(payload).collect()
}

/// How many of the `count` messages of a round a consumer must get.
pub(crate) fn wanted_count(consumer: usize, count: u64, sent: &SendTimes) -> u64 {
    // At the end of a round, a publisher may skip its number while another one still sends a later one.
    let numbers = (consumer as u64..count + IN_FLIGHT as u64).step_by(10);
    numbers.filter(|number| sent.elapsed(*number, Instant::now()).is_some()).count() as u64
}
