//! The query parameters of a request, and the headers for paging.

use std::borrow::Cow;

use hyper::header::{CONTENT_TYPE, LINK};
use hyper::{HeaderMap, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tidegate_server::http::request::{parameter, query};

use super::listing::EntityPageRequest;
use crate::error::{Error, ErrorKind};

const DEFAULT_LIMIT: usize = 20;
const MAX_LIMIT: usize = 1_000;
const COUNT_HEADER: &str = "NGSILD-Results-Count";

/// Parameters with comma-separated values. Many HTTP libraries repeat a parameter to send a list.
const LIST_PARAMETERS: [&str; 11] =
    ["id", "type", "attrs", "pick", "omit", "options", "datasetId", "drop", "keep", "expandValues", "jsonKeys"];

/// Parameters that NGSI-LD defines but the gateway does not support. They can also appear in a query's body.
pub(super) const UNSUPPORTED: [&str; 16] = [
    "join",
    "joinLevel",
    "containedBy",
    "orderBy",
    "orderFrom",
    "orderGeometry",
    "collation",
    "ordering",
    "entityMap",
    "entityMapLifetime",
    "splitEntities",
    "temporalQ",
    "timerel",
    "timeAt",
    "endTimeAt",
    "timeproperty",
];

/// The characters that are percent-encoded in parameter values of a paging link.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'*').remove(b':');

/// The query parameters of a request, with repeated ones merged.
pub(crate) struct QueryParameters<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> QueryParameters<'a> {
    pub(crate) const PAGING: [&'static str; 3] = ["limit", "offset", "count"];

    /// # Errors
    /// If a parameter is not in `known`, or has two different values and is not a list.
    pub(crate) fn parse(uri: &'a Uri, allowed: &[&str]) -> Result<Self, Error> {
        let mut pairs: Vec<(Cow<'a, str>, Cow<'a, str>)> = Vec::new();
        for (name, value) in query(uri) {
            if !allowed.contains(&&*name) {
                return Err(if UNSUPPORTED.contains(&&*name) {
                    Error::bad_request(format!("{name}: is not supported"))
                } else {
                    Error::new(ErrorKind::InvalidRequest, format!("'{name}' is not a parameter of this request"))
                });
            }
            match pairs.iter_mut().find(|(seen_name, _)| *seen_name == name) {
                None => pairs.push((name, value)),
                Some((_, first)) if *first == value => {}
                Some((_, list)) if LIST_PARAMETERS.contains(&&*name) => list.to_mut().extend([",", &value]),
                Some(_) => return Err(Error::new(ErrorKind::InvalidRequest, format!("{name}: is given twice"))),
            }
        }
        let parameters = Self(pairs);
        parameters.flag("local")?;
        Ok(parameters)
    }

    /// Returns the value of a parameter, unless it is missing or empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        parameter(&self.0, name)
    }

    /// Splits a comma-separated parameter.
    pub(super) fn list(&self, name: &str) -> Option<Vec<&str>> {
        self.get(name).map(|list| list.split(',').map(str::trim).collect())
    }

    /// Parses a boolean, ignoring case because Python clients send `True`.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Error> {
        match self.get(name).map(str::to_ascii_lowercase).as_deref() {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(Error::bad_request(format!("{name}: must be true or false"))),
        }
    }

    /// Refuses empty values, such as those of unset shell variables, which would widen the selection.
    pub(super) fn refuse_empty(&self, names: &[&str]) -> Result<(), Error> {
        match self.0.iter().find(|(name, value)| value.is_empty() && names.contains(&&**name)) {
            Some((name, _)) => Err(Error::bad_request(format!("{name}: is empty; give it a value"))),
            None => Ok(()),
        }
    }

    /// Rejects values of `options` that are not in `known`.
    pub(crate) fn check_options(&self, allowed: &[&str]) -> Result<(), Error> {
        match self.list("options").into_iter().flatten().find(|option| !allowed.contains(option)) {
            Some(option) => Err(Error::new(
                ErrorKind::InvalidRequest,
                format!("options: '{option}' is not an option of this request"),
            )),
            None => Ok(()),
        }
    }

    /// Whether the parameter `options` includes `option`.
    pub(crate) fn has_option(&self, option: &str) -> bool {
        self.list("options").is_some_and(|options| options.contains(&option))
    }

    /// Parses `limit`, `offset` and `count`.
    pub(crate) fn page(&self) -> Result<EntityPageRequest, Error> {
        let number = |name: &str, default: usize| match self.get(name).map(str::parse) {
            None => Ok(default),
            Some(Ok(number)) => Ok(number),
            Some(Err(_)) => Err(Error::bad_request(format!("{name}: must be a number"))),
        };
        let (limit, with_count) = (number("limit", DEFAULT_LIMIT)?, self.flag("count")?);
        if limit > MAX_LIMIT || limit == 0 && !with_count {
            return Err(Error::bad_request(format!("limit: must be 1 to {MAX_LIMIT}, or 0 with count=true")));
        }
        // Clamp the offset so that adding the limit cannot overflow on 32-bit targets. No list is that long.
        let offset = number("offset", 0)?.min(i32::MAX as usize);
        Ok(EntityPageRequest { offset, limit, with_count })
    }

    /// Adds the links to the previous and the next page, and the count, to the headers of a response.
    pub(crate) fn add_paging_headers(
        &self,
        path: &str,
        page: EntityPageRequest,
        total: usize,
        headers: &mut HeaderMap,
    ) {
        let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.unwrap_or("application/json").to_owned();
        let mut link = |offset: usize, relation: &str| {
            let other_parameters = self.0.iter().filter(|(name, _)| !["limit", "offset"].contains(&&**name));
            let mut query: Vec<_> = other_parameters.map(|(name, value)| (&**name, value.to_string())).collect();
            query.extend([("limit", page.limit.to_string()), ("offset", offset.to_string())]);
            query.sort();
            let query: Vec<_> =
                query.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, ESCAPED))).collect();
            let link = format!("<{path}?{}>;rel=\"{relation}\";type=\"{media_type}\"", query.join("&"));
            headers.extend(link.parse().ok().map(|link| (LINK, link)));
        };
        if page.limit > 0 && page.offset > 0 {
            link(page.offset.saturating_sub(page.limit), "prev");
        }
        if page.limit > 0 && total > page.offset + page.limit {
            link(page.offset + page.limit, "next");
        }
        if page.with_count {
            headers.insert(COUNT_HEADER, total.into());
        }
    }
}
