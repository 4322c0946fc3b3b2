//! Access to the fields of objects and the elements of arrays, as slices of the original body.

use std::borrow::Cow;
use std::collections::HashSet;

use serde::de::IgnoredAny;

use super::scan::{Cursor, check_nesting_and_strings};
use super::{Invalid, Limits, is_null, plain, syntax_errors};

/// One field of a JSON object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member<'a> {
    /// The name, with escapes resolved.
    pub name: Cow<'a, str>,
    /// The value as the client wrote it, without surrounding whitespace.
    pub raw: &'a str,
}

/// The fields of a JSON object, in the client's order. Names are unique.
#[derive(Debug)]
pub struct Members<'a>(pub(super) Vec<Member<'a>>);

impl<'a> Members<'a> {
    /// Parses a UTF-8 body that consists of exactly one JSON object.
    ///
    /// # Errors
    /// On a syntax error (with line and column), an unpaired surrogate, a duplicate name, or an exceeded limit.
    pub fn parse(body: &'a [u8], limits: &Limits) -> Result<Self, Invalid> {
        let text = std::str::from_utf8(body)
            .map_err(|error| Invalid::unreadable("", format!("invalid UTF-8 after byte {}", error.valid_up_to())))?;
        match plain::members(text, limits) {
            Some(members) => Self::of_different(members),
            None => Self::parse_text(text, limits),
        }
    }

    /// The slow path, for bodies that the fast path does not handle, including invalid ones.
    pub(super) fn parse_text(text: &'a str, limits: &Limits) -> Result<Self, Invalid> {
        // Check this first, because the parser's error for another type of value would echo the whole text.
        Cursor::open(text, b'{').map_err(|error| syntax_errors::not_an_object(text, &error))?;
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| syntax_errors::explain(text, &error))?;
        check_nesting_and_strings(text, limits.depth)?;
        Self::of(text, limits)
    }

    /// Splits an object within text that [`JsonFields::parse`] has already accepted.
    ///
    /// # Errors
    /// If the text is not an object, has a duplicate name, or exceeds a limit.
    pub fn of(object: &'a str, limits: &Limits) -> Result<Self, Invalid> {
        let mut members = Vec::with_capacity(8);
        each_member(object, |name, raw| {
            if members.len() == limits.members {
                return Err(Invalid::new("", format!("has more than {} fields", limits.members)));
            }
            members.push(Member { name, raw });
            Ok(())
        })?;
        Self::of_different(members)
    }

    fn of_different(members: Vec<Member<'a>>) -> Result<Self, Invalid> {
        match first_duplicate(&members) {
            Some(name) => Err(Invalid::new(name, "occurs twice")),
            None => Ok(Self(members)),
        }
    }

    /// The raw value of a field. JSON null counts as absent.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&'a str> {
        let member = self.0.iter().find(|member| member.name == name)?;
        (!is_null(member.raw)).then_some(member.raw)
    }

    /// Returns a copy without the fields in `names`.
    #[must_use]
    pub fn without(&self, names: &[&str]) -> Self {
        Self(self.0.iter().filter(|member| !names.contains(&&*member.name)).cloned().collect())
    }

    /// Removes the fields in `names` and appends the given field.
    #[must_use]
    pub fn with(mut self, name: &'a str, raw: &'a str, names: &[&str]) -> Self {
        self.0.retain(|member| !names.contains(&&*member.name));
        self.0.push(Member { name: name.into(), raw });
        self
    }

    /// Checks that every field is in `names`.
    ///
    /// # Errors
    /// Names the first unknown field.
    pub fn only(&self, names: &[&str]) -> Result<(), Invalid> {
        match self.0.iter().find(|member| !names.contains(&&*member.name)) {
            Some(unknown) => Err(Invalid::new(&unknown.name, "is not a known field")),
            None => Ok(()),
        }
    }

    /// All fields in order.
    pub fn iter(&self) -> std::slice::Iter<'_, Member<'a>> {
        self.0.iter()
    }
}

impl<'m, 'a> IntoIterator for &'m Members<'a> {
    type Item = &'m Member<'a>;
    type IntoIter = std::slice::Iter<'m, Member<'a>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// Finds the first repeated name. A few names are compared pairwise; many go through a set, so that a hostile body
/// cannot cost quadratic time.
pub(super) fn first_duplicate<'m>(members: &'m [Member<'_>]) -> Option<&'m str> {
    const FEW: usize = 16;
    let names = || members.iter().map(|member| &*member.name);
    if members.len() <= FEW {
        return names().enumerate().find_map(|(at, name)| names().take(at).any(|other| other == name).then_some(name));
    }
    let mut seen = HashSet::with_capacity(members.len());
    names().find(|name| !seen.insert(*name))
}

/// Calls `visit` with the name and the raw value of every field of `object`, in order.
///
/// The text must be part of a body that [`JsonFields::parse`] has accepted, because its syntax is not checked again.
///
/// # Errors
/// If `visit` fails or the text is not an object.
pub fn each_member<'a>(
    object: &'a str,
    mut each: impl FnMut(Cow<'a, str>, &'a str) -> Result<(), Invalid>,
) -> Result<(), Invalid> {
    let mut walk = Walk(Cursor::open(object, b'{')?);
    while let Some(Member { name, raw }) = walk.member()? {
        each(name, raw)?;
    }
    Ok(())
}

/// Calls `visit` for every field of `object` whose value is an object, with the field's name and a reader for the
/// nested fields. Equivalent to nested calls of [`for_each_field`], but scans the text only once.
///
/// # Errors
/// If `visit` fails or the text is not an object.
pub fn each_object<'a>(
    object: &'a str,
    mut each: impl FnMut(Cow<'a, str>, &mut Walk<'a>) -> Result<(), Invalid>,
) -> Result<(), Invalid> {
    let mut walk = Walk(Cursor::open(object, b'{')?);
    while let Some(name) = walk.name()? {
        if walk.0.skip(b'{') {
            each(name, &mut walk)?;
            while walk.member()?.is_some() {}
            walk.0.skip(b'}');
        } else {
            walk.0.value();
        }
    }
    Ok(())
}

/// Reads the fields of an object one at a time.
pub struct Walk<'a>(Cursor<'a>);

impl<'a> Walk<'a> {
    /// Returns the next field, or `None` at the end of the object.
    ///
    /// # Errors
    /// If the field's name cannot be decoded.
    #[inline]
    pub fn member(&mut self) -> Result<Option<Member<'a>>, Invalid> {
        Ok(self.name()?.map(|name| Member { name, raw: self.0.value() }))
    }

    /// Reads the name of the next field and advances to its value.
    #[inline]
    fn name(&mut self) -> Result<Option<Cow<'a, str>>, Invalid> {
        self.0.skip(b',');
        if self.0.peek() != Some(b'"') {
            return Ok(None);
        }
        let name = self.0.name()?;
        self.0.skip(b':');
        Ok(Some(name))
    }
}

/// Calls `visit` with the raw text of every element of `array`, in order. As for [`for_each_field`], the text must
/// already be validated.
///
/// # Errors
/// If `visit` fails or the text is not an array.
pub fn each_element<'a>(array: &'a str, mut each: impl FnMut(&'a str) -> Result<(), Invalid>) -> Result<(), Invalid> {
    let mut cursor = Cursor::open(array, b'[')?;
    while cursor.peek().is_some_and(|next| next != b']') {
        each(cursor.value())?;
        cursor.skip(b',');
    }
    Ok(())
}
