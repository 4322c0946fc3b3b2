//! The query parameters that select objects to list or delete.

use crate::base::json::InvalidInput;
use crate::base::timestamps;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::inventory::hierarchy::{Sources, TooMany};
use crate::cumulocity::inventory::relation::Kind;
use crate::cumulocity::paging::{Query, flag, parameter};

/// An id that no object has. Malformed ids map to it, so they match nothing.
const NO_OBJECT: u64 = 0;
/// The parameters that include descendants of `source`, each with the kinds of links that it follows.
const FOLLOWING: [(&str, &[Kind]); 4] = [
    ("withSourceAssets", &[Kind::Assets]),
    ("withSourceDevices", &[Kind::Devices]),
    ("withSourceAdditions", &[Kind::Additions]),
    ("withSourceChildren", &Kind::ALL),
];

/// Selects objects of a tenant. Each API parses only the parameters that it documents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The source device.
    pub source: Option<u64>,
    /// Also include the descendants of `source` over these kinds of links.
    pub following: Vec<Kind>,
    /// The descendants of `source`, set by [`ObjectFilter::resolve_descendants`].
    pub below: Vec<u64>,
    /// The accepted types. Empty means any.
    pub kinds: Vec<Box<str>>,
    /// The accepted statuses of alarms and operations. Empty means any.
    pub statuses: Vec<Box<str>>,
    /// The accepted severities of alarms. Empty means any.
    pub severities: Vec<Box<str>>,
    /// Selects only cleared alarms (`true`) or only open ones (`false`).
    pub resolved: Option<bool>,
    /// `dateFrom` and `dateTo`: the object's own time.
    pub time: Range,
    /// `createdFrom` and `createdTo`.
    pub created: Range,
    /// `lastUpdatedFrom` and `lastUpdatedTo`.
    pub updated: Range,
    /// A fragment that the object must have.
    pub fragment: Option<Box<str>>,
    /// The string value that `fragment` must have.
    pub fragment_value: Option<Box<str>>,
    /// A series that a measurement must have, in `fragment` if that is set, otherwise in any fragment.
    pub series: Option<Box<str>>,
    /// `revert`: reverses the order.
    pub revert: bool,
}

/// A time range in milliseconds. The end is exclusive, so adjacent ranges do not overlap. As an exception, a range
/// whose end equals its start matches that instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// The inclusive start.
    pub from_ms: Option<i64>,
    /// The exclusive end.
    pub to_ms: Option<i64>,
}

impl Range {
    /// Parses the parameters named `from` and `to`. Each is a date with an optional time.
    pub(crate) fn parse(query: &Query<'_>, from: &str, to: &str) -> Result<Self, ApiError> {
        let time = |name: &str| {
            let parse = |text| timestamps::parse_parameter(text).map_err(|error| ApiError::no_date(name, text, error));
            parameter(query, name).map(parse).transpose()
        };
        Ok(Self { from_ms: time(from)?, to_ms: time(to)? })
    }

    pub(crate) fn is_given(self) -> bool {
        self.from_ms.is_some() || self.to_ms.is_some()
    }
}

impl Filter {
    /// Parses the parameters common to all APIs: device, time range and order. `source` is the name of the device
    /// parameter.
    pub(crate) fn parse(query: &Query<'_>, source: &str) -> Result<Self, ApiError> {
        Ok(Self {
            source: id_parameter(query, source),
            time: Range::parse(query, "dateFrom", "dateTo")?,
            revert: flag(query, "revert"),
            ..Self::default()
        })
    }

    /// Also parses the parameters specific to events and alarms: creation and update ranges, and descendants of the
    /// device.
    pub(crate) fn parse_with_children(query: &Query<'_>) -> Result<Self, ApiError> {
        let mut filter = Self {
            created: Range::parse(query, "createdFrom", "createdTo")?,
            updated: Range::parse(query, "lastUpdatedFrom", "lastUpdatedTo")?,
            ..Self::parse(query, "source")?
        };
        // `revert` only applies to queries with a time range. Otherwise the newest come first.
        filter.revert &= filter.has_range();
        for (name, kinds) in FOLLOWING.iter().filter(|(name, _)| flag(query, name)) {
            if filter.source.is_none() {
                return Err(InvalidInput::new(name, "is only for requests with source").into());
            }
            filter.following.extend_from_slice(kinds);
        }
        Ok(filter)
    }

    pub(crate) fn nothing() -> Self {
        Self { source: Some(NO_OBJECT), ..Self::default() }
    }

    /// The devices that the filter names, if any.
    pub(crate) fn sources(&self) -> impl Iterator<Item = u64> {
        self.source.into_iter().chain(self.below.iter().copied())
    }

