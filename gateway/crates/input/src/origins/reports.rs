//! Reports the values that have lost their source as unavailable.

use std::collections::BTreeSet;

use tidegate_base::reading::DiscreteValue;
use tidegate_core::App;
use tidegate_core::current_values;
use tidegate_core::discrete::ONLINE;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, show_unstored, store_objects};
use tidegate_core::reported::Arrival;
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;

use super::table::LostValues;
use crate::context::InputContext;

/// Takes devices of one tenant. Rules get the reports even if they cannot be stored. It must run to completion.
pub(super) async fn store(context: &InputContext, devices: &[LostValues]) -> Result<(), ApiError> {
    let app = &context.app;
    let tenant = &devices[0].tenant;
    let mut reports = Vec::new();
    for lost in devices {
        reports.push((lost.device, to_report(app, lost).await));
    }
    reports.retain(|(_, report)| !report.values.is_empty());
    let caller = Caller::internal(tenant, &context.base_url);
    let now_ms = app.clock.now_ms();
    let stored = store_objects(app, &caller, Vec::new(), &mut reports, Change::default(), BatchOrigin::Decoded, now_ms);
    let stored = stored.await.map(drop);
    if stored.is_err() {
        show_unstored(app, tenant, Vec::new(), reports).await;
    }
    stored
}

/// The report has the time of the loss, so any later reading wins. If the store is unreadable, no value is exempt.
async fn to_report(app: &App, lost: &LostValues) -> DiscreteReport {
    let now_ms = app.clock.now_ms();
    // An API, or an input that does not monitor its source, may have taken over.
    let current = current_values::get(app, &[lost.device]).await.unwrap_or_default();
    let current = current.iter().flatten();
    let newer = current.filter(|value| lost.since_ms < value.time_ms && value.time_ms <= now_ms);
    let mut exempt: BTreeSet<String> = newer.map(|value| value.name().to_string()).collect();
    if lost.is_device_read {
        exempt.extend(rarely_reported(app, lost.device).await.unwrap_or_default());
    }
    if lost.is_device_read || !exempt.is_empty() {
        exempt.insert(ONLINE.to_owned());
    }
    let to_value = |name: &String| {
        (name.clone(), if name == ONLINE { DiscreteValue::OnOff(false) } else { DiscreteValue::Unavailable })
    };
    DiscreteReport {
        time_ms: lost.since_ms,
        values: lost.names.iter().filter(|name| !exempt.contains(*name)).map(to_value).collect(),
        has_objects: false,
        arrival: Arrival { received_ms: now_ms, ..Arrival::default() },
    }
}

/// The values for which the driver has announced an expiry, such as a gas meter's hourly reading.
async fn rarely_reported(app: &App, device: u64) -> sqlx::Result<Vec<String>> {
    let sql = "SELECT name FROM value_description WHERE device = ? AND instr(body, '\"maxAgeSeconds\"')";
    sqlx::query_scalar(sql).bind(device.cast_signed()).fetch_all(&app.store).await
}
