//! Selects readings of one series, and cuts them out of their measurements.

use tidegate_base::reading::ValueName;
use tidegate_base::units::Conversion;
use tidegate_store::chunk::{Chunk, ChunkError, Position};

use super::rows::MeasurementRef;
use super::selection::Selection;
use crate::devices::settings::ValueSettings;
use crate::measurements::cutting::{Remainder, cut_values};

/// Selects numbers by their size. The default selects all. Neither limit is included.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NumberBounds {
    /// Only larger numbers.
    pub above: Option<f64>,
    /// Only smaller numbers.
    pub below: Option<f64>,
}

impl NumberBounds {
    fn includes(self, number: f64) -> bool {
        match (self.above, self.below) {
            // No number is both above 80 and below -40, so that can only mean either of them.
            (Some(above), Some(below)) if above >= below => number > above || number < below,
            (above, below) => above.is_none_or(|above| number > above) && below.is_none_or(|below| number < below),
        }
    }
}

/// Some readings of one series of one device.
#[derive(Clone, Debug)]
pub struct ReadingFilter {
    pub(crate) range: Selection,
    pub(crate) fragment: String,
    pub(crate) series: String,
    pub(crate) bounds: NumberBounds,
    /// The unit of the bounds, and of the readings that are visited. It is empty if the value has none.
    pub(crate) unit: String,
    /// They say which unit a reading is in.
    pub(crate) settings: Box<ValueSettings>,
    /// Measurements from this id on are not selected.
    pub(crate) before_id: u64,
}

/// Receives the position, the number and the unit of a selected reading.
pub(crate) type ReadingVisitor<'v> = dyn FnMut(Position, f64, &str) + 'v;

impl ReadingFilter {
    pub(crate) fn name(&self) -> ValueName<'_> {
        ValueName { fragment: &self.fragment, series: &self.series }
    }

    /// Visits a reading if it is selected, and returns whether it is.
    fn select(&self, position: Position, number: f64, declared: &str, visit: &mut ReadingVisitor<'_>) -> bool {
        if !self.range.includes(position) || position.id >= self.before_id {
            return false;
        }
        let actual = self.settings.unit_of(declared);
        let conversion = Conversion::between(actual, &self.unit);
        let number = conversion.apply(number);
        let is_comparable = conversion != Conversion::Impossible;
        let is_selected = self.bounds == NumberBounds::default() || (is_comparable && self.bounds.includes(number));
        if is_selected {
            visit(position, number, if matches!(conversion, Conversion::Linear { .. }) { &self.unit } else { actual });
        }
        is_selected
    }

    /// Visits the selected readings of a chunk, and returns for each of its rows whether it has one.
    pub(crate) fn rows_of(&self, chunk: &Chunk, visit: &mut ReadingVisitor<'_>) -> Result<Vec<bool>, ChunkError> {
        let positions = chunk.positions()?;
        let readings = chunk.series(self.name())?;
        let mut is_selected = vec![false; positions.len()];
        for index in 0..readings.len() {
            let row = readings.row(index);
            let number = readings.point(index).number;
            is_selected[row] |= self.select(positions[row], number, readings.unit(index), visit);
        }
        Ok(is_selected)
    }

    /// Visits the selected readings of a measurement, and returns the rest of it.
    pub(crate) fn cut(&self, measurement: &MeasurementRef<'_>, visit: &mut ReadingVisitor<'_>) -> Remainder {
        cut_values(&measurement.json(), |value| {
            value.name == self.name() && self.select(measurement.position, value.number, &value.unit, visit)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(body: &str) -> Remainder {
        let filter = ReadingFilter {
            range: Selection::of_source(1),
            fragment: "a".to_owned(),
            series: "T".to_owned(),
            bounds: NumberBounds { above: Some(5.0), below: None },
            unit: String::new(),
            settings: Box::default(),
            before_id: 2,
        };
        let position = Position { time_ms: 0, id: 1 };
        filter.cut(&MeasurementRef { position, source: 1, kind: "t", body: body.as_bytes() }, &mut |_, _, _| {})
    }

    #[test]
    fn the_rest_of_a_body_keeps_its_bytes() {
        let wrong = r#""T":{"value":9,"unit":"},"}"#;
        let other = r#""\u0055":{"value":1.50E0}"#;
        for (body, rest) in [
            (format!(r#""a":{{{wrong},{other}}},"type":"t""#), format!(r#""a":{{{other}}},"type":"t""#)),
            (format!(r#""a":{{{other},{wrong}}}"#), format!(r#""a":{{{other}}}"#)),
            (format!(r#""a":{{ {other} , {wrong} , "n" : 1 }}"#), format!(r#""a":{{ {other} , "n" : 1 }}"#)),
            (format!(r#""a":{{{wrong}}},"b":{{{wrong}}},"c":{{}}"#), format!(r#""b":{{{wrong}}},"c":{{}}"#)),
            (format!(r#""b":{{{other}}},"\u0061":{{{wrong},{wrong}}}"#), format!(r#""b":{{{other}}}"#)),
            (format!(r#""a":{{{wrong},"T":{{"value":5}}}}"#), r#""a":{"T":{"value":5}}"#.to_owned()),
        ] {
            assert_eq!(cut(&body), Remainder::Body(rest.into_bytes()), "{body}");
        }
        assert_eq!(cut(&format!(r#""a":{{{wrong},"note":"x"}},"type":"t""#)), Remainder::Nothing);
        assert_eq!(cut(r#""a":{"T":{"value":5}}"#), Remainder::Unchanged);
    }

    #[test]
    fn two_bounds_select_what_is_between_or_outside_them() {
        let selected = |above, below| {
            let bounds = NumberBounds { above: Some(above), below: Some(below) };
            [0.0, 1.0, 2.0, 3.0, 4.0].map(|number| u8::from(bounds.includes(number)))
        };
        assert_eq!(selected(1.0, 3.0), [0, 0, 1, 0, 0]);
        assert_eq!(selected(3.0, 1.0), [1, 0, 0, 0, 1]);
    }
}
