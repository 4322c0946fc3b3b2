use std::fmt;

use crate::json;

/// The maximum number of entries in `fragmentsToCopy`.
pub const MAX_FRAGMENTS: usize = 200;

/// The maximum length of an entry, in characters.
pub const MAX_FRAGMENT_CHARACTERS: usize = 256;

/// The reason why a `fragmentsToCopy` is invalid. Entry positions start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingsError {
    /// The text is not a JSON array.
    NotAnArray,
    /// An entry is not a JSON string.
    NotAString {
        /// The entry's position in the array.
        entry: usize,
    },
    /// An entry is empty.
    Empty {
        /// The entry's position in the array.
        entry: usize,
    },
    /// An entry is longer than [`MAX_FRAGMENT_CHARACTERS`].
    TooLong {
        /// The entry's position in the array.
        entry: usize,
    },
    /// The array has more than [`MAX_FRAGMENTS`] entries.
    TooMany,
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fragmentsToCopy: ")?;
        match self {
            Self::NotAnArray => f.write_str("an array of names is expected"),
            Self::NotAString { entry } => write!(f, "entry {entry} is not a string"),
            Self::Empty { entry } => write!(f, "entry {entry} is empty"),
            Self::TooLong { entry } => {
                write!(f, "entry {entry} is longer than {MAX_FRAGMENT_CHARACTERS} characters")
            }
            Self::TooMany => write!(f, "more than {MAX_FRAGMENTS} entries"),
        }
    }
}

impl std::error::Error for SettingsError {}

/// Parses the fragment names and returns them in their original order.
pub(crate) fn parse_fragments(settings: &str) -> Result<Vec<String>, SettingsError> {
    let text = settings.as_bytes();
    let mut fragments = Vec::new();
    let malformed = |_| SettingsError::NotAnArray;

    let open = json::skip_whitespace(text, 0);
    json::expect(text, open, b'[').map_err(malformed)?;
    let mut at = json::skip_whitespace(text, open + 1);
    let mut has_next = text.get(at) != Some(&b']');
    while has_next {
        let entry = fragments.len() + 1;
        let end = json::skip_string(text, at).map_err(|_| SettingsError::NotAString { entry })?;
        let fragment = json::decode_string(&text[at..end]).ok_or(SettingsError::NotAString { entry })?;
        validate_entry(&fragment, entry)?;
        fragments.push(fragment);
        at = json::skip_whitespace(text, end);
        has_next = text.get(at) == Some(&b',');
        if has_next {
            at = json::skip_whitespace(text, at + 1);
        }
    }
    json::expect(text, at, b']').map_err(malformed)?;
    json::expect_end(text, at + 1).map_err(malformed)?;
    Ok(fragments)
}

fn validate_entry(fragment: &str, entry: usize) -> Result<(), SettingsError> {
    if entry > MAX_FRAGMENTS {
        Err(SettingsError::TooMany)
    } else if fragment.is_empty() {
        Err(SettingsError::Empty { entry })
    } else if fragment.chars().nth(MAX_FRAGMENT_CHARACTERS).is_some() {
        Err(SettingsError::TooLong { entry })
    } else {
        Ok(())
    }
}
