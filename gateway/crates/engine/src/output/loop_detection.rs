//! Detects outputs and inputs that feed each other, and ends the loop.
//!
//! Addresses do not reveal a loop: a broker has several names, bridges pass messages on, and filters or decoders may
//! end the cycle. So messages are followed instead. An output remembers a fingerprint of what it sends. An input that
//! receives it remembers which objects it has made of it, with the [`Trail`] so far. When an output is about to send an
//! object whose trail has passed that output several times, the loop is proven, and the object is skipped.
//!
//! Both tables have a fixed size, and a new entry replaces the one in its slot. A lost entry costs one more round.

use std::fmt;
use std::hash::{BuildHasher as _, Hash};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::json;
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_client::endpoint::RemoteEndpoint;

const TABLE_SLOTS: usize = 1 << 15;
/// How often the descendants of one message may pass an output. A decoder may end the cycle after a round or two.
const MAX_PASSES: usize = 3;
/// How long a trail is followed, and a loop is reported after its last message.
const RETENTION: Duration = Duration::from_secs(15 * 60);

/// An input, as long as its settings stay the same.
#[derive(Clone)]
pub struct InputRef {
    /// For reporting which input is part of a loop.
    pub name: Arc<str>,
    /// The filter of the input's current settings. It is dropped when the input is changed or deleted.
    pub filter: Weak<str>,
}

/// The outputs and inputs through which an object has descended from an original message.
pub struct Trail {
    /// The source of the original message.
    first_source: u64,
    /// Each output's id, with the input that received its message.
    hops: Vec<(u64, InputRef)>,
    extended_at: Instant,
}

/// A message that an output has sent.
#[derive(Clone)]
struct SentMessage {
    output: u64,
    source: u64,
    trail: Option<Arc<Trail>>,
}

/// A hash table without collision handling. It is allocated at the first insertion.
struct SlotTable<T> {
    slots: Mutex<Vec<Option<(u64, T)>>>,
    is_used: AtomicBool,
}

impl<T: Clone> SlotTable<T> {
    fn new() -> Self {
        Self { slots: Mutex::default(), is_used: AtomicBool::new(false) }
    }

    fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    fn insert(&self, key: u64, value: T) {
        let mut slots = self.slots.lock();
        if slots.is_empty() {
            slots.resize(TABLE_SLOTS, None);
            self.is_used.store(true, Ordering::Relaxed);
        }
        slots[key as usize % TABLE_SLOTS] = Some((key, value));
    }

    fn get(&self, key: u64) -> Option<T> {
        let slots = self.slots.lock();
        let (found, value) = slots.get(key as usize % TABLE_SLOTS)?.as_ref()?;
        (*found == key).then(|| value.clone())
    }
}

/// Where a message was sent or received.
#[derive(Hash)]
enum Location<'a> {
    Broker(&'a str, u16),
    /// This gateway's broker, webhooks or streams.
    Gateway,
    Anywhere,
}

impl<'a> Location<'a> {
    fn of_broker(endpoint: &'a RemoteEndpoint) -> Self {
        Self::Broker(if is_loopback(endpoint) { "" } else { &endpoint.host }, endpoint.port)
    }
}

fn is_loopback(endpoint: &RemoteEndpoint) -> bool {
    endpoint.host == "localhost" || endpoint.host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// What all outputs and inputs share.
pub struct LoopDetector {
    hasher: foldhash::quality::RandomState,
    /// Outputs remember nothing until an input has received a message.
    has_inputs: AtomicBool,
    sent: SlotTable<SentMessage>,
    decoded: SlotTable<Arc<Trail>>,
}

impl LoopDetector {
    pub(super) fn new() -> Self {
        Self {
            hasher: foldhash::quality::RandomState::default(),
            has_inputs: AtomicBool::new(false),
            sent: SlotTable::new(),
            decoded: SlotTable::new(),
        }
    }

    /// Call this for each batch of an input. Returns false if no output has sent anything that it could receive.
    pub fn watch_input(&self) -> bool {
        self.has_inputs.store(true, Ordering::Relaxed);
        self.sent.is_used()
    }

    /// Returns the trail of a message that `input` has received, if an output has sent it. `broker` is the other broker
    /// that the input reads. The `topic` of a webhook is the input's name.
    pub fn find_trail(
        &self,
        tenant: &Tenant,
        input: &InputRef,
        broker: Option<&RemoteEndpoint>,
        topic: &str,
        payload: &[u8],
    ) -> Option<Arc<Trail>> {
        let content = self.key((tenant.as_str(), topic, payload));
        let locations = [broker.map_or(Location::Gateway, Location::of_broker), Location::Anywhere];
        let sent = locations.into_iter().find_map(|location| self.sent.get(self.key((content, location))))?;
        let (first_source, mut hops) = match sent.trail {
            Some(trail) => (trail.first_source, trail.hops.clone()),
            None => (sent.source, Vec::new()),
        };
        hops.push((sent.output, input.clone()));
        Some(Arc::new(Trail { first_source, hops, extended_at: Instant::now() }))
    }

    /// Remembers an object that was decoded from a message with this trail. Call this before the object is published.
    pub fn record_object(&self, trail: &Arc<Trail>, source: u64, type_and_time: Option<(&str, i64)>) {
        if type_and_time.is_some() {
            self.decoded.insert(self.key((source, type_and_time)), trail.clone());
        }
        // A transform may leave only the source to go by. That must not implicate the readings of the original device.
        if source != trail.first_source {
            self.decoded.insert(self.key((source, None::<(&str, i64)>)), trail.clone());
        }
    }

    fn trail_of(&self, source: u64, body: &[u8]) -> Option<Arc<Trail>> {
        if !self.decoded.is_used() {
            return None;
        }
        let fields = JsonFields::parse(body, &JsonLimits::default()).ok();
        let text = |name| json::string(fields.as_ref()?.get(name)?, name).ok();
        let (kind, time_ms) = (text("type"), text("time").and_then(|time| timestamps::parse(&time).ok()));
        let trail = self.decoded.get(self.key((source, kind.as_deref().zip(time_ms))))?;
        let is_current = trail.hops.iter().all(|(_, input)| input.filter.strong_count() > 0);
        (is_current && trail.extended_at.elapsed() < RETENTION).then_some(trail)
    }

    fn key(&self, value: impl Hash) -> u64 {
        self.hasher.hash_one(value)
    }
}

/// A loop that an output is part of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedbackLoop {
    /// The name and the filter of each input in the loop, starting with the one that receives the output's messages.
    pub inputs: Vec<(Arc<str>, Arc<str>)>,
    /// How many messages the output has skipped because of it.
    pub skipped: u64,
}

