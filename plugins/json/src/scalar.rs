//! Reads numbers from text that is not a JSON number.

use std::borrow::Cow;

use readings::document::is_number;
use readings::text::push_number;

/// Longer text is not tried as a number.
const MAX_NUMBER_BYTES: usize = 64;

fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Returns 1 or 0 for the words that devices use for a state.
pub(crate) fn boolean(text: &str) -> Option<&'static str> {
    let is_true = is_one_of(text, &["true", "on", "online"]);
    if is_true { Some("1") } else { is_one_of(text, &["false", "off", "offline"]).then_some("0") }
}

/// Returns a JSON number for text such as `21.5`, `+21.5`, `.5` or `007`.
pub(crate) fn number(text: &str) -> Option<Cow<'_, str>> {
    let text = Some(text.trim_ascii()).filter(|text| text.len() <= MAX_NUMBER_BYTES)?;
    let value = text.parse().ok().filter(|value: &f64| value.is_finite())?;
    if is_number(text) {
        return Some(Cow::Borrowed(text));
    }
    let mut number = String::new();
    push_number(value, &mut number);
    Some(Cow::Owned(number))
}

/// Whether the text is what ESPHome or Home Assistant publish for a sensor without a reading.
pub(crate) fn is_no_reading(text: &str) -> bool {
    is_one_of(text, &["", "nan", "inf", "unknown", "unavailable", "none"])
}
