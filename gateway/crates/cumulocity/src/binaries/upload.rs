//! Reads an uploaded file from a request: either the whole body or the `file` part of a multipart form. The bytes are
//! streamed to disk.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hyper::header::{CONTENT_DISPOSITION, CONTENT_TYPE, EXPECT, HeaderName};
use hyper::{HeaderMap, StatusCode};
use tidegate_core::App;
use tidegate_core::blob_store::{BlobWriter, CHUNK_BYTES};
use tidegate_core::error::ApiError;
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{BodyLimit, body_timeout, check_content_length, next_data, too_large};
use tokio::time::Instant;

use super::header_parameters::{file_name, parameter};
use super::multipart::{MultipartError, MultipartEvent, MultipartParser};

/// Allowance for the part headers of a form.
const FORM_OVERHEAD_BYTES: usize = 4 << 10;

/// An uploaded file. If it is dropped before its blob has an owner, the blob is deleted.
pub(super) struct Upload {
    pub(super) content: BlobWriter,
    /// The `object` part of a form, which holds the client's metadata for the file.
    pub(super) object: Option<Vec<u8>>,
    pub(super) name: Option<String>,
    pub(super) media_type: String,
}

/// The media type of files that specify none.
pub(super) const DEFAULT_MEDIA_TYPE: &str = "application/octet-stream";

/// The size of a form that contains the largest allowed file.
fn max_form_bytes(app: &App) -> usize {
    app.config.limits.binary_bytes + app.config.limits.body_bytes + FORM_OVERHEAD_BYTES
}

/// Returns a header as text, replacing invalid UTF-8.
fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

pub(super) fn media_type(headers: &HeaderMap) -> Option<String> {
    header_text(headers, CONTENT_TYPE).filter(|text| !text.trim().is_empty())
}

/// Returns the multipart boundary, or `None` if the body is not a form.
pub(super) fn boundary(headers: &HeaderMap) -> Option<String> {
    let media_type = media_type(headers)?;
    let is_form = media_type.get(..10).is_some_and(|start| start.eq_ignore_ascii_case("multipart/"));
    is_form.then(|| parameter(&media_type, "boundary").unwrap_or_default())
}

/// A streamed request body. Each chunk gets the timeout that other requests get for their whole body.
///
/// If it is dropped early, the rest is read and discarded. Otherwise a client that is still sending would not see the
/// error response.
pub(super) struct UploadBody {
    body: Option<Body>,
    timeout: Duration,
    /// The time left for the current chunk.
    time_left: Duration,
    bytes_read: usize,
    /// The limit for the whole body.
    limit: BodyLimit,
    /// The client sent `Expect`, so it sends nothing until we start reading.
    expects_continue: bool,
}

impl UploadBody {
    pub(super) fn new(app: &App, headers: &HeaderMap, body: Body) -> Self {
        let timeout = Duration::from_secs(app.config.limits.request_seconds);
        let expects_continue = headers.contains_key(EXPECT);
        let limit =
            BodyLimit { bytes: max_form_bytes(app), setting: Some("limits.binary_bytes, plus the form overhead") };
        Self { body: Some(body), timeout, time_left: timeout, bytes_read: 0, limit, expects_continue }
    }

    /// Rejects a compressed body, or one whose declared length is too large. Call this before any other check.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        check_content_length(headers, self.limit).map(drop)
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        let Some(body) = &mut self.body else { return Ok(None) };
        let started = Instant::now();
        let data = tokio::time::timeout(self.time_left, next_data(body)).await.map_err(|_| body_timeout())??;
        let Some(data) = data else {
            self.body = None;
            return Ok(None);
        };
        let chunks_before = self.bytes_read / CHUNK_BYTES;
        self.bytes_read += data.len();
        if self.bytes_read > self.limit.bytes {
            return Err(too_large(self.limit));
        }
        let is_next_chunk = self.bytes_read / CHUNK_BYTES > chunks_before;
        self.time_left = if is_next_chunk { self.timeout } else { self.time_left.saturating_sub(started.elapsed()) };
        Ok(Some(data))
    }
}

