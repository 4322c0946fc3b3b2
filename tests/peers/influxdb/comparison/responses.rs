//! Compares two responses as text, so that it covers JSON, chunks and CSV alike.

/// The order of additions changes the last digits of a float.
const TOLERANCE: f64 = 1e-9;
const CONTEXT_PIECES: usize = 12;
const SEPARATORS: [char; 4] = [',', '[', ']', '\n'];

/// Shows the first difference, if there is one.
pub(super) fn difference(expected: &str, actual: &str) -> Option<String> {
    if expected == actual {
        return None;
    }
    let [expected, actual] = [expected, actual].map(|text| Vec::from_iter(text.split_inclusive(SEPARATORS)));
    let same = expected.iter().zip(&actual).take_while(|(left, right)| left == right || is_close(left, right)).count();
    let excerpt =
        |pieces: &[&str]| pieces[same.saturating_sub(CONTEXT_PIECES)..pieces.len().min(same + CONTEXT_PIECES)].concat();
    (same < expected.len().max(actual.len()))
        .then(|| format!("InfluxDB: {}\nTidegate: {}", excerpt(&expected), excerpt(&actual)))
}

/// Two whole numbers, such as times, must be equal.
fn is_close(left: &str, right: &str) -> bool {
    let number = |text: &str| text.trim_start().trim_end_matches(SEPARATORS).parse::<f64>();
    let (Ok(first), Ok(second)) = (number(left), number(right)) else { return false };
    let has_fraction = left.contains('.') || right.contains('.');
    has_fraction && (first - second).abs() <= TOLERANCE * first.abs().max(1.0)
}
