//! Copies written fields to the values of existing devices, where an administrator has set `fromInflux`.
//!
//! The series keeps the field, so that queries return what was written. A copy is a point too, and merges like one.

use std::collections::{BTreeSet, HashMap};

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_base::reading::ValueName;
use tidegate_core::App;
use tidegate_core::current_values;
use tidegate_core::devices::address::{candidates, split_value_address};
use tidegate_core::devices::external_id_index::SERIES_ID_TYPE;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id_address;
use tokio::task::coop::consume_budget;

use super::point_spec::PointSpec;
use crate::point::avoid_reserved;

/// The mappings that apply to one batch, by the device of the series and the displayed name of its value.
#[derive(Default)]
pub(super) struct Mappings(pub(super) FastHashMap<u64, HashMap<String, Vec<Mapping>>>);

/// The value that gets the copies of a field.
pub(crate) struct Mapping {
    pub(crate) device: u64,
    pub(crate) fragment: String,
    pub(crate) series: String,
    /// A point has no unit, so a copy continues with that of the value.
    pub(crate) unit: String,
}

impl Mappings {
    pub(super) async fn load(app: &App, tenant: &Tenant, devices: &[Result<u64, String>]) -> Result<Self, ApiError> {
        let mut mappings = Self::default();
        if !app.device_settings.any(tenant, |device| device.values.values().any(|value| value.from_influx.is_some())) {
            return Ok(mappings);
        }
        let written: BTreeSet<u64> = devices.iter().flatten().copied().collect();
        let find_written = |address: &str| {
            let id =
                parse_id_address(address).or_else(|| app.inventory.find_external_id(tenant, SERIES_ID_TYPE, address));
            id.filter(|id| written.contains(id))
        };
        for (address, settings) in app.device_settings.list(tenant) {
            let mut sources = Vec::new();
            let mut names = Vec::new();
            for (name, value) in &settings.values {
                if let Some((source, source_name)) = value.from_influx.as_deref().and_then(split_value_address)
                    && let Some(source) = find_written(source)
                {
                    sources.push((source, source_name));
                    names.push(name.as_str());
                }
            }
            if !names.is_empty()
                && let [device] = candidates(app, tenant, &address).await?[..]
            {
                let targets = Mapping::load_all(app, device, &names).await?;
                for ((source, source_name), mapping) in sources.into_iter().zip(targets) {
                    mappings.0.entry(source).or_default().entry(source_name).or_default().push(mapping);
                }
            }
            consume_budget().await;
        }
        Ok(mappings)
    }

    /// Adds a point for each mapping of one of the fields of `point`.
    pub(super) fn add_copies<'a>(&'a self, point: PointSpec<'a>, points: &mut Vec<PointSpec<'a>>) {
        let Some(by_name) = self.0.get(&point.device) else { return };
        for field in point.fields {
            let name = ValueName { fragment: point.fragment, series: &field.key }.displayed();
            points.extend(by_name.get(&*name).into_iter().flatten().map(|mapping| PointSpec {
                device: mapping.device,
                fragment: &mapping.fragment,
                fields: std::slice::from_ref(field),
                new_key: Some(&mapping.series),
                unit: &mapping.unit,
                ..point
            }));
        }
    }
}

impl Mapping {
    /// The mapping to each of a device's values, given their displayed names.
    pub(crate) async fn load_all(app: &App, device: u64, names: &[&str]) -> Result<Vec<Self>, ApiError> {
        let values: Vec<_> = current_values::get(app, &[device]).await?.into_iter().flatten().collect();
        // Of two values with the same displayed name, the first wins.
        let by_name: HashMap<_, _> = values.iter().rev().map(|value| (value.name().displayed(), value)).collect();
        let to_mapping = |name: &&str| {
            let (fragment, series, unit) = match by_name.get(*name) {
                Some(value) => (value.fragment.as_str(), value.series.as_str(), value.unit.as_str()),
                None => (*name, *name, ""),
            };
            let fragment = avoid_reserved(fragment).into_owned();
            Self { device, fragment, series: series.to_owned(), unit: unit.to_owned() }
        };
        Ok(names.iter().map(to_mapping).collect())
    }
}
