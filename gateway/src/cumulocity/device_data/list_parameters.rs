//! The query parameters that select objects to list or delete.

use std::fmt;

use crate::base::json::InvalidInput;
use crate::base::timestamps;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::inventory::hierarchy::{InventoryIndex, TraversalLimitExceeded};
use crate::cumulocity::inventory::relation::LinkKind;
use crate::cumulocity::paging::{QueryParameters, flag, parameter};

/// An id that no object has. Malformed ids map to it, so they match nothing.
const NO_OBJECT: u64 = 0;
/// The parameters that include descendants of `source`, each with the kinds of links that it follows.
const DESCENDANT_PARAMETERS: [(&str, &[LinkKind]); 4] = [
    ("withSourceAssets", &[LinkKind::Assets]),
    ("withSourceDevices", &[LinkKind::Devices]),
    ("withSourceAdditions", &[LinkKind::Additions]),
    ("withSourceChildren", &LinkKind::ALL),
];

/// Selects objects of a tenant. Each API parses only the parameters that it documents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectFilter {
    /// The source device.
    pub source: Option<u64>,
    /// Also include the descendants of `source` over these kinds of links.
    pub child_kinds: Vec<LinkKind>,
    /// The descendants of `source`, set by [`ObjectFilter::resolve_descendants`].
    pub descendants: Vec<u64>,
    /// The accepted types. Empty means any.
    pub kinds: Vec<Box<str>>,
    /// The accepted statuses of alarms and operations. Empty means any.
    pub statuses: Vec<Box<str>>,
    /// The accepted severities of alarms. Empty means any.
    pub severities: Vec<Box<str>>,
    /// Selects only cleared alarms (`true`) or only open ones (`false`).
    pub resolved: Option<bool>,
    /// `dateFrom` and `dateTo`: the object's own time.
    pub time: TimeRange,
    /// `createdFrom` and `createdTo`.
    pub created: TimeRange,
    /// `lastUpdatedFrom` and `lastUpdatedTo`.
    pub updated: TimeRange,
    /// A fragment that the object must have.
    pub fragment: Option<Box<str>>,
    /// The string value that `fragment` must have.
    pub fragment_value: Option<Box<str>>,
    /// A series that a measurement must have, in `fragment` if that is set, otherwise in any fragment.
    pub series: Option<Box<str>>,
    /// `revert`: reverses the order.
    pub revert: bool,
    /// `after`: only the measurements that follow this position in the list.
    pub after: Option<ListPosition>,
}

/// The position of an object in a list that is ordered by time and id. Its text is `TIME_ID`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListPosition {
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// The id of the object.
    pub id: u64,
}

impl ListPosition {
    /// Parses the parameter `after`.
    pub(crate) fn parse(query: &QueryParameters<'_>) -> Result<Option<Self>, InvalidInput> {
        let Some(text) = parameter(query, "after") else { return Ok(None) };
        let parts = text.split_once('_').and_then(|(time, id)| time.parse().ok().zip(parse_id(id)));
        let (time_ms, id) = parts.ok_or_else(|| InvalidInput::new("after", "must be the value from a Link header"))?;
        Ok(Some(Self { time_ms, id }))
    }
}

impl fmt::Display for ListPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.time_ms, self.id)
    }
}

/// A time range in milliseconds. The end is exclusive, so adjacent ranges do not overlap. As an exception, a range
/// whose end equals its start matches that instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeRange {
    /// The inclusive start.
    pub from_ms: Option<i64>,
    /// The exclusive end.
    pub to_ms: Option<i64>,
}

impl TimeRange {
    /// Parses the parameters named `from` and `to`. Each is a date with an optional time.
    pub(crate) fn parse(query: &QueryParameters<'_>, from: &str, to: &str) -> Result<Self, ApiError> {
        let time = |name: &str| {
            let parse =
                |text| timestamps::parse_parameter(text).map_err(|error| ApiError::invalid_date(name, text, error));
            parameter(query, name).map(parse).transpose()
        };
        Ok(Self { from_ms: time(from)?, to_ms: time(to)? })
    }

    pub(crate) fn is_set(self) -> bool {
        self.from_ms.is_some() || self.to_ms.is_some()
    }
}

impl ObjectFilter {
    /// Parses the parameters common to all APIs: device, time range and order. `source` is the name of the device
    /// parameter.
    pub(crate) fn parse(query: &QueryParameters<'_>, source: &str) -> Result<Self, ApiError> {
        Ok(Self {
            source: id_parameter(query, source),
            time: TimeRange::parse(query, "dateFrom", "dateTo")?,
            revert: flag(query, "revert"),
            ..Self::default()
        })
    }

    /// Also parses the parameters specific to events and alarms: creation and update ranges, and descendants of the
    /// device.
    pub(crate) fn parse_with_children(query: &QueryParameters<'_>) -> Result<Self, ApiError> {
        let mut filter = Self {
            created: TimeRange::parse(query, "createdFrom", "createdTo")?,
            updated: TimeRange::parse(query, "lastUpdatedFrom", "lastUpdatedTo")?,
            ..Self::parse(query, "source")?
        };
        // `revert` only applies to queries with a time range. Otherwise the newest come first.
        filter.revert &= filter.has_range();
        for (name, kinds) in DESCENDANT_PARAMETERS.iter().filter(|(name, _)| flag(query, name)) {
            if filter.source.is_none() {
                return Err(InvalidInput::new(name, "requires the parameter source").into());
            }
            filter.child_kinds.extend_from_slice(kinds);
        }
        Ok(filter)
    }

