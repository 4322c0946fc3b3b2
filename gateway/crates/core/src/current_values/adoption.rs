//! Takes over the current values of a site's devices, ahead of the readings that still wait there.
//!
//! The site is the authority, so its values win even over newer ones. Nothing enters the history, and neither rules
//! nor subscribers are notified: they get the readings themselves, when those arrive.

use std::sync::Arc;

use tidegate_base::reading::{DiscreteValue, Quality};
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, Value};

use super::reading::get;
use super::value::{CurrentValue, ValueData};
use crate::App;
use crate::device_data::object::{NewObject, Timing};
use crate::discrete::cache::DiscreteReport;
use crate::error::ApiError;
use crate::mixed_batch::{ParsedObject, classify_times, commit, stage_retained};
use crate::processing_mode::ProcessingOptions;
use crate::reported::{Reaction, ReportedValues};

const SET_NUMBER_SQL: &str =
    "INSERT OR REPLACE INTO current_number(device, fragment, name, json, unit, time, dated, measurement, since, doubts)
    SELECT id, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?8, 0 FROM managed_object WHERE id = ?1";

/// Makes these measurements and states current. Those that skip the history become retained values. The future must run
/// to completion.
pub async fn adopt(
    app: &Arc<App>,
    caller: &Caller,
    mut objects: Vec<(u64, ParsedObject)>,
    mut reports: Vec<(u64, DiscreteReport)>,
) -> Result<(), ApiError> {
    classify_times(app, &mut objects, &mut reports);
    let mut request = ProcessingOptions::skipping_full_topics().into_request();
    stage_retained(&mut objects, &reports, &mut request.change);
    let mut devices: Vec<u64> = objects.iter().map(|(device, _)| *device).collect();
    devices.extend(reports.iter().map(|(device, _)| *device));
    devices.sort_unstable();
    devices.dedup();
    let known = get(app, &devices).await?;
    let known_of = |device: &u64| &known[devices.binary_search(device).expect("invariant: it has been listed")][..];

    let id = app.ids.allocate(1, &app.writer).await?;
    let mut replaces_newer = false;
    for (device, object) in &objects {
        if let ParsedObject::Measurement(new) = object {
            replaces_newer |= stage_numbers(*device, new, known_of(device), id, &mut request.change);
        }
    }
    if replaces_newer {
        // The newer measurement would win for as long as it is only in memory. The save follows this commit.
        app.current_values.unsaved.request_save();
        let touch = Statement { sql: "UPDATE meta SET v = v WHERE k = 'saved_measurement'", values: Vec::new() };
        app.writer.commit_bookkeeping(vec![touch]).await?;
    }
    for (device, report) in &mut reports {
        keep_differences(report, known_of(device));
    }
    reports.retain(|(_, report)| !report.values.is_empty());
    if !request.change.statements.is_empty() || !reports.is_empty() {
        commit(app, caller, request, Vec::new(), &reports, Reaction::default(), app.clock.now_ms()).await?;
        for device in devices {
            app.current_values.note_change(&caller.principal.tenant, Some(device));
        }
    }
    Ok(())
}

/// Returns whether one of the numbers replaces a newer one.
fn stage_numbers(device: u64, new: &NewObject, known: &[CurrentValue], id: u64, change: &mut Change) -> bool {
    let values = ReportedValues::Measurement(new);
    let mut replaces_newer = false;
    values.for_each(|reading| {
        let Some(value) = CurrentValue::from_reading(reading, values.time_ms()) else { return };
        let ValueData::Number(number) = &value.data else { return };
        let current = known.iter().find(|other| other.name() == value.name() && !other.is_retained);
        if current.is_some_and(|current| current.data == value.data && current.time_ms >= value.time_ms) {
            return;
        }
        replaces_newer |= current.is_some_and(|current| current.time_ms > value.time_ms);
        let mut row = vec![Value::Int(device.cast_signed())];
        row.extend([value.fragment, value.series, number.to_string(), value.unit].map(Value::Text));
        row.extend([value.time_ms, new.time_ms, id.cast_signed()].map(Value::Int));
        change.statements.push(Statement { sql: SET_NUMBER_SQL, values: row });
    });
    replaces_newer
}

/// Leaves out the states that are current already, and dates the others so that they become current.
fn keep_differences(report: &mut DiscreteReport, known: &[CurrentValue]) {
    let mut time_ms = ReportedValues::Discrete(report).time_ms();
    let mut differences = Vec::new();
    for (name, value) in report.values.iter() {
        let current = known.iter().find(|other| other.name().is_displayed_as(name));
        let is_current = current.is_some_and(|current| match value {
            DiscreteValue::Unavailable => current.quality == Quality::Unavailable,
            _ => {
                let ends_outage = current.quality == Quality::Unavailable && time_ms > current.time_ms;
                current.data == ValueData::Discrete(value.clone()) && !ends_outage
            }
        });
        if !is_current {
            time_ms = time_ms.max(current.map_or(i64::MIN, |current| current.time_ms));
            differences.push((name.clone(), value.clone()));
        }
    }
    report.time_ms = time_ms;
    report.values = differences.into();
    // Like a forecast whose time has come, it needs no row in the history and no message.
    report.arrival.timing = Timing::Due;
}
