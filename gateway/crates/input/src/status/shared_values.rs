//! Finds values that two inputs write. They are then stored twice, or alternate between two meanings.
//!
//! This is the counterpart of `shared_series.rs` for all inputs together. Each input contributes only its first values
//! of every second, so a busy one pays one lookup per commit.
//!
//! Two inputs share a value if the periods in which they have written it overlap. So an input that takes over from
//! another is not reported. Neither are two inputs that complement each other; see [`FamilyReader`].

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_base::raw_message::RawMessage;
use tidegate_base::reading::DiscreteValue;
use tidegate_base::text::shorten;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::discrete::ONLINE;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_plugin::StatefulOutcome;

use super::family_reader::FamilyReader;

/// For each input. A message is inspected whole, and counts as at least one value.
const VALUES_PER_SECOND: usize = 500;
/// For all inputs together. An input that exceeds its share is skipped for some seconds.
const VALUES_PER_SECOND_IN_SUM: usize = 1_000;
/// Well below [`MIN_SILENCE_BESIDE_OTHER_MS`].
const MAX_SKIPPED_SECONDS: usize = 10;
const MAX_TRACKED: usize = 8_192;
/// At [`MAX_TRACKED`], the values that have only one writer are forgotten this often, so that all get inspected.
const FORGET_INTERVAL_MS: u64 = 600_000;
/// For each input. An overlap usually repeats on every device of a kind, so a few examples are enough.
const MAX_SHARED: usize = 8;
const MAX_NAME_CHARS: usize = 96;
/// An input has stopped writing a value after this many of its usual intervals, but at least after the times below.
const MISSED_INTERVALS: i64 = 3;
const MIN_SILENCE_BESIDE_OTHER_MS: i64 = 60_000;
const MIN_SILENCE_MS: i64 = 3_600_000;
const MAX_INTERVAL_MS: i64 = 8 * 3_600_000;

/// A value that an input writes together with another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedValue {
    /// As in `door/contact`.
    pub value: String,
    /// The names of both inputs, sorted.
    pub inputs: [Arc<str>; 2],
    /// When either has last written it, in ms since the epoch.
    pub time_ms: i64,
}

/// When one input has written a value.
struct WritePeriod {
    input: Arc<str>,
    first_ms: i64,
    last_ms: i64,
    /// Roughly the longest of the recent intervals.
    interval_ms: i64,
}

impl WritePeriod {
    fn new(input: &Arc<str>, time_ms: i64) -> Self {
        Self { input: input.clone(), first_ms: time_ms, last_ms: time_ms, interval_ms: 0 }
    }

    fn extend(&mut self, time_ms: i64) {
        self.interval_ms = (time_ms - self.last_ms).max(self.interval_ms - self.interval_ms / 4).min(MAX_INTERVAL_MS);
        self.first_ms = self.first_ms.min(time_ms);
        self.last_ms = time_ms;
    }

    fn continues_beside(&self, other: &Self, now_ms: i64) -> bool {
        let usual_silence_ms = MISSED_INTERVALS * self.interval_ms;
        self.last_ms >= other.first_ms
            && other.last_ms - self.last_ms <= usual_silence_ms.max(MIN_SILENCE_BESIDE_OTHER_MS)
            && now_ms - self.last_ms <= usual_silence_ms.max(MIN_SILENCE_MS)
    }
}

/// The two inputs that have last written a value.
struct TrackedValue {
    tenant: Tenant,
    newer: WritePeriod,
    older: Option<Box<WritePeriod>>,
}

impl TrackedValue {
    fn record(&mut self, input: &Arc<str>, time_ms: i64) {
        if self.newer.input != *input {
            let own = self.older.take().filter(|older| older.input == *input);
            let own = own.map_or_else(|| WritePeriod::new(input, time_ms), |own| *own);
            self.older = Some(Box::new(std::mem::replace(&mut self.newer, own)));
        }
        self.newer.extend(time_ms);
    }

    /// Both periods, if both inputs still write the value.
    fn shared_periods(&self, now_ms: i64) -> Option<[&WritePeriod; 2]> {
        let older = self.older.as_deref()?;
        let is_shared = self.newer.continues_beside(older, now_ms) && older.continues_beside(&self.newer, now_ms);
        is_shared.then_some([&self.newer, older])
    }

    fn is_written_by(&self, input: &str) -> bool {
        *self.newer.input == *input || self.older.as_ref().is_some_and(|older| *older.input == *input)
    }
}

#[derive(Default)]
struct InputRecord {
    /// The current second since the epoch, and how many values have been inspected in it.
    second: i64,
    inspected: usize,
    /// The names of values that have been found to be shared, by their keys in `values`.
    shared: BTreeMap<u64, String>,
}

impl InputRecord {
    fn is_skipped(&self, second: i64, input_count: usize) -> bool {
        let seconds = (self.inspected * input_count / VALUES_PER_SECOND_IN_SUM).min(MAX_SKIPPED_SECONDS);
        second.abs_diff(self.second) < seconds as u64
    }
}

