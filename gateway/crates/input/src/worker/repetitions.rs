//! Drops the results of a message that its sender has repeated because the acknowledgement was lost.
//!
//! The DUP flag alone proves nothing, because the first attempt may never have arrived. Equal content alone proves
//! nothing either, because a meter can report two equal pulses in one second. So a repetition needs both: the flag, and
//! measurements or events that exist already with the same device, time and values.

use std::collections::HashSet;
use std::ops::Range;

use tidegate_core::App;
use tidegate_core::device_data::object::NewObject;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::history::repeats::{find_measurements, has_event};
use tidegate_core::mixed_batch::ParsedObject;

/// A decoded message with the DUP flag.
pub(crate) struct ResentMessage {
    pub(crate) seq: u64,
    pub(crate) received_ms: i64,
    /// The indices of its objects among those of its batch.
    pub(crate) objects: Range<usize>,
}

/// Removes all results of the repetitions among `resent`. Earlier batches must have been committed.
pub(crate) async fn remove_repetitions(
    app: &App,
    resent: &[ResentMessage],
    objects: &mut Vec<(u64, ParsedObject)>,
    reports: &mut Vec<(u64, DiscreteReport)>,
) {
    // If history cannot be read, storing a reading twice is better than holding it back.
    let Ok(known) = find_known(app, resent, objects).await else { return };
    for message in resent.iter().rev() {
        let mut readings = message.objects.clone().filter(|index| reading_of(&objects[*index].1).is_some()).peekable();
        if readings.peek().is_some() && readings.all(|index| known.contains(&index)) {
            objects.drain(message.objects.clone());
            reports.retain(|(_, report)| report.arrival.sequence != message.seq);
        }
    }
}

fn reading_of(object: &ParsedObject) -> Option<&NewObject> {
    match object {
        ParsedObject::Measurement(new) | ParsedObject::Event(new) => Some(new),
        ParsedObject::Alarm(_) | ParsedObject::Update(_) => None,
    }
}

/// The indices of those objects of `resent` that history or an earlier message of the batch has too.
async fn find_known(
    app: &App,
    resent: &[ResentMessage],
    objects: &[(u64, ParsedObject)],
) -> Result<HashSet<usize>, ApiError> {
    let content_at = |index: usize| {
        let (device, object) = &objects[index];
        reading_of(object).map(|new| (*device, new.time_ms, &*new.kind, &new.body[..]))
    };
    let mut known = HashSet::new();
    let mut earlier = HashSet::new();
    let mut next_earlier = 0;
    let mut indices = Vec::new();
    let mut measurements = Vec::new();
    for message in resent {
        earlier.extend((next_earlier..message.objects.start).filter_map(content_at));
        next_earlier = message.objects.start;
        for index in message.objects.clone() {
            let (device, object) = &objects[index];
            // A reading without a time of its own has that of its arrival, which different messages can share.
            let Some(new) = reading_of(object).filter(|new| new.time_ms != message.received_ms) else { continue };
            if content_at(index).is_some_and(|content| earlier.contains(&content)) {
                known.insert(index);
            } else if matches!(object, ParsedObject::Measurement(_)) {
                indices.push(index);
                measurements.push((*device, new));
            } else if has_event(&app.store, *device, new).await? {
                known.insert(index);
            }
        }
    }
    let are_stored = find_measurements(app, &measurements).await?;
    known.extend(indices.into_iter().zip(are_stored).filter(|(_, is_stored)| *is_stored).map(|(index, _)| index));
    Ok(known)
}
