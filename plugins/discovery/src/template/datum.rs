//! The values that templates work with.

use readings::document::{Kind, Value};
use readings::number::{self, DecimalSeparator, NumberError};
use readings::text::{is_no_reading, push_number};

/// The limit on a text in an announcement. Longer texts in a state are cut.
pub(crate) const MAX_TEXT_BYTES: usize = 2048;

/// A value, with the text that Jinja prints for it. Objects and arrays stay JSON.
#[derive(Clone)]
pub(crate) struct Datum {
    pub(crate) kind: Kind,
    pub(crate) text: String,
}

impl Datum {
    pub(crate) fn new(kind: Kind, text: &str) -> Self {
        Self { kind, text: text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned() }
    }

    pub(crate) fn from_json(value: Value<'_>) -> Self {
        match value.kind() {
            Kind::Null => Self::null(),
            Kind::Boolean => Self::boolean(value.raw() == "true"),
            kind => Self::new(kind, &value.text()),
        }
    }

    pub(crate) fn null() -> Self {
        Self::new(Kind::Null, "None")
    }

    pub(crate) fn boolean(is_true: bool) -> Self {
        Self::new(Kind::Boolean, if is_true { "True" } else { "False" })
    }

    /// A whole number has no decimal point.
    pub(crate) fn number(number: f64) -> Self {
        let mut text = String::new();
        // The sum turns -0 into 0.
        push_number(number + 0.0, &mut text);
        Self { kind: Kind::Number, text }
    }

    pub(crate) fn to_number(&self) -> Option<f64> {
        if self.kind == Kind::Boolean {
            return Some((self.text == "True").into());
        }
        self.text.trim().parse().ok().filter(|number: &f64| number.is_finite())
    }

    /// Whether it is what a device sends in place of a number that it does not have.
    pub(crate) fn is_no_value(&self) -> bool {
        is_no_reading(self.text.trim()) || self.is_not_finite()
    }

    /// ESPHome sends `nan` while a sensor has no value.
    pub(crate) fn is_not_finite(&self) -> bool {
        let is_word = !self.text.ends_with(|char: char| char.is_ascii_digit());
        is_word && number::parse(&self.text, DecimalSeparator::default()) == Err(NumberError::NotFinite)
    }
}
