//! Combines what availability topics have said into a device's `online`, and into unavailable values.
//!
//! A *source* is an availability topic with the way that it is read. The sources that all entities of a device share
//! decide `online`, so that the device's values become stale. Any other source makes only its entities' values
//! unavailable. A source that has said nothing yet does not count, because many are not retained.
//!
//! What the sources of a device have said is kept beside the decoder's states, so it is committed, discarded and
//! restored with them. A repetition writes nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use tidegate_base::raw_message::RawMessage;
use tidegate_base::reading::DiscreteValue;
use tidegate_core::App;
use tidegate_core::discrete::ONLINE;
use tidegate_engine::plugin_state::{SourceState, StateChanges, StateTable};
use tidegate_engine::state_limits::StateLimits;
use tidegate_plugin::{AvailabilityMode, EntityAvailability, ReportedValues, StatefulOutcome, TopicBinding};
use tidegate_server::mqtt::topics::filters_overlap;

use super::catalog::Catalog;
use super::entry::{CatalogEntry, EntryState};
use crate::queue::InputQueue;

/// In the input's [`StateTable`], where the decoder has step 0. The source is the device's serial number.
pub(crate) const STATE_STEP: usize = 1;

/// A hash of a source. It is stored, so the function must never change.
type SourceHash = u64;

fn hash(read: &TopicBinding) -> SourceHash {
    let mut context = Context::new(&SHA256);
    for part in [&read.topic, "\0", &read.data] {
        context.update(part.as_bytes());
    }
    u64::from_be_bytes(*context.finish().as_ref().first_chunk().expect("invariant: a digest has 32 bytes"))
}

/// Follows the availability of the devices of one input.
pub(crate) struct AvailabilityTracker<'a> {
    pub(crate) app: &'a App,
    pub(crate) queue: &'a InputQueue,
    pub(crate) states: &'a StateTable,
}

impl AvailabilityTracker<'_> {
    /// Stages what a decoded message says about availability, and returns the values that follow from it. A message
    /// that `may_be_outdated` does not replace what a newer one has said.
    pub(crate) fn track(
        &self,
        changes: &mut StateChanges,
        message: &RawMessage,
        outcome: &StatefulOutcome,
        may_be_outdated: bool,
    ) -> Vec<ReportedValues> {
        let Some(discovery) = self.queue.discovery.as_ref().filter(|_| !outcome.availability.is_empty()) else {
            return Vec::new();
        };
        let mut by_device = HashMap::<&str, HashMap<&str, bool>>::new();
        for (binding, is_available) in &outcome.availability {
            by_device.entry(&binding.device).or_default().insert(&binding.data, *is_available);
        }
        let mut reported = Vec::new();
        let catalog = discovery.catalog.read();
        for entry in catalog.with_state_topic(&message.topic) {
            let Some((serial, identity)) = entry.external_id.as_deref().zip(entry.identity()) else { continue };
            let Some(by_data) = by_device.remove(serial) else { continue };
            let entries = catalog.of_device(EntryState::Active, identity);
            let device = Device::of(&entries);
            let report_of = |read: &TopicBinding| {
                by_data.get(&*read.data).copied().filter(|_| filters_overlap(&read.topic, &message.topic))
            };
            let key = (STATE_STEP, serial.into());
            // The next messages replace a damaged state.
            let mut reports = serde_json::from_slice(&self.states.get_staged(changes, &key)).unwrap_or_default();
            if device.record(&mut reports, report_of, message.time_ms, may_be_outdated) {
                let bytes = serde_json::to_vec(&reports).expect("invariant: numbers can be keys").into();
                let state = SourceState { bytes, ..SourceState::default() };
                let limits = Some(StateLimits::from(&self.app.config));
                if let Err(fault) = self.states.stage(changes, key, state, limits) {
                    let text = format!("what an availability topic has said is not remembered: {fault}");
                    self.queue.notices.report("discovery:availability", &text, self.app.clock.now_ms());
                }
            }
            let values = device.values(&reports);
            if !values.is_empty() {
                let external_id = serial.to_owned();
                let time_ms = message.time_ms;
                reported.push(ReportedValues { external_id, external_id_type: None, time_ms, values: values.into() });
            }
        }
        reported
    }
}

/// The availability topics that have taken several devices offline, as a hub's does. Each comes with their serial numbers.
pub(super) fn shared_outages(catalog: &Catalog, states: &StateTable) -> BTreeMap<String, BTreeSet<String>> {
    let mut by_topic = BTreeMap::<String, BTreeSet<String>>::new();
    for entry in catalog.one_per_device() {
        let Some((serial, identity)) = entry.external_id.as_deref().zip(entry.identity()) else { continue };
        let reports: SourceReports =
            serde_json::from_slice(&states.get(&(STATE_STEP, serial.into()))).unwrap_or_default();
        if reports.values().all(|report| report.is_available) {
            continue;
        }
        let entries = catalog.of_device(EntryState::Active, identity);
        let device = Device::of(&entries);
        if device.is_online(&reports) != Some(false) {
            continue;
        }
        for (source, read) in device.0.iter().flat_map(Entity::reads) {
            if reports.get(&source).is_some_and(|report| !report.is_available) {
                by_topic.entry(read.topic.clone()).or_default().insert(serial.to_owned());
            }
        }
    }
    by_topic.retain(|_, serials| serials.len() > 1);
    by_topic
}

