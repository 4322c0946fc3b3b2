//! Drops the bridge's own messages if a broker accepts the bridge flag but still sends them back, as EMQX does.
//!
//! A message that equals one of the bridge's proves nothing, because somebody may really have published it. So each
//! connection with a two-way filter first subscribes to [`PROBE_TOPIC`] and publishes a random token there. Only if the
//! token comes back does the bridge drop anything: one incoming copy for each message that it has recently sent.
//!
//! The token goes ahead of all messages, so it returns ahead of their copies, and nothing has to wait for a timeout.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use tidegate_client::failure::ClientFailure;
use tidegate_client::mqtt::{MqttClient, RemoteFilter, RemoteMessage, RetainForwardRule, random_client_id};
use tokio::time::Instant;

/// Because of its `$`, the other broker's subscribers to `#` do not get it.
const PROBE_TOPIC: &str = "$tidegate/echo";
/// Far above the ids of the session and of the subscriptions, and below those of the notifications.
pub(super) const PROBE_PACKET_ID: u16 = u16::MAX - 2;
/// Some brokers close the connection for a forbidden topic, so after this many unanswered probes, every other
/// connection does without. The cause may also have been the network.
const MAX_UNANSWERED_PROBES: u8 = 3;
/// Without a probe, this many apparent echoes cause a warning.
const ECHOES_TO_WARN: u32 = 3;
/// A message is remembered for one to two generations, each of which ends at this age or size.
const GENERATION_PERIOD: Duration = Duration::from_secs(30);
const GENERATION_MESSAGES: usize = 16_384;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ProbeStep {
    /// The protocol or the filters rule out echoes.
    #[default]
    Unneeded,
    Subscribing,
    Publishing,
    Done,
    Forbidden,
}

/// Follows the connections to one address, because a resumed session can deliver the echoes of the previous one.
#[derive(Default)]
pub(super) struct EchoFilter {
    step: ProbeStep,
    /// `None` once it has come back.
    token: Option<String>,
    unanswered_probes: u8,
    is_echoing: bool,
    apparent_echoes: u32,
    /// Whether the other broker is known to lack the two-way subscriptions, so that nothing comes back.
    pub(super) is_unsubscribed: bool,
    sent: SentMessages,
}

impl EchoFilter {
    /// Call this after each login.
    pub(super) fn start(&mut self, may_echo: bool, client: &mut MqttClient) -> Result<(), ClientFailure> {
        self.apparent_echoes = 0;
        if !may_echo {
            *self = Self::default();
            return Ok(());
        }
        if self.unanswered_probes >= MAX_UNANSWERED_PROBES {
            self.unanswered_probes -= 1;
            self.give_up();
            return Ok(());
        }
        self.step = ProbeStep::Subscribing;
        self.unanswered_probes += 1;
        let request = RemoteFilter { filter: PROBE_TOPIC, qos: 0, retained: RetainForwardRule::Never };
        client.encoder.subscribe(PROBE_PACKET_ID, request)
    }

    fn give_up(&mut self) {
        self.step = ProbeStep::Forbidden;
        self.is_echoing = false;
    }

    /// Whether outgoing messages must wait, so that the token goes first.
    pub(super) fn is_subscribing(&self) -> bool {
        self.step == ProbeStep::Subscribing
    }

    pub(super) fn has_probe_in_flight(&self) -> bool {
        self.step == ProbeStep::Publishing
    }

    /// Takes the probe's SUBACK.
    pub(super) fn send_probe(&mut self, is_granted: bool, client: &mut MqttClient) -> Result<(), ClientFailure> {
        if !is_granted {
            self.unanswered_probes = 0;
            self.give_up();
            return Ok(());
        }
        self.step = ProbeStep::Publishing;
        let payload = self.token.insert(random_client_id()).clone().into();
        let topic = PROBE_TOPIC.to_owned();
        client.encoder.publish(RemoteMessage {
            topic,
            payload,
            qos: 1,
            packet_id: PROBE_PACKET_ID,
            ..Default::default()
        })
    }

