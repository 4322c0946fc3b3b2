//! Paging for all collections: the parameters of a list request and the envelope of its response.

use hyper::StatusCode;
use tidegate_base::json;
use tidegate_server::http::request::encode_path_segment;

use super::error::ApiError;
use super::fields::push_decimal;
use super::parameters::{QueryParameters, flag_or, parameter};

/// Maximum size of one page in bytes.
pub const MAX_PAGE_BYTES: usize = 16 << 20;
/// Larger values of `pageSize` are clamped to this.
pub const MAX_PAGE_SIZE: u32 = 2000;
const DEFAULT_PAGE_SIZE: u32 = 5;

/// Limits the memory for the values of the devices in one read.
pub(super) fn check_value_bytes(bytes: usize) -> Result<(), ApiError> {
    if bytes > MAX_PAGE_BYTES {
        return Err(ApiError::unprocessable("The devices have too many values; use fewer devices at a time."));
    }
    Ok(())
}

/// The requested page of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// `currentPage`, from 1. A page past the end is empty: clients page until they get an empty array.
    pub current: u32,
    /// `pageSize`, from 1 to [`MAX_PAGE_SIZE`]. Defaults to 5.
    pub size: u32,
    /// `withTotalPages`: include the number of pages in the response.
    pub with_total_pages: bool,
    /// `withTotalElements`: include the number of elements in the response.
    pub with_total_elements: bool,
}

impl PageRequest {
    /// Parses the paging parameters. The first of a repeated parameter wins, and other parameters are ignored. Numbers
    /// out of range are clamped.
    ///
    /// # Errors
    /// Names the parameter that is not an integer.
    pub fn parse(query: &QueryParameters<'_>) -> Result<Self, ApiError> {
        Ok(Self {
            current: number_parameter(query, "currentPage")?.unwrap_or(1).max(1),
            size: number_parameter(query, "pageSize")?.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE),
            with_total_pages: flag_or(query, "withTotalPages", parameter(query, "withTotalPages").is_some()),
            with_total_elements: flag_or(query, "withTotalElements", parameter(query, "withTotalElements").is_some()),
        })
    }

    /// The first page, without totals.
    #[must_use]
    pub fn first(size: u32) -> Self {
        Self { current: 1, size, with_total_pages: false, with_total_elements: false }
    }

    /// How many elements come before the page.
    #[must_use]
    pub fn offset(&self) -> u64 {
        u64::from(self.current - 1) * u64::from(self.size)
    }

    /// Whether the elements of the collection must be counted.
    #[must_use]
    pub fn wants_total(&self) -> bool {
        self.with_total_pages || self.with_total_elements
    }
}

/// Parses a signed 32-bit integer. Negative values become zero.
fn number_parameter(query: &QueryParameters<'_>, name: &str) -> Result<Option<u32>, ApiError> {
    let invalid = || {
        let message = format!("{name}: must be a whole number");
        ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "REST API/Unprocessable Entity", message)
    };
    let parse = |value: &str| value.parse::<i32>().map(|number| number.max(0).cast_unsigned()).map_err(|_| invalid());
    parameter(query, name).map(parse).transpose()
}

/// The fields of a list response that surround its elements.
#[derive(Clone, Copy, Debug)]
pub struct PageEnvelope<'a> {
    /// The collection's URL without a query.
    pub url: &'a str,
    /// The request's parameters, which the links repeat.
    pub query: &'a QueryParameters<'a>,
    /// The name of the array, such as `measurements`.
    pub name: &'a str,
    /// The requested page. An API that always reports the number of pages sets the flag here.
    pub page: PageRequest,
    /// Whether more elements follow, in which case there is a `next` link.
    pub has_more: bool,
    /// The total number of elements, if requested.
    pub total: Option<u64>,
}

