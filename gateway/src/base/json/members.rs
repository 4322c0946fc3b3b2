//! Objects and arrays as slices of the body that they came in.

use std::borrow::Cow;
use std::collections::HashSet;

use serde::de::IgnoredAny;

use super::scan::{Cursor, check_nesting_and_strings};
use super::{Invalid, Limits, is_null, plain, syntax_errors};

/// One member of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member<'a> {
    /// The name, its escapes resolved.
    pub name: Cow<'a, str>,
    /// The text of the value as the client wrote it, without whitespace around it.
    pub raw: &'a str,
}

/// The members of one JSON object, in the client's order, each name once.
#[derive(Debug)]
pub struct Members<'a>(pub(super) Vec<Member<'a>>);

impl<'a> Members<'a> {
    /// Parses a body that is UTF-8 and one JSON object with nothing behind it.
    ///
    /// # Errors
    /// Syntax errors with line and column, halves of surrogate pairs, names that occur twice, and what passes a limit.
    pub fn parse(body: &'a [u8], limits: &Limits) -> Result<Self, Invalid> {
        let text = std::str::from_utf8(body)
            .map_err(|error| Invalid::unreadable("", format!("invalid UTF-8 after byte {}", error.valid_up_to())))?;
        match plain::members(text, limits) {
            Some(members) => Self::of_different(members),
            None => Self::parse_text(text, limits),
        }
    }

    /// Parses what is not plain, or wrong.
    pub(super) fn parse_text(text: &'a str, limits: &Limits) -> Result<Self, Invalid> {
        // Before the parser, whose error would echo the whole text of another kind of value.
        Cursor::open(text, b'{').map_err(|error| syntax_errors::not_an_object(text, &error))?;
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| syntax_errors::explain(text, &error))?;
        check_nesting_and_strings(text, limits.depth)?;
        Self::of(text, limits)
    }

    /// The members of an object inside text that [`Members::parse`] has already accepted.
    ///
    /// # Errors
    /// When it is no object, and as [`Members::parse`] for names and limits.
    pub fn of(object: &'a str, limits: &Limits) -> Result<Self, Invalid> {
        let mut members = Vec::with_capacity(8);
        each_member(object, |name, raw| {
            if members.len() == limits.members {
                return Err(Invalid::new("", format!("has more than {} members", limits.members)));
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

    /// The raw value of a member; JSON null counts as absent.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&'a str> {
        let member = self.0.iter().find(|member| member.name == name)?;
        (!is_null(member.raw)).then_some(member.raw)
    }

    /// The members whose names are none of `names`.
    #[must_use]
    pub fn without(&self, names: &[&str]) -> Self {
        Self(self.0.iter().filter(|member| !names.contains(&&*member.name)).cloned().collect())
    }

    /// The members with this one instead of those that have one of `names`.
    #[must_use]
    pub fn with(mut self, name: &'a str, raw: &'a str, names: &[&str]) -> Self {
        self.0.retain(|member| !names.contains(&&*member.name));
        self.0.push(Member { name: name.into(), raw });
        self
    }

    /// Refuses members of other names.
    ///
    /// # Errors
    /// That names the first of them.
    pub fn only(&self, names: &[&str]) -> Result<(), Invalid> {
        match self.0.iter().find(|member| !names.contains(&&*member.name)) {
            Some(unknown) => Err(Invalid::new(&unknown.name, "is not a known member of it")),
            None => Ok(()),
        }
    }

    /// All members in order.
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

/// Few names are compared with each other; many go through a set, lest a hostile body cost quadratic time.
pub(super) fn first_duplicate<'m>(members: &'m [Member<'_>]) -> Option<&'m str> {
    const FEW: usize = 16;
    let names = || members.iter().map(|member| &*member.name);
    if members.len() <= FEW {
        return names().enumerate().find_map(|(at, name)| names().take(at).any(|other| other == name).then_some(name));
    }
    let mut seen = HashSet::with_capacity(members.len());
    names().find(|name| !seen.insert(*name))
}

/// Calls `each` with the name and the raw value of every member of `object`, in order.
///
/// The text must lie within a body that [`Members::parse`] has accepted: its syntax is not checked again.
///
/// # Errors
/// The first error of `each`, or that the text is no object.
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

/// Calls `each` with the name of every member of `object` that is an object itself, and with a walk through that; otherwise as
/// [`each_member`], with which the text would be read twice.
///
/// # Errors
/// The first error of `each`, or that the text is no object.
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

/// A place in an object, before a member or at its end.
pub struct Walk<'a>(Cursor<'a>);

impl<'a> Walk<'a> {
    /// The next member.
    ///
    /// # Errors
    /// When its name cannot be decoded.
    #[inline]
    pub fn member(&mut self) -> Result<Option<Member<'a>>, Invalid> {
        Ok(self.name()?.map(|name| Member { name, raw: self.0.value() }))
    }

    /// Goes to the value of the next member.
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

/// Calls `each` with the raw text of every element of `array`, in order; otherwise as [`each_member`].
///
/// # Errors
/// The first error of `each`, or that the text is no array.
pub fn each_element<'a>(array: &'a str, mut each: impl FnMut(&'a str) -> Result<(), Invalid>) -> Result<(), Invalid> {
    let mut cursor = Cursor::open(array, b'[')?;
    while cursor.peek().is_some_and(|next| next != b']') {
        each(cursor.value())?;
        cursor.skip(b',');
    }
    Ok(())
}
