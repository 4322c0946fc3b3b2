//! A model of the gateway's input, for the tests and the fuzzer.

use std::collections::BTreeMap;

use crate::wit::{Announcement, Binding};
use crate::{Message, Outcome, decode};

/// The time at which messages arrive, unless a test changes it: 2027-01-15T08:00:00Z.
pub const NOW: i64 = 1_800_000_000_000;

/// An input that reads the node `g/n`.
#[derive(Default)]
pub struct ModelInput {
    catalog: BTreeMap<String, Announcement>,
    /// The decoder's state.
    pub state: Vec<u8>,
    /// See [`Message::connection_id`].
    pub connection_id: u64,
    /// Added to [`NOW`].
    pub elapsed_ms: i64,
    /// Whether new announcements are refused.
    pub refuses: bool,
}

impl ModelInput {
    /// Decodes a message on `spBv1.0/g/TOPIC`.
    ///
    /// # Panics
    /// If the gateway would refuse the result with its default limits.
    pub fn receive(&mut self, topic: &str, payload: &[u8]) -> Outcome {
        let topic = format!("spBv1.0/g/{topic}");
        let (mut outcome, mut state) = self.decode(&topic, payload);
        if let Some(announcement) = outcome.announcement.clone().filter(|_| !self.refuses) {
            assert!(announcement.unusable.len() <= 512);
            assert!(announcement.reads.iter().all(|read| read.data.len() <= 512 << 10));
            self.catalog.insert(announcement.key.clone(), announcement);
            (outcome, state) = self.decode(&topic, payload);
        }
        assert!(state.len() <= 64 << 10);
        assert!(outcome.objects.len() <= 1000);
        assert!(
            outcome.objects.iter().map(|object| object.body.to_json().len() + object.device.len()).sum::<usize>()
                < 1 << 20
        );
        for object in &outcome.objects {
            serde_json::from_str::<serde_json::Value>(&object.body.to_json()).expect("invariant: bodies are JSON");
        }
        self.state = state;
        outcome
    }

    fn decode(&self, topic: &str, payload: &[u8]) -> (Outcome, Vec<u8>) {
        let mut bindings = Vec::new();
        for Announcement { reads, device, .. } in self.catalog.values() {
            if let Some((read, device)) = reads.iter().find(|read| read.topic == topic).zip(device.as_ref()) {
                bindings.push(Binding { device: device.id.clone(), name: String::new(), data: read.data.clone() });
            }
        }
        let arrival = NOW + self.elapsed_ms;
        let message = Message {
            topic,
            payload,
            arrival,
            connection_id: self.connection_id,
            is_timeout: false,
            bindings: &bindings,
        };
        let mut state = self.state.clone();
        (decode(&message, &mut state), state)
    }
}

/// Decodes a series of messages. Each is a byte for its topic, a byte for its length, and its payload.
pub fn fuzz(mut data: &[u8]) {
    const TOPICS: [&str; 6] = ["NBIRTH/n", "NDATA/n", "NDEATH/n", "DBIRTH/n/d", "DDATA/n/d", "DDEATH/n/d"];
    let mut input = ModelInput::default();
    while let [topic, length, rest @ ..] = data {
        let (payload, rest) = rest.split_at(rest.len().min(usize::from(*length)));
        input.receive(TOPICS[usize::from(*topic) % TOPICS.len()], payload);
        data = rest;
    }
}
