//! The counters and histograms that are updated where an event happens. Handles for frequent events are looked up only
//! once. Every series that is known in advance starts at 0, so that a rate includes its first event.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use hyper::StatusCode;
use metrics::atomics::AtomicU64;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use parking_lot::Mutex;

use super::refused_publications::RefusalReason;

const IGNORED_ACK_REASONS: [&str; 3] = ["unknown", "garbage", "binary"];
/// The reason for dropping a stored message that cannot be read.
pub const CORRUPT_REASON: &str = "corrupt";
const DROP_REASONS: [&str; 13] = [
    "expired",
    "evicted",
    "parked",
    "full",
    "lag",
    "plugin_fault",
    "subscription_deleted",
    "discarded",
    "rejected",
    CORRUPT_REASON,
    "slow_client",
    "stalled_client",
    "too_large",
];
const LOGIN_REFUSAL_REASONS: [&str; 6] = ["credentials", "missing", "busy", "token", "token_expired", "certificate"];
const REQUEST_REFUSAL_REASONS: [&str; 9] =
    ["quota", "frame", "fan_out", "ancestors", "full", "unwritable", "locked", "failed", "stopping"];
const COMMIT_FAILURE_REASONS: [&str; 4] = ["full", "unwritable", "locked", "failed"];
const OUTPUT_OUTCOMES: [&str; 6] = ["delivered", "refused", "unavailable", "timeout", "unreachable", "forbidden"];
const LOST_RESPONSE_REASONS: [&str; 2] = ["no_room", "slow"];
const INVALID_RECORD_REASONS: [&str; 5] = ["key", "data", "anonymous", "foreign", "topic"];
const CONNECTION_LIMITS: [&str; 4] = ["connections", "packet_memory", "buffer_memory", "stalled_packet"];
const RULE_FAULT_REASONS: [&str; 11] = [
    "expression",
    "plugin",
    "action",
    "late_reading",
    "missed_time",
    "rate_limit",
    "timer_limit",
    "instance_limit",
    "chain_limit",
    "too_slow",
    "store_full",
];
const COMMAND_RESULTS: [&str; 8] =
    ["confirmed", "sent", "failed", "replaced", "cancelled", "unknown", "discarded", "refused"];
const CONNECTION_KINDS: [&str; 4] = ["http", "https", "mqtt", "websocket"];

// The status and the overview show these values, and the recorder's counters cannot be read back.
static OBJECTS_STORED: LazyLock<Arc<AtomicU64>> = LazyLock::new(Arc::default);
static OBJECTS_EVICTED: LazyLock<Arc<AtomicU64>> = LazyLock::new(Arc::default);
/// The readable counts of `tidegate_messages_dropped_total`.
pub static MESSAGES_DROPPED: CountersByReason = CountersByReason::new();
/// The readable counts of `tidegate_requests_refused_total`.
pub static REQUESTS_REFUSED: CountersByReason = CountersByReason::new();

/// The series of a counter with the label `reason`.
pub struct CountersByReason(Mutex<BTreeMap<&'static str, Arc<AtomicU64>>>);

impl CountersByReason {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn counter(&self, reason: &'static str) -> Counter {
        Counter::from_arc(self.0.lock().entry(reason).or_default().clone())
    }

    /// Each reason with its count since startup.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        self.0.lock().iter().map(|(reason, count)| (*reason, count.load(Ordering::Relaxed))).collect()
    }
}

static HOT_PATH_METRICS: LazyLock<HotPathMetrics> = LazyLock::new(|| HotPathMetrics {
    messages_appended: counter!("tidegate_messages_appended_total"),
    messages_delivered: counter!("tidegate_messages_delivered_total"),
    messages_redelivered: counter!("tidegate_messages_redelivered_total"),
    messages_acknowledged: counter!("tidegate_messages_acknowledged_total"),
    objects_stored: Counter::from_arc(OBJECTS_STORED.clone()),
    objects_evicted: Counter::from_arc(OBJECTS_EVICTED.clone()),
    records_stored: counter!("tidegate_stream_records_total"),
    commit_seconds: histogram!("tidegate_commit_seconds"),
    commit_commands: histogram!("tidegate_commit_commands"),
    responses: ["1xx", "2xx", "3xx", "4xx", "5xx"]
        .map(|class| counter!("tidegate_http_responses_total", "class" => class)),
});

