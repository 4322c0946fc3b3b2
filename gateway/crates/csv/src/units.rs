//! Recognizes units in headers and cells.
//!
//! Only known units count, because `2 open` is a text and `Temperature (inside)` a name.

use tidegate_base::units::{Conversion, is_convertible, normalize};

/// Those that nothing is converted to.
const OTHER_UNITS: &[&str] =
    &["°", "%", "ppm", "ppb", "dB", "dBm", "lx", "Ω", "µg/m³", "mg/m³", "W/m²", "mm/h", "mph", "rpm", "psi", "inHg"];
/// Grafana writes `K` for a thousand.
const DOUBTFUL_UNITS: [&str; 2] = ["K", "in"];

pub(super) fn is_known(unit: &str) -> bool {
    let unit = normalize(unit);
    (is_convertible(unit) || OTHER_UNITS.contains(&unit)) && !DOUBTFUL_UNITS.contains(&unit)
}

/// Whether a row has only units, as the second line of a logger's export can.
pub fn is_row_of_units(cells: &[impl AsRef<str>]) -> bool {
    let mut filled = cells
        .iter()
        .map(|cell| cell.as_ref().trim_matches(['[', ']', '(', ')']))
        .filter(|cell| !cell.is_empty())
        .peekable();
    filled.peek().is_some() && filled.all(is_known)
}

/// Like [`Conversion::between`], with the spellings that files have. Returns `None` if it is impossible.
pub fn find_conversion(from: &str, to: &str) -> Option<Conversion> {
    Some(Conversion::between(normalize(from), normalize(to))).filter(|found| *found != Conversion::Impossible)
}

/// Whether a unit is more likely part of a name or a text, as in `Phase A` or `5m`.
pub(super) fn is_ambiguous_letter(unit: &str) -> bool {
    matches!(unit.as_bytes(), [letter] if letter.is_ascii_alphabetic() && !b"VW".contains(letter))
}

/// Splits a header such as `Power (kW)`, `Power [kW]` or `Active energy Wh (1)` into a name and a unit.
pub(super) fn split_header(header: &str) -> (&str, &str) {
    let bracketed = header.strip_suffix([')', ']', '）']).and_then(|rest| rest.rsplit_once(['(', '[', '（']));
    let name = match bracketed {
        Some((name, unit)) if is_known(unit.trim()) => return (name.trim_end(), normalize(unit.trim())),
        // Shelly appends the number of the meter.
        Some((name, number)) if number.parse::<u8>().is_ok() => name.trim_end(),
        _ => header,
    };
    match name.rsplit_once(' ') {
        Some((name, unit)) if is_known(unit) && !is_ambiguous_letter(unit) && unit != "min" => {
            (name.trim_end(), normalize(unit))
        }
        _ => (header, ""),
    }
}
