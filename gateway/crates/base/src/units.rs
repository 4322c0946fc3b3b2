//! Converts a reading to the unit of a value's other readings, after a device has changed its unit.

/// In place of a unit in a rule or a filter: the one in which each device reports the value.
pub const REPORTED_UNIT: &str = "reported";
/// The significant digits of a converted number. The further ones would only be the error of binary fractions.
const DIGITS: i32 = 15;
const PREFIXES: [(&str, f64); 8] =
    [("", 1.0), ("µ", 1e-6), ("μ", 1e-6), ("m", 1e-3), ("h", 1e2), ("k", 1e3), ("M", 1e6), ("G", 1e9)];
/// The units that can have a prefix, each with its quantity and its size.
const METRIC_UNITS: [(&str, &str, f64); 19] = [
    ("Wh", "energy", 3600.0),
    ("J", "energy", 1.0),
    ("Ws", "energy", 1.0),
    ("W", "power", 1.0),
    ("VA", "apparent power", 1.0),
    ("VAh", "apparent energy", 1.0),
    ("var", "reactive power", 1.0),
    ("varh", "reactive energy", 1.0),
    ("V", "voltage", 1.0),
    ("A", "current", 1.0),
    ("Ah", "charge", 1.0),
    ("Hz", "frequency", 1.0),
    ("Pa", "pressure", 1.0),
    ("bar", "pressure", 1e5),
    ("L", "volume", 1.0),
    ("l", "volume", 1.0),
    ("m", "length", 1.0),
    ("g", "mass", 1.0),
    ("s", "time", 1.0),
];

/// A number in the unit is `(number + offset) * size` in its quantity's base unit.
struct Unit {
    quantity: &'static str,
    size: f64,
    offset: f64,
}

impl Unit {
    fn parse(text: &str) -> Option<Self> {
        let text = normalize(text);
        let (quantity, size, offset) = match text {
            "°C" | "C" | "℃" | "Cel" => ("temperature", 1.0, 0.0),
            "°F" | "F" | "℉" => ("temperature", 1.0 / 1.8, -32.0),
            "K" => ("temperature", 1.0, -273.15),
            "m³" | "m3" => ("volume", 1000.0, 0.0),
            "ft³" => ("volume", 28.316_846_592, 0.0),
            "m³/h" | "m3/h" => ("flow", 1000.0, 0.0),
            "L/h" | "l/h" => ("flow", 1.0, 0.0),
            "L/min" | "l/min" => ("flow", 60.0, 0.0),
            "m/s" => ("speed", 3.6, 0.0),
            "km/h" => ("speed", 1.0, 0.0),
            "cm" => ("length", 0.01, 0.0),
            "in" => ("length", 0.0254, 0.0),
            "min" => ("time", 60.0, 0.0),
            "h" => ("time", 3600.0, 0.0),
            "d" => ("time", 86_400.0, 0.0),
            _ => return Self::parse_metric(text),
        };
        Some(Self { quantity, size, offset })
    }

    fn parse_metric(text: &str) -> Option<Self> {
        PREFIXES.iter().find_map(|(prefix, factor)| {
            let symbol = text.strip_prefix(prefix)?;
            let (_, quantity, size) = METRIC_UNITS.iter().find(|(known, ..)| *known == symbol)?;
            Some(Self { quantity, size: size * factor, offset: 0.0 })
        })
    }
}

/// The usual spelling of a unit.
#[must_use]
pub fn normalize(unit: &str) -> &str {
    match unit {
        "ºC" | "degC" => "°C",
        "ºF" | "degF" => "°F",
        "%H" | "%RH" | "%rH" => "%",
        "μg/m³" | "ug/m3" => "µg/m³",
        "lux" => "lx",
        "wh" | "WH" => "Wh",
        "kwh" | "KWh" | "KWH" => "kWh",
        "KW" | "kw" => "kW",
        "VAr" => "var",
        "kVAr" => "kvar",
        _ => unit,
    }
}

/// Whether a unit can be converted.
#[must_use]
pub fn is_convertible(unit: &str) -> bool {
    Unit::parse(unit).is_some()
}

