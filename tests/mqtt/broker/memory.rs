//! Loads of one user that must not exhaust the memory of the small profile, or harm another user.
//!
//! The loads are small by default. `LOAD_FACTOR=1` runs them at a size that once took 325 to 690 MB, and `LOAD_FACTOR=10`
//! at ten times that. Use a release binary for those, and `--nocapture` to see the peaks.

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket as _, MqttPacket};
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::subscribe::{MqttSubscribe, TopicSubscription};

use super::{HOUR, TestBroker, UNMATCHED, line};
use crate::harness::{Mqtt5Client, Mqtt5Login, PASSWORD, eventually, publication};

/// What keeps the release binary, which idles at 43 MB, below 128 MB.
const MAX_GROWTH_KIB: u64 = 80 << 10;
/// The limit for the default size of a load, which stays within the broker's own budget.
const MAX_DEFAULT_GROWTH_KIB: u64 = 32 << 10;

fn load_factor() -> Option<usize> {
    std::env::var("LOAD_FACTOR").ok().map(|factor| factor.parse().expect("LOAD_FACTOR is a whole number"))
}

/// Chooses the size of a load.
fn size(default: usize, full: usize) -> usize {
    load_factor().map_or(default, |factor| factor * full)
}

/// A gateway in the small profile. The user `greedy` causes the load, and the administrator is the well-behaved one.
struct LoadTest {
    broker: TestBroker,
    name: &'static str,
    idle_kib: u64,
}

impl LoadTest {
    async fn start(name: &'static str) -> Self {
        let mut broker = TestBroker::with_config("[limits]\nprofile = 'small'").await;
        broker.gateway.add_user("edge", "greedy", "").await;
        broker.allow("greedy", &["load/#"], &["load/#"]).await;
        broker.new_session("display", "hall/#", 1).await.disconnect().await;
        broker.publish("hall/temp", 1, "before").await;
        let idle_kib = broker.gateway.rss_kib();
        Self { broker, name, idle_kib }
    }

    /// Returns `None` if the gateway refuses the session.
    async fn greedy_session(&self, id: &str) -> Option<Mqtt5Client> {
        Mqtt5Login::new(id).user("greedy", PASSWORD).persistent(HOUR).try_connect(self.broker.addr()).await.ok()
    }

    async fn abandon_sessions(&self, count: usize) {
        for number in 0..count {
            if let Some(mut client) = self.greedy_session(&format!("random{number}")).await {
                client.subscribe("load/#", 1).await;
                client.disconnect().await;
            }
        }
    }

    /// Publishes with QoS 1, as fast as the gateway accepts it.
    async fn flood(&self, count: usize, payload_bytes: usize, topic: impl Fn(usize) -> String) {
        let mut client = Mqtt5Login::new("flood").user("greedy", PASSWORD).connect(self.broker.addr()).await;
        for first in (0..count).step_by(1_000) {
            let numbers = first..count.min(first + 1_000);
            for number in numbers.clone() {
                let message = publication(&topic(number), 1, vec![b'x'; payload_bytes]);
                let packet = MqttPublish { packet_id: Some(1 + (number - first) as u16), ..message };
                client.send_bytes(&packet.to_bytes().unwrap()).await;
            }
            for _ in numbers {
                assert!(matches!(client.next().await, Some(MqttPacket::PubAck5(ack)) if ack.reason_code <= UNMATCHED));
            }
        }
    }

