//! Statistics of refused or lost MQTT publications: a count and the latest example for each reason.
//!
//! MQTT 3.1.1 cannot refuse a publication, so the sender usually sees success and only this record shows the loss. Its
//! size is bounded: one entry per tenant and reason, with texts of limited length.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Instant;

use ::metrics::Counter;
use parking_lot::Mutex;

use super::log_escaping::escape;
use super::metrics;
use crate::message::Tenant;
use crate::secret::names::possible_secret_start;

/// Maximum length of a client id, topic or payload in an example.
const MAX_EXAMPLE_CHARS: usize = 64;
/// How much of a payload is needed for an example, including enough to recognise a secret that starts near its end.
pub const EXAMPLE_BYTES: usize = 96;
const MAX_EXPLANATION_CHARS: usize = 400;

type Summaries = HashMap<(Option<Tenant>, RefusalReason), RefusalSummary>;

static SUMMARIES: LazyLock<Mutex<Summaries>> = LazyLock::new(Mutex::default);

/// The values of the metric's `reason` label. `docs/reference/broker.md#refused-publications` explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RefusalReason {
    /// A SmartREST row is invalid, or refers to something that does not exist.
    InvalidRow,
    /// A JSON payload is invalid, or refers to something that does not exist.
    InvalidJson,
    /// The payload, or a message created from it, exceeds a size limit.
    TooLarge,
    /// The topic is invalid, or devices cannot publish to it.
    UnknownTopic,
    /// The client lacks a role or a topic permission, or the device belongs to another user.
    Forbidden,
    /// The data was stored, but a subscription's topic could not queue the message.
    TopicFull,
    /// A stream's latest values or a tenant's retained messages have reached their limit.
    LatestFull,
    /// A QoS 0 publication may be lost, for example because a write failed.
    Interrupted,
    /// The row was processed, but probably not as intended.
    RowWarning,
    /// An output to Home Assistant has not executed a command.
    IgnoredCommand,
    /// A line was refused by the InfluxDB API, whose clients drop it.
    InfluxLine,
}

impl RefusalReason {
    pub(super) const ALL: [Self; 11] = [
        Self::InvalidRow,
        Self::InvalidJson,
        Self::TooLarge,
        Self::UnknownTopic,
        Self::Forbidden,
        Self::TopicFull,
        Self::LatestFull,
        Self::Interrupted,
        Self::RowWarning,
        Self::IgnoredCommand,
        Self::InfluxLine,
    ];

    /// The label value, such as `invalid_row`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InvalidRow => "invalid_row",
            Self::InvalidJson => "invalid_json",
            Self::TooLarge => "too_large",
            Self::UnknownTopic => "unknown_topic",
            Self::Forbidden => "forbidden",
            Self::TopicFull => "topic_full",
            Self::LatestFull => "latest_full",
            Self::Interrupted => "interrupted",
            Self::RowWarning => "row_warning",
            Self::IgnoredCommand => "ignored_command",
            Self::InfluxLine => "influx_line",
        }
    }

    pub(super) fn counter(self) -> Counter {
        metrics::PUBLICATIONS_REFUSED.with(&[self.as_str()])
    }
}

/// A publication, or one row of it, that was not processed as its sender intended.
pub struct RefusedPublication<'a> {
    /// Selects the summary and the metric series that count it.
    pub reason: RefusalReason,
    /// `None` for stream clients, which belong to no tenant.
    pub tenant: Option<&'a Tenant>,
    /// Identifies the sender in the example.
    pub client: &'a str,
    /// Where the client has published.
    pub topic: &'a str,
    /// Empty if the payload is not known.
    pub payload: &'a [u8],
    /// What was wrong, for an operator to read.
    pub explanation: &'a str,
}

/// The refusals of one tenant for one reason since startup.
#[derive(Clone, Debug)]
pub struct RefusalSummary {
    /// `None` for stream clients, which belong to no tenant.
    pub tenant: Option<Tenant>,
    /// The cause that these refusals share.
    pub reason: RefusalReason,
    /// How many publications or rows were refused.
    pub count: u64,
    /// How many of them came from clients without a login.
    pub anonymous_count: u64,
    /// When the refusal in `example` happened.
    pub latest_at: Instant,
    /// A description of the latest refusal: one line, escaped and without secrets. It still contains the tenant's data.
    pub example: String,
}

