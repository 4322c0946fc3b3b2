//! Implements the `fragmentsToCopy` of a Cumulocity subscription: reduces each body to the standard properties of its
//! API and the listed fragments.
//!
//! [`Projection`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the
//! `transform` world.

mod api;
mod json;
mod settings;

#[cfg(target_arch = "wasm32")]
mod component;

use std::fmt;

pub use settings::{MAX_FRAGMENT_CHARACTERS, MAX_FRAGMENTS, SettingsError};

use api::Api;

/// A parsed `fragmentsToCopy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Projection {
    /// Sorted, without duplicates.
    fragments: Vec<String>,
}

impl Projection {
    /// Parses a JSON array of fragment names. An empty array keeps only the standard properties.
    ///
    /// # Errors
    ///
    /// Returns a [`SettingsError`], with a message for the user, unless the text is an array of at most
    /// [`MAX_FRAGMENTS`] non-empty strings of at most [`MAX_FRAGMENT_CHARACTERS`] characters each.
    pub fn parse(settings: &str) -> Result<Self, SettingsError> {
        let mut fragments = settings::parse_fragments(settings)?;
        fragments.sort_unstable();
        fragments.dedup();
        Ok(Self { fragments })
    }

    /// Removes the unwanted fields from `body` in place. `api` is the message's API, such as "measurements" or
    /// "managedobjects". The remaining fields keep their order and their exact bytes. The separators and whitespace
    /// around a removed field are removed with it.
    ///
    /// `body` is assumed to be valid JSON. Fields are scanned only as far as needed to find where they end.
    ///
    /// # Errors
    ///
    /// Returns a [`BodyError`] if the API is unknown or the body is not a JSON object. The content of `body` is then
    /// unspecified.
    pub fn project(&self, api: &str, body: &mut Vec<u8>) -> Result<(), BodyError> {
        let api = Api::from_name(api).ok_or(BodyError::UnknownApi)?;
        let open = json::skip_whitespace(body, 0);
        if body.get(open) != Some(&b'{') {
            return Err(BodyError::NotAnObject);
        }
        let mut writer = InPlaceWriter::new(body);
        let mut at = json::skip_whitespace(body, open + 1);
        let mut has_next = body.get(at) != Some(&b'}');
        while has_next {
            let start = at;
            let key_end = json::skip_string(body, start)?;
            let colon = json::skip_whitespace(body, key_end);
            json::expect(body, colon, b':')?;
            let end = json::skip_value(body, json::skip_whitespace(body, colon + 1))?;
            if self.keeps(api, &body[start..key_end]) {
                writer.extend(start, end);
            } else {
                writer.flush(body);
            }
            at = json::skip_whitespace(body, end);
            has_next = body.get(at) == Some(&b',');
            if has_next {
                at = json::skip_whitespace(body, at + 1);
            }
        }
        json::expect(body, at, b'}')?;
        json::expect_end(body, at + 1)?;
        writer.finish(body);
        Ok(())
    }

    /// Whether to keep the field with this key, which is given with its quotes.
    fn keeps(&self, api: Api, quoted: &[u8]) -> bool {
        let raw = &quoted[1..quoted.len() - 1];
        if !raw.contains(&b'\\') {
            return self.keeps_key(api, raw);
        }
        json::decode_string(quoted).is_some_and(|key| self.keeps_key(api, key.as_bytes()))
    }

    fn keeps_key(&self, api: Api, key: &[u8]) -> bool {
        api.is_standard(key) || self.fragments.binary_search_by(|fragment| fragment.as_bytes().cmp(key)).is_ok()
    }
}

/// Writes the output object over the start of the body. The write position never overtakes the read position.
struct InPlaceWriter {
    /// The end of the output so far.
    end: usize,
    /// Adjacent fields that are kept but not yet moved. They are moved in a single copy.
    pending: std::ops::Range<usize>,
}

impl InPlaceWriter {
    /// `body` must not be empty.
    fn new(body: &mut [u8]) -> Self {
        body[0] = b'{';
        Self { end: 1, pending: 0..0 }
    }

    fn extend(&mut self, start: usize, end: usize) {
        if self.pending.is_empty() {
            self.pending.start = start;
        }
        self.pending.end = end;
    }

    fn flush(&mut self, body: &mut [u8]) {
        let pending = std::mem::take(&mut self.pending);
        if pending.is_empty() {
            return;
        }
        if self.end > 1 {
            body[self.end] = b',';
            self.end += 1;
        }
        let length = pending.len();
        if pending.start != self.end {
            body.copy_within(pending, self.end);
        }
        self.end += length;
    }

    fn finish(mut self, body: &mut Vec<u8>) {
        self.flush(body);
        body[self.end] = b'}';
        body.truncate(self.end + 1);
    }
}

/// The reason why a body could not be projected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BodyError {
    /// The standard properties of this API are not known.
    UnknownApi,
    /// The body starts with something other than `{`.
    NotAnObject,
    /// The body is not valid JSON.
    Malformed {
        /// The zero-based byte offset of the error.
        offset: usize,
    },
}

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fragmentsToCopy: ")?;
        match self {
            Self::UnknownApi => f.write_str("the standard properties of this API are not known"),
            Self::NotAnObject => f.write_str("the body is not a JSON object"),
            Self::Malformed { offset } => write!(f, "the body is not JSON at byte {offset}"),
        }
    }
}

impl std::error::Error for BodyError {}

impl From<json::Malformed> for BodyError {
    fn from(json::Malformed { offset }: json::Malformed) -> Self {
        Self::Malformed { offset }
    }
}

#[cfg(test)]
mod tests;
