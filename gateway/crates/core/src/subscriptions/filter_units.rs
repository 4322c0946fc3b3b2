//! Refuses a new `threshold` or `deadband` whose numbers could be in another unit than its author means, or whose `unit`
//! fits none of its readings.
//!
//! Without the setting `unit`, these filters compare in the first unit that each source sends. That is right if all pages
//! show that unit. A filter that is already stored is never refused, so it keeps its switching points, and an
//! export gives it the unit `reported`, which states that default.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_base::units::{Conversion, REPORTED_UNIT};
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};

use super::subscription::Subscription;
use crate::App;
use crate::devices::settings::DeviceSettings;
use crate::devices::settings::found_units::FoundUnits;
use crate::error::ApiError;

/// A filter that compares a value with numbers.
pub struct ComparingFilter {
    /// The position in its list.
    pub index: usize,
    /// The name of the value.
    value: String,
    /// The setting `unit`.
    pub unit: Option<String>,
    /// The address of the only device whose messages it gets.
    device: Option<String>,
}

impl ComparingFilter {
    /// Finds these among the filters that the subscription `id` does not have yet. `device` is its only device.
    pub fn find_new<'a>(
        app: &App,
        tenant: &Tenant,
        id: Option<u64>,
        device: Option<&str>,
        filters: impl IntoIterator<Item = &'a PluginRef>,
    ) -> Vec<Self> {
        let active = id.and_then(|id| app.routes.get(tenant, id));
        let stored = active.iter().flat_map(|route| &route.extension.filters);
        let stored: Vec<Value> = stored.filter_map(comparing_settings).collect();
        let to_filter = |(index, filter): (usize, &PluginRef)| {
            let settings = comparing_settings(filter).filter(|settings| !stored.contains(settings))?;
            let value = value_name(settings["value"].as_str()?)?;
            let unit = settings["unit"].as_str().map(str::to_owned);
            (unit.as_deref() != Some(REPORTED_UNIT)).then(|| Self {
                index,
                value,
                unit,
                device: device.map(str::to_owned),
            })
        };
        filters.into_iter().enumerate().filter_map(to_filter).collect()
    }

    /// Returns why the filter's `unit` is missing or wrong, if it is. `settings` has the devices' settings, by address.
    pub async fn check(
        &self,
        app: &App,
        tenant: &Tenant,
        settings: &BTreeMap<String, Arc<DeviceSettings>>,
    ) -> Result<Option<String>, ApiError> {
        let Self { value, device, .. } = self;
        let (mut found, unreported) = FoundUnits::search(app, tenant, settings, device.as_deref(), value).await?;
        for (_, settings) in unreported {
            found.add(&settings, None);
        }
        if let Some(unit) = &self.unit {
            let fits = found.shown.iter().any(|shown| Conversion::between(shown, unit) != Conversion::Impossible);
            return Ok(found.shown.first().filter(|_| !fits).map(|shown| {
                format!(
                    "{value} is in {shown}, which cannot be converted to the filter's unit {:?}; correct `unit`, or the \
                     value's unit with `tidegate device update`",
                    shorten(unit, 32)
                )
            }));
        }
        let mut pairs = found.shown.iter().flat_map(|unit| found.shown.iter().map(move |other| (unit, other)));
        let mixed = pairs.find(|(unit, other)| matches!(Conversion::between(unit, other), Conversion::Linear { .. }));
        let (reason, unit) = match (mixed, &found.converted) {
            (Some((unit, other)), _) => (format!("is in {unit} on some devices and in {other} on others"), unit),
            (None, Some(unit)) => (format!("is shown in {unit}, but may be reported in another unit"), unit),
            (None, None) => return Ok(None),
        };
        Ok(Some(format!(
            "{value} {reason}; name the unit of the filter's numbers, as in \"unit\": \"{unit}\", or use \
             \"reported\" to compare in the unit that each device sends"
        )))
    }
}

/// Returns the filter with the unit `reported`, if it compares a device's value and has no `unit`. Both mean the same, but
/// only this form is never refused.
pub fn with_reported_unit(filter: &PluginRef) -> Option<PluginRef> {
    let settings = comparing_settings(filter).filter(|settings| settings["unit"].is_null())?;
    value_name(settings["value"].as_str()?)?;
    // A tree would round the limits.
    let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(filter.settings.as_str()).ok()?;
    fields.insert("unit".to_owned(), to_raw_value(REPORTED_UNIT).ok()?);
    let settings = PluginSettings::new(&serde_json::to_string(&fields).ok()?).ok()?;
    Some(PluginRef { settings, ..filter.clone() })
}

/// The address of a subscription's only device, if it has one.
pub fn only_device(app: &App, tenant: &Tenant, subscription: &Subscription) -> Option<String> {
    let selector = subscription.device.as_ref();
    let id = subscription.source.or_else(|| selector?.find(&app.inventory, tenant));
    id.map(|id| format!("id:{id}")).or_else(|| Some(selector?.address.clone()))
}

/// Checks the filters of a request that creates or updates a subscription. `field` is the path of their list.
pub async fn check_request(
    app: &App,
    tenant: &Tenant,
    subscription: &Subscription,
    filters: &[PluginRef],
    field: &str,
) -> Result<(), ApiError> {
    let device = only_device(app, tenant, subscription);
    let new_filters = ComparingFilter::find_new(app, tenant, Some(subscription.id), device.as_deref(), filters);
    for filter in new_filters {
        let settings = app.device_settings.list(tenant);
        if let Some(reason) = filter.check(app, tenant, &settings).await? {
            return Err(InvalidInput::new(&format!("{field}[{}].settings", filter.index), reason).into());
        }
    }
    Ok(())
}

fn comparing_settings(filter: &PluginRef) -> Option<Value> {
    if !matches!(filter.plugin.as_str(), "threshold" | "deadband") {
        return None;
    }
    serde_json::from_str(filter.settings.as_str()).ok()
}

/// Reads the setting `value`, which is a name or a JSON pointer. Returns `None` if it points to no value of a device.
fn value_name(setting: &str) -> Option<String> {
    let (fragment, series) = match setting.strip_prefix('/') {
        Some(path) => path.strip_suffix("/value")?.split_once('/')?,
        None => setting.split_once('.').unwrap_or((setting, setting)),
    };
    let name = if fragment == series { series.to_owned() } else { format!("{fragment}.{series}") };
    Some(if setting.starts_with('/') { name.replace("~1", "/").replace("~0", "~") } else { name })
}
