//! Reads the stored values of a rule, in the order of their times.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised_thread;
use tidegate_base::reading::DiscreteValue;
use tidegate_base::units::Conversion;
use tidegate_core::App;
use tidegate_core::current_values::value_names;
use tidegate_core::devices::address::{address_of, candidates};
use tidegate_core::devices::{descriptions, hardware_changes};
use tidegate_core::discrete::ONLINE;
use tidegate_core::error::ApiError;
use tidegate_core::history_query::page::{EntryData, Notice};
use tidegate_core::history_query::reader::{HistoryReader, NumberNeeds, SNAPSHOT_TIME, StoredValue};
use tidegate_core::history_query::series_set::SeriesName;
use tidegate_csv::Sample;
use tidegate_plugin::DeviceValue;
use tidegate_store::{LongReads, Snapshot, StoreError};

use super::sample::{Expiry, Period, SampleSource};
use crate::spec::{Name, Rule, ValueRef};

/// How many devices a `*` can stand for.
const MAX_DEVICES: usize = 2_000;
const READ_AHEAD_SAMPLES: usize = 4_096;

/// The names of the values to read, by the id and the address of their device.
type ValuesByDevice = BTreeMap<(u64, Name), BTreeSet<Name>>;

/// Blocks the thread, as does reading the samples.
pub(super) async fn open(app: &App, tenant: &Tenant, rule: &Rule, period: Period) -> Result<SampleSource, ApiError> {
    let mut warnings = Vec::new();
    let devices = find_devices(app, tenant, rule, &mut warnings).await?;
    let ids: Vec<u64> = devices.keys().map(|(id, _)| *id).collect();
    let on_off = value_names::announced_on_off(&app.store, &ids).await?;
    let mut series = Vec::new();
    let mut expiries = Vec::new();
    let mut stored = Vec::new();
    let mut series_of_value = Vec::new();
    let mut changes = Vec::new();
    for ((device, address), names) in devices {
        let change_times = hardware_changes::load(app, tenant, device).await?;
        let description = descriptions::load(app, tenant, &[device]).await?.remove(&device).unwrap_or_default();
        let setpoints = app.settable_names(tenant, device).await?;
        for value in names {
            expiries.push(match description.values.get(&*value).and_then(|described| described.max_age_seconds) {
                Some(seconds) => Expiry::After(i64::from(seconds) * 1000),
                None if setpoints.iter().any(|name| **name == *value) => Expiry::Never,
                None => Expiry::Learned,
            });
            stored.push(StoredValue::Discrete { device, name: String::from(&*value), is_text: false, holding: None });
            if !on_off.contains(&(device, String::from(&*value))) {
                let numbers = app.long_reads.read_blocking(|snapshot| SeriesName::find(snapshot, device, &value))?;
                let unit = unit_for(rule, &ValueRef { device: address.clone(), value: value.clone() });
                let settings = Box::new(app.device_settings.of_value(tenant, device, &value));
                let needs = NumberNeeds { readings: true, previous: true, unit, settings, ..NumberNeeds::default() };
                stored.extend(numbers.into_iter().map(|name| StoredValue::Number {
                    device,
                    name,
                    needs: needs.clone(),
                }));
            }
            series_of_value.resize(stored.len(), series.len());
            changes.extend(change_times.iter().map(|time_ms| (*time_ms, series.len())));
            series.push(ValueRef { device: address.clone(), value });
        }
    }
    let reader = HistoryReader::new(stored, &(period.from_ms..period.to_ms + 1), None);
    let reader =
        SampleReader { reader, series_of_value, inconvertible: BTreeSet::new(), inconvertible_series: Arc::default() };
    let inconvertible_series = reader.inconvertible_series.clone();
    let samples = reader.read_ahead(app.long_reads.clone());
    changes.sort_unstable();
    Ok(SampleSource {
        period,
        series,
        expiries,
        samples: Box::new(samples),
        hardware_changes: changes.into(),
        inconvertible_series,
        warnings,
    })
}