/// Returns a unit without its SI prefix, if it has one.
#[must_use]
pub fn strip_prefix(unit: &str) -> Option<&str> {
    let mut symbols = PREFIXES.iter().filter_map(|(prefix, _)| unit.strip_prefix(prefix));
    symbols.find(|symbol| *symbol != unit && METRIC_UNITS.iter().any(|(known, ..)| known == symbol))
}

/// How numbers in one unit become numbers in another.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Conversion {
    /// The units mean the same, or one of them is missing.
    #[default]
    Identity,
    /// The result is `number * factor + offset`.
    Linear {
        /// The ratio of the units' sizes.
        factor: f64,
        /// Only temperatures have one.
        offset: f64,
    },
    /// A unit is unknown, or they measure different things. Numbers stay as they are.
    Impossible,
}

impl Conversion {
    /// Finds the conversion between two units. An empty one stands for any unit.
    #[must_use]
    pub fn between(from: &str, to: &str) -> Self {
        let (from, to) = (normalize(from), normalize(to));
        if from == to || from.is_empty() || to.is_empty() {
            return Self::Identity;
        }
        match (Unit::parse(from), Unit::parse(to)) {
            (Some(from), Some(to)) if from.quantity == to.quantity => {
                let factor = from.size / to.size;
                let offset = from.offset * factor - to.offset;
                if factor == 1.0 && offset == 0.0 { Self::Identity } else { Self::Linear { factor, offset } }
            }
            // Such as `PPM` and `ppm`.
            (None, _) | (_, None) if from.eq_ignore_ascii_case(to) => Self::Identity,
            _ => Self::Impossible,
        }
    }

    /// Converts a finite number to a finite number.
    #[must_use]
    pub fn apply(self, number: f64) -> f64 {
        let Self::Linear { factor, offset } = self else { return number };
        let scaled = number * factor;
        let whole_digits = scaled.abs().max(offset.abs()).log10().floor() + 1.0;
        let scale = 10_f64.powf(f64::from(DIGITS) - whole_digits);
        let rounded = ((scaled + offset) * scale).round() / scale;
        if rounded.is_finite() { rounded } else { (scaled + offset).clamp(f64::MIN, f64::MAX) }
    }

    /// Tells users what has happened to the readings in the unit `from`, if anything.
    #[must_use]
    pub fn describe(self, from: &str, to: &str) -> Option<String> {
        let [from, to] = [from, to].map(|unit| crate::text::shorten(unit, 20));
        match self {
            Self::Identity => None,
            Self::Linear { .. } => Some(format!("its readings in {from} are converted to {to}")),
            Self::Impossible => Some(format!("its readings in {from} cannot be converted to {to}, so units are mixed")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversions_have_no_rounding_noise() {
        for (number, from, to, expected) in [
            (123.878, "kWh", "Wh", 123_878.0),
            (1.1, "Wh", "kWh", 0.0011),
            (3.6, "MJ", "kWh", 1.0),
            (2400.5, "m³", "L", 2_400_500.0),
            (70.7, "°F", "°C", 21.5),
            (-40.0, "°C", "°F", -40.0),
            (1013.2, "hPa", "bar", 1.0132),
            (0.0, "kW", "W", 0.0),
            (f64::MAX, "GWh", "Wh", f64::MAX),
        ] {
            assert_eq!(Conversion::between(from, to).apply(number), expected, "{from} {to}");
        }
    }

    #[test]
    fn other_spellings_need_no_conversion_and_other_quantities_have_none() {
        let convertible = [("m3", "m³"), ("C", "°C"), ("KWh", "kWh"), ("", "kWh"), ("hPa", "mbar")];
        for (from, to) in convertible.into_iter().chain([("lux", "lx"), ("%", "%RH")]) {
            assert_eq!(Conversion::between(from, to), Conversion::Identity, "{from}");
        }
        for (from, to) in [("kWh", "m³"), ("W", "Wh"), ("pulses", "L")] {
            assert_eq!(Conversion::between(from, to), Conversion::Impossible, "{from}");
        }
        assert_eq!(Conversion::between("mW", "MW").apply(1e9), 1.0);
    }
}
