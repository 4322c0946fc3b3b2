//! Applies the API's rules to a typed measurement, and writes its body.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _};
use std::sync::Arc;

use tidegate_base::json::{InvalidInput, JsonLimits, check_short_text, first_duplicate};
use tidegate_base::time::timestamps::{self, TimeError};
use tidegate_base::typed_measurement::{TypedMeasurement, TypedReading};

use crate::device_data::object::{NewObject, SERVER_FIELDS};
use crate::fields::check_name;

/// Returns the same object as parsing the measurement's JSON. `arrival_ms` is the default time.
pub(crate) fn render(
    typed: &Arc<TypedMeasurement>,
    arrival_ms: i64,
    limits: &JsonLimits,
) -> Result<NewObject, InvalidInput> {
    check_short_text(&typed.kind, "type")?;
    let time_ms = typed.time_ms.unwrap_or(arrival_ms.clamp(0, timestamps::END_MS - 1));
    if !(0..timestamps::END_MS).contains(&time_ms) {
        return Err(InvalidInput::new("time", TimeError::Range.to_string()));
    }
    let readings: Vec<_> = typed.readings().collect();
    let fragments: Vec<_> = readings.chunk_by(|reading, next| reading.fragment == next.fragment).collect();
    let other_fields = if typed.time_ms.is_some() { 2 } else { 1 };
    if fragments.len() + other_fields > limits.fields {
        return Err(InvalidInput::new("", format!("has more than {} fields", limits.fields)));
    }
    if let Some(name) = first_duplicate(&fragments, |readings| readings[0].fragment) {
        return Err(InvalidInput::new(name, "occurs twice"));
    }
    fragments.into_iter().try_for_each(check_fragment)?;
    let time = timestamps::format_ms(time_ms);
    Ok(NewObject {
        kind: typed.kind.as_str().into(),
        body: typed.render(Some(&time)).into_boxed_slice().into(),
        time: time.into(),
        time_ms,
        series_hash: series_hash(&readings),
        typed: Some(typed.clone()),
        ..NewObject::default()
    })
}

/// See [`NewObject::series_hash`].
fn series_hash(readings: &[TypedReading<'_>]) -> u64 {
    let mut hasher = foldhash::quality::FixedState::default().build_hasher();
    for reading in readings {
        (reading.fragment, reading.series).hash(&mut hasher);
    }
    if readings.is_empty() { 0 } else { hasher.finish().max(1) }
}

fn check_fragment(readings: &[TypedReading<'_>]) -> Result<(), InvalidInput> {
    let fragment = readings[0].fragment;
    check_name(fragment)?;
    if matches!(fragment, "source" | "type" | "time") || SERVER_FIELDS.contains(&fragment) {
        return Err(InvalidInput::new(fragment, "the name is reserved; choose another"));
    }
    if let Some(series) = first_duplicate(readings, |reading| reading.series) {
        return Err(InvalidInput::new(series, "occurs twice").within(fragment));
    }
    readings.iter().try_for_each(|reading| check_name(reading.series)).map_err(|error| error.within(fragment))
}
