//! Pagination parameters for latest values.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tidegate_base::json::InvalidInput;
use tidegate_server::http::request::parameter;

use super::query_parameters::{check_parameter_names, parse_page_size};
use crate::live::{ScanCursor, check_key};

pub(super) struct LatestPageRequest {
    pub(super) after: Option<ScanCursor>,
    pub(super) max: usize,
}

impl LatestPageRequest {
    /// `None` if the request asks for all values at once.
    pub(super) fn parse(query: &[(Cow<'_, str>, Cow<'_, str>)]) -> Result<Option<Self>, InvalidInput> {
        let after = parameter(query, "after");
        if after.is_none() && parameter(query, "max").is_none() {
            return Ok(None);
        }
        check_parameter_names(query, &["key", "after", "max"])?;
        let invalid =
            || InvalidInput::new("after", "is not a cursor; follow the address in `next` of the previous page");
        let after = after.map(|text| decode_cursor(text).ok_or_else(invalid)).transpose()?;
        Ok(Some(Self { after, max: parse_page_size(query)? }))
    }

    pub(super) fn to_query_string(&self, filter: &str) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("key", filter).append_pair("max", &self.max.to_string());
        query.extend_pairs(self.after.as_ref().map(|cursor| ("after", encode_cursor(cursor)))).finish()
    }
}

/// Uses base64 so that clients treat the cursor as opaque, and so that the longest key fits into a request line.
fn encode_cursor(ScanCursor { wildcard_level, key }: &ScanCursor) -> String {
    let level = wildcard_level.map(|level| level.to_string()).unwrap_or_default();
    URL_SAFE_NO_PAD.encode(format!("{level}:{key}"))
}

fn decode_cursor(text: &str) -> Option<ScanCursor> {
    let text = String::from_utf8(URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
    let (level, key) = text.split_once(':')?;
    check_key(key).ok()?;
    let wildcard_level = if level.is_empty() { None } else { Some(level.parse().ok()?) };
    Some(ScanCursor { wildcard_level, key: key.into() })
}
