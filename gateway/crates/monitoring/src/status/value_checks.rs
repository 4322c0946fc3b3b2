//! The `values` lines of the status, about the values of the viewer's tenant.
//!
//! A declared value that never arrives is a problem. Unavailable and stale values, and wrong clocks, are only notices with
//! the state `ok`. Many devices send `null` for a field that does not apply at the moment, which must not fail a site's
//! health check.

use std::time::Duration;

use tidegate_base::problems::{Component, Condition, ItemKind, Subject};
use tidegate_base::telemetry::escape_controls;
use tidegate_base::text::pluralize;
use tidegate_base::time::timestamps::format_duration;
use tidegate_core::App;
use tidegate_core::current_values::checks::{DegradedValue, degraded_values, missing_values};
use tidegate_feature::status::{StatusProblem, abbreviate_list, sees_values};
use tidegate_server::access::Principal;

use super::lines::StatusLine;

/// The status must also work when the database does not respond.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

fn notice(text: &str) -> StatusLine {
    StatusLine::ok(Component::Values, format!("notice: {text}"))
}

/// Reports each device that lacks a declared value. It must run on a blocking thread.
pub(super) fn check_missing_values(app: &App, viewer: &Principal, shows_names: bool) -> (String, Vec<StatusProblem>) {
    let read = async { tokio::time::timeout(READ_TIMEOUT, missing_values(app, &viewer.tenant)).await };
    let Ok(Ok(missing)) = tokio::runtime::Handle::current().block_on(read) else { return Default::default() };
    let mut problems = Vec::new();
    for values in missing.chunk_by(|left, right| left.address == right.address) {
        let problem = if shows_names || sees_values(viewer) {
            let address = &values[0].address;
            let names: Vec<_> = values.iter().map(|value| value.name.clone()).collect();
            let text = format!(
                "{address} has not reported {} within the maxAge in its settings; check the device, and the names there",
                abbreviate_list(&names)
            );
            StatusProblem::about(
                Subject::item(ItemKind::Device, address),
                "",
                Condition::Missing,
                escape_controls(&text).to_string(),
            )
        } else {
            let text = format!(
                "a device has not reported {} within the maxAge in its settings",
                pluralize(values.len(), "value")
            );
            StatusProblem::saying("A device has never reported a value".to_owned(), Condition::Missing, text)
        };
        problems.push(problem);
    }
    (String::new(), problems)
}

/// Returns `None` if no device has a wrong clock.
pub(super) fn check_clocks(app: &App, viewer: &Principal) -> Option<StatusLine> {
    let mut errors = app.current_values.clock_errors();
    errors.retain(|(device, _)| app.inventory.exists(&viewer.tenant, *device));
    if errors.is_empty() {
        return None;
    }
    let mut description = format!("{} with a wrong clock", pluralize(errors.len(), "device"));
    if sees_values(viewer) {
        let describe = |(device, ahead_ms): &(u64, i64)| {
            let direction = if *ahead_ms > 0 { "ahead" } else { "behind" };
            format!("{} is {} {direction}", device_name(app, *device), format_duration(ahead_ms.unsigned_abs() / 1000))
        };
        description +=
            &format!(": {}", escape_controls(&abbreviate_list(&errors.iter().map(describe).collect::<Vec<_>>())));
    }
    Some(notice(&description))
}

/// Returns `None` if all values are good.
pub(super) async fn check_values(app: &App, viewer: &Principal) -> Option<StatusLine> {
    let Ok(Ok(values)) = tokio::time::timeout(READ_TIMEOUT, degraded_values(app, &viewer.tenant)).await else {
        return Some(notice("the values could not be checked in time; see `tidegate device list --values`"));
    };
    if values.is_empty() {
        return None;
    }
    let mut description = format!("{} without a current reading", pluralize(values.len(), "value"));
    if sees_values(viewer) {
        let described: Vec<_> = values.iter().map(|value| describe(app, value)).collect();
        description += &format!(": {}", escape_controls(&abbreviate_list(&described)));
    }
    Some(notice(&description))
}

fn describe(app: &App, value: &DegradedValue) -> String {
    format!("{} of {} is {}", value.name, device_name(app, value.device), value.quality)
}

/// The name of a device, or else its address by id.
pub(crate) fn device_name(app: &App, id: u64) -> String {
    app.inventory.name(id).map_or_else(|| format!("id:{id}"), |name| name.to_string())
}
