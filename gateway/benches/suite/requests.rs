//! The requests that the benchmarks post: measurements of about 300 bytes, each with a sequence number that identifies
//! its notification.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::gateway::USER;
use crate::http_client::post;

/// Maximum number of sequence numbers in one round.
pub(crate) const MAX_SEQUENCE_NUMBERS: u64 = 1 << 20;
/// The types of all posted measurements. The subscription's type filter passes them.
pub(crate) const TYPES: [&str; 2] = ["temperature", "pressure"];

const SEQUENCE_DIGITS: usize = 7;
const SEQUENCE_MARKER: &[u8] = b"\"#";
const BATTERY: &str = r#","c8y_Battery":{"T":{"value":87}}}"#;
const PATH: &str = "/measurement/measurements";

/// A serialized request with placeholders for its sequence numbers.
pub(crate) struct RequestTemplate {
    bytes: Vec<u8>,
    sequence_offsets: Vec<usize>,
}

impl RequestTemplate {
    /// Wraps a serialized request, and finds the sequence number placeholder of each [`body`] in it.
    pub(crate) fn new(bytes: Vec<u8>) -> Self {
        let sequence_offsets =
            memchr::memmem::find_iter(&bytes, SEQUENCE_MARKER).map(|at| at + SEQUENCE_MARKER.len()).collect();
        Self { bytes, sequence_offsets }
    }

    /// One measurement of the device `source`.
    pub(crate) fn single(source: &str, type_: &str, time: &str, mode: &str) -> Self {
        let body = body(source, type_, time);
        Self::new(post(USER, PATH, &headers("measurement", mode), &body).into_bytes())
    }

    /// One measurement of about 200 bytes for each of `sources` in a single request.
    pub(crate) fn bulk(sources: &[String], mode: &str) -> Self {
        let time = now();
        Self::collection(sources.iter().map(|source| short_body(source, TYPES[0], &time)), mode)
    }

    /// A single request that holds all of `bodies`.
    pub(crate) fn collection(bodies: impl Iterator<Item = String>, mode: &str) -> Self {
        let body = format!(r#"{{"measurements":[{}]}}"#, bodies.collect::<Vec<_>>().join(","));
        Self::new(post(USER, PATH, &headers("measurementcollection", mode), &body).into_bytes())
    }

    /// A persistent bulk request with `count` measurements of about `bytes` each.
    pub(crate) fn large(source: &str, count: usize, bytes: usize) -> Vec<u8> {
        let one = short_body(source, TYPES[0], &now());
        let padding = "x".repeat(bytes.saturating_sub(one.len()));
        let one = one.replacen('{', &format!(r#"{{"note":"{padding}","#), 1);
        Self::collection(std::iter::repeat_n(one, count), "PERSISTENT").bytes
    }

    /// The number of sequence numbers that the request uses: one per placeholder, and at least one.
    pub(crate) fn sequence_count(&self) -> u64 {
        self.sequence_offsets.len().max(1) as u64
    }

    /// Writes the request to `buffer`, with sequence numbers starting at `first`.
    pub(crate) fn write(&self, first: u64, buffer: &mut Vec<u8>) {
        buffer.clear();
        buffer.extend_from_slice(&self.bytes);
        for (mut number, at) in (first..).zip(&self.sequence_offsets) {
            for digit in buffer[*at..at + SEQUENCE_DIGITS].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
    }
}

fn headers(kind: &str, mode: &str) -> String {
    format!("Content-Type: application/vnd.com.nsn.cumulocity.{kind}+json\r\nX-Cumulocity-Processing-Mode: {mode}\r\n")
}

/// The current time, formatted as a device would send it.
pub(crate) fn now() -> String {
    format!("{:.3}", jiff::Timestamp::now())
}

/// A measurement of about 300 bytes, with a placeholder for a sequence number.
pub(crate) fn body(source: &str, type_: &str, time: &str) -> String {
    [
        &head(source, type_, time),
        r##","c8y_Sequence":{"n":{"value":1,"unit":"#0000000"}}"##,
        r#","c8y_Temperature":{"inside":{"value":21.5,"unit":"C"}}"#,
        r#","c8y_Pressure":{"line":{"value":1013.25,"unit":"hPa"},"tank":{"value":998.5,"unit":"hPa"}}"#,
        BATTERY,
    ]
    .concat()
}

fn short_body(source: &str, type_: &str, time: &str) -> String {
    let temperature = r#","c8y_Temperature":{"inside":{"value":21.5,"unit":"C"},"outside":{"value":-3.25,"unit":"C"}}"#;
    [&head(source, type_, time), temperature, BATTERY].concat()
}

fn head(source: &str, type_: &str, time: &str) -> String {
    format!(r#"{{"source":{{"id":"{source}"}},"type":"{type_}","time":"{time}""#)
}

/// The type filter that passes [`TYPES`].
pub(crate) fn type_filter() -> String {
    TYPES.map(|name| format!("'{name}'")).join(" or ")
}

/// Extracts the sequence number from a body.
pub(crate) fn sequence_number(body: &[u8]) -> Option<u64> {
    let at = memchr::memmem::find(body, SEQUENCE_MARKER)? + SEQUENCE_MARKER.len();
    std::str::from_utf8(body.get(at..at + SEQUENCE_DIGITS)?).ok()?.parse().ok()
}

/// The send time of each sequence number in a round, shared by the load and the consumers.
pub(crate) struct SendTimes {
    origin: Instant,
    /// Nanoseconds since `origin`, or 0 if not sent.
    nanoseconds: Box<[AtomicU64]>,
}

impl SendTimes {
    pub(crate) fn new() -> Self {
        Self { origin: Instant::now(), nanoseconds: (0..MAX_SEQUENCE_NUMBERS).map(|_| AtomicU64::new(0)).collect() }
    }

    pub(crate) fn clear(&self) {
        self.nanoseconds.iter().for_each(|slot| slot.store(0, Ordering::Relaxed));
    }

    pub(crate) fn stamp(&self, number: u64, now: Instant) {
        let since = now.duration_since(self.origin).as_nanos() as u64;
        self.nanoseconds[number as usize].store(since, Ordering::Relaxed);
    }

    /// The time since `number` was sent, or `None` if it was not.
    pub(crate) fn elapsed(&self, number: u64, now: Instant) -> Option<Duration> {
        let sent = self.nanoseconds.get(number as usize)?.load(Ordering::Relaxed);
        let since = now.duration_since(self.origin).as_nanos() as u64;
        (sent > 0).then(|| Duration::from_nanos(since.saturating_sub(sent)))
    }
}
