//! Reads a body that may be compressed.

use std::io::Read as _;

use axum::body::Body;
use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use hyper::HeaderMap;
use hyper::header::CONTENT_ENCODING;

use super::body_budget::BodyReservation;
use super::problem::{Problem, ProblemKind};
use super::request::{BodyLimit, read_with_reservation, too_large};
use super::shared_state::SharedState;

const STEP_BYTES: u64 = 64 << 10;

/// Returns the text, and its share of the memory for bodies. `limit` applies after decompression too.
pub async fn read_text(
    app: &SharedState,
    headers: &mut HeaderMap,
    body: Body,
    limit: BodyLimit,
) -> Result<(Bytes, BodyReservation), Problem> {
    let encoding = headers.remove(CONTENT_ENCODING).map(|name| name.as_bytes().to_ascii_lowercase());
    let is_gzip = match encoding.as_deref() {
        None | Some(b"" | b"identity") => false,
        Some(b"gzip") => true,
        Some(_) => {
            return Err(Problem::new(ProblemKind::UnsupportedMediaType, "Content-Encoding must be gzip or identity"));
        }
    };
    let (received, mut reservation) = read_with_reservation(app, headers, body, limit).await?;
    if !is_gzip || received.is_empty() {
        return Ok((received, reservation));
    }
    let mut decoder = MultiGzDecoder::new(&*received);
    let mut text = Vec::new();
    loop {
        let step = (&mut decoder).take(STEP_BYTES).read_to_end(&mut text);
        if step.map_err(|_| Problem::bad_request("the body is not valid gzip"))? == 0 {
            return Ok((text.into(), reservation));
        }
        if text.len() > limit.bytes {
            return Err(too_large(limit));
        }
        app.body_budget.reserve(&mut reservation, received.len() + text.len()).await?;
    }
}
