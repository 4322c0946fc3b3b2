//! Carries a response from the query's thread to the connection, with backpressure.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use tidegate_core::App;
use tidegate_server::http::keep_alive::EndlessResponse;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Receiver, Sender};

use crate::error::InfluxError;
use crate::settings::InfluxConfig;

/// A shorter response is sent whole, which keeps the connection open for the next panel.
const PART_BYTES: usize = 256 << 10;
/// How long a client may take to read one part. Meanwhile, its query keeps others waiting.
const MAX_PART_SECONDS: u64 = 30;

pub(super) enum ResponsePart {
    /// Takes the place of the first part.
    Refusal(InfluxError),
    More(Vec<u8>),
    Last(Vec<u8>),
}

/// Blocks while the client is behind.
pub(super) struct ResponseSender<'a> {
    app: &'a App,
    parts: &'a Sender<ResponsePart>,
    buffer: Vec<u8>,
}

impl<'a> ResponseSender<'a> {
    pub(super) fn new(app: &'a App, parts: &'a Sender<ResponsePart>) -> Self {
        Self { app, parts, buffer: Vec::new() }
    }

    /// Without this call, the response is aborted.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.send(ResponsePart::Last)
    }

    fn send(&mut self, to_part: fn(Vec<u8>) -> ResponsePart) -> io::Result<()> {
        let timeout =
            Duration::from_secs(self.app.config.section::<InfluxConfig>().query_seconds.min(MAX_PART_SECONDS));
        let sending = self.parts.send_timeout(to_part(std::mem::take(&mut self.buffer)), timeout);
        match Handle::current().block_on(self.app.stopping.run_until_cancelled(sending)) {
            Some(Ok(())) => Ok(()),
            _ => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}

impl io::Write for ResponseSender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == PART_BYTES {
            self.send(ResponsePart::More)?;
        }
        let length = bytes.len().min(PART_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits for the first part. Dropping the future or the response cancels the query.
pub(super) async fn receive(mut parts: Receiver<ResponsePart>) -> Result<Response, InfluxError> {
    const ABORTED: &str = "the query was aborted; the gateway may be stopping";
    let first = match parts.recv().await {
        Some(ResponsePart::More(first)) => first,
        Some(ResponsePart::Last(whole)) => return Ok(Response::new(whole.into())),
        Some(ResponsePart::Refusal(error)) => return Err(error),
        None => return Err(InfluxError::new(StatusCode::SERVICE_UNAVAILABLE, ABORTED)),
    };
    let rest = stream::try_unfold(Some(parts), |parts| async move {
        let Some(mut parts) = parts else { return Ok(None) };
        match parts.recv().await {
            Some(ResponsePart::More(bytes)) => Ok(Some((bytes, Some(parts)))),
            Some(ResponsePart::Last(bytes)) => Ok(Some((bytes, None))),
            _ => Err(io::Error::other(ABORTED)),
        }
    });
    Ok(EndlessResponse::with_body(Body::from_stream(stream::iter([Ok(first)]).chain(rest))))
}
