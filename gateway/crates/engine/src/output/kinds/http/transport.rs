//! Outputs over HTTP. Each message or batch is a POST, and a 2xx status confirms its delivery.
//!
//! Requests are sent one at a time, to keep the order across retries. An error response does not by itself discard a
//! message, because even a 4xx can be the endpoint's mistake. The consumer's `RefusalPolicy` decides.

use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::BoxFuture;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Request, StatusCode, Uri};
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion};
use tidegate_client::http::{EndpointClient, SplittableRequest};

use super::batch::BatchEncoding;
use crate::output::kinds::mqtt::payload::write_json_body;
use crate::output::transport::{ACTION_HEADER, BatchTransport, NOTIFICATION_HEADER, OutgoingMessage, OutputTransport};

const LAST_MESSAGE_ID_HEADER: &str = "Tidegate-Last-Message-Id";
/// Larger bodies are compressed on a blocking thread, so that other connections are not delayed.
const MAX_INLINE_GZIP_BYTES: usize = 16 << 10;

/// One consumer's transport to an HTTP endpoint. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HttpTransport {
    pub(crate) client: EndpointClient,
    pub(crate) uri: Uri,
    pub(crate) gzip: bool,
    pub(crate) accepts_redirects: bool,
    /// Whether a 4xx status counts as a refusal of the message, as NGSI-LD needs, unless it is temporary or cannot be
    /// due to the message, like a failed login.
    pub(crate) blames_message_for_client_errors: bool,
}

impl HttpTransport {
    async fn post(&self, message: OutgoingMessage, is_splittable: bool) -> Result<(), ClientFailure> {
        let OutgoingMessage { headers, media_type, body, destination, trace, .. } = message;
        let mut request = Request::post(self.uri_for(destination.as_deref())?);
        if is_splittable {
            request = request.extension(SplittableRequest);
        }
        trace.record(&body);
        // Names and ids have no control characters, so no header is dropped here.
        for (name, value) in headers {
            if let (Ok(name), Ok(value)) = (HeaderName::from_bytes(name.as_bytes()), HeaderValue::try_from(value)) {
                request = request.header(name, value);
            }
        }
        let body = if self.gzip { compress(body).await } else { body };
        let mut request = request.body(body).expect("invariant: the URI and the headers are already parsed");
        let media_type = HeaderValue::from_str(&media_type).expect("invariant: media types are validated");
        request.headers_mut().insert(CONTENT_TYPE, media_type);
        if self.gzip {
            request.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        let response = self.client.request_status(request).await?;
        let status = response.status();
        // 307 and 308 ask for the same request at another address, so the endpoint has not processed it.
        let may_be_processed = matches!(status, StatusCode::FOUND | StatusCode::SEE_OTHER);
        if status.is_success() || (may_be_processed && self.accepts_redirects) {
            return Ok(());
        }
        let mut failure = self.client.failure(&response);
        if may_be_processed && !self.blames_message_for_client_errors {
            failure.reason += ", or set acceptRedirects if the endpoint processes a request before it redirects";
        }
        // With placeholders, the URL depends on the message.
        let url_errors = [StatusCode::NOT_FOUND, StatusCode::URI_TOO_LONG];
        failure.is_message_specific |= destination.is_some() && url_errors.contains(&status);
        failure.is_message_specific |= self.blames_message_for_client_errors
            && failure.kind == ClientFailureKind::Refused
            && failure.suspicion != Suspicion::None
            && status.is_client_error();
        Err(failure)
    }

    fn uri_for(&self, path_and_query: Option<&str>) -> Result<Uri, ClientFailure> {
        let Some(path_and_query) = path_and_query else { return Ok(self.uri.clone()) };
        let uri = hyper::http::uri::Builder::from(self.uri.clone()).path_and_query(path_and_query).build();
        uri.map_err(|error| ClientFailure::message_refused(format!("the URL for this message is invalid: {error}")))
    }
}

impl OutputTransport for HttpTransport {
    /// One message at a time, to keep the order across retries.
    fn window(&self) -> usize {
        1
    }