impl Drop for UploadBody {
    fn drop(&mut self) {
        if let Some(mut body) = self.body.take().filter(|_| self.bytes_read > 0 || !self.expects_continue) {
            let drain = async move { while let Ok(Some(_)) = next_data(&mut body).await {} };
            tokio::spawn(tokio::time::timeout(self.timeout, drain));
        }
    }
}

async fn create_blob(app: &App) -> Result<BlobWriter, ApiError> {
    let id = app.ids.allocate(1, &app.writer).await?;
    Ok(app.binaries.create(id, app.config.limits.binary_bytes).await?)
}

/// Reads a body that is either the file or a form that contains it.
pub(super) async fn read(
    app: &App,
    headers: &HeaderMap,
    body: UploadBody,
    error_prefix: &str,
) -> Result<Upload, ApiError> {
    match boundary(headers) {
        Some(boundary) => read_form(app, &boundary, body, error_prefix).await,
        None => read_raw(app, headers, body).await,
    }
}

async fn read_raw(app: &App, headers: &HeaderMap, mut body: UploadBody) -> Result<Upload, ApiError> {
    let mut content = create_blob(app).await?;
    while let Some(data) = body.next().await? {
        content.write(&data).await?;
    }
    let name = header_text(headers, CONTENT_DISPOSITION).and_then(|header| file_name(&header));
    let media_type = media_type(headers).unwrap_or_else(|| DEFAULT_MEDIA_TYPE.to_owned());
    Ok(Upload { content, object: None, name, media_type })
}

/// Reads a form with the parts `file` and `object`, in any order. Other parts are ignored.
pub(super) async fn read_form(
    app: &App,
    boundary: &str,
    mut body: UploadBody,
    error_prefix: &str,
) -> Result<Upload, ApiError> {
    enum PartKind {
        File,
        Object,
        Other,
    }
    let bad_request =
        |message: String| ApiError::new(StatusCode::BAD_REQUEST, format!("{error_prefix}/Bad Request"), message);
    let malformed = |error: MultipartError| bad_request(error.to_string());
    let mut parser = MultipartParser::new(boundary).map_err(malformed)?;
    let mut content = create_blob(app).await?;
    let mut part = PartKind::Other;
    let mut object = None::<Vec<u8>>;
    let mut file = None;
    loop {
        match parser.next().map_err(malformed)? {
            None => {
                let data = body.next().await?;
                parser.push(&data.ok_or_else(|| malformed(MultipartError("its last boundary is missing")))?);
            }
            Some(MultipartEvent::End) => break,
            Some(MultipartEvent::Part(headers)) => {
                let name = parameter(&headers.disposition, "name").unwrap_or_default();
                let is_duplicate = match name.as_str() {
                    "file" => file.is_some(),
                    "object" => object.is_some(),
                    _ => false,
                };
                if is_duplicate {
                    return Err(bad_request(format!("The part '{name}' occurs twice.")));
                }
                part = match name.as_str() {
                    "file" => {
                        // Browsers encode a quote in a file name this way.
                        let name = file_name(&headers.disposition).map(|name| name.replace("%22", "\""));
                        file = Some((name, headers.media_type));
                        PartKind::File
                    }
                    "object" => {
                        object = Some(Vec::new());
                        PartKind::Object
                    }
                    _ => PartKind::Other,
                };
            }
            Some(MultipartEvent::Data(data)) => match (&part, &mut object) {
                (PartKind::File, _) => content.write(&data).await?,
                (PartKind::Object, Some(object)) => {
                    let limit = app.config.limits.body_bytes;
                    if object.len() + data.len() > limit {
                        return Err(Problem::too_large(format!(
                            "object: must have at most {limit} bytes (limits.body_bytes)."
                        ))
                        .into());
                    }
                    object.extend_from_slice(&data);
                }
                _ => {}
            },
        }
    }
    let (name, media_type) = file.ok_or_else(|| bad_request("The part 'file' is missing.".to_owned()))?;
    Ok(Upload { content, object, name, media_type: media_type.unwrap_or_else(|| DEFAULT_MEDIA_TYPE.to_owned()) })
}
