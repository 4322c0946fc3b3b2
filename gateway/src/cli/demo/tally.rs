//! Counts the demo's messages and checks the delivery guarantees. No I/O and no clock.
//!
//! Devices record what they sent and what was accepted. Consumers record what they received and acknowledged. A message
//! is identified by its device and timestamp, which survive every filter and transform, so the two sides are counted
//! independently.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum MessageKind {
    Temperature,
    Humidity,
    DoorOpened,
    Overheat,
    /// Sent only by the MQTT device.
    Level,
}

impl MessageKind {
    pub(super) const ALL: [Self; 5] =
        [Self::Temperature, Self::Humidity, Self::DoorOpened, Self::Overheat, Self::Level];

    /// The kind of an HTTP device's `number`th message. Every ten messages contain six temperatures, two humidity
    /// readings, an event and an alarm.
    pub(super) fn from_sequence(number: u64) -> Self {
        match number % 10 {
            3 | 7 => Self::Humidity,
            5 => Self::DoorOpened,
            9 => Self::Overheat,
            _ => Self::Temperature,
        }
    }

    /// The topic whose subscription matches this kind.
    pub(super) fn topic(self) -> Option<DemoTopic> {
        match self {
            Self::Temperature => Some(DemoTopic::Temperatures),
            Self::Humidity => None,
            Self::DoorOpened | Self::Overheat => Some(DemoTopic::Watch),
            Self::Level => Some(DemoTopic::Levels),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DemoTopic {
    /// Measurements of one type, with unneeded fragments removed. One consumer.
    Temperatures,
    /// All events and alarms of the tenant. One consumer, shared by two clients.
    Watch,
    /// One consumer, over MQTT.
    Levels,
}

impl DemoTopic {
    pub(super) const ALL: [Self; 3] = [Self::Temperatures, Self::Watch, Self::Levels];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Temperatures => "temperatures",
            Self::Watch => "watch",
            Self::Levels => "levels",
        }
    }
}

/// A device id and the message's Unix timestamp in milliseconds.
pub(super) type MessageKey = (u64, i64);

struct SentMessage {
    kind: MessageKind,
    /// When the latest attempt to send it started.
    sent_at: Instant,
    accepted: bool,
    delivered: bool,
}

/// Delivery counters for one topic.
#[derive(Debug, Default)]
pub(super) struct TopicCounts {
    /// The ids that the gateway assigned to the stored messages.
    message_ids: HashSet<u64>,
    /// The newest timestamp received from each device.
    newest_time_by_device: HashMap<u64, i64>,
    /// Messages received at least once.
    pub(super) delivered: u64,
    /// Frames with a message id that was received before.
    pub(super) redelivered: u64,
    /// Messages stored twice, because the first POST got no response and was retried.
    pub(super) duplicated: u64,
    pub(super) acknowledged: u64,
    /// Messages that arrived out of order for their device.
    pub(super) out_of_order: u64,
    /// Messages that were never sent, do not match the subscription, or were not transformed as it specifies.
    pub(super) unexpected: u64,
    /// Time from POST to frame, in order of arrival.
    latencies: Vec<Duration>,
}

impl TopicCounts {
    /// Number of messages that the topic has stored.
    pub(super) fn stored(&self) -> u64 {
        self.message_ids.len() as u64
    }

    pub(super) fn latency_percentile(&self, percent: usize) -> Duration {
        let mut sorted = self.latencies.clone();
        sorted.sort_unstable();
        let last = sorted.len().saturating_sub(1);
        sorted.get((sorted.len() * percent / 100).min(last)).copied().unwrap_or_default()
    }
}

/// Client-side counts for one gateway process. They are kept per process because the gateway's metrics reset on
/// restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ProcessCounts {
    /// Messages that match a subscription and got a 2xx response.
    pub(super) accepted: u64,
    /// POSTs of such messages that got no response. They may or may not be stored.
    pub(super) unanswered: u64,
    pub(super) frames: u64,
    pub(super) acknowledged: u64,
}

/// Everything that the devices sent and the consumers received.
#[derive(Default)]
pub(super) struct Tally {
    sent: HashMap<MessageKey, SentMessage>,
    /// Messages that got a 2xx response, by kind.
    accepted_by_kind: HashMap<MessageKind, u64>,
    /// POSTs that got no response.
    pub(super) unanswered: u64,
    topics: [TopicCounts; DemoTopic::ALL.len()],
    generations: [ProcessCounts; 2],
}

/// The last message id per device that a consumer has seen on its current connection.
#[derive(Default)]
pub(super) struct LastSeenIds(HashMap<u64, u64>);

