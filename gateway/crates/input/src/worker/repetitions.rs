//! Drops the results of a message that its sender has repeated because the acknowledgement was lost.
//!
//! The DUP flag alone proves nothing, because the first attempt may never have arrived. Equal content alone proves
//! nothing either, because a meter can report two equal pulses in one second. So a repetition needs both: the flag, and
//! measurements or events that exist already with the same device, time and values.
//!
//! A sender resends each of its unacknowledged messages once, right after it has reconnected. Equal resent messages that
//! arrive together are therefore different pulses, and each needs a first attempt of its own to count as a repetition.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;

use tidegate_core::App;
use tidegate_core::device_data::object::NewObject;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::history::repeats::{find_measurements, has_event};
use tidegate_core::mixed_batch::ParsedObject;

use crate::metrics;

/// Resent messages that arrive within this time are taken to follow the same reconnection.
const BURST_MS: u64 = 10_000;
/// Equal pulses are close to each other in their sender's messages, so only the newest readings are needed.
const MAX_RECENT_READINGS: usize = 4_096;

/// A decoded message with the DUP flag.
pub(crate) struct ResentMessage {
    pub(crate) seq: u64,
    pub(crate) received_ms: i64,
    /// The indices of its objects among those of its batch.
    pub(crate) objects: Range<usize>,
}

/// A hash of a reading's device, time, type and values.
type Fingerprint = u64;

/// A reading of a resent message, whether that was dropped or stored.
struct ResentReading {
    seq: u64,
    received_ms: i64,
    fingerprint: Fingerprint,
}

/// Finds the repetitions of one input.
#[derive(Default)]
pub(crate) struct RepetitionFilter {
    hasher: RandomState,
    /// The resent readings of earlier batches, oldest first. Each accounts for one reading in history.
    recent: VecDeque<ResentReading>,
}

impl RepetitionFilter {
    /// Removes all results of the repetitions among `resent`. Earlier batches must have been committed.
    pub(crate) async fn remove_repetitions(
        &mut self,
        app: &App,
        resent: &[ResentMessage],
        objects: &mut Vec<(u64, ParsedObject)>,
        reports: &mut Vec<(u64, DiscreteReport)>,
    ) {
        let Some(first) = resent.first() else { return };
        // After a failed commit, the same messages are decoded again.
        self.recent.retain(|it| it.seq < first.seq && it.received_ms.abs_diff(first.received_ms) < BURST_MS);
        // If history cannot be read, storing a reading twice is better than holding it back.
        let Ok(mut unmatched) = self.count_unmatched(app, resent, objects).await else { return };
        let mut repetitions = Vec::new();
        let mut next_index = 0;
        for message in resent {
            for fingerprint in self.fingerprints(&objects[next_index..message.objects.start]) {
                *unmatched.entry(fingerprint).or_default() += 1;
            }
            next_index = message.objects.end;
            let own_objects = &objects[message.objects.clone()];
            if !has_own_times(own_objects, message.received_ms) {
                continue;
            }
            let fingerprints = self.fingerprints(own_objects);
            if take_all(&mut unmatched, &fingerprints) {
                repetitions.push(message);
            }
            self.remember(message, fingerprints);
        }
        metrics::INPUT_REPETITIONS.increment(repetitions.len() as u64);
        for message in repetitions.into_iter().rev() {
            objects.drain(message.objects.clone());
            reports.retain(|(_, report)| report.arrival.sequence != message.seq);
        }
    }

    /// For each reading of `resent`, counts the equal ones in history that no earlier resent message accounts for.
    async fn count_unmatched(
        &self,
        app: &App,
        resent: &[ResentMessage],
        objects: &[(u64, ParsedObject)],
    ) -> Result<HashMap<Fingerprint, usize>, ApiError> {
        let mut matched = HashMap::<Fingerprint, usize>::new();
        for reading in &self.recent {
            *matched.entry(reading.fingerprint).or_default() += 1;
        }
        let mut unmatched = HashMap::new();
        let mut measurements = Vec::new();
        // For each of `measurements`, its fingerprint, or `None` if it stands for a reading of an earlier batch.
        let mut fingerprints = Vec::new();
        let all_objects = resent.iter().map(|message| (&objects[message.objects.clone()], message.received_ms));
        let timed_objects = all_objects.filter(|(objects, received_ms)| has_own_times(objects, *received_ms));
        for (device, object) in timed_objects.flat_map(|(objects, _)| objects) {
            let Some(new) = reading_of(object) else { continue };
            let fingerprint = self.fingerprint(*device, new);
            if matches!(object, ParsedObject::Measurement(_)) {
                // A stored measurement matches only one of the list, so the earlier readings take theirs first.
                let earlier_count = matched.remove(&fingerprint).unwrap_or(0);
                measurements.extend(std::iter::repeat_n((*device, new), earlier_count + 1));
                fingerprints.extend(std::iter::repeat_n(None, earlier_count));
                fingerprints.push(Some(fingerprint));
            } else if !matched.contains_key(&fingerprint) && has_event(&app.store, *device, new).await? {
                unmatched.insert(fingerprint, 1);
            }
        }
        for (fingerprint, is_stored) in fingerprints.into_iter().zip(find_measurements(app, &measurements).await?) {
            if is_stored && let Some(fingerprint) = fingerprint {
                *unmatched.entry(fingerprint).or_default() += 1;
            }
        }
        Ok(unmatched)
    }

    fn remember(&mut self, message: &ResentMessage, fingerprints: Vec<Fingerprint>) {
        for fingerprint in fingerprints {
            if self.recent.len() == MAX_RECENT_READINGS {
                self.recent.pop_front();
            }
            self.recent.push_back(ResentReading { seq: message.seq, received_ms: message.received_ms, fingerprint });
        }
    }

    fn fingerprints(&self, objects: &[(u64, ParsedObject)]) -> Vec<Fingerprint> {
        objects.iter().filter_map(|(device, object)| Some(self.fingerprint(*device, reading_of(object)?))).collect()
    }

    fn fingerprint(&self, device: u64, new: &NewObject) -> Fingerprint {
        self.hasher.hash_one((device, new.time_ms, &*new.kind, &new.body[..]))
    }
}

fn reading_of(object: &ParsedObject) -> Option<&NewObject> {
    match object {
        ParsedObject::Measurement(new) | ParsedObject::Event(new) => Some(new),
        ParsedObject::Alarm(_) | ParsedObject::Update(_) => None,
    }
}

/// Whether a message has readings, and each has a time from the payload. Different messages can share a time of arrival.
fn has_own_times(objects: &[(u64, ParsedObject)], received_ms: i64) -> bool {
    let mut readings = objects.iter().filter_map(|(_, object)| reading_of(object)).peekable();
    readings.peek().is_some() && readings.all(|new| new.time_ms != received_ms)
}

/// Takes one unmatched reading for each fingerprint. If one is missing, takes none and returns false.
fn take_all(unmatched: &mut HashMap<Fingerprint, usize>, fingerprints: &[Fingerprint]) -> bool {
    let mut needed = HashMap::<Fingerprint, usize>::new();
    for fingerprint in fingerprints {
        *needed.entry(*fingerprint).or_default() += 1;
    }
    if needed.iter().any(|(fingerprint, count)| unmatched.get(fingerprint).unwrap_or(&0) < count) {
        return false;
    }
    for (fingerprint, count) in needed {
        *unmatched.entry(fingerprint).or_default() -= count;
    }
    true
}