#[derive(Default)]
struct WriterState {
    /// By the hash of the tenant, the device and the name.
    values: HashMap<u64, TrackedValue>,
    inputs: HashMap<(Tenant, Arc<str>), InputRecord>,
    family_readers: HashMap<(Tenant, Arc<str>), FamilyReader>,
    forgotten_ms: i64,
}

/// Which inputs write which values.
#[derive(Default)]
pub(crate) struct ValueWriters(Mutex<WriterState>);

impl ValueWriters {
    /// Records messages whose results have been committed.
    pub(crate) fn record(
        &self,
        tenant: &Tenant,
        input: &Arc<str>,
        decoded: &[(Arc<RawMessage>, Arc<StatefulOutcome>)],
        now_ms: i64,
    ) {
        let state = &mut *self.0.lock();
        let identity = (tenant.clone(), input.clone());
        let second = now_ms / 1000;
        let mut inspected = match state.inputs.get(&identity) {
            Some(own) if own.second == second => own.inspected,
            Some(own) if own.is_skipped(second, state.inputs.len()) => return,
            _ => 0,
        };
        for (message, outcome) in decoded {
            if inspected >= VALUES_PER_SECOND {
                break;
            }
            inspected += 1;
            for_each_written_value(outcome, |device, id_type, name| {
                inspected += 1;
                // Every driver and most families report it, and they mean the same.
                if name != ONLINE {
                    state.record(&identity, (device, id_type.unwrap_or(SERIAL_TYPE), name), message.time_ms, now_ms);
                }
            });
        }
        let own = state.inputs.entry(identity).or_default();
        own.second = second;
        own.inspected = inspected;
    }

    /// Call this when an input starts, and after [`Self::forget`] when it has changed.
    pub(crate) fn register(&self, tenant: &Tenant, input: &Arc<str>, decoder: &PluginRef, filter: &str) {
        if let Some(reader) = FamilyReader::new(decoder, filter) {
            self.0.lock().family_readers.insert((tenant.clone(), input.clone()), reader);
        }
    }

    /// Call this when an input is changed or deleted.
    pub(crate) fn forget(&self, tenant: &Tenant, input: &Arc<str>) {
        let mut state = self.0.lock();
        let identity = (tenant.clone(), input.clone());
        state.inputs.remove(&identity);
        state.family_readers.remove(&identity);
        state.values.retain(|_, value| value.tenant != *tenant || !value.is_written_by(input));
    }

    /// Up to [`MAX_SHARED`] values that another input writes too, sorted.
    pub(crate) fn shared_by(&self, tenant: &Tenant, input: &Arc<str>, now_ms: i64) -> Vec<SharedValue> {
        let state = self.0.lock();
        let Some(own) = state.inputs.get(&(tenant.clone(), input.clone())) else { return Vec::new() };
        let mut found = Vec::new();
        for (key, value) in &own.shared {
            let Some([newer, older]) = periods_shared_by(&state.values, *key, input, now_ms) else { continue };
            let mut inputs = [newer.input.clone(), older.input.clone()];
            inputs.sort();
            found.push(SharedValue { value: value.clone(), inputs, time_ms: newer.last_ms });
        }
        found.sort_by(|first, second| first.value.cmp(&second.value));
        found
    }
}

impl WriterState {
    /// `value` is the external id of the device, its type, and the name.
    fn record(&mut self, (tenant, input): &(Tenant, Arc<str>), value: (&str, &str, &str), time_ms: i64, now_ms: i64) {
        let key = self.values.hasher().hash_one((tenant, value));
        let Some(tracked) = self.values.get_mut(&key) else {
            if self.make_space(now_ms) {
                let newer = WritePeriod::new(input, time_ms);
                self.values.insert(key, TrackedValue { tenant: tenant.clone(), newer, older: None });
            }
            return;
        };
        let reader = |input: &Arc<str>| self.family_readers.get(&(tenant.clone(), input.clone()));
        if !tracked.is_written_by(input)
            && let (Some(own), Some(other)) = (reader(input), reader(&tracked.newer.input))
            && own.complements(other)
        {
            // The pair counts as one writer, so that a third input is still reported.
            tracked.newer.input = input.clone();
        }
        tracked.record(input, time_ms);
        let Some(periods) = tracked.shared_periods(now_ms) else { return };
        for input in periods.map(|period| period.input.clone()) {
            let shared = &mut self.inputs.entry((tenant.clone(), input.clone())).or_default().shared;
            shared.retain(|key, _| periods_shared_by(&self.values, *key, &input, now_ms).is_some());
            if shared.len() < MAX_SHARED {
                let (device, _, name) = value;
                let describe = || format!("{}/{}", shorten(device, MAX_NAME_CHARS), shorten(name, MAX_NAME_CHARS));
                shared.entry(key).or_insert_with(describe);
            }
        }
    }

