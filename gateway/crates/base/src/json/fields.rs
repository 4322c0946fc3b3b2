//! Access to the fields of objects and the elements of arrays, as slices of the original body.

use std::borrow::Cow;
use std::collections::HashSet;

use serde::de::IgnoredAny;

use super::scan::{JsonCursor, check_nesting_and_strings};
use super::{InvalidInput, JsonLimits, fast_path, is_null, syntax_errors};

/// One field of a JSON object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonField<'a> {
    /// The name, with escapes resolved.
    pub name: Cow<'a, str>,
    /// The value as the client wrote it, without surrounding whitespace.
    pub raw: &'a str,
}

/// The fields of a JSON object, in the client's order. Names are unique.
#[derive(Debug)]
pub struct JsonFields<'a>(pub(super) Vec<JsonField<'a>>);

impl<'a> JsonFields<'a> {
    /// Parses a UTF-8 body that consists of exactly one JSON object.
    ///
    /// # Errors
    /// On a syntax error (with line and column), an unpaired surrogate, a duplicate name, or an exceeded limit.
    pub fn parse(body: &'a [u8], limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let text = std::str::from_utf8(body).map_err(|error| {
            InvalidInput::unreadable("", format!("invalid UTF-8 after byte {}", error.valid_up_to()))
        })?;
        match fast_path::parse_fields(text, limits) {
            Some(fields) => Self::from_unique(fields),
            None => Self::parse_slow(text, limits),
        }
    }

    /// The slow path, for bodies that the fast path does not handle, including invalid ones.
    pub(super) fn parse_slow(text: &'a str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        // Check this first, because the parser's error for another type of value would echo the whole text.
        JsonCursor::open(text, b'{').map_err(|error| syntax_errors::not_an_object(text, &error))?;
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| syntax_errors::explain_syntax_error(text, &error))?;
        check_nesting_and_strings(text, limits.depth)?;
        Self::from_validated(text, limits)
    }

    /// Splits an object within text that [`JsonFields::parse`] has already accepted.
    ///
    /// # Errors
    /// If the text is not an object, has a duplicate name, or exceeds a limit.
    pub fn from_validated(object: &'a str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let mut fields = Vec::with_capacity(8);
        for_each_field(object, |name, raw| {
            if fields.len() == limits.fields {
                return Err(InvalidInput::new("", format!("has more than {} fields", limits.fields)));
            }
            fields.push(JsonField { name, raw });
            Ok(())
        })?;
        Self::from_unique(fields)
    }

    fn from_unique(fields: Vec<JsonField<'a>>) -> Result<Self, InvalidInput> {
        match first_duplicate(&fields, |field| &field.name) {
            Some(name) => Err(InvalidInput::new(name, "occurs twice")),
            None => Ok(Self(fields)),
        }
    }

    /// The raw value of a field. JSON null counts as absent.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&'a str> {
        let field = self.0.iter().find(|field| field.name == name)?;
        (!is_null(field.raw)).then_some(field.raw)
    }

    /// Returns a copy without the fields in `names`.
    #[must_use]
    pub fn without(&self, names: &[&str]) -> Self {
        Self(self.0.iter().filter(|field| !names.contains(&&*field.name)).cloned().collect())
    }

    /// Removes the fields in `names` and appends the given field.
    #[must_use]
    pub fn with(mut self, name: &'a str, raw: &'a str, names: &[&str]) -> Self {
        self.0.retain(|field| !names.contains(&&*field.name));
        self.0.push(JsonField { name: name.into(), raw });
        self
    }

    /// Checks that every field is in `names`.
    ///
    /// # Errors
    /// Names the first unknown field.
    pub fn reject_unknown(&self, names: &[&str]) -> Result<(), InvalidInput> {
        match self.0.iter().find(|field| !names.contains(&&*field.name)) {
            Some(unknown) => Err(InvalidInput::new(&unknown.name, "is not a known field")),
            None => Ok(()),
        }
    }

    /// All fields in order.
    pub fn iter(&self) -> std::slice::Iter<'_, JsonField<'a>> {
        self.0.iter()
    }
}

