//! A shared memory budget for large responses, which hold their share until the client has read them.
//!
//! [`ResponseBudget::reserve`] wraps the body so that it is written in chunks; the socket disconnects clients that read
//! too slowly. If the budget is exhausted, the client gets 503, or only the status if its request has changed
//! something. The client would repeat such a request after a 503. Slow clients are detected by bytes per second,
//! because no timeout fits all response sizes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody as _};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use tidegate_base::telemetry::GaugeGuard;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::body_budget::SMALL_BODY_BYTES;
use super::problem::Problem;
use crate::metrics;

/// How much is handed to the connection at a time. The connection copies each chunk, and keeps the buffer afterwards.
pub const CHUNK_BYTES: usize = 16 << 10;
/// The budget is counted in units of this size, because permit counts have only 32 bits.
const UNIT_BYTES: usize = 1 << 10;

/// A response extension that marks a POST as having changed nothing.
#[derive(Clone, Copy)]
pub struct SafeToRetry;

/// The budget for unsent responses that are larger than [`SMALL_BODY_BYTES`]. Cheap to clone.
#[derive(Clone)]
pub struct ResponseBudget {
    permits: Arc<Semaphore>,
    units: usize,
    render_problem: fn(Problem) -> Response,
}

impl ResponseBudget {
    /// Creates a budget of `bytes`. A single larger response may take all of it. `render_problem` builds the response
    /// when the budget is exhausted.
    #[must_use]
    pub fn new(bytes: usize, render_problem: fn(Problem) -> Response) -> Self {
        let units = bytes.div_ceil(UNIT_BYTES);
        Self { permits: Arc::new(Semaphore::new(units)), units, render_problem }
    }

    /// Reserves memory for a response. If the budget is exhausted, a retryable response becomes a 503. Any other
    /// response loses its body but keeps its status, because the client must learn what was done.
    #[must_use]
    pub(crate) fn reserve(&self, mut response: Response, is_retryable: bool) -> Response {
        let length = response.body().size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
        let Some(length) = length.filter(|length| *length > SMALL_BODY_BYTES) else { return response };
        let units = u32::try_from(length.div_ceil(UNIT_BYTES).min(self.units)).unwrap_or(u32::MAX);
        if let Ok(permit) = self.permits.clone().try_acquire_many_owned(units) {
            let gauge = metrics::UNSENT_BYTES.add_until_dropped("", length);
            return response.map(|body| {
                Body::new(ReservedResponseBody { body, chunk: Bytes::new(), _permit: permit, _gauge: gauge })
            });
        }
        metrics::ANSWERS_LOST.of("no_room").increment(1);
        if is_retryable || response.extensions().get::<SafeToRetry>().is_some() {
            return (self.render_problem)(Problem::unavailable("Too many large responses are waiting to be read."));
        }
        for header in [CONTENT_TYPE, CONTENT_LENGTH] {
            response.headers_mut().remove(header);
        }
        response.map(|_| Body::empty())
    }
}

/// A body that holds its share of the budget until the connection has taken all of it.
struct ReservedResponseBody {
    body: Body,
    /// Data from `body` that has not been passed on yet.
    chunk: Bytes,
    _permit: OwnedSemaphorePermit,
    _gauge: GaugeGuard,
}

impl hyper::body::Body for ReservedResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if this.chunk.is_empty() {
            match ready!(Pin::new(&mut this.body).poll_frame(context)).map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => this.chunk = data,
                Some(Ok(Err(trailers))) => return Poll::Ready(Some(Ok(trailers))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
        let chunk = this.chunk.split_to(this.chunk.len().min(CHUNK_BYTES));
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.chunk.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let remaining_bytes = self.body.size_hint().exact().unwrap_or_default();
        SizeHint::with_exact(remaining_bytes + self.chunk.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use axum::response::IntoResponse as _;
    use http_body_util::BodyExt as _;
    use hyper::StatusCode;

    use super::*;

    #[expect(clippy::needless_pass_by_value, reason = "the signature that the budget expects")]
    fn render_problem(problem: Problem) -> Response {
        (problem.kind.status(), [problem.header.unwrap()]).into_response()
    }

    fn response(bytes: usize) -> Response {
        (StatusCode::CREATED, [(CONTENT_TYPE, "application/json")], vec![b'x'; bytes]).into_response()
    }

    #[tokio::test]
    async fn response_holds_its_share_until_sent() {
        let budget = ResponseBudget::new(200 << 10, render_problem);
        let mut held = budget.reserve(response(150 << 10), true).into_body();
        assert_eq!(held.size_hint().exact(), Some(150 << 10));
        let mut read_bytes = 0;
        while let Some(frame) = held.frame().await {
            let bytes = frame.unwrap().into_data().unwrap().len();
            assert!(bytes <= CHUNK_BYTES);
            read_bytes += bytes;
            assert_eq!(held.size_hint().exact(), Some((150 << 10) - read_bytes as u64));
            assert_eq!(budget.permits.available_permits(), 50);
        }
        assert!(held.is_end_stream());
        assert_eq!(read_bytes, 150 << 10);
        drop(held);
        assert_eq!(budget.permits.available_permits(), 200);
    }

    #[tokio::test]
    async fn exhausted_budget_gives_503_or_drops_the_body() {
        let budget = ResponseBudget::new(200 << 10, render_problem);
        let _held = budget.reserve(response(150 << 10), true);
        assert_eq!(
            budget.reserve(response(SMALL_BODY_BYTES), true).status(),
            StatusCode::CREATED,
            "small responses need no reservation"
        );
        let rejected = budget.reserve(response(100 << 10), true);
        assert_eq!(
            (rejected.status(), &rejected.headers()["retry-after"]),
            (StatusCode::SERVICE_UNAVAILABLE, &"1".parse().unwrap())
        );
        let mut retryable = response(100 << 10);
        retryable.extensions_mut().insert(SafeToRetry);
        assert_eq!(budget.reserve(retryable, false).status(), StatusCode::SERVICE_UNAVAILABLE);
        let bodyless = budget.reserve(response(100 << 10), false);
        assert_eq!((bodyless.status(), bodyless.headers().len()), (StatusCode::CREATED, 0));
        assert_eq!(bodyless.into_body().collect().await.unwrap().to_bytes().len(), 0);
    }

    #[test]
    fn one_response_may_exceed_the_budget() {
        let budget = ResponseBudget::new(100 << 10, render_problem);
        let held = budget.reserve(response(1 << 20), true);
        assert_eq!((held.status(), budget.permits.available_permits()), (StatusCode::CREATED, 0));
    }
}
