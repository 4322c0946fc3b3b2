//! Streams a file, or a byte range of it (RFC 9110, 14), from disk as fast as the client reads.

use std::ops::Range;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::header::{
    ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderValue, IF_RANGE, RANGE,
};
use hyper::{HeaderMap, StatusCode};

use super::contents::Content;
use super::header_parameters::attachment;
use super::upload::UNKNOWN_TYPE;
use crate::cumulocity::error::ApiError;
use crate::http::response_budget::CHUNK_BYTES;

/// Builds the response to a GET with these headers. `name` and `media_type` may be arbitrary text.
pub(super) fn download(content: Content, name: &str, media_type: &str, headers: &HeaderMap) -> Response {
    let length = content.length;
    let tag = format!("\"{}\"", content.id());
    // If the file has changed, the client must not append a range of it to the part that it already has.
    let is_same = headers.get(IF_RANGE).is_none_or(|known| known.as_bytes() == tag.as_bytes());
    let wanted = headers.get(RANGE).filter(|_| is_same).and_then(|range| part(range.to_str().ok()?, length));
    let (status, part) = match wanted {
        None => (StatusCode::OK, 0..length),
        Some(part) if part.is_empty() => {
            let message = format!("Range: the file has {length} bytes");
            let error = "general/rangeNotSatisfiable";
            let refusal = ApiError::new(StatusCode::RANGE_NOT_SATISFIABLE, error, message);
            return ([(CONTENT_RANGE, format!("bytes */{length}"))], refusal).into_response();
        }
        Some(part) => (StatusCode::PARTIAL_CONTENT, part),
    };
    let media_type = HeaderValue::from_str(media_type).unwrap_or(HeaderValue::from_static(UNKNOWN_TYPE));
    let told = [(CONTENT_TYPE, media_type), (CONTENT_DISPOSITION, attachment(name))];
    let sent =
        [(CONTENT_LENGTH, (part.end - part.start).to_string()), (ACCEPT_RANGES, "bytes".to_owned()), (ETAG, tag)];
    let range = (status == StatusCode::PARTIAL_CONTENT)
        .then(|| [(CONTENT_RANGE, format!("bytes {}-{}/{length}", part.start, part.end - 1))]);
    // The body does not report its length, so it does not count against the memory budget for unread responses.
    let body = Body::from_stream(stream::try_unfold((content, part, Bytes::new()), next));
    match range {
        Some(range) => (status, told, sent, range, body).into_response(),
        None => (status, told, sent, body).into_response(),
    }
}

type State = (Content, Range<u64>, Bytes);

/// Returns the next bytes of the range and the remaining state.
async fn next((content, mut part, mut read): State) -> sqlx::Result<Option<(Bytes, State)>> {
    if part.is_empty() {
        return Ok(None);
    }
    if read.is_empty() {
        read = content.read(part.start).await?;
    }
    let left = usize::try_from(part.end - part.start).unwrap_or(usize::MAX);
    let now = read.split_to(read.len().min(CHUNK_BYTES).min(left));
    if now.is_empty() {
        return Err(sqlx::Error::RowNotFound);
    }
    part.start += now.len() as u64;
    Ok(Some((now, (content, part, read))))
}

/// Parses a `Range` header. The range is empty if it lies outside the file. `None` means the whole file, which is the
/// result for multiple ranges and for a malformed header.
fn part(range: &str, length: u64) -> Option<Range<u64>> {
    let (first, last) = range.strip_prefix("bytes=")?.trim().split_once('-')?;
    let number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u64>().ok())?;
    if first.is_empty() {
        return Some(length.saturating_sub(number(last)?)..length);
    }
    let first = number(first)?;
    let last = if last.is_empty() { u64::MAX } else { number(last)? };
    (first <= last).then(|| first.min(length)..last.saturating_add(1).min(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parts_of_the_file() {
        for (range, expected) in [
            ("bytes=2-4", Some(2..5)),
            ("bytes=0-", Some(0..6)),
            ("bytes=4-99", Some(4..6)),
            ("bytes=-2", Some(4..6)),
            ("bytes=-99", Some(0..6)),
            ("bytes=-0", Some(6..6)),
            ("bytes=6-", Some(6..6)),
            ("bytes=18446744073709551615-18446744073709551615", Some(6..6)),
            ("bytes=4-2", None),
            ("bytes=0-1,3-4", None),
            ("bytes=+1-2", None),
            ("bytes=-", None),
            ("bytes=", None),
            ("lines=1-2", None),
        ] {
            assert_eq!(part(range, 6), expected, "{range}");
        }
    }
}
