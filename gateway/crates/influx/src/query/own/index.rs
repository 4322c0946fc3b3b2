//! The names in one tenant's history. As in InfluxDB, a name can outlast its data.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_base::reading::{ValueName, for_each_value};
use tidegate_engine::output::formats::influx::names::{field_name, measurement_name};

/// For one measurement. A device that exceeds it cannot be read, but does not fill the index for the others.
pub(super) const MAX_SERIES_PER_DEVICE: u32 = 250;
/// Over 1,000 values. A device that sends ever new names must not fill the index for the others.
const MAX_BYTES_PER_DEVICE: usize = 1 << 20;
/// The estimated memory of a name without its text, and of a measurement without its names.
const NAME_BYTES: usize = 80;
const MEASUREMENT_BYTES: usize = 700;

/// Its JSON form is saved. If that cannot be read, the index is built again.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct OwnIndex {
    pub(super) measurements: BTreeMap<String, OwnMeasurement>,
    /// The estimated memory.
    pub(super) bytes: usize,
    /// The part of it that each device has added.
    pub(super) bytes_by_device: BTreeMap<u64, usize>,
    #[serde(default)]
    pub(super) omitted: OmittedSites,
    /// The highest id of a measurement that has been seen in a row, and in a chunk.
    pub(super) max_row_id: i64,
    pub(super) max_sealed_id: i64,
    /// The row id of the last chunk that has been read.
    pub(super) last_chunk: i64,
    /// All events up to the first id have been read, and all alarms up to the second.
    pub(super) settled_record_ids: [i64; 2],
}

/// The sites whose names did not fit.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct OmittedSites {
    pub(super) names: BTreeSet<String>,
    /// Their devices that have history.
    pub(super) devices: BTreeSet<u64>,
    /// The limit that they did not fit into.
    pub(super) max_bytes: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct OwnMeasurement {
    /// Only those that are numbers.
    pub(super) fields: BTreeSet<String>,
    pub(super) devices: BTreeMap<u64, DeviceSeries>,
}

/// Each type, with the largest number of its events or alarms that share a time. For measurements that is 1.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct DeviceSeries(pub(super) Vec<(String, u32)>);

impl DeviceSeries {
    pub(super) fn count(&self) -> u32 {
        self.0.iter().map(|(_, parts)| parts).sum()
    }

    pub(super) fn exceeds_limit(&self) -> bool {
        self.count() > MAX_SERIES_PER_DEVICE
    }
}

impl OwnIndex {
    /// Adds the values in the JSON object of a measurement.
    pub(super) fn add_object(&mut self, device: u64, kind: &str, object: &str) {
        // Stored bodies are valid.
        let _ = for_each_value(object, |value| {
            self.add_value(device, kind, value.name);
            for (suffix, _) in value.aggregates() {
                let field = format!("{}_{suffix}", field_name(value.name.series));
                self.add(&measurement_name(value.name.fragment), device, kind, 1, Some(&field));
            }
            Ok(())
        });
    }

    pub(super) fn add_value(&mut self, device: u64, kind: &str, name: ValueName<'_>) {
        self.add(&measurement_name(name.fragment), device, kind, 1, Some(&field_name(name.series)));
    }

    pub(super) fn add(&mut self, name: &str, device: u64, kind: &str, parts: u32, field: Option<&str>) {
        let device_bytes = self.bytes_by_device.get(&device).copied().unwrap_or(0);
        if device_bytes >= MAX_BYTES_PER_DEVICE {
            return;
        }
        let bytes_before = self.bytes;
        self.insert(name, device, kind, parts, field);
        let device_bytes = device_bytes + self.bytes - bytes_before;
        self.bytes_by_device.insert(device, device_bytes);
        if device_bytes >= MAX_BYTES_PER_DEVICE {
            tracing::warn!(device, "a device has too many names of values; InfluxQL will not find its further ones");
        }
    }

    fn insert(&mut self, name: &str, device: u64, kind: &str, parts: u32, field: Option<&str>) {
        let measurement = match self.measurements.get_mut(name) {
            Some(known) => known,
            None => {
                self.bytes += MEASUREMENT_BYTES + name.len();
                self.measurements.entry(name.to_owned()).or_default()
            }
        };
        if let Some(field) = field.filter(|field| !measurement.fields.contains(*field)) {
            self.bytes += NAME_BYTES + field.len();
            measurement.fields.insert(field.to_owned());
        }
        let series = measurement.devices.entry(device).or_default();
        if series.exceeds_limit() {
            return;
        }
        if let Some((_, known_parts)) = series.0.iter_mut().find(|(known, _)| known == kind) {
            self.bytes += NAME_BYTES * parts.saturating_sub(*known_parts) as usize;
            *known_parts = parts.max(*known_parts);
        } else {
            self.bytes += NAME_BYTES * parts as usize + kind.len();
            series.0.reserve_exact(1);
            series.0.push((kind.to_owned(), parts));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_with_ever_new_names_leaves_memory_for_others() {
        let mut index = OwnIndex::default();
        for number in 0..5000 {
            index.add(&format!("key{number}"), 1, "t", 1, Some("value"));
        }
        index.add("temperature", 2, "t", 1, Some("value"));
        assert!((1000..1500).contains(&index.measurements.len()));
        assert!(index.measurements.contains_key("temperature"));
    }
}
