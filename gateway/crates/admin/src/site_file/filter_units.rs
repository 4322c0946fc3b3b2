//! Checks the units of a site file's new filters, once the settings that its devices will have are known.

use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::filter_units::FilterWithoutUnit;

use super::plan::Planner;
use super::planned_plugin::PlannedPluginRef;
use super::rules::planned_settings;

/// Notes the filters that need the check. `id` is that of an existing subscription, and `device` its only device.
pub(super) fn note(planner: &mut Planner<'_>, id: Option<u64>, device: Option<&str>, filters: &[PlannedPluginRef]) {
    // A set-up that has been accepted before must not be refused when it is resumed or brought back.
    if planner.trusts_rules {
        return;
    }
    let named = filters.iter().map(|planned| &planned.named);
    for filter in FilterWithoutUnit::find_new(planner.app, planner.tenant, id, device, named) {
        planner.filters_without_unit.push((filters[filter.index].path.join("settings"), filter));
    }
}

pub(super) async fn check(planner: &mut Planner<'_>) -> Result<(), ApiError> {
    if planner.filters_without_unit.is_empty() {
        return Ok(());
    }
    let settings = planned_settings(planner);
    for (path, filter) in std::mem::take(&mut planner.filters_without_unit) {
        if let Some(reason) = filter.check(planner.app, planner.tenant, &settings).await? {
            planner.errors.add(&path, reason);
        }
    }
    Ok(())
}
