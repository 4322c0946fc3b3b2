//! Checks the series of a request, and turns their points into measurements. It does no I/O.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::value::RawValue;
use tidegate_base::reading::ValueName;
use tidegate_core::devices::address::split_value_address;
use tidegate_core::history::sealing::backfill::{self, PastMeasurement};

use super::document::{ImportedSeries, ImportedType, MAX_COPIES, MAX_SERIES, PointImport};
use crate::catalog::free_address;
use crate::error::excerpt;
use crate::line_protocol::{Field, MAX_TAGS, Precision, parse_float};
use crate::point::{self, POINT_TYPE};

/// Each point repeats the names. The catalog has a lower limit, but sees them only afterwards.
const MAX_NAME_BYTES: usize = 64 << 10;

/// Checks all but the points.
pub(super) fn check(import: &PointImport) -> Result<(), String> {
    let copies = import.series.iter().flat_map(|series| &series.fields).filter(|field| field.copy_to.is_some());
    if copies.clone().any(|field| !field.field_type.is_number()) {
        return Err("only a number can have copyTo".to_owned());
    }
    if import.series.len() > MAX_SERIES || copies.count() > MAX_COPIES {
        return Err(format!(
            "a request can have {MAX_SERIES} series and {MAX_COPIES} copies; send the rest in another"
        ));
    }
    let mut keys = BTreeSet::new();
    for ImportedSeries { measurement, tags, fields, .. } in &import.series {
        let reason = if !keys.insert((measurement, tags)) {
            "occurs twice"
        } else if tags.len() > MAX_TAGS || tags.values().any(String::is_empty) {
            "has an empty tag, or more than 100 tags"
        } else if !fields.is_sorted_by(|a, b| a.name < b.name) {
            "needs distinct fields that are sorted by name"
        } else if fields.iter().any(|field| measurement.len() + field.name.len() > MAX_NAME_BYTES) {
            "has a name of more than 255 characters"
        } else {
            continue;
        };
        return Err(format!("a series of \"{}\" {reason}", excerpt(measurement)));
    }
    Ok(())
}

/// One point, without its null fields.
pub(super) struct ImportedPoint<'a> {
    pub(super) time_ns: i64,
    pub(super) fields: Vec<Field<'a>>,
    /// The index of each field in its series.
    pub(super) indexes: Vec<usize>,
}

/// Parses the points of a series one by one.
pub(super) fn parse(
    series: &ImportedSeries,
) -> Result<impl Iterator<Item = Result<ImportedPoint<'_>, String>>, String> {
    let rows: Vec<&RawValue> = serde_json::from_str(series.points.get()).map_err(|_| "points must be an array")?;
    let mut previous_ns = i64::MIN;
    Ok(rows.into_iter().map(move |row| {
        let point = parse_point(series, row).filter(|point| point.time_ns > previous_ns).ok_or_else(|| {
            format!(
                "the point {} of \"{}\" needs a time after that of the one before, and values of the fields' types",
                excerpt(row.get()),
                excerpt(&series.measurement)
            )
        })?;
        previous_ns = point.time_ns;
        Ok(point)
    }))
}

fn parse_point<'a>(series: &'a ImportedSeries, row: &'a RawValue) -> Option<ImportedPoint<'a>> {
    let cells: Vec<&RawValue> = serde_json::from_str(row.get()).ok()?;
    let (time, cells) = cells.split_first()?;
    let time_ns = Precision::NANOSECONDS.to_nanoseconds(time.get().parse().ok()?)?;
    let mut point = ImportedPoint { time_ns, fields: Vec::new(), indexes: Vec::new() };
    for (index, cell) in cells.iter().enumerate().filter(|(_, cell)| cell.get() != "null") {
        let field = series.fields.get(index)?;
        let value = parse_value(field.field_type, cell.get())?;
        point.fields.push(Field { key: field.name.as_str().into(), field_type: field.field_type.into(), value });
        point.indexes.push(index);
    }
    (!point.fields.is_empty()).then_some(point)
}

fn parse_value(field_type: ImportedType, json: &str) -> Option<Cow<'_, str>> {
    let is_valid = match field_type {
        ImportedType::Float => return parse_float(json).ok(),
        ImportedType::String => return serde_json::from_str::<String>(json).ok().map(Cow::Owned),
        ImportedType::Integer => json.parse::<i64>().is_ok() && json != "-0",
        ImportedType::Unsigned => json.parse::<u64>().is_ok(),
        ImportedType::Boolean => matches!(json, "true" | "false"),
    };
    is_valid.then_some(json.into())
}

/// The caller sets the source.
pub(super) fn to_measurement(time_ns: i64, fragment: &str, fields: &[Field<'_>], unit: &str) -> PastMeasurement {
    PastMeasurement {
        source: 0,
        time_ms: point::to_ms(time_ns),
        body: point::encode(time_ns, fragment, fields, unit),
        series_hash: point::series_hash(fragment, fields),
        replaces: None,
        new_values: fields.len(),
    }
}

/// The space that the valid points of a series would take in the store.
#[must_use]
pub fn sealed_bytes(series: &ImportedSeries) -> usize {
    let fragment = point::fragment_name(&series.measurement);
    let points = parse(series).into_iter().flatten().flatten();
    let measurements = points.map(|point| to_measurement(point.time_ns, &fragment, &point.fields, ""));
    backfill::sealed_bytes(POINT_TYPE, measurements.collect())
}

/// Whether `address` is the `DEVICE/VALUE` that a field of a series gets.
#[must_use]
pub fn is_field_address(address: &str, database: &str, series_key: &str, measurement: &str, field: &str) -> bool {
    let Some((device, value)) = split_value_address(address) else { return false };
    ValueName { fragment: &point::fragment_name(measurement), series: field }.is_displayed_as(&value)
        && (device == free_address(database, series_key, |_| false) || device == format!("{database}:{series_key}"))
}