/// Cached handles for the metrics of frequent events.
pub struct HotPathMetrics {
    /// Messages written to persistent topics.
    pub messages_appended: Counter,
    /// Messages sent to consumers, including redeliveries.
    pub messages_delivered: Counter,
    /// Messages sent again because an earlier connection closed without acknowledging them.
    pub messages_redelivered: Counter,
    /// Messages that consumers have confirmed.
    pub messages_acknowledged: Counter,
    /// Measurements and events.
    pub objects_stored: Counter,
    /// Measurements and events that were deleted early to free space.
    pub objects_evicted: Counter,
    /// Records appended to stream logs.
    pub records_stored: Counter,
    /// The duration of each commit, including the flush.
    pub commit_seconds: Histogram,
    /// The requests and batches of acknowledgements in each commit.
    pub commit_commands: Histogram,
    /// Indexed by the first digit of the status, minus 1.
    responses: [Counter; 5],
}

/// The cached handles for frequent events.
pub fn counters() -> &'static HotPathMetrics {
    &HOT_PATH_METRICS
}

/// The value of [`HotPathMetrics::objects_evicted`].
pub fn objects_evicted() -> u64 {
    OBJECTS_EVICTED.load(Ordering::Relaxed)
}

/// The value of [`HotPathMetrics::objects_stored`].
pub fn objects_stored() -> u64 {
    OBJECTS_STORED.load(Ordering::Relaxed)
}

/// Exports the counters that are kept outside the recorder.
pub(super) fn observe() {
    counter!("tidegate_objects_stored_total").absolute(objects_stored());
    counter!("tidegate_objects_evicted_total").absolute(objects_evicted());
    for (reason, count) in MESSAGES_DROPPED.counts() {
        counter!("tidegate_messages_dropped_total", "reason" => reason).absolute(count);
    }
    for (reason, count) in REQUESTS_REFUSED.counts() {
        counter!("tidegate_requests_refused_total", "reason" => reason).absolute(count);
    }
}

impl HotPathMetrics {
    /// Counts an HTTP response by its status class.
    pub fn count_response(&self, status: StatusCode) {
        if let Some(counter) = self.responses.get(usize::from(status.as_u16() / 100).wrapping_sub(1)) {
            counter.increment(1);
        }
    }
}

pub(super) fn register() {
    LazyLock::force(&HOT_PATH_METRICS);
    register_at_zero(acknowledgements_ignored, &IGNORED_ACK_REASONS);
    register_at_zero(messages_dropped, &DROP_REASONS);
    register_at_zero(logins_refused, &LOGIN_REFUSAL_REASONS);
    register_at_zero(connections_limited, &CONNECTION_LIMITS);
    register_at_zero(requests_refused, &REQUEST_REFUSAL_REASONS);
    register_at_zero(commits_failed, &COMMIT_FAILURE_REASONS);
    register_at_zero(push_requests, &OUTPUT_OUTCOMES);
    register_at_zero(responses_lost, &LOST_RESPONSE_REASONS);
    register_at_zero(invalid_records, &INVALID_RECORD_REASONS);
    register_at_zero(rule_faults, &RULE_FAULT_REASONS);
    register_at_zero(commands_finished, &COMMAND_RESULTS);
    rule_firings().increment(0);
    for reason in RefusalReason::ALL {
        reason.counter().increment(0);
    }
    unsent_bytes().set(0.0);
    tls_handshakes_failed().increment(0);
    canaries_rolled_back().increment(0);
    input_repetitions().increment(0);
    for kind in CONNECTION_KINDS {
        connections(kind).set(0.0);
    }
}

/// Creates the counter's series for each label value, so that it is exported as 0.
pub fn register_at_zero(counter: impl Fn(&'static str) -> Counter, values: &[&'static str]) {
    for value in values {
        counter(value).increment(0);
    }
}

