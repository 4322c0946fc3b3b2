//! Gives the objects and the changed states of a commit their ids, in the order of their messages.
//!
//! History is sorted by time and id, and a burst has many messages with one time. So only the ids can show a replay
//! which states came in which raw message: they directly follow its measurement, and an id is left out before the
//! states of a raw message without one.

use std::collections::{BTreeMap, VecDeque};

use super::device_state::ValueUpdate;
use crate::device_data::object::Arrival;
use crate::parsed_object::ParsedObject;

/// The ids of a commit, relative to the first.
pub(crate) struct RecordIds {
    pub(crate) objects: Vec<u64>,
    pub(super) states: Vec<u64>,
    /// The number of ids to allocate.
    pub(crate) count: u64,
    /// The raw message of the last id.
    last: Option<RawMessage>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct RawMessage {
    device: u64,
    sequence: u64,
    time_ms: i64,
}

/// The states of one device that have no id yet, each with its index.
type PendingStates = VecDeque<(usize, RawMessage)>;

/// Orders states among the raw messages of a commit. What rules store has no raw message, and follows all readings.
pub(super) fn state_sequence(arrival: Arrival) -> u64 {
    if arrival == Arrival::default() { u64::MAX } else { arrival.sequence }
}

impl RecordIds {
    pub(super) fn assign<'a>(objects: &[(u64, ParsedObject)], states: impl Iterator<Item = ValueUpdate<'a>>) -> Self {
        let mut ids = Self { objects: Vec::with_capacity(objects.len()), states: Vec::new(), count: 0, last: None };
        let mut pending = BTreeMap::<u64, PendingStates>::new();
        for (index, ValueUpdate { device, time_ms, arrival, .. }) in states.enumerate() {
            let message = RawMessage { device, sequence: state_sequence(arrival), time_ms };
            pending.entry(device).or_default().push_back((index, message));
            ids.states.push(0);
        }
        for (device, object) in objects {
            let (ParsedObject::Measurement(new), Some(states)) = (object, pending.get_mut(device)) else {
                ids.add_object(None);
                continue;
            };
            let sequence = new.arrival.sequence;
            ids.add_states(states, |other| other < sequence);
            ids.add_object(Some(RawMessage { device: *device, sequence, time_ms: new.time_ms }));
            ids.add_states(states, |other| other <= sequence);
        }
        for states in pending.values_mut() {
            ids.add_states(states, |_| true);
        }
        ids
    }

    fn add_object(&mut self, message: Option<RawMessage>) {
        self.objects.push(self.count);
        self.count += 1;
        self.last = message;
    }

    /// Adds the first states whose sequence `is_due` accepts.
    fn add_states(&mut self, states: &mut PendingStates, is_due: impl Fn(u64) -> bool) {
        while let Some((index, message)) = states.pop_front_if(|(_, message)| is_due(message.sequence)) {
            if self.last != Some(message) {
                self.count += 1;
            }
            self.states[index] = self.count;
            self.count += 1;
            self.last = Some(message);
        }
    }
}