/// Deletes the states of the devices that have left the catalog, with the input's next commit.
pub(super) fn forget_removed_devices(catalog: &Catalog, states: &mut StateTable) {
    let entries = catalog.one_per_device();
    let serials: HashSet<_> = entries.iter().filter_map(|entry| entry.external_id.as_deref()).collect();
    let mut changes = StateChanges::default();
    for (key @ (step, serial), _) in states.iter() {
        if *step == STATE_STEP && !serials.contains(serial.as_str()) {
            states.stage(&mut changes, key.clone(), SourceState::default(), None).expect("invariant: no limits apply");
        }
    }
    states.add_uncommitted(changes);
}

/// What each source of a device has said. Its serialized form is stored, so the names must never change.
pub(super) type SourceReports = BTreeMap<SourceHash, SourceReport>;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct SourceReport {
    #[serde(rename = "up")]
    is_available: bool,
    /// The time of the last message that has changed something.
    #[serde(rename = "at")]
    time_ms: i64,
}

/// An entity that has availability topics.
struct Entity<'a> {
    entry: &'a CatalogEntry,
    availability: &'a EntityAvailability,
    /// One for each of its topics.
    sources: Vec<SourceHash>,
}

impl Entity<'_> {
    /// What these sources say in the entity's mode. `None` if none of them has said anything.
    fn combine(&self, sources: &[SourceHash], reports: &SourceReports) -> Option<bool> {
        let known = sources.iter().filter_map(|source| reports.get(source));
        match self.availability.mode {
            AvailabilityMode::All => known.map(|report| report.is_available).min(),
            AvailabilityMode::Any => known.map(|report| report.is_available).max(),
            AvailabilityMode::Latest => known.max_by_key(|report| report.time_ms).map(|report| report.is_available),
        }
    }

    fn is_available(&self, reports: &SourceReports) -> Option<bool> {
        self.combine(&self.sources, reports)
    }

    fn reads(&self) -> impl Iterator<Item = (SourceHash, &TopicBinding)> {
        self.sources.iter().copied().zip(&self.availability.reads)
    }

    fn has_state_topic(&self, topic: &str) -> bool {
        let values = self.availability.values.iter().filter_map(|index| self.entry.announcement.entities.get(*index));
        values.flat_map(|value| &value.reads).any(|read| read.topic == topic)
    }
}

/// The entities of a device that have availability topics. It does no I/O.
pub(super) struct Device<'a>(Vec<Entity<'a>>);

impl<'a> Device<'a> {
    pub(super) fn of(entries: &'a [Arc<CatalogEntry>]) -> Self {
        let mut entities = Vec::new();
        for entry in entries {
            for availability in &entry.announcement.availability {
                entities.push(Entity { entry, availability, sources: availability.reads.iter().map(hash).collect() });
            }
        }
        Self(entities)
    }

    /// Adds what one message says, which `report_of` returns for each source. Returns whether `reports` has changed.
    pub(super) fn record(
        &self,
        reports: &mut SourceReports,
        report_of: impl Fn(&TopicBinding) -> Option<bool>,
        time_ms: i64,
        may_be_outdated: bool,
    ) -> bool {
        // A live message is the latest, even if the clock has been set back.
        let newest_ms = reports.values().map(|report| report.time_ms).max().filter(|_| !may_be_outdated);
        let time_ms = newest_ms.map_or(time_ms, |newest_ms| time_ms.max(newest_ms.saturating_add(1)));
        let mut has_changed = false;
        for entity in &self.0 {
            for (source, read) in entity.reads() {
                let Some(is_available) = report_of(read) else { continue };
                let overrules_others = entity.availability.mode == AvailabilityMode::Latest
                    && entity.is_available(reports) != Some(is_available);
                let is_change = reports.get(&source).is_none_or(|known| {
                    known.time_ms < time_ms && (known.is_available != is_available || overrules_others)
                });
                if is_change {
                    reports.insert(source, SourceReport { is_available, time_ms });
                    has_changed = true;
                }
            }
        }
        if has_changed {
            let announced: HashSet<_> = self.0.iter().flat_map(|entity| &entity.sources).collect();
            reports.retain(|source, _| announced.contains(source));
        }
        has_changed
    }

    /// `online` if it is known, and the values that are unavailable although the device is not offline.
    pub(super) fn values(&self, reports: &SourceReports) -> Vec<(String, DiscreteValue)> {
        let is_online = self.is_online(reports);
        let mut values =
            Vec::from_iter(is_online.map(|is_online| (ONLINE.to_owned(), DiscreteValue::OnOff(is_online))));
        if is_online == Some(false) {
            return values;
        }
        for entity in self.0.iter().filter(|entity| entity.is_available(reports) == Some(false)) {
            let names = entity.availability.values.iter().filter_map(|index| entity.entry.names.get(*index));
            values.extend(names.map(|name| (name.clone(), DiscreteValue::Unavailable)));
        }
        values
    }

    /// An entity that is available proves that the device is online, whatever the shared sources say.
    fn is_online(&self, reports: &SourceReports) -> Option<bool> {
        if self.0.iter().any(|entity| entity.is_available(reports) == Some(true)) {
            return Some(true);
        }
        let shared = self.shared_sources();
        self.0.iter().filter_map(|entity| entity.combine(&shared, reports)).max()
    }

    /// A device's only entity shares all its sources, except for those that look at its own state.
    fn shared_sources(&self) -> Vec<SourceHash> {
        let Some((first, others)) = self.0.split_first() else { return Vec::new() };
        let is_shared = |(source, read): &(SourceHash, &TopicBinding)| match others {
            [] => !first.has_state_topic(&read.topic),
            _ => others.iter().all(|other| other.sources.contains(source)),
        };
        first.reads().filter(is_shared).map(|(source, _)| source).collect()
    }
}
