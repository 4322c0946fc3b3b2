//! Converts between the whole numbers that users see and those of a device.

use serde::{Deserialize, Serialize};

use crate::template::{Datum, Template};

const MIREDS_TIMES_KELVIN: f64 = 1e6;

/// What a device's numbers mean.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Scale {
    /// Users see the device's own numbers.
    Steps,
    /// The device's numbers for 0 and for 100 %.
    Percent(f64, f64),
    /// Users see kelvin.
    Mireds,
}

impl Scale {
    /// Returns `None` for 0 mireds, which a light reports while it has no colour temperature.
    pub(crate) fn read(self, number: f64) -> Option<f64> {
        let converted = match self {
            Self::Steps => number,
            Self::Percent(closed, open) => ((number - closed) / (open - closed) * 100.0).clamp(0.0, 100.0),
            Self::Mireds => MIREDS_TIMES_KELVIN / number,
        };
        converted.is_finite().then(|| converted.round())
    }

    /// Returns the payload of a command, from the source of its template.
    pub(crate) fn render(self, source: &str, number: f64) -> Result<String, String> {
        let converted = match self {
            Self::Steps => number,
            Self::Percent(closed, open) => closed + (open - closed) * number / 100.0,
            Self::Mireds => MIREDS_TIMES_KELVIN / number,
        };
        Template::parse(source)?.write_with(&Datum::number(converted.round()), &self.variables(Some(number)))
    }

    /// Whether a device that obeys reports the number that was set.
    pub(crate) fn is_exact(self) -> bool {
        match self {
            Self::Steps => true,
            Self::Percent(closed, open) => (open - closed).abs() >= 100.0,
            Self::Mireds => false,
        }
    }

    pub(crate) fn unit(self) -> Option<&'static str> {
        match self {
            Self::Steps => None,
            Self::Percent(..) => Some("%"),
            Self::Mireds => Some("K"),
        }
    }

    /// What Home Assistant gives the templates of a position or a tilt. `percent` is that of a command.
    pub(crate) fn variables(self, percent: Option<f64>) -> Vec<(&'static str, Datum)> {
        let Self::Percent(closed, open) = self else { return Vec::new() };
        let mut numbers =
            vec![("position_closed", closed), ("position_open", open), ("tilt_min", closed), ("tilt_max", open)];
        if let Some(percent) = percent {
            numbers.extend([("position", percent.round()), ("tilt_position", percent.round())]);
        }
        numbers.into_iter().map(|(name, number)| (name, Datum::number(number))).collect()
    }
}
