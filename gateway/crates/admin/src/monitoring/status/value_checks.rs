//! The `values` line of the status: the values of the viewer's tenant that are unavailable or stale.
//!
//! It is a notice with the state `ok`. Many devices send `null` for a field that does not apply at the moment, which
//! must not fail a site's health check.

use std::time::Duration;

use tidegate_base::telemetry::escape_controls;
use tidegate_core::App;
use tidegate_core::devices::doubtful_values::{DoubtfulValue, doubtful_values};
use tidegate_server::access::{Principal, Role};

use super::section::{OK, StatusLine};
use super::{abbreviate_list, pluralize};

/// The status must also work when the database does not respond.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `None` if all values are good.
pub(super) async fn check_values(app: &App, viewer: &Principal) -> Option<StatusLine> {
    let notice = |text: &str| StatusLine {
        section: "values",
        state: OK,
        description: format!("notice: {text}"),
        sentence: None,
    };
    let Ok(Ok(values)) = tokio::time::timeout(READ_TIMEOUT, doubtful_values(app, &viewer.tenant)).await else {
        return Some(notice("the values could not be checked in time; see `tidegate device list --values`"));
    };
    if values.is_empty() {
        return None;
    }
    let mut description = format!("{} without a current reading", pluralize(values.len(), "value"));
    // The metrics and statistics roles may not list devices or their values.
    if viewer.allows(Role::InventoryRead) && viewer.allows(Role::MeasurementRead) {
        let described: Vec<_> = values.iter().map(|value| describe(app, value)).collect();
        description += &format!(": {}", escape_controls(&abbreviate_list(&described)));
    }
    Some(notice(&description))
}

fn describe(app: &App, value: &DoubtfulValue) -> String {
    format!("{} of {} is {}", value.name, device_name(app, value.device), value.quality)
}

/// The name of a device, or else its address by id.
pub(crate) fn device_name(app: &App, id: u64) -> String {
    app.inventory.name(id).map_or_else(|| format!("id:{id}"), |name| name.to_string())
}