struct DetectedLoop {
    inputs: Vec<InputRef>,
    skipped: u64,
    last_message_id: u64,
    proven_at: Instant,
    skipped_at: Instant,
}

/// One output's part in the detection, for one target.
pub(super) struct OutputLoopGuard {
    detector: Arc<LoopDetector>,
    output: u64,
    tenant: Tenant,
    endpoint: RemoteEndpoint,
    detected: Mutex<Option<DetectedLoop>>,
}

/// The message has come round in a loop, and must not be sent.
#[derive(Debug)]
pub(super) struct InLoop;

impl OutputLoopGuard {
    pub(super) fn new(detector: Arc<LoopDetector>, output: u64, tenant: Tenant, endpoint: RemoteEndpoint) -> Self {
        Self { detector, output, tenant, endpoint, detected: Mutex::default() }
    }

    /// Checks a message before it is sent. `topic` is what an input would see.
    pub(super) fn check(
        self: &Arc<Self>,
        message_id: u64,
        source: u64,
        topic: &str,
        body: &[u8],
    ) -> Result<LoopTrace, InLoop> {
        if !self.detector.has_inputs.load(Ordering::Relaxed) {
            return Ok(LoopTrace::default());
        }
        let trail = self.detector.trail_of(source, body);
        if let Some(trail) = &trail {
            self.check_trail(message_id, trail)?;
        }
        let message = SentMessage { output: self.output, source, trail };
        Ok(LoopTrace(Some(TracedMessage { guard: self.clone(), topic: topic.into(), message })))
    }

    fn check_trail(&self, message_id: u64, trail: &Trail) -> Result<(), InLoop> {
        let Some(last_pass) = trail.hops.iter().rposition(|(output, _)| *output == self.output) else { return Ok(()) };
        let passes = trail.hops.iter().filter(|(output, _)| *output == self.output).count();
        let inputs = || trail.hops[last_pass..].iter().map(|(_, input)| input);
        let mut detected = self.detected.lock();
        // Once a loop is proven, its messages are skipped at their first return.
        let is_known = |known: &DetectedLoop| {
            let filters = known.inputs.iter().map(|input| input.filter.as_ptr().cast::<u8>());
            known.proven_at.elapsed() < RETENTION && filters.eq(inputs().map(|input| input.filter.as_ptr().cast()))
        };
        let now = Instant::now();
        let known = match &mut *detected {
            detected if passes >= MAX_PASSES => {
                let (skipped, last_message_id) =
                    detected.as_ref().map_or((0, 0), |earlier| (earlier.skipped, earlier.last_message_id));
                let inputs = inputs().cloned().collect();
                detected.insert(DetectedLoop { inputs, skipped, last_message_id, proven_at: now, skipped_at: now })
            }
            Some(known) if is_known(known) => known,
            _ => return Ok(()),
        };
        known.skipped_at = now;
        // A message is checked again at each retry of an earlier one.
        if message_id > known.last_message_id {
            known.last_message_id = message_id;
            known.skipped += 1;
        }
        Err(InLoop)
    }

    /// The loop in which messages were recently skipped, unless one of its inputs has been changed since.
    pub(super) fn detected_loop(&self) -> Option<FeedbackLoop> {
        let detected = self.detected.lock();
        let detected = detected.as_ref().filter(|detected| detected.skipped_at.elapsed() < RETENTION)?;
        // The filter is copied, so that the report does not keep it alive.
        let describe = |input: &InputRef| Some((input.name.clone(), Arc::from(&*input.filter.upgrade()?)));
        let inputs = detected.inputs.iter().map(describe).collect::<Option<_>>()?;
        Some(FeedbackLoop { inputs, skipped: detected.skipped })
    }
}