    /// Takes the probe's PUBACK. The token can come back before or after it.
    pub(super) fn finish_probe(&mut self, client: &mut MqttClient) -> Result<(), ClientFailure> {
        // Mosquitto repeats acknowledgements when a session is resumed.
        if !self.has_probe_in_flight() {
            return Ok(());
        }
        self.step = ProbeStep::Done;
        self.unanswered_probes = 0;
        self.is_echoing = self.token.is_none();
        client.encoder.unsubscribe(PROBE_PACKET_ID, vec![PROBE_TOPIC.to_owned()])
    }

    /// Whether to pass the outgoing messages on two-way topics to [`EchoFilter::record_sent`].
    pub(super) fn is_active(&self) -> bool {
        self.step != ProbeStep::Unneeded && !self.is_unsubscribed
    }

    pub(super) fn record_sent(&mut self, topic: &str, payload: &[u8]) {
        self.sent.insert(topic, payload, Instant::now());
    }

    /// Whether an incoming message is to be dropped.
    pub(super) fn take_echo(&mut self, RemoteMessage { topic, payload, .. }: &RemoteMessage) -> bool {
        if self.step == ProbeStep::Unneeded {
            return false;
        }
        if topic == PROBE_TOPIC {
            // Other gateways use the same topic.
            self.is_echoing |= self.token.take_if(|token| token.as_bytes() == &payload[..]).is_some();
            return true;
        }
        let was_sent = self.sent.remove(topic, payload, Instant::now());
        self.apparent_echoes = self.apparent_echoes.saturating_add(was_sent.into());
        was_sent && self.is_echoing
    }

    pub(super) fn problem(&self) -> Option<String> {
        (self.step == ProbeStep::Forbidden && self.apparent_echoes >= ECHOES_TO_WARN).then(|| {
            format!(
                "the other broker seems to send the bridge's messages back; use MQTT 5, or allow the topic \
                 {PROBE_TOPIC} there and save the bridge again"
            )
        })
    }
}

/// Counts the recently sent messages by the hash of their topic and payload.
#[derive(Default)]
struct SentMessages {
    hasher: RandomState,
    older: HashMap<u64, u32>,
    newer: HashMap<u64, u32>,
    newer_since: Option<Instant>,
}

impl SentMessages {
    fn insert(&mut self, topic: &str, payload: &[u8], now: Instant) {
        self.expire(now);
        let count = self.newer.entry(self.hasher.hash_one((topic, payload))).or_default();
        *count = count.saturating_add(1);
    }

    /// Returns whether the message was there.
    fn remove(&mut self, topic: &str, payload: &[u8], now: Instant) -> bool {
        self.expire(now);
        let hash = self.hasher.hash_one((topic, payload));
        for generation in [&mut self.older, &mut self.newer] {
            let Some(count) = generation.remove(&hash) else { continue };
            if count > 1 {
                generation.insert(hash, count - 1);
            }
            return true;
        }
        false
    }

    fn expire(&mut self, now: Instant) {
        let age = now - *self.newer_since.get_or_insert(now);
        if age >= 2 * GENERATION_PERIOD {
            self.newer = HashMap::new();
        }
        if age >= GENERATION_PERIOD || self.newer.len() >= GENERATION_MESSAGES {
            self.older = std::mem::take(&mut self.newer);
            self.newer_since = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sent_message_matches_one_copy_until_it_is_too_old_or_crowded_out() {
        let start = Instant::now();
        let mut sent = SentMessages::default();
        for topic in ["twice", "twice", "late"] {
            sent.insert(topic, b"on", start);
        }
        let later = start + GENERATION_PERIOD;
        assert!(!sent.remove("twice", b"off", later));
        assert_eq!([(); 3].map(|()| sent.remove("twice", b"on", later)), [true, true, false]);
        let now = later + GENERATION_PERIOD;
        assert!(!sent.remove("late", b"on", now));

        for number in 0..=2 * GENERATION_MESSAGES {
            sent.insert("flood", &number.to_be_bytes(), now);
        }
        assert_eq!(sent.older.len() + sent.newer.len(), GENERATION_MESSAGES + 1);
        assert!(sent.remove("flood", &GENERATION_MESSAGES.to_be_bytes(), now));
    }
}