impl Tally {
    /// Records the start of a POST, which may be a retry.
    pub(super) fn record_attempt(&mut self, key: MessageKey, kind: MessageKind, now: Instant) {
        let sent = SentMessage { kind, sent_at: now, accepted: false, delivered: false };
        self.sent.entry(key).or_insert(sent).sent_at = now;
    }

    /// Records a 2xx response from the gateway process `generation`.
    pub(super) fn record_accepted(&mut self, key: MessageKey, generation: usize) {
        let Some(sent) = self.sent.get_mut(&key).filter(|sent| !sent.accepted) else { return };
        sent.accepted = true;
        *self.accepted_by_kind.entry(sent.kind).or_default() += 1;
        self.generations[generation].accepted += u64::from(sent.kind.topic().is_some());
    }

    /// Records a POST that got no response.
    pub(super) fn record_unanswered(&mut self, kind: MessageKind, generation: usize) {
        self.unanswered += 1;
        self.generations[generation].unanswered += u64::from(kind.topic().is_some());
    }

    /// Records a received frame. `key` is `None` if the body could not be parsed. `is_transformed` says whether the
    /// body has exactly the fragments that the subscription selects.
    pub(super) fn record_frame(
        &mut self,
        (topic, generation): (DemoTopic, usize),
        last_seen: &mut LastSeenIds,
        (key, id): (Option<MessageKey>, u64),
        is_transformed: bool,
        now: Instant,
    ) {
        self.generations[generation].frames += 1;
        let counts = &mut self.topics[topic as usize];
        let sent = key.and_then(|key| Some((key, self.sent.get_mut(&key)?)));
        let Some(((device, time_ms), sent)) =
            sent.filter(|(_, sent)| is_transformed && sent.kind.topic() == Some(topic))
        else {
            counts.unexpected += 1;
            return;
        };
        if last_seen.0.insert(device, id).is_some_and(|last| last >= id) {
            counts.out_of_order += 1;
        }
        if !counts.message_ids.insert(id) {
            counts.redelivered += 1;
            return;
        }
        match counts.newest_time_by_device.insert(device, time_ms) {
            Some(newest) if newest > time_ms => counts.out_of_order += 1,
            _ => {}
        }
        if std::mem::replace(&mut sent.delivered, true) {
            counts.duplicated += 1;
        } else {
            counts.delivered += 1;
            counts.latencies.push(now.duration_since(sent.sent_at));
        }
    }

    pub(super) fn record_ack(&mut self, topic: DemoTopic, generation: usize) {
        self.topics[topic as usize].acknowledged += 1;
        self.generations[generation].acknowledged += 1;
    }

    pub(super) fn total_sent(&self) -> u64 {
        self.sent.len() as u64
    }

    pub(super) fn accepted_by_kind(&self, kind: MessageKind) -> u64 {
        self.accepted_by_kind.get(&kind).copied().unwrap_or_default()
    }

    pub(super) fn total_accepted(&self) -> u64 {
        self.accepted_by_kind.values().sum()
    }

    pub(super) fn topic_counts(&self, topic: DemoTopic) -> &TopicCounts {
        &self.topics[topic as usize]
    }

    /// Number of accepted messages that have not been delivered yet. Any that remain at the end are lost.
    pub(super) fn pending(&self, topic: DemoTopic) -> u64 {
        let is_pending = |sent: &&SentMessage| sent.accepted && !sent.delivered && sent.kind.topic() == Some(topic);
        self.sent.values().filter(is_pending).count() as u64
    }

    pub(super) fn total_pending(&self) -> u64 {
        DemoTopic::ALL.iter().map(|topic| self.pending(*topic)).sum()
    }

    /// Describes each violated delivery guarantee. Call this once no messages are in flight.
    pub(super) fn violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for topic in DemoTopic::ALL {
            let &TopicCounts { out_of_order, unexpected, .. } = self.topic_counts(topic);
            for (count, description) in [
                (self.pending(topic), "accepted and never delivered"),
                (out_of_order, "delivered before older ones of the same device"),
                (unexpected, "delivered that do not match the subscription"),
            ] {
                if count > 0 {
                    violations.push(format!("queue {}: {count} messages {description}", topic.name()));
                }
            }
        }
        violations
    }

    pub(super) fn process_counts(&self, generation: usize) -> ProcessCounts {
        self.generations[generation]
    }
}

/// The gateway's own metrics and object counts at the end of the demo.
#[derive(Clone, Debug, Default)]
pub(super) struct GatewayStats {
    pub(super) appended: u64,
    pub(super) delivered: u64,
    pub(super) acknowledged: u64,
    /// Object counts in the order of [`MessageKind::ALL`].
    pub(super) listed: [u64; MessageKind::ALL.len()],
}