    pub(crate) fn match_nothing() -> Self {
        Self { source: Some(NO_OBJECT), ..Self::default() }
    }

    /// The devices that the filter names, if any.
    pub(crate) fn sources(&self) -> impl Iterator<Item = u64> {
        self.source.into_iter().chain(self.descendants.iter().copied())
    }

    /// Looks up the descendants of the source over the links in `child_kinds`.
    ///
    /// # Errors
    /// If there are more than `max_descendants`.
    pub fn resolve_descendants(
        mut self,
        inventory: &InventoryIndex,
        max_descendants: usize,
    ) -> Result<Self, InvalidInput> {
        if let Some(source) = self.source
            && !self.child_kinds.is_empty()
        {
            let too_many = |TraversalLimitExceeded| {
                InvalidInput::new("", format!("object '{source}' has more than {max_descendants} descendants"))
            };
            self.descendants =
                inventory.descendant_ids(source, &self.child_kinds, max_descendants).map_err(too_many)?;
        }
        Ok(self)
    }

    /// Whether any of the time ranges is set.
    pub(crate) fn has_range(&self) -> bool {
        self.time.is_set() || self.created.is_set() || self.updated.is_set()
    }
}

/// Returns the value of a parameter. Like Cumulocity, treats an empty value as absent, because clients send one when a
/// user leaves a field blank.
pub(crate) fn non_empty_parameter<'q>(query: &'q QueryParameters<'_>, name: &str) -> Option<&'q str> {
    parameter(query, name).filter(|value| !value.is_empty())
}

/// Parses an id parameter.
pub(crate) fn id_parameter(query: &QueryParameters<'_>, name: &str) -> Option<u64> {
    non_empty_parameter(query, name).map(|text| parse_id(text).unwrap_or(NO_OBJECT))
}

/// Parses a string parameter, which must not be empty.
pub(crate) fn text_parameter(query: &QueryParameters<'_>, name: &str) -> Result<Option<Box<str>>, InvalidInput> {
    match parameter(query, name) {
        Some("") => Err(InvalidInput::new(name, "must not be empty")),
        value => Ok(value.map(Box::from)),
    }
}

/// Parses a comma-separated list parameter.
pub(crate) fn list_parameter(query: &QueryParameters<'_>, name: &str) -> Vec<Box<str>> {
    let values = non_empty_parameter(query, name).unwrap_or_default().split(',').map(str::trim);
    values.filter(|text| !text.is_empty()).map(Box::from).collect()
}

/// Rejects empty values, so that an unset variable in a script cannot turn a bulk change into an unfiltered one.
pub(crate) fn reject_empty_parameters(query: &QueryParameters<'_>) -> Result<(), InvalidInput> {
    match query.iter().find(|(_, value)| value.trim_matches([',', ' ']).is_empty()) {
        Some((name, _)) => Err(InvalidInput::new(name, "must not be empty")),
        None => Ok(()),
    }
}

/// Rejects parameters that are not in `allowed`, so that a misspelt filter cannot turn a bulk change into an unfiltered
/// one.
///
/// # Errors
/// Names the first unknown parameter.
pub fn reject_unknown_parameters(query: &QueryParameters<'_>, allowed: &[&str]) -> Result<(), InvalidInput> {
    match query.iter().find(|(name, _)| !allowed.contains(&&**name)) {
        Some((name, _)) => {
            Err(InvalidInput::new(name, format!("is not a parameter of this request; known: {}", allowed.join(", "))))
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
    fn lists_are_split_at_commas() {
        for (text, texts) in [("a", "a"), ("b, a ", "b|a"), ("", ""), ("a,,", "a")] {
            assert_eq!(list_parameter(&query(&[("type", text)]), "type").join("|"), texts, "{text:?}");
        }
    }

    #[test]
    fn malformed_id_matches_nothing() {
        for (text, id) in [("7", Some(7)), ("x", Some(NO_OBJECT)), ("", None)] {
            assert_eq!(id_parameter(&query(&[("source", text)]), "source"), id, "{text:?}");
        }
    }

    #[test]
    fn empty_parameters_are_rejected() {
        assert!(reject_empty_parameters(&query(&[("source", "7"), ("type", "a,b")])).is_ok());
        for empty in ["", ",", " , "] {
            let error = reject_empty_parameters(&query(&[("source", "7"), ("type", empty)])).unwrap_err();
            assert_eq!(error.to_string(), "type: must not be empty", "{empty:?}");
        }
    }

    #[test]
    fn unknown_parameters_are_rejected() {
        assert!(reject_unknown_parameters(&query(&[("type", "t")]), &["source", "type"]).is_ok());
        let error =
            reject_unknown_parameters(&query(&[("source", "1"), ("typ", "t")]), &["source", "type"]).unwrap_err();
        assert_eq!(error.to_string(), "typ: is not a parameter of this request; known: source, type");
    }
}