/// Frames from a consumer that do not acknowledge any message.
pub fn acknowledgements_ignored(reason: &'static str) -> Counter {
    counter!("tidegate_acks_ignored_total", "reason" => reason)
}

/// Messages that a consumer should have received but never will, counted once per consumer.
pub fn messages_dropped(reason: &'static str) -> Counter {
    MESSAGES_DROPPED.counter(reason)
}

/// The series of `tidegate_logins_refused_total` for one reason, such as `credentials`.
pub fn logins_refused(reason: &'static str) -> Counter {
    counter!("tidegate_logins_refused_total", "reason" => reason)
}

/// Connections that were closed or refused at a limit on all connections together.
pub fn connections_limited(reason: &'static str) -> Counter {
    counter!("tidegate_connections_limited_total", "reason" => reason)
}

/// Producers' requests that were refused, by reason.
pub fn requests_refused(reason: &'static str) -> Counter {
    REQUESTS_REFUSED.counter(reason)
}

/// The series of `tidegate_commit_failures_total` for one reason, such as `full`.
pub fn commits_failed(reason: &'static str) -> Counter {
    counter!("tidegate_commit_failures_total", "reason" => reason)
}

/// Requests to endpoints of outputs.
pub fn push_requests(outcome: &'static str) -> Counter {
    counter!("tidegate_push_requests_total", "outcome" => outcome)
}

/// Canaries that were rolled back because they failed too often.
pub fn canaries_rolled_back() -> Counter {
    counter!("tidegate_canaries_rolled_back_total")
}

/// The counter `tidegate_rule_firings_total`, which all rules share.
pub fn rule_firings() -> Counter {
    counter!("tidegate_rule_firings_total")
}

/// Counts the times that a rule has failed, or has dropped or postponed something.
pub fn rule_faults(reason: &'static str) -> Counter {
    counter!("tidegate_rule_faults_total", "reason" => reason)
}

/// Counts the commands that ended with one result, such as `confirmed`, or that were `refused`.
pub fn commands_finished(result: &'static str) -> Counter {
    counter!("tidegate_commands_finished_total", "result" => result)
}

/// Resent messages that an input has dropped, because it has stored their first attempt.
pub fn input_repetitions() -> Counter {
    counter!("tidegate_input_repetitions_total")
}

/// The counter `tidegate_tls_handshakes_failed_total`.
pub fn tls_handshakes_failed() -> Counter {
    counter!("tidegate_tls_handshakes_failed_total")
}

/// Responses that were dropped or cut short because this client or others read too slowly.
pub fn responses_lost(reason: &'static str) -> Counter {
    counter!("tidegate_answers_lost_total", "reason" => reason)
}

/// Records from services that are invalid and so are not delivered to clients.
pub fn invalid_records(reason: &'static str) -> Counter {
    counter!("tidegate_stream_records_invalid_total", "reason" => reason)
}

fn unsent_bytes() -> Gauge {
    gauge!("tidegate_unsent_bytes")
}

/// Adds the size of a large response to the gauge until it is dropped.
pub struct UnsentBytesGuard(f64);

impl UnsentBytesGuard {
    /// Adds `bytes` to the gauge.
    pub fn new(bytes: usize) -> Self {
        let bytes = bytes as f64;
        unsent_bytes().increment(bytes);
        Self(bytes)
    }
}

impl Drop for UnsentBytesGuard {
    fn drop(&mut self) {
        unsent_bytes().decrement(self.0);
    }
}

fn connections(kind: &'static str) -> Gauge {
    gauge!("tidegate_connections", "kind" => kind)
}

/// Counts a connection in the gauge until it is dropped.
pub struct ConnectionGuard(Gauge);

impl ConnectionGuard {
    /// `kind` is the gauge's label: `http`, `https`, `mqtt` or `websocket`.
    pub fn new(kind: &'static str) -> Self {
        let gauge = connections(kind);
        gauge.increment(1.0);
        Self(gauge)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}
