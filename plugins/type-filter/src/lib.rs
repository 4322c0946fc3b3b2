//! Implements the `typeFilter` of a Cumulocity subscription: passes messages whose `type` is one of the listed types.
//!
//! [`TypeFilter`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter`
//! world.

mod parse;

#[cfg(target_arch = "wasm32")]
mod component;

pub use parse::{MAX_CHARACTERS, MAX_TERMS, ParseError};

/// A parsed `typeFilter`: the set of types that pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypeFilter {
    /// Sorted, without duplicates or empty strings.
    types: Vec<String>,
}

impl TypeFilter {
    /// Parses a filter in one of these forms (see the Notifications 2.0 OpenAPI and concepts guide):
    ///
    /// - `'a'` or `'a' or 'b' or …`. As in OData, `''` inside quotes is an escaped quote.
    /// - The same, with `type eq` before any of the quoted types.
    /// - Text that starts with neither a quote nor `type eq`. The whole text is a single type (the syntax before
    ///   10.16).
    ///
    /// # Errors
    ///
    /// Returns a [`ParseError`], with a message for the user, if the text has none of these forms or exceeds
    /// [`MAX_CHARACTERS`] or [`MAX_TERMS`].
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let mut types = parse::parse_types(text)?;
        types.sort_unstable();
        types.dedup();
        Ok(Self { types })
    }

    /// Whether a message of this type passes. A message without a type (`""`) never passes.
    #[must_use]
    pub fn matches(&self, message_type: &str) -> bool {
        match self.types.as_slice() {
            [only] => only == message_type,
            types => types.binary_search_by(|candidate| candidate.as_str().cmp(message_type)).is_ok(),
        }
    }
}

#[cfg(test)]
mod tests;