    fn send(&self, message: OutgoingMessage) -> BoxFuture<'static, Result<(), ClientFailure>> {
        let transport = self.clone();
        Box::pin(async move { transport.post(message, false).await })
    }
}

/// Compresses with gzip, on another thread if the body is large.
pub async fn compress(body: Bytes) -> Bytes {
    let is_small = body.len() <= MAX_INLINE_GZIP_BYTES;
    let gzip = move || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        let compressed = encoder.write_all(&body).and_then(|()| encoder.finish());
        Bytes::from(compressed.expect("invariant: writing to memory cannot fail"))
    };
    if is_small {
        return gzip();
    }
    match tokio::task::spawn_blocking(gzip).await {
        Ok(compressed) => compressed,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops this task too.
        Err(_) => std::future::pending().await,
    }
}

/// Posts several messages in one request.
pub(super) struct HttpBatchTransport {
    pub(crate) http: HttpTransport,
    pub(crate) encoding: BatchEncoding,
    pub(crate) media_type: Arc<str>,
}

impl BatchTransport for HttpBatchTransport {
    /// A batch ends where the URL changes.
    fn select_batch(&self, waiting: &[OutgoingMessage]) -> Vec<usize> {
        (0..waiting.len()).take_while(|index| waiting[*index].destination == waiting[0].destination).collect()
    }

    fn send(&self, mut batch: Vec<OutgoingMessage>) -> BoxFuture<'_, Result<(), ClientFailure>> {
        let body = join_bodies(&batch, self.encoding).into();
        let last_id = batch.last().map_or("", OutgoingMessage::message_id).to_owned();
        let is_splittable = batch.len() > 1;
        let longest_trace = batch.iter().map(|message| &message.trace).max_by_key(|trace| trace.hops());
        let trace = longest_trace.cloned().unwrap_or_default();
        let mut request = batch.swap_remove(0);
        if !request.is_test() {
            request.headers.retain(|(name, _)| name != NOTIFICATION_HEADER && name != ACTION_HEADER);
        }
        request.headers.push((LAST_MESSAGE_ID_HEADER.into(), last_id));
        let media_type = self.media_type.to_string().into();
        Box::pin(self.http.post(OutgoingMessage { body, media_type, trace, ..request }, is_splittable))
    }
}

fn join_bodies(batch: &[OutgoingMessage], encoding: BatchEncoding) -> Vec<u8> {
    let mut body = Vec::with_capacity(batch.iter().map(|message| message.body.len() + 1).sum::<usize>() + 1);
    for (index, message) in batch.iter().enumerate() {
        match encoding {
            BatchEncoding::JsonArray => {
                body.push(if index == 0 { b'[' } else { b',' });
                write_json_body(message, &mut body);
            }
            BatchEncoding::Lines if message.media_type.starts_with("text/") => {
                body.extend_from_slice(message.body.strip_suffix(b"\n").unwrap_or(&message.body));
                body.push(b'\n');
            }
            BatchEncoding::Lines => {
                let start = body.len();
                write_json_body(message, &mut body);
                // A transform may return indented JSON, in which line breaks can only be white space.
                body[start..].iter_mut().filter(|byte| matches!(byte, b'\n' | b'\r')).for_each(|byte| *byte = b' ');
                body.push(b'\n');
            }
        }
    }
    if encoding == BatchEncoding::JsonArray {
        body.push(b']');
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_of_any_media_type_can_be_joined() {
        let bodies: [(&str, &[u8]); 3] = [
            ("application/json", b"{\r\n\"a\":1.50}"),
            ("text/plain", b"a,\"b\"\n"),
            ("application/octet-stream", b"\xff"),
        ];
        let batch = bodies.map(|(media_type, body)| OutgoingMessage {
            media_type: media_type.into(),
            body: Bytes::from_static(body),
            ..OutgoingMessage::default()
        });
        assert_eq!(join_bodies(&batch, BatchEncoding::JsonArray), b"[{\r\n\"a\":1.50},\"a,\\\"b\\\"\\n\",\"/w==\"]");
        assert_eq!(join_bodies(&batch, BatchEncoding::Lines), b"{  \"a\":1.50}\na,\"b\"\n\"/w==\"\n");
    }
}