    /// Returns whether another value can be tracked.
    fn make_space(&mut self, now_ms: i64) -> bool {
        if self.values.len() >= MAX_TRACKED && now_ms.abs_diff(self.forgotten_ms) >= FORGET_INTERVAL_MS {
            self.forgotten_ms = now_ms;
            self.values.retain(|_, value| value.shared_periods(now_ms).is_some());
        }
        self.values.len() < MAX_TRACKED
    }
}

fn periods_shared_by<'a>(
    values: &'a HashMap<u64, TrackedValue>,
    key: u64,
    input: &str,
    now_ms: i64,
) -> Option<[&'a WritePeriod; 2]> {
    values.get(&key).filter(|value| value.is_written_by(input))?.shared_periods(now_ms)
}

/// Calls `visit` with the external id, its type and the name of each number, on/off value and text. The outcome's
/// objects must be valid.
pub(crate) fn for_each_written_value(outcome: &StatefulOutcome, mut visit: impl FnMut(&str, Option<&str>, &str)) {
    for object in &outcome.objects {
        let id_type = object.external_id_type.as_deref();
        object.for_each_name(&mut |name| visit(&object.external_id, id_type, &name.displayed()));
    }
    for reported in &outcome.values {
        for (name, _) in reported.values.iter().filter(|(_, value)| *value != DiscreteValue::Unavailable) {
            visit(&reported.external_id, reported.external_id_type.as_deref(), name);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_plugin::ReportedValues;

    use super::*;

    const SECOND_MS: i64 = 1000;

    #[derive(Default)]
    struct Site(ValueWriters);

    impl Site {
        fn write_as(&self, tenant: &str, input: &str, names: impl IntoIterator<Item = impl ToString>, second: i64) {
            let time_ms = second * SECOND_MS;
            let to_message = |name: String| {
                let values = [(name, DiscreteValue::OnOff(true))].into();
                let values =
                    vec![ReportedValues { external_id: "door".into(), external_id_type: None, time_ms, values }];
                let message = RawMessage { time_ms, ..RawMessage::default() };
                (Arc::new(message), Arc::new(StatefulOutcome { values, ..StatefulOutcome::default() }))
            };
            let decoded: Vec<_> = names.into_iter().map(|name| to_message(name.to_string())).collect();
            self.0.record(&tenant.into(), &input.into(), &decoded, time_ms);
        }

        fn write(&self, input: &str, second: i64) {
            self.write_as("edge", input, ["contact", ONLINE], second);
        }

        fn shared(&self, input: &str, second: i64) -> Vec<String> {
            let shared = self.0.shared_by(&"edge".into(), &input.into(), second * SECOND_MS);
            shared.iter().map(|shared| format!("{} {}", shared.value, shared.inputs.join(" "))).collect()
        }
    }

    #[test]
    fn input_that_takes_over_or_has_another_tenant_is_not_reported() {
        let site = Site::default();
        site.write("old", 0);
        site.write("new", 1);
        site.write_as("other", "old", ["contact"], 2);
        site.write("new", 3);
        assert_eq!(site.shared("new", 3), [""; 0]);
        site.write("old", 4);
        assert_eq!([site.shared("old", 4), site.shared("new", 4)], [["door/contact new old"]; 2]);
    }

    #[test]
    fn report_ends_once_an_input_has_missed_three_of_its_intervals() {
        let site = Site::default();
        for second in (0..=2000).step_by(10) {
            site.write("fast", second);
            if second == 0 || second == 300 {
                site.write("slow", second);
            }
            let is_shared = second <= 60 || (300..=1200).contains(&second);
            assert_eq!(site.shared("fast", second).len(), usize::from(is_shared), "at {second}");
        }
    }

    #[test]
    fn report_ends_once_both_inputs_are_silent() {
        let site = Site::default();
        site.write("a", 0);
        site.write("b", 0);
        assert_eq!([3600, 3601].map(|second| site.shared("a", second).len()), [1, 0]);
    }

    #[test]
    fn many_busy_inputs_are_inspected_less_often() {
        let site = Site::default();
        for input in 0..40 {
            site.write_as("edge", &input.to_string(), input * 50..input * 50 + 50, 0);
        }
        for second in 1..=4 {
            site.write("quiet", second);
            site.write("0", second);
            assert_eq!(site.shared("0", second).len(), usize::from(second == 4), "at {second}");
        }
    }

    #[test]
    fn work_memory_and_reports_are_limited() {
        let site = Site::default();
        let tracked = || site.0.0.lock().values.len();
        for input in ["a", "a", "b"] {
            site.write_as("edge", input, 0..10_000, 0);
        }
        assert_eq!(tracked(), VALUES_PER_SECOND / 2);
        assert_eq!(site.shared("a", 0).len(), MAX_SHARED);
        for second in 1..100 {
            site.write_as("edge", "a", second * 1000..second * 1000 + 250, second);
        }
        assert_eq!(tracked(), MAX_TRACKED);
        site.write_as("edge", "a", ["late"], 600);
        assert_eq!(tracked(), VALUES_PER_SECOND / 2 + 1);
    }
}
