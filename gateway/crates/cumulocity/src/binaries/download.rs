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
use tidegate_core::blob_store::BlobReader;
use tidegate_core::error::ApiError;
use tidegate_server::http::response_budget::CHUNK_BYTES;

use super::header_parameters::content_disposition;
use super::upload::DEFAULT_MEDIA_TYPE;

/// Builds the response to a GET with these headers. `name` and `media_type` may be arbitrary text.
pub(super) fn download(content: BlobReader, name: &str, media_type: &str, headers: &HeaderMap) -> Response {
    let length = content.length;
    let etag = format!("\"{}\"", content.id());
    // If the file has changed, the client must not append a range of it to the part that it already has.
    let is_unchanged = headers.get(IF_RANGE).is_none_or(|value| value.as_bytes() == etag.as_bytes());
    let requested =
        headers.get(RANGE).filter(|_| is_unchanged).and_then(|range| parse_range(range.to_str().ok()?, length));
    let (status, byte_range) = match requested {
        None => (StatusCode::OK, 0..length),
        Some(byte_range) if byte_range.is_empty() => {
            let message = format!("Range: the file has {length} bytes");
            let error = "general/rangeNotSatisfiable";
            let response = ApiError::new(StatusCode::RANGE_NOT_SATISFIABLE, error, message);
            return ([(CONTENT_RANGE, format!("bytes */{length}"))], response).into_response();
        }
        Some(byte_range) => (StatusCode::PARTIAL_CONTENT, byte_range),
    };
    let media_type = HeaderValue::from_str(media_type).unwrap_or(HeaderValue::from_static(DEFAULT_MEDIA_TYPE));
    let file_headers = [(CONTENT_TYPE, media_type), (CONTENT_DISPOSITION, content_disposition(name))];
    let transfer_headers = [
        (CONTENT_LENGTH, (byte_range.end - byte_range.start).to_string()),
        (ACCEPT_RANGES, "bytes".to_owned()),
        (ETAG, etag),
    ];
    let content_range = (status == StatusCode::PARTIAL_CONTENT)
        .then(|| [(CONTENT_RANGE, format!("bytes {}-{}/{length}", byte_range.start, byte_range.end - 1))]);
    // The body does not report its length, so it does not count against the memory budget for unread responses.
    let body = Body::from_stream(stream::try_unfold((content, byte_range, Bytes::new()), next_chunk));
    match content_range {
        Some(range) => (status, file_headers, transfer_headers, range, body).into_response(),
        None => (status, file_headers, transfer_headers, body).into_response(),
    }
}

type DownloadState = (BlobReader, Range<u64>, Bytes);

/// Returns the next bytes of the range and the remaining state.
async fn next_chunk(
    (content, mut byte_range, mut buffered): DownloadState,
) -> sqlx::Result<Option<(Bytes, DownloadState)>> {
    if byte_range.is_empty() {
        return Ok(None);
    }
    if buffered.is_empty() {
        buffered = content.read(byte_range.start).await?;
    }
    let remaining = usize::try_from(byte_range.end - byte_range.start).unwrap_or(usize::MAX);
    let chunk = buffered.split_to(buffered.len().min(CHUNK_BYTES).min(remaining));
    if chunk.is_empty() {
        return Err(sqlx::Error::RowNotFound);
    }
    byte_range.start += chunk.len() as u64;
    Ok(Some((chunk, (content, byte_range, buffered))))
}

/// Parses a `Range` header. The range is empty if it lies outside the file. `None` means the whole file, which is the
/// result for multiple ranges and for a malformed header.
fn parse_range(range: &str, length: u64) -> Option<Range<u64>> {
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
    fn parses_range_headers() {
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
            assert_eq!(parse_range(range, 6), expected, "{range}");
        }
    }
}