impl RefusedPublication<'_> {
    /// Counts `count` refusals, with this one as their example.
    pub fn record(&self, count: u64) {
        self.add_to_summary(count, 0);
    }

    /// Counts the refusal of a client without a login.
    pub fn record_anonymous(&self) {
        self.add_to_summary(1, 1);
    }

    fn add_to_summary(&self, count: u64, anonymous_count: u64) {
        let tenant = self.tenant.cloned();
        let reason = self.reason;
        let example = self.example();
        reason.counter().increment(count);
        let mut summaries = SUMMARIES.lock();
        let key = (tenant.clone(), reason);
        let count = count + summaries.get(&key).map_or(0, |previous| previous.count);
        let anonymous_count = anonymous_count + summaries.get(&key).map_or(0, |previous| previous.anonymous_count);
        summaries
            .insert(key, RefusalSummary { tenant, reason, count, anonymous_count, latest_at: Instant::now(), example });
    }

    fn example(&self) -> String {
        // The topic can reveal that the payload is a secret, as in `wifi/password`. SmartREST row 70 holds a device's
        // credentials.
        let payload = String::from_utf8_lossy(self.payload);
        let topic_secret = possible_secret_start(self.topic);
        let payload_secret = if topic_secret.is_some() || payload.starts_with("70,") {
            Some(0)
        } else {
            possible_secret_start(&payload)
        };
        // Error messages quote parts of the topic or payload, except the one for a full topic, which quotes only names.
        let quotes_secret = payload_secret.is_some() && self.reason != RefusalReason::TopicFull;
        let explanation_secret = self.explanation.find(['\'', '"']).filter(|_| quotes_secret);
        let mut example = format!("client '{}'", excerpt(self.client, None, MAX_EXAMPLE_CHARS));
        for (name, text, secret) in [("topic", self.topic, topic_secret), ("payload", &*payload, payload_secret)] {
            if !text.is_empty() {
                example += &format!(", {name} '{}'", excerpt(text, secret, MAX_EXAMPLE_CHARS));
            }
        }
        format!("{example}: {}", excerpt(self.explanation, explanation_secret, MAX_EXPLANATION_CHARS))
    }
}

/// All refusal summaries since startup, in no particular order.
pub fn refusal_summaries() -> Vec<RefusalSummary> {
    SUMMARIES.lock().values().cloned().collect()
}

/// The start of `text`, escaped: at most `max_chars` characters, and nothing from the offset `secret` on.
fn excerpt(text: &str, secret: Option<usize>, max_chars: usize) -> String {
    let limit = text.char_indices().nth(max_chars).map_or(text.len(), |(offset, _)| offset);
    let end = secret.map_or(limit, |secret| secret.min(limit));
    format!("{}{}", escape(&text[..end]), if end < text.len() { "…" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example(topic: &str, payload: &str, explanation: &str) -> String {
        let (reason, payload) = (RefusalReason::InvalidRow, payload.as_bytes());
        RefusedPublication { reason, tenant: None, client: "pump\n1", topic, payload, explanation }.example()
    }

    #[test]
    fn example_is_one_short_line() {
        let row = "200,c8y_TemperatureMeasurement,T,warm";
        let expected = format!(r"client 'pump\n1', topic 's/us', payload '{row}': 'warm' is not a number");
        assert_eq!(example("s/us", row, "'warm' is not a number"), expected);
        let long = "ä\x1b".repeat(10_000);
        let text = example(&long, &long, &long);
        assert!(text.len() < 2_500 && !text.contains(char::is_control), "{text}");
    }

    #[test]
    fn example_ends_before_a_secret() {
        for (topic, payload) in [
            ("config", r#"{"PassWord":"hunter2"}"#),
            ("wifi/password", "hunter2"),
            ("token/hunter2", "1"),
            ("s/us", "70,edge,device_1,hunter2"),
            ("s/us", "115,fw,1,https://me:hunter2@host/"),
            ("s/us", "71,eyJhunter2"),
            ("s/us", "999,a1b2hunter2c3d4e5f6"),
        ] {
            let text = example(topic, payload, "value: 'hunter2' is not a number");
            assert!(!text.contains("hunter2") && text.ends_with("value: …"), "{text}");
        }
    }
}