/// The unit to convert a value's readings to, if any. An empty one stands for the first that a reading has.
fn unit_for(rule: &Rule, value: &ValueRef) -> Option<String> {
    if let Some(unit) = rule.unit_of(value) {
        return Some(unit.to_string());
    }
    let is_summed = rule.sources.iter().any(|source| source.is_daily() && source.address.value == value.value);
    (is_summed || rule.units.iter().any(|own| own.address.value == value.value)).then(String::new)
}

struct SampleReader {
    reader: HistoryReader,
    /// A series can be stored both as numbers and as changes, which are separate values for the reader.
    series_of_value: Vec<usize>,
    /// The values whose current readings cannot be converted. As in a live rule, they count as unavailable.
    inconvertible: BTreeSet<usize>,
    /// See [`SampleSource::inconvertible_series`].
    inconvertible_series: Arc<Mutex<BTreeSet<usize>>>,
}

impl SampleReader {
    /// Reads on another thread, while the rule runs. The thread ends when the samples are dropped.
    fn read_ahead(mut self, long_reads: LongReads) -> impl Iterator<Item = Result<Sample, StoreError>> {
        let (sender, batches) = mpsc::sync_channel(1);
        let read = move || loop {
            let mut batch = Vec::new();
            let result = long_reads.read_blocking(|snapshot| self.read_batch(snapshot, &mut batch));
            let has_more = matches!(result, Ok(true));
            if let Err(error) = result {
                batch.push(Err(error));
            }
            if sender.send(batch).is_err() || !has_more {
                return;
            }
        };
        std::thread::spawn(|| supervised_thread("trial history", read));
        batches.into_iter().flatten()
    }

    /// Returns whether more samples may follow.
    fn read_batch(
        &mut self,
        snapshot: &Snapshot,
        batch: &mut Vec<Result<Sample, StoreError>>,
    ) -> Result<bool, StoreError> {
        let deadline = Instant::now() + SNAPSHOT_TIME;
        while batch.len() < READ_AHEAD_SAMPLES && self.reader.fill(snapshot, deadline)? {
            let Some((entry, _)) = self.reader.pop() else { return Ok(false) };
            let value = match entry.data {
                EntryData::Notice(notice) => {
                    let Notice::Unit { conversion, .. } = *notice else { continue };
                    if conversion == Conversion::Impossible {
                        self.inconvertible.insert(entry.value);
                        self.inconvertible_series.lock().insert(self.series_of_value[entry.value]);
                    } else {
                        self.inconvertible.remove(&entry.value);
                    }
                    continue;
                }
                EntryData::Number { .. } if self.inconvertible.contains(&entry.value) => None,
                EntryData::Number { number, .. } => Some(DeviceValue::Number(number)),
                EntryData::Change(DiscreteValue::OnOff(is_on)) => Some(DeviceValue::OnOff(is_on)),
                EntryData::Change(DiscreteValue::Text(text)) => Some(DeviceValue::Text(text.into())),
                EntryData::Change(DiscreteValue::Unavailable) => None,
                _ => continue,
            };
            batch.push(Ok(Sample {
                time_ms: entry.position.time_ms,
                series: self.series_of_value[entry.value],
                value,
            }));
        }
        Ok(true)
    }
}

async fn find_devices(
    app: &App,
    tenant: &Tenant,
    rule: &Rule,
    warnings: &mut Vec<String>,
) -> sqlx::Result<ValuesByDevice> {
    let mut devices = ValuesByDevice::new();
    for source in &rule.sources {
        let read = &source.address;
        let names = || std::iter::once(read.value.clone()).chain(rule.follows_quality(source).then(|| ONLINE.into()));
        if !read.is_wildcard() {
            if let [id] = candidates(app, tenant, &read.device).await?[..] {
                devices.entry((id, read.device.clone())).or_default().extend(names());
            }
            continue;
        }
        let mut ids = value_names::devices_with(&mut *app.long_reads.begin().await?, &[&read.value]).await?;
        ids.retain(|id| app.inventory.exists(tenant, *id));
        if ids.len() > MAX_DEVICES {
            warnings.push(format!("{read} was tried for only {MAX_DEVICES} of its {} devices", ids.len()));
        }
        for id in ids.into_iter().take(MAX_DEVICES) {
            let address = address_of(app, tenant, id).await?;
            devices.entry((id, address.into())).or_default().extend(names());
        }
    }
    Ok(devices)
}
