//! A shared memory budget for large responses, which hold their share until the client has read them.
//!
//! [`ResponseBudget::reserve`] wraps the body so that it is written in chunks; the socket disconnects clients that read
//! too slowly. If the budget is exhausted, the client gets 503, or only the status if its request has changed
//! something.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody as _};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::body_room::SMALL_BODY;
use super::problem::Problem;
use crate::base::telemetry::{UnsentBytesGuard, responses_lost};

/// How much is handed to the connection at a time. The connection copies each chunk, and keeps the buffer afterwards.
pub(crate) const PIECE_BYTES: usize = 16 << 10;
/// The budget is counted in units of this size, because permit counts have only 32 bits.
const UNIT_BYTES: usize = 1 << 10;

/// A response extension that marks a POST as having changed nothing.
#[derive(Clone, Copy)]
pub(crate) struct MayBeRepeated;

/// The budget for unsent responses that are larger than [`SMALL_BODY_BYTES`]. Cheap to clone.
#[derive(Clone)]
pub struct Unsent {
    room: Arc<Semaphore>,
    units: usize,
    refuse: fn(Problem) -> Response,
}

impl Unsent {
    /// Creates a budget of `bytes`. A single larger response may take all of it. `render_problem` builds the response
    /// when the budget is exhausted.
    #[must_use]
    pub fn new(bytes: usize, refuse: fn(Problem) -> Response) -> Self {
        let units = bytes.div_ceil(UNIT_BYTES);
        Self { room: Arc::new(Semaphore::new(units)), units, refuse }
    }

    /// Reserves memory for a response. If the budget is exhausted, a retryable response becomes a 503. Any other
    /// response loses its body but keeps its status, because the client must learn what was done.
    #[must_use]
    pub fn hold(&self, mut response: Response, may_be_repeated: bool) -> Response {
        let length = response.body().size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
        let Some(length) = length.filter(|length| *length > SMALL_BODY) else { return response };
        let units = u32::try_from(length.div_ceil(UNIT_BYTES).min(self.units)).unwrap_or(u32::MAX);
        if let Ok(room) = self.room.clone().try_acquire_many_owned(units) {
            let counted = UnsentBytesGuard::new(length);
            return response.map(|body| Body::new(Held { body, piece: Bytes::new(), _room: room, _counted: counted }));
        }
        responses_lost("no_room").increment(1);
        if may_be_repeated || response.extensions().get::<MayBeRepeated>().is_some() {
            return (self.refuse)(Problem::unavailable("Too many large responses are waiting to be read."));
        }
        for header in [CONTENT_TYPE, CONTENT_LENGTH] {
            response.headers_mut().remove(header);
        }
        response.map(|_| Body::empty())
    }
}

/// A body that holds its share of the budget until the connection has taken all of it.
struct Held {
    body: Body,
    /// Data from `body` that has not been passed on yet.
    piece: Bytes,
    _room: OwnedSemaphorePermit,
    _counted: UnsentBytesGuard,
}

impl hyper::body::Body for Held {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if this.piece.is_empty() {
            match ready!(Pin::new(&mut this.body).poll_frame(context)).map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => this.piece = data,
                Some(Ok(Err(trailers))) => return Poll::Ready(Some(Ok(trailers))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
        let piece = this.piece.split_to(this.piece.len().min(PIECE_BYTES));
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.piece.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.body.size_hint().exact().unwrap_or_default();
        SizeHint::with_exact(rest + self.piece.len() as u64)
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
    fn refuse(problem: Problem) -> Response {
        (problem.kind.status(), [problem.header.unwrap()]).into_response()
    }

    fn answer(bytes: usize) -> Response {
        (StatusCode::CREATED, [(CONTENT_TYPE, "application/json")], vec![b'x'; bytes]).into_response()
    }

    #[tokio::test]
    async fn an_answer_has_its_room_until_its_last_piece_is_taken() {
        let unsent = Unsent::new(200 << 10, refuse);
        let mut held = unsent.hold(answer(150 << 10), true).into_body();
        assert_eq!(held.size_hint().exact(), Some(150 << 10));
        let mut taken = 0;
        while let Some(frame) = held.frame().await {
            let bytes = frame.unwrap().into_data().unwrap().len();
            assert!(bytes <= PIECE_BYTES);
            taken += bytes;
            assert_eq!(held.size_hint().exact(), Some((150 << 10) - taken as u64));
            assert_eq!(unsent.room.available_permits(), 50);
        }
        assert!(held.is_end_stream());
        assert_eq!(taken, 150 << 10);
        drop(held);
        assert_eq!(unsent.room.available_permits(), 200);
    }

    #[tokio::test]
    async fn without_room_large_answers_are_refused_or_lose_their_bodies() {
        let unsent = Unsent::new(200 << 10, refuse);
        let _held = unsent.hold(answer(150 << 10), true);
        assert_eq!(
            unsent.hold(answer(SMALL_BODY), true).status(),
            StatusCode::CREATED,
            "small responses need no reservation"
        );
        let refused = unsent.hold(answer(100 << 10), true);
        assert_eq!(
            (refused.status(), &refused.headers()["retry-after"]),
            (StatusCode::SERVICE_UNAVAILABLE, &"1".parse().unwrap())
        );
        let mut harmless = answer(100 << 10);
        harmless.extensions_mut().insert(MayBeRepeated);
        assert_eq!(unsent.hold(harmless, false).status(), StatusCode::SERVICE_UNAVAILABLE);
        let done = unsent.hold(answer(100 << 10), false);
        assert_eq!((done.status(), done.headers().len()), (StatusCode::CREATED, 0));
        assert_eq!(done.into_body().collect().await.unwrap().to_bytes().len(), 0);
    }

    #[test]
    fn one_answer_may_be_longer_than_the_budget() {
        let unsent = Unsent::new(100 << 10, refuse);
        let held = unsent.hold(answer(1 << 20), true);
        assert_eq!((held.status(), unsent.room.available_permits()), (StatusCode::CREATED, 0));
    }
}
