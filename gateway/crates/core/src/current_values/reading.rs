//! Joins the numbers, states and outages of devices into their current values.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use tidegate_base::reading::DiscreteValue;

use super::numbers::{self, NumberScope};
use super::quality::{TimeOrder, mark_unavailable};
use super::value::{CurrentValue, ValueData};
use super::{retained, value_names};
use crate::App;
use crate::discrete::device_state::{DiscreteState, DiscreteStates, ValueState};
use crate::error::ApiError;

/// Returns all values of distinct devices, in the same order. The caller must check access to them. Unavailable values
/// are marked. Stale ones are marked by [`super::quality::Staleness`], which needs their descriptions.
pub fn get<'a>(app: &'a App, devices: &'a [u64]) -> BoxFuture<'a, Result<Vec<Vec<CurrentValue>>, ApiError>> {
    Box::pin(async move {
        let all_numbers = numbers::read(app, devices, NumberScope::All).await?;
        let all_discrete = app.current_values.discrete.read(app, devices).await?;
        let mut all_values = join(app, devices, all_numbers, all_discrete).await?;
        for (&device, values) in devices.iter().zip(&mut all_values) {
            if app.current_values.clocks.ahead_ms(device) != 0 {
                add_clock_errors_of_states(app, device, values).await?;
            }
        }
        Ok(all_values)
    })
}

/// Only the history records whether the time of a state was corrected.
async fn add_clock_errors_of_states(app: &App, device: u64, values: &mut [CurrentValue]) -> sqlx::Result<()> {
    let sql = "SELECT name, ifnull((SELECT dated - time FROM value_change WHERE source = ?1 AND name = state.name
                                    AND time <= state.time ORDER BY time DESC, id DESC LIMIT 1), 0)
               FROM discrete_value AS state WHERE source = ?1";
    let errors: Vec<(String, i64)> = sqlx::query_as(sql).bind(device.cast_signed()).fetch_all(&app.store).await?;
    for value in values.iter_mut().filter(|value| matches!(value.data, ValueData::Discrete(_))) {
        if let Some((_, error_ms)) = errors.iter().find(|(name, _)| value.name().is_displayed_as(name)) {
            value.clock_error_ms = *error_ms;
        }
    }
    Ok(())
}

/// Like [`get`], for the named values that commands need. It includes the states of the commit that has created the
/// commands. They cannot wait for a search of the history, so the numbers that need one, after a deletion or an upgrade,
/// are left out.
pub fn get_for_command<'a>(
    app: &'a App,
    devices: &'a [u64],
    names: &'a [&'a str],
) -> BoxFuture<'a, Result<Vec<Vec<CurrentValue>>, ApiError>> {
    Box::pin(async move {
        let all_numbers = numbers::read(app, devices, NumberScope::Named(names)).await?;
        let all_discrete = app.current_values.discrete.read_committed(app, devices).await?;
        let mut all_values = join(app, devices, all_numbers, all_discrete).await?;
        for values in &mut all_values {
            values.retain(|value| names.iter().any(|name| value.name().is_displayed_as(name)));
        }
        Ok(all_values)
    })
}

async fn join(
    app: &App,
    devices: &[u64],
    mut all_numbers: BTreeMap<u64, Vec<CurrentValue>>,
    mut all_discrete: DiscreteStates,
) -> Result<Vec<Vec<CurrentValue>>, ApiError> {
    let mut all_retained = retained::load(&app.store, devices).await?;
    let is_on_off = |state: &ValueState| matches!(state.value, DiscreteValue::OnOff(_));
    let switches =
        all_discrete.iter().filter(|(id, state)| all_numbers.contains_key(id) && state.values.iter().any(is_on_off));
    let switches: Vec<u64> = switches.map(|(id, _)| *id).collect();
    let on_off = value_names::announced_on_off(&app.store, &switches).await?;
    let order = TimeOrder::new(&app.clock);
    let to_values = |device: &u64| {
        let mut values = all_numbers.remove(device).unwrap_or_default();
        restore_on_off(*device, &on_off, &mut values);
        let DiscreteState { values: states, outages, .. } = all_discrete.remove(device).unwrap_or_default();
        add_discrete(states, &mut values, &order);
        add_retained(all_retained.remove(device).unwrap_or_default(), &mut values);
        mark_unavailable(&mut values, &outages, &order);
        values
    };
    Ok(devices.iter().map(to_values).collect())
}

/// A retained value is current only while the device has not reported that value.
fn add_retained(mut retained: Vec<CurrentValue>, values: &mut Vec<CurrentValue>) {
    retained.retain(|value| !values.iter().any(|reported| reported.name().is_displayed_as(&value.series)));
    values.append(&mut retained);
}

/// Of a number and a discrete value with the same name, the newer one is current.
fn add_discrete(states: Vec<ValueState>, values: &mut Vec<CurrentValue>, order: &TimeOrder) {
    for state in states {
        let has_same_name = |other: &CurrentValue| other.name().is_displayed_as(&state.name);
        if !values.iter().any(|other| has_same_name(other) && order.key(other.time_ms) > order.key(state.time_ms)) {
            values.retain(|other| !has_same_name(other));
            values.push(CurrentValue::from_discrete(&state.name, state.value, state.time_ms));
        }
    }
}

/// Only the changes of an on/off value are stored, so after a restart its number can be newer.
fn restore_on_off(device: u64, on_off: &BTreeSet<(u64, String)>, values: &mut [CurrentValue]) {
    for value in values {
        let is_on = match &value.data {
            ValueData::Number(number) if number.as_u64() == Some(0) => false,
            ValueData::Number(number) if number.as_u64() == Some(1) => true,
            _ => continue,
        };
        if on_off.contains(&(device, value.name().to_string())) {
            value.data = ValueData::Discrete(DiscreteValue::OnOff(is_on));
        }
    }
}