impl PageEnvelope<'_> {
    /// Appends the collection as one line of JSON. `push` appends one element.
    pub fn render<T>(
        &self,
        elements: impl IntoIterator<Item = T>,
        mut push: impl FnMut(T, &mut Vec<u8>),
        out: &mut Vec<u8>,
    ) {
        out.push(b'{');
        self.push_link("self", self.page.current, out);
        if self.page.current > 1 {
            out.push(b',');
            self.push_link("prev", self.page.current - 1, out);
        }
        if self.has_more {
            out.push(b',');
            self.push_link("next", self.page.current.saturating_add(1), out);
        }
        out.push(b',');
        json::write_string(self.name, out);
        out.extend_from_slice(b":[");
        for (index, element) in elements.into_iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            push(element, out);
        }
        out.extend_from_slice(b"],");
        self.push_statistics(out);
        out.push(b'}');
    }

    fn push_statistics(&self, out: &mut Vec<u8>) {
        let size = u64::from(self.page.size);
        let total_pages = self.total.filter(|_| self.page.with_total_pages).map(|total| total.div_ceil(size));
        let total_elements = self.total.filter(|_| self.page.with_total_elements);
        out.extend_from_slice(b"\"statistics\":{");
        if let Some(pages) = total_pages {
            out.extend_from_slice(b"\"totalPages\":");
            push_decimal(pages, out);
            out.push(b',');
        }
        out.extend_from_slice(b"\"pageSize\":");
        push_decimal(size, out);
        out.extend_from_slice(b",\"currentPage\":");
        push_decimal(self.page.current.into(), out);
        if let Some(elements) = total_elements {
            out.extend_from_slice(b",\"totalElements\":");
            push_decimal(elements, out);
        }
        out.push(b'}');
    }

    /// The request's URL without the parameters in `omitted`. It ends in `?` or `&`.
    pub fn url_without(&self, omitted: &[&str]) -> String {
        let mut url = format!("{}?", self.url);
        for (name, value) in self.query.iter().filter(|(name, _)| !omitted.contains(&&**name)) {
            url.push_str(&format!("{}={}&", encode_path_segment(name), encode_path_segment(value)));
        }
        url
    }

    fn push_link(&self, name: &str, page: u32, out: &mut Vec<u8>) {
        let mut link = self.url_without(&["pageSize", "currentPage"]);
        link.push_str(&format!("pageSize={}&currentPage={page}", self.page.size));
        json::write_string(name, out);
        out.push(b':');
        json::write_string(&link, out);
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

    fn parse(pairs: &[(&str, &str)]) -> Result<PageRequest, ApiError> {
        PageRequest::parse(&query(pairs))
    }

    fn rendered(pairs: &[(&str, &str)], has_more: bool, total: Option<u64>) -> String {
        let (query, page) = (query(pairs), parse(pairs).unwrap());
        let url = "http://gate/measurement/measurements";
        let envelope = PageEnvelope { url, query: &query, name: "measurements", page, has_more, total };
        let mut out = Vec::new();
        envelope.render([1, 2], push_decimal, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn defaults_match_cumulocity() {
        let page = parse(&[("other", "x")]).unwrap();
        assert_eq!((page.current, page.size, page.offset(), page.wants_total()), (1, 5, 0, false));
    }

    #[test]
    fn first_repeated_parameter_wins() {
        let page =
            parse(&[("currentPage", "3"), ("pageSize", "2000"), ("currentPage", "x"), ("withTotalPages", "True")]);
        let page = page.unwrap();
        assert_eq!((page.current, page.size, page.offset(), page.with_total_pages), (3, 2000, 4000, true));
    }

    #[test]
    fn numbers_out_of_range_are_clamped() {
        for (size, current, expected) in
            [("0", "0", (1, 1)), ("2001", "-1", (2000, 1)), ("-5", "2147483647", (1, i32::MAX.cast_unsigned()))]
        {
            let page = parse(&[("pageSize", size), ("currentPage", current)]).unwrap();
            assert_eq!((page.size, page.current), expected);
        }
        for name in ["pageSize", "currentPage"] {
            for value in ["", "x", "1.5", "2147483648"] {
                assert_eq!(parse(&[(name, value)]).unwrap_err().to_string(), format!("{name}: must be a whole number"));
            }
        }
    }

    #[test]
    fn any_value_but_false_enables_totals() {
        for (value, expected) in [("true", true), ("yes", true), ("", true), ("FALSE", false)] {
            let page = parse(&[("withTotalPages", value), ("withTotalElements", value)]).unwrap();
            assert_eq!((page.with_total_pages, page.with_total_elements), (expected, expected), "{value}");
        }
    }

    #[test]
    fn a_last_page_has_no_next() {
        assert_eq!(
            rendered(&[], false, Some(2)),
            "{\"self\":\"http://gate/measurement/measurements?pageSize=5&currentPage=1\",\"measurements\":[1,2],\
             \"statistics\":{\"pageSize\":5,\"currentPage\":1}}"
        );
    }

    #[test]
    fn links_repeat_the_parameters() {
        let pairs =
            [("type", "a b&\"é"), ("currentPage", "2"), ("dateFrom", "2021-09-03T12:00:00+02:00"), ("pageSize", "2")];
        let text = rendered(&pairs, true, None);
        let parsed: serde_json::Value = serde_json::from_str(&text).unwrap();
        let link = |page| {
            format!(
                "http://gate/measurement/measurements?type=a%20b%26%22%C3%A9&dateFrom=2021-09-03T12%3A00%3A00%2B02%3A00\
                 &pageSize=2&currentPage={page}"
            )
        };
        for (name, page) in [("self", 2), ("next", 3), ("prev", 1)] {
            assert_eq!(parsed[name], link(page));
        }
    }

    #[test]
    fn totals_are_included_on_request() {
        for (total, pages) in [(0, 0), (1, 1), (4, 1), (5, 2)] {
            let text = rendered(&[("pageSize", "4"), ("withTotalPages", "true")], false, Some(total));
            assert!(text.contains(&format!("{{\"totalPages\":{pages},\"pageSize\":4")), "{text}");
        }
        let text = rendered(&[("withTotalElements", "true")], false, Some(7));
        assert!(text.contains("\"currentPage\":1,\"totalElements\":7}"), "{text}");
    }
}