/// Travels with an outgoing message to its transport, which knows the bytes that are sent.
#[derive(Clone, Default)]
pub struct LoopTrace(Option<TracedMessage>);

#[derive(Clone)]
struct TracedMessage {
    guard: Arc<OutputLoopGuard>,
    topic: Box<str>,
    message: SentMessage,
}

impl LoopTrace {
    /// Remembers the payload. Call this before it is sent.
    pub fn record(&self, payload: &[u8]) {
        let Some(TracedMessage { guard, topic, message }) = &self.0 else { return };
        let OutputLoopGuard { detector, tenant, endpoint, .. } = &**guard;
        let is_broker = endpoint.scheme.starts_with("mqtt");
        // A device can send a bare value such as `ON` by itself, but hardly one with the same time or message id.
        let is_unique = [&b"\"time\""[..], b"Tidegate-Message-Id"]
            .iter()
            .any(|marker| memchr::memmem::find(payload, marker).is_some());
        let locations = [
            is_broker.then(|| Location::of_broker(endpoint)),
            (!is_broker || is_loopback(endpoint)).then_some(Location::Gateway),
            is_unique.then_some(Location::Anywhere),
        ];
        let content = detector.key((tenant.as_str(), &**topic, payload));
        for location in locations.into_iter().flatten() {
            detector.sent.insert(detector.key((content, location)), message.clone());
        }
    }

    /// How many hops the message has behind it.
    pub(super) fn hops(&self) -> usize {
        self.0.as_ref().and_then(|traced| traced.message.trail.as_ref()).map_or(0, |trail| trail.hops.len())
    }
}

impl fmt::Debug for LoopTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoopTrace").field("hops", &self.hops()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGINAL_DEVICE: u64 = 1;

    /// An output to a broker, and an input that reads one.
    struct Site {
        guard: Arc<OutputLoopGuard>,
        input_broker: RemoteEndpoint,
        filter: Arc<str>,
        last_id: u64,
    }

    impl Site {
        fn new(output_host: &str, input_host: &str) -> Self {
            let broker = |host: &str| RemoteEndpoint { scheme: "mqtt", host: host.to_owned(), port: 1883 };
            let detector = Arc::new(LoopDetector::new());
            detector.watch_input();
            let guard = Arc::new(OutputLoopGuard::new(detector, 7, "edge".into(), broker(output_host)));
            Self { guard, input_broker: broker(input_host), filter: "site/#".into(), last_id: 0 }
        }

        /// Sends a message of `source`, of which the input makes an object for `decoded_source`. Returns false if the
        /// output skips it.
        fn send(&mut self, source: u64, body: &str, decoded_source: u64, decoded_type: &str) -> bool {
            self.last_id += 1;
            let Ok(trace) = self.guard.check(self.last_id, source, "site/a", body.as_bytes()) else { return false };
            trace.record(body.as_bytes());
            let input = InputRef { name: "in".into(), filter: Arc::downgrade(&self.filter) };
            let OutputLoopGuard { detector, tenant, .. } = &*self.guard;
            if let Some(trail) =
                detector.find_trail(tenant, &input, Some(&self.input_broker), "site/a", body.as_bytes())
            {
                detector.record_object(&trail, decoded_source, Some((decoded_type, 0)));
            }
            true
        }

        /// How often a message and its descendants are sent, up to 10.
        fn count_rounds(&mut self, body: &str, decoded_source: u64, decoded_type: &str) -> usize {
            let source = |round| if round == 0 { ORIGINAL_DEVICE } else { decoded_source };
            (0..10).take_while(|round| self.send(source(*round), body, decoded_source, decoded_type)).count()
        }
    }

    const BODY: &str = r#"{"type":"t","time":"1970-01-01T00:00:00Z"}"#;

    #[test]
    fn loop_ends_and_is_reported_until_the_input_changes() {
        let mut site = Site::new("broker.example", "10.0.0.1");
        assert_eq!(site.count_rounds(BODY, 2, "t"), MAX_PASSES);
        assert_eq!(site.count_rounds(BODY, 2, "t"), 1);
        let expected = FeedbackLoop { inputs: vec![("in".into(), "site/#".into())], skipped: 2 };
        assert_eq!(site.guard.detected_loop(), Some(expected));
        site.filter = "site/in/#".into();
        assert_eq!(site.guard.detected_loop(), None);
        assert!(site.send(2, BODY, 3, "t"));
    }

    #[test]
    fn bare_values_loop_only_at_the_same_broker() {
        assert_eq!(Site::new("localhost", "127.0.0.1").count_rounds("ON", 2, "t"), MAX_PASSES);
        assert_eq!(Site::new("cloud.example", "127.0.0.1").count_rounds("ON", 2, "t"), 10);
    }

    #[test]
    fn input_may_add_other_objects_to_the_original_device() {
        for body in [BODY, "21.5"] {
            assert_eq!(Site::new("a", "a").count_rounds(body, ORIGINAL_DEVICE, "derived"), 10);
        }
    }
}
