//! Joins the values of a series into the points of a request.

use serde_json::value::RawValue;
use tidegate_influx::import::document::{ImportedSeries, ImportedType};

use super::plan::SeriesPlan;
use super::source::SeriesReader;

pub(super) struct JsonPoint {
    pub(super) time_ns: i64,
    pub(super) value_count: usize,
    /// An element of [`ImportedSeries::points`].
    pub(super) json: String,
}

/// Returns the next points, and whether there may be more.
pub(super) async fn read_points(
    plan: &SeriesPlan,
    reader: &mut SeriesReader<'_>,
) -> anyhow::Result<(Vec<JsonPoint>, bool)> {
    let mut points = Vec::new();
    let mut cells = vec![String::new(); plan.fields.len()];
    let mut current_ns = None;
    let mut visit = |time_ns: i64, column: usize, json: &str| {
        if let Some(previous_ns) = current_ns.replace(time_ns).filter(|previous_ns| *previous_ns != time_ns) {
            points.push(take_point(previous_ns, &mut cells));
        }
        let route = plan.routes[column];
        let Some(fallback) = route.fallback else { return json.clone_into(&mut cells[route.field]) };
        match convert(json, plan.fields[fallback].field_type, plan.fields[route.field].field_type) {
            Some(converted) => cells[route.field] = converted,
            None => json.clone_into(&mut cells[fallback]),
        }
    };
    let has_more = reader.read_page(&mut visit).await?;
    points.extend(current_ns.map(|time_ns| take_point(time_ns, &mut cells)));
    Ok((points, has_more))
}

/// Leaves the cells empty.
fn take_point(time_ns: i64, cells: &mut [String]) -> JsonPoint {
    let mut point = JsonPoint { time_ns, value_count: 0, json: format!("[{time_ns}") };
    let length = cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
    for cell in &mut cells[..length] {
        point.json.push(',');
        point.json.push_str(if cell.is_empty() { "null" } else { cell });
        point.value_count += usize::from(!cell.is_empty());
        cell.clear();
    }
    point.json.push(']');
    point
}

/// Returns `None` unless the other type has exactly the same number.
fn convert(json: &str, from: ImportedType, to: ImportedType) -> Option<String> {
    let whole: i128 = match from {
        ImportedType::Float => json.parse::<f64>().ok().filter(|number| number.fract() == 0.0)? as i128,
        ImportedType::Integer | ImportedType::Unsigned => json.parse().ok()?,
        ImportedType::Boolean | ImportedType::String => return None,
    };
    let is_exact = match to {
        ImportedType::Float => whole as f64 as i128 == whole,
        ImportedType::Integer => i64::try_from(whole).is_ok(),
        ImportedType::Unsigned => u64::try_from(whole).is_ok(),
        ImportedType::Boolean | ImportedType::String => false,
    };
    is_exact.then(|| whole.to_string())
}

pub(super) fn to_series(plan: &SeriesPlan, points: &[JsonPoint]) -> anyhow::Result<ImportedSeries> {
    let points = Vec::from_iter(points.iter().map(|point| point.json.as_str())).join(",");
    Ok(ImportedSeries {
        measurement: plan.source.measurement.clone(),
        tags: plan.source.tags.clone(),
        fields: plan.fields.clone(),
        points: RawValue::from_string(format!("[{points}]"))?,
    })
}

#[cfg(test)]
mod tests {
    use ImportedType::{Boolean, Float, Integer, Unsigned};

    use super::*;

    #[test]
    fn only_exact_conversions_are_made() {
        for (json, from, to, expected) in [
            ("9007199254740992", Integer, Float, Some("9007199254740992")),
            ("9007199254740993", Integer, Float, None),
            ("9223372036854775807", Integer, Float, None),
            ("-2.0", Float, Integer, Some("-2")),
            ("2.5", Float, Integer, None),
            ("1e300", Float, Integer, None),
            ("-1", Integer, Unsigned, None),
            ("1", Integer, Boolean, None),
        ] {
            assert_eq!(convert(json, from, to).as_deref(), expected, "{json}");
        }
    }
}