    /// Checks the well-behaved user and the memory, before and after a restart.
    async fn finish(mut self) {
        for (phase, queued) in [("under load", "hall/temp before"), ("after a restart", "hall/temp under load")] {
            let broker = &mut self.broker;
            let mut display = broker.resume("display").await;
            assert_eq!(broker.drain(&mut display, "hall/marker").await, [queued], "{phase}");
            display.disconnect().await;
            broker.publish("hall/temp", 1, phase).await;
            let topic = format!("cellar/{phase}");
            broker.retain(&topic, "on").await;
            let mut newcomer = broker.new_session(phase, &topic, 1).await;
            assert_eq!(line(&newcomer.receive().await), format!("{topic} on"));

            let (peak_kib, idle_kib) = (broker.gateway.peak_rss_kib(), self.idle_kib);
            #[allow(clippy::print_stdout, reason = "the peaks are the result of a run with LOAD_FACTOR")]
            {
                println!("{}, {phase}: peak RSS {} MiB, idle {} MiB", self.name, peak_kib >> 10, idle_kib >> 10);
            }
            assert!(peak_kib < idle_kib + MAX_GROWTH_KIB, "{phase}: a peak of {peak_kib} KiB, from {idle_kib} KiB");
            if load_factor().is_none() {
                // Right after a burst, the allocator still keeps a varying amount of freed memory.
                let limit_kib = idle_kib + MAX_DEFAULT_GROWTH_KIB;
                let description = format!("{phase}: memory falls from {peak_kib} KiB to less than {limit_kib} KiB");
                eventually(&description, async || (broker.gateway.rss_kib() < limit_kib).then_some(())).await;
            }
            if phase == "under load" {
                broker.restart().await;
            }
        }
    }
}

/// Subscribes with QoS 1 and an identifier, whatever the gateway answers.
async fn subscribe_all(client: &mut Mqtt5Client, filters: &[String]) {
    for chunk in filters.chunks(200) {
        let filters = chunk.iter().map(|filter| TopicSubscription::new_simple(filter.clone(), 1)).collect();
        client.send(&MqttSubscribe::new(1, filters, vec![Property::SubscriptionIdentifier(268_435_455)])).await;
        assert!(matches!(client.response().await, Some(MqttPacket::SubAck5(_))));
    }
}

#[tokio::test]
async fn sessions_with_deep_filters() {
    let test = LoadTest::start("deep filters").await;
    for session in 0..size(4, 12) {
        let Some(mut client) = test.greedy_session(&format!("deep{session}")).await else { continue };
        let filters: Vec<_> = (0..390).map(|number| format!("load/{session}-{number}{}", "/".repeat(126))).collect();
        subscribe_all(&mut client, &filters).await;
        client.disconnect().await;
    }
    test.finish().await;
}

#[tokio::test]
async fn all_sessions_of_a_tenant_are_abandoned() {
    let test = LoadTest::start("1,000 abandoned sessions").await;
    test.abandon_sessions(size(200, 1_000)).await;
    test.flood(size(4_200, 8_000), 1, |_| "load/x".to_owned()).await;
    test.finish().await;
}

#[tokio::test]
async fn abandoned_sessions_get_many_messages() {
    let test = LoadTest::start("150 abandoned sessions").await;
    test.abandon_sessions(size(150, 150)).await;
    // More than `mqtt.queue_bytes`.
    test.flood(size(9_000, 100_000), 4, |_| "load/x".to_owned()).await;
    test.finish().await;
}

#[tokio::test]
async fn one_session_joins_many_shared_groups() {
    let test = LoadTest::start("shared groups").await;
    for session in 0..size(1, 1) {
        let Some(mut client) = test.greedy_session(&format!("groups{session}")).await else { continue };
        let groups = if load_factor().is_some() { 10_000 } else { 2_000 };
        let filters: Vec<_> = (0..groups).map(|number| format!("$share/g{session}-{number}/load/x")).collect();
        subscribe_all(&mut client, &filters).await;
        client.disconnect().await;
    }
    test.flood(size(200, 1_500), 1, |_| "load/x".to_owned()).await;
    assert!(test.broker.dropped("queue_full").await > 0, "subscription identifiers count towards the queue");
    test.finish().await;
}

#[tokio::test]
async fn many_subscribers_stop_acknowledging() {
    let test = LoadTest::start("stalled subscribers").await;
    let count = size(60, 40).min(400);
    let mut stalled = Vec::new();
    for number in 0..count {
        let login = Mqtt5Login::new(&format!("stalled{number}")).property(Property::ReceiveMaximum(1));
        let mut client = login.user("greedy", PASSWORD).connect(test.broker.addr()).await;
        assert_eq!(client.subscribe(&format!("load/{number}"), 1).await, 1);
        stalled.push(client);
    }
    test.flood(20 * count, 50_000, |number| format!("load/{}", number % count)).await;
    assert!(test.broker.dropped("memory_full").await > 0);
    test.finish().await;
}
