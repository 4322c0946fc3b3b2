//! Copies written fields to the values of existing devices, where an administrator has set `fromInflux`.
//!
//! The series keeps the field, so that queries return what was written. A copy is a point too, and merges like one.

use std::collections::BTreeSet;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_base::reading::ValueName;
use tidegate_core::App;
use tidegate_core::current_values;
use tidegate_core::devices::address::{candidates, split_value_address};
use tidegate_core::devices::external_id_index::SERIES_ID_TYPE;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id_address;

use super::new_point::NewPoint;
use crate::line_protocol::Field;
use crate::point::avoid_reserved;

/// The mappings that apply to one batch, by the device of the series.
#[derive(Default)]
pub(super) struct Mappings(FastHashMap<u64, Vec<Mapping>>);

pub(crate) struct Mapping {
    /// The displayed name of the series' value.
    source_name: String,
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
            for (name, value) in &settings.values {
                if let Some((source, source_name)) = value.from_influx.as_deref().and_then(split_value_address)
                    && let Some(source) = find_written(source)
                    && let [device] = candidates(app, tenant, &address).await?[..]
                {
                    let mapping = Mapping::load(app, source_name, device, name).await?;
                    mappings.0.entry(source).or_default().push(mapping);
                }
            }
        }
        Ok(mappings)
    }

    /// A point for each mapping of one of the fields.
    pub(super) fn copies(&self, point: &NewPoint, fragment: &str, fields: &[Field<'_>]) -> Vec<NewPoint> {
        let copy = |mapping: &Mapping| {
            let is_mapped =
                |field: &&Field<'_>| ValueName { fragment, series: &field.key }.is_displayed_as(&mapping.source_name);
            let field = Field { key: mapping.series.as_str().into(), ..fields.iter().find(is_mapped)?.clone() };
            Some(NewPoint::new(
                point.line_number,
                mapping.device,
                point.time_ns,
                &mapping.fragment,
                &[field],
                &mapping.unit,
            ))
        };
        self.0.get(&point.device).into_iter().flatten().filter_map(copy).collect()
    }
}

impl Mapping {
    pub(crate) async fn load(app: &App, source_name: String, device: u64, name: &str) -> Result<Self, ApiError> {
        let mut values = current_values::get(app, &[device]).await?.into_iter().flatten();
        let (fragment, series, unit) = match values.find(|value| value.name().is_displayed_as(name)) {
            Some(value) => (value.fragment, value.series, value.unit),
            None => (name.to_owned(), name.to_owned(), String::new()),
        };
        Ok(Self { source_name, device, fragment: avoid_reserved(&fragment).into_owned(), series, unit })
    }
}