impl<'m, 'a> IntoIterator for &'m JsonFields<'a> {
    type Item = &'m JsonField<'a>;
    type IntoIter = std::slice::Iter<'m, JsonField<'a>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// Finds the first repeated name. A short list is compared pairwise. A long list uses a hash set, so that a hostile
/// body cannot cause quadratic work.
pub fn first_duplicate<'m, T>(fields: &'m [T], name_of: impl Fn(&'m T) -> &'m str) -> Option<&'m str> {
    const MAX_LINEAR_SCAN: usize = 16;
    let names = || fields.iter().map(&name_of);
    if fields.len() <= MAX_LINEAR_SCAN {
        return names()
            .enumerate()
            .find_map(|(index, name)| names().take(index).any(|other| other == name).then_some(name));
    }
    let mut seen = HashSet::with_capacity(fields.len());
    names().find(|name| !seen.insert(*name))
}

/// Calls `visit` with the name and the raw value of every field of `object`, in order.
///
/// The text must be part of a body that [`JsonFields::parse`] has accepted, because its syntax is not checked again.
///
/// # Errors
/// If `visit` fails or the text is not an object.
pub fn for_each_field<'a>(
    object: &'a str,
    mut visit: impl FnMut(Cow<'a, str>, &'a str) -> Result<(), InvalidInput>,
) -> Result<(), InvalidInput> {
    let mut reader = JsonFieldReader(JsonCursor::open(object, b'{')?);
    while let Some(JsonField { name, raw }) = reader.next_field()? {
        visit(name, raw)?;
    }
    Ok(())
}

/// Calls `visit` for every field of `object` whose value is an object, with the field's name and a reader for the
/// nested fields. Equivalent to nested calls of [`for_each_field`], but scans the text only once.
///
/// # Errors
/// If `visit` fails or the text is not an object.
pub fn for_each_object<'a>(
    object: &'a str,
    visit: impl FnMut(Cow<'a, str>, &mut JsonFieldReader<'a>) -> Result<(), InvalidInput>,
) -> Result<(), InvalidInput> {
    JsonFieldReader(JsonCursor::open(object, b'{')?).for_each_object(visit)
}

/// Reads the fields of an object one at a time.
pub struct JsonFieldReader<'a>(JsonCursor<'a>);

impl<'a> JsonFieldReader<'a> {
    /// Like [`for_each_object`], for the remaining fields.
    ///
    /// # Errors
    /// If `visit` fails.
    pub fn for_each_object(
        &mut self,
        mut visit: impl FnMut(Cow<'a, str>, &mut Self) -> Result<(), InvalidInput>,
    ) -> Result<(), InvalidInput> {
        while let Some(name) = self.next_name()? {
            if self.0.skip(b'{') {
                visit(name, self)?;
                while self.next_field()?.is_some() {}
                self.0.skip(b'}');
            } else {
                self.0.read_value();
            }
        }
        Ok(())
    }

    /// Calls `visit` with every field, and returns the object with its braces. No field must have been read yet.
    ///
    /// # Errors
    /// If a field's name cannot be decoded.
    pub fn read_all(&mut self, mut visit: impl FnMut(JsonField<'a>)) -> Result<&'a str, InvalidInput> {
        let opening_brace = self.0.offset - 1;
        while let Some(field) = self.next_field()? {
            visit(field);
        }
        Ok(self.0.text.get(opening_brace..=self.0.offset).unwrap_or_default())
    }

    /// Returns the next field, or `None` at the end of the object.
    ///
    /// # Errors
    /// If the field's name cannot be decoded.
    #[inline]
    pub fn next_field(&mut self) -> Result<Option<JsonField<'a>>, InvalidInput> {
        Ok(self.next_name()?.map(|name| JsonField { name, raw: self.0.read_value() }))
    }

    /// Reads the name of the next field and advances to its value.
    #[inline]
    fn next_name(&mut self) -> Result<Option<Cow<'a, str>>, InvalidInput> {
        self.0.skip(b',');
        if self.0.peek() != Some(b'"') {
            return Ok(None);
        }
        let name = self.0.read_name()?;
        self.0.skip(b':');
        Ok(Some(name))
    }
}

/// Calls `visit` with the raw text of every element of `array`, in order. As for [`for_each_field`], the text must
/// already be validated.
///
/// # Errors
/// If `visit` fails or the text is not an array.
pub fn for_each_element<'a>(
    array: &'a str,
    mut visit: impl FnMut(&'a str) -> Result<(), InvalidInput>,
) -> Result<(), InvalidInput> {
    let mut cursor = JsonCursor::open(array, b'[')?;
    while cursor.peek().is_some_and(|next| next != b']') {
        visit(cursor.read_value())?;
        cursor.skip(b',');
    }
    Ok(())
}
