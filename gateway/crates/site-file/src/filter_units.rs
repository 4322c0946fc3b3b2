//! Checks the units of a site file's new filters, once the settings that its devices will have are known.

use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::filter_units::ComparingFilter;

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
    for filter in ComparingFilter::find_new(planner.app, planner.tenant, id, device, named) {
        planner.comparing_filters.push((filters[filter.index].path.join("settings"), filter));
    }
}

pub(super) async fn check(planner: &mut Planner<'_>) -> Result<(), ApiError> {
    if planner.comparing_filters.is_empty() {
        return Ok(());
    }
    let settings = planned_settings(planner);
    for (path, filter) in std::mem::take(&mut planner.comparing_filters) {
        let Some(reason) = filter.check(planner.app, planner.tenant, &settings).await? else { continue };
        // The same file may change the unit that an input reports.
        if filter.unit.is_some() {
            planner.warnings.add(&path, reason);
        } else {
            planner.errors.add(&path, reason);
        }
    }
    Ok(())
}