impl GatewayStats {
    /// Describes each mismatch with the client-side counts. `generation` is the process that reported these statistics.
    pub(super) fn differences(&self, tally: &Tally, generation: usize) -> Vec<String> {
        let ProcessCounts { accepted, unanswered, frames, acknowledged } = tally.process_counts(generation);
        let mut differences = Vec::new();
        let mut compare = |description: &str, reported: u64, min: u64, max: u64| {
            if !(min..=max).contains(&reported) {
                let counts = if min == max { min.to_string() } else { format!("{min} to {max}") };
                differences.push(format!("{description}: the gateway reports {reported}, the demo counted {counts}"));
            }
        };
        compare("messages appended", self.appended, accepted, accepted + unanswered);
        compare("frames delivered", self.delivered, frames, frames);
        compare("acknowledgements", self.acknowledged, acknowledged, acknowledged);
        let [temperatures, humidity, doors, overheats, levels] = self.listed;
        let stored = |topic| tally.topic_counts(topic).stored();
        compare(
            "temperatures in the list",
            temperatures,
            stored(DemoTopic::Temperatures),
            stored(DemoTopic::Temperatures),
        );
        let accepted = tally.accepted_by_kind(MessageKind::Humidity);
        compare("humidities in the list", humidity, accepted, accepted + tally.unanswered);
        compare("levels in the list", levels, stored(DemoTopic::Levels), stored(DemoTopic::Levels));
        compare(
            "events and alarms in the lists",
            doors + overheats,
            stored(DemoTopic::Watch),
            stored(DemoTopic::Watch),
        );
        differences
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEVICE: u64 = 7;

    /// Accepted temperature messages from one device, one per millisecond.
    struct Fixture {
        tally: Tally,
        last_seen: LastSeenIds,
        start: Instant,
    }

    impl Fixture {
        fn new(count: i64) -> Self {
            let (mut tally, start) = (Tally::default(), Instant::now());
            for time_ms in 0..count {
                tally.record_attempt((DEVICE, time_ms), MessageKind::Temperature, start);
                tally.record_accepted((DEVICE, time_ms), 0);
            }
            Self { tally, last_seen: LastSeenIds::default(), start }
        }

        fn receive(&mut self, time_ms: i64, id: u64) {
            self.receive_frame(DemoTopic::Temperatures, Some((DEVICE, time_ms)), id, true);
        }

        fn receive_frame(&mut self, topic: DemoTopic, key: Option<MessageKey>, id: u64, is_transformed: bool) {
            let now = self.start + Duration::from_millis(id);
            self.tally.record_frame((topic, 0), &mut self.last_seen, (key, id), is_transformed, now);
            self.tally.record_ack(topic, 0);
        }

        fn counts(&self) -> &TopicCounts {
            self.tally.topic_counts(DemoTopic::Temperatures)
        }
    }

    #[test]
    fn eight_of_ten_messages_match_a_subscription() {
        let kinds: Vec<_> = (0..10).map(MessageKind::from_sequence).collect();
        let count_for = |topic| kinds.iter().filter(|kind| kind.topic() == Some(topic)).count();
        assert_eq!((count_for(DemoTopic::Temperatures), count_for(DemoTopic::Watch)), (6, 2));
        assert!(MessageKind::ALL.iter().all(|kind| kinds.contains(kind) != (*kind == MessageKind::Level)));
    }

    #[test]
    fn in_order_delivery_has_no_violations() {
        let mut fixture = Fixture::new(100);
        (0..100).for_each(|time_ms| fixture.receive(time_ms, time_ms.cast_unsigned() + 1));
        assert_eq!(fixture.tally.violations(), Vec::<String>::new());
        let counts = fixture.counts();
        assert_eq!((counts.delivered, counts.acknowledged, counts.stored()), (100, 100, 100));
        assert_eq!(counts.latency_percentile(50), Duration::from_millis(51));
        assert_eq!(counts.latency_percentile(99), Duration::from_millis(100));
        assert_eq!(TopicCounts::default().latency_percentile(99), Duration::ZERO);
    }

    #[test]
    fn missing_message_counts_as_lost() {
        let mut fixture = Fixture::new(3);
        fixture.receive(0, 1);
        fixture.receive(2, 3);
        assert_eq!((fixture.tally.pending(DemoTopic::Temperatures), fixture.tally.pending(DemoTopic::Watch)), (1, 0));
        assert_eq!(fixture.tally.violations(), ["queue temperatures: 1 messages accepted and never delivered"]);
    }

    #[test]
    fn unaccepted_message_is_not_pending() {
        let mut fixture = Fixture::new(1);
        fixture.receive(0, 1);
        fixture.tally.record_attempt((DEVICE, 1), MessageKind::Temperature, fixture.start);
        fixture.tally.record_unanswered(MessageKind::Temperature, 0);
        fixture.tally.record_attempt((DEVICE, 2), MessageKind::Humidity, fixture.start);
        fixture.tally.record_accepted((DEVICE, 2), 0);
        assert!(fixture.tally.violations().is_empty());
        assert_eq!((fixture.tally.total_sent(), fixture.tally.total_accepted(), fixture.tally.unanswered), (3, 2, 1));
    }

    #[test]
    fn older_message_after_a_newer_one_is_out_of_order() {
        let mut fixture = Fixture::new(2);
        fixture.receive(1, 1);
        fixture.receive(0, 2);
        assert_eq!(fixture.counts().out_of_order, 1);
        assert_eq!(fixture.tally.violations().len(), 1);
    }

    #[test]
    fn redelivery_after_a_reconnect_is_in_order() {
        let mut fixture = Fixture::new(3);
        (0..3).for_each(|time_ms| fixture.receive(time_ms, time_ms.cast_unsigned() + 1));
        fixture.last_seen = LastSeenIds::default();
        fixture.receive(1, 2);
        fixture.receive(2, 3);
        let counts = fixture.counts();
        assert_eq!((counts.delivered, counts.redelivered, counts.out_of_order), (3, 2, 0));
        fixture.receive(1, 2);
        assert_eq!(fixture.counts().out_of_order, 1, "ids never decrease within a connection");
    }

    #[test]
    fn retried_post_may_be_stored_twice() {
        let mut fixture = Fixture::new(1);
        fixture.tally.record_unanswered(MessageKind::Temperature, 0);
        fixture.receive(0, 1);
        fixture.receive(0, 2);
        let counts = fixture.counts();
        assert_eq!((counts.delivered, counts.duplicated, counts.stored()), (1, 1, 2));
        assert!(fixture.tally.violations().is_empty());
    }

    #[test]
    fn unsent_or_unmatched_message_is_unexpected() {
        let mut fixture = Fixture::new(1);
        fixture.tally.record_attempt((DEVICE, 9), MessageKind::Humidity, fixture.start);
        fixture.receive_frame(DemoTopic::Temperatures, Some((DEVICE, 9)), 1, true);
        fixture.receive_frame(DemoTopic::Temperatures, Some((DEVICE, 8)), 2, true);
        fixture.receive_frame(DemoTopic::Temperatures, None, 3, true);
        fixture.receive_frame(DemoTopic::Watch, Some((DEVICE, 0)), 4, true);
        fixture.receive_frame(DemoTopic::Temperatures, Some((DEVICE, 0)), 5, false);
        assert_eq!((fixture.counts().unexpected, fixture.tally.topic_counts(DemoTopic::Watch).unexpected), (4, 1));
        assert_eq!(fixture.tally.violations().len(), 3, "unexpected messages on two queues, and one lost message");
    }

    #[test]
    fn gateway_stats_must_match_the_tally() {
        let mut fixture = Fixture::new(2);
        fixture.receive(0, 1);
        fixture.receive(1, 2);
        let matching = GatewayStats { appended: 2, delivered: 2, acknowledged: 2, listed: [2, 0, 0, 0, 0] };
        assert!(matching.differences(&fixture.tally, 0).is_empty());
        for wrong in [
            GatewayStats { appended: 1, ..matching.clone() },
            GatewayStats { appended: 3, ..matching.clone() },
            GatewayStats { delivered: 3, ..matching.clone() },
            GatewayStats { acknowledged: 1, ..matching.clone() },
            GatewayStats { listed: [1, 0, 0, 0, 0], ..matching.clone() },
            GatewayStats { listed: [2, 1, 0, 0, 0], ..matching.clone() },
            GatewayStats { listed: [2, 0, 0, 1, 0], ..matching.clone() },
            GatewayStats { listed: [2, 0, 0, 0, 1], ..matching.clone() },
        ] {
            assert_eq!(wrong.differences(&fixture.tally, 0).len(), 1, "{wrong:?}");
        }
        fixture.tally.record_unanswered(MessageKind::Temperature, 0);
        let ambiguous = GatewayStats { appended: 3, ..matching };
        assert!(ambiguous.differences(&fixture.tally, 0).is_empty(), "a POST without a response may have been stored");
    }
}
