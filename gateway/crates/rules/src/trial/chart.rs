//! Reduces a series to the points that a chart can show.
//!
//! Each bucket of time keeps at most two points: for numbers the lowest and the highest, so that the peak that fired a
//! rule is visible, and for other values the first change and the last value.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_plugin::DeviceValue;

use super::sample::Period;

const BUCKETS: i64 = 1_000;

type Point = (i64, DeviceValue);

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct ChartSeries {
    name: String,
    #[schemars(extend("enum" = ["number", "boolean", "text"]))]
    kind: String,
    /// Whether the rule sets or stores the value, instead of reading it.
    computed: bool,
    /// Up to 2,000 pairs of Unix milliseconds and value.
    #[schemars(with = "Vec<Vec<DeviceValue>>")]
    points: Vec<Point>,
}

impl ChartSeries {
    pub(super) fn new(name: String, first_value: &DeviceValue, computed: bool) -> Self {
        Self { name, kind: kind_of(first_value).to_owned(), computed, points: Vec::new() }
    }

    /// Points must come in the order of their times. Values of another kind than the first are not drawn.
    pub(super) fn add(&mut self, period: Period, time_ms: i64, value: &DeviceValue) {
        if kind_of(value) != self.kind {
            return;
        }
        self.points.push((time_ms, value.clone()));
        let [earlier @ .., (first_ms, first), (_, second), (_, third)] = &self.points[..] else { return };
        if period.bucket(*first_ms, BUCKETS) != period.bucket(time_ms, BUCKETS) {
            return;
        }
        let redundant = match (first, second, third) {
            (DeviceValue::Number(a), DeviceValue::Number(b), DeviceValue::Number(c)) => index_of_median([*a, *b, *c]),
            _ if earlier.last().is_some_and(|(_, previous)| previous == first) => 0,
            _ => 1,
        };
        self.points.remove(earlier.len() + redundant);
    }
}

fn kind_of(value: &DeviceValue) -> &'static str {
    match value {
        DeviceValue::OnOff(_) => "boolean",
        DeviceValue::Number(_) => "number",
        DeviceValue::Text(_) => "text",
    }
}

fn index_of_median(numbers: [f64; 3]) -> usize {
    let mut indices = [0, 1, 2];
    indices.sort_by(|a, b| numbers[*a].total_cmp(&numbers[*b]));
    indices[1]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_peaks_and_pulses_are_kept() {
        let period = Period { from_ms: 0, to_ms: 19_999 };
        for (usual, rare) in [
            (DeviceValue::Number(20.0), DeviceValue::Number(35.0)),
            (DeviceValue::Number(20.0), DeviceValue::Number(-5.0)),
            (DeviceValue::OnOff(false), DeviceValue::OnOff(true)),
        ] {
            let mut series = ChartSeries::new(String::new(), &usual, false);
            for time_ms in 0..=period.to_ms {
                series.add(period, time_ms, if time_ms == 7_007 { &rare } else { &usual });
            }
            assert_eq!(series.points.len(), 2_000);
            assert!(series.points.contains(&(7_007, rare)));
        }
    }
}