    /// Looks up the descendants of the source over the links in `child_kinds`.
    ///
    /// # Errors
    /// If there are more than `max_descendants`.
    pub fn follow(mut self, sources: &Sources, most: usize) -> Result<Self, InvalidInput> {
        if let Some(source) = self.source
            && !self.following.is_empty()
        {
            let too_many =
                |TooMany| InvalidInput::new("", format!("more than {most} objects are below object '{source}'"));
            self.below = sources.below(source, &self.following, most).map_err(too_many)?;
        }
        Ok(self)
    }

    /// Whether any of the time ranges is set.
    pub(crate) fn has_range(&self) -> bool {
        self.time.is_given() || self.created.is_given() || self.updated.is_given()
    }
}

/// Returns the value of a parameter. Like Cumulocity, treats an empty value as absent, because clients send one when a
/// user leaves a field blank.
pub(crate) fn given<'q>(query: &'q Query<'_>, name: &str) -> Option<&'q str> {
    parameter(query, name).filter(|value| !value.is_empty())
}

/// Parses an id parameter.
pub(crate) fn id_parameter(query: &Query<'_>, name: &str) -> Option<u64> {
    given(query, name).map(|text| parse_id(text).unwrap_or(NO_OBJECT))
}

/// Parses a string parameter, which must not be empty.
pub(crate) fn text_parameter(query: &Query<'_>, name: &str) -> Result<Option<Box<str>>, InvalidInput> {
    match parameter(query, name) {
        Some("") => Err(InvalidInput::new(name, "must not be empty")),
        value => Ok(value.map(Box::from)),
    }
}

/// Parses a comma-separated list parameter.
pub(crate) fn texts_parameter(query: &Query<'_>, name: &str) -> Vec<Box<str>> {
    let texts = given(query, name).unwrap_or_default().split(',').map(str::trim);
    texts.filter(|text| !text.is_empty()).map(Box::from).collect()
}

/// Rejects empty values, so that an unset variable in a script cannot turn a bulk change into an unfiltered one.
pub(crate) fn none_empty(query: &Query<'_>) -> Result<(), InvalidInput> {
    match query.iter().find(|(_, value)| value.trim_matches([',', ' ']).is_empty()) {
        Some((name, _)) => Err(InvalidInput::new(name, "must not be empty")),
        None => Ok(()),
    }
}

/// Rejects parameters that are not in `known`, so that a misspelt filter cannot turn a bulk change into an unfiltered
/// one.
///
/// # Errors
/// Names the first unknown parameter.
pub fn only_known(query: &Query<'_>, known: &[&str]) -> Result<(), InvalidInput> {
    match query.iter().find(|(name, _)| !known.contains(&&**name)) {
        Some((name, _)) => {
            Err(InvalidInput::new(name, format!("is not a parameter of this request; known: {}", known.join(", "))))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::borrow::Cow;

    use super::*;

    fn query<'a>(pairs: &[(&'a str, &'a str)]) -> Vec<(Cow<'a, str>, Cow<'a, str>)> {
        pairs.iter().map(|(name, value)| (Cow::Borrowed(*name), Cow::Borrowed(*value))).collect()
    }

    #[test]
    fn several_texts_are_separated_by_commas() {
        for (text, texts) in [("a", "a"), ("b, a ", "b|a"), ("", ""), ("a,,", "a")] {
            assert_eq!(texts_parameter(&query(&[("type", text)]), "type").join("|"), texts, "{text:?}");
        }
    }

    #[test]
    fn what_is_no_id_finds_nothing() {
        for (text, id) in [("7", Some(7)), ("x", Some(NO_OBJECT)), ("", None)] {
            assert_eq!(id_parameter(&query(&[("source", text)]), "source"), id, "{text:?}");
        }
    }

    #[test]
    fn an_empty_filter_changes_nothing() {
        assert!(none_empty(&query(&[("source", "7"), ("type", "a,b")])).is_ok());
        for empty in ["", ",", " , "] {
            let refused = none_empty(&query(&[("source", "7"), ("type", empty)])).unwrap_err();
            assert_eq!(refused.to_string(), "type: must not be empty", "{empty:?}");
        }
    }

    #[test]
    fn a_misspelt_filter_is_not_no_filter() {
        assert!(only_known(&query(&[("type", "t")]), &["source", "type"]).is_ok());
        let refused = only_known(&query(&[("source", "1"), ("typ", "t")]), &["source", "type"]).unwrap_err();
        assert_eq!(refused.to_string(), "typ: is not a parameter of this request; known: source, type");
    }
}
