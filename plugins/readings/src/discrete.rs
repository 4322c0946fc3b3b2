//! On/off and text values, and the lack of a value, which a decoder reports to the gateway besides its objects.

/// One more than the gateway takes from a message, so that it notices the excess.
pub const MAX_VALUES: usize = 1001;
/// The gateway keeps this much of a text.
const MAX_TEXT_BYTES: usize = 255;

/// A value that is not a number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiscreteValue {
    /// On or off.
    OnOff(bool),
    /// A short text.
    Text(String),
    /// The source has said that it has no value of this name, which can also be that of a number.
    Unavailable,
}

impl DiscreteValue {
    /// Copies the part of a text that the gateway keeps.
    #[must_use]
    pub fn text(text: &str) -> Self {
        Self::Text(text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned())
    }
}

/// Values with their names.
pub type NamedValues = Vec<(String, DiscreteValue)>;
