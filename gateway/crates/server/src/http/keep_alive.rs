//! Separate timeouts for an idle keep-alive connection and for a request head that has started to arrive.
//!
//! hyper has one timeout for both. A short one would close a pooled connection just as the client sends its next
//! request, which may be a POST that is unsafe to retry.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::rt::{self, Timer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;

use crate::access::limits::{BufferCharge, ConnectionSlots};

/// How long a connection stays open without a request. Common client pools close theirs earlier: Go's and Rust's after
/// 90 s, `OkHttp`'s after 5 min.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// How long a client may keep sending after the last response before its connection is closed.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Size of a connection's read buffer. A request head that does not fit gets 431.
pub(super) const MAX_HEAD_BYTES: usize = 64 << 10;
/// A longer request head counts against the budget for connection buffers.
const FREE_HEAD_BYTES: usize = 16 << 10;

/// Marks a response that may stream for any length of time. Its connection cannot serve another request and must be
/// closed afterwards.
#[derive(Clone, Copy)]
pub struct EndlessResponse;

impl EndlessResponse {
    /// A response for a long download, which the timeout for idle connections would otherwise end.
    pub fn with_body(body: axum::body::Body) -> axum::response::Response {
        let mut response = axum::response::Response::new(body);
        response.headers_mut().insert(hyper::header::CONNECTION, hyper::header::HeaderValue::from_static("close"));
        response.extensions_mut().insert(Self);
        response
    }
}

/// A counter that is odd while the connection is handling a request.
#[derive(Clone, Default)]
pub(super) struct RequestPhase(Arc<AtomicU32>);

impl RequestPhase {
    /// Call this at the start and at the end of each request.
    pub(super) fn toggle(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// A timer that never fires and costs nothing. hyper polls a connection again after a response only if it has a
/// timeout, which needs a timer.
pub(super) struct NoopTimer;

impl Timer for NoopTimer {
    fn sleep(&self, _: Duration) -> Pin<Box<dyn rt::Sleep>> {
        Box::pin(Self)
    }

    fn sleep_until(&self, _: std::time::Instant) -> Pin<Box<dyn rt::Sleep>> {
        Box::pin(Self)
    }
}

impl rt::Sleep for NoopTimer {}

impl Future for NoopTimer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

/// The timeout of a connection, and the shared state that affects it.
pub(super) struct KeepAliveOptions {
    /// Timeout for a request head from its first byte, and for the first request of a connection.
    pub(super) head_timeout: Duration,
    /// The listener's slots. If it is full, idle connections are closed after `head_timeout`.
    pub(super) slots: Arc<ConnectionSlots>,
    /// Set once the connection is a WebSocket, which has its own timeouts.
    pub(super) upgraded: Arc<AtomicBool>,
    /// Cancelled when the gateway stops.
    pub(super) stop: CancellationToken,
}

/// A stream that ends when its client is idle for too long.
pub(super) struct KeepAliveStream<S> {
    stream: S,
    phase: RequestPhase,
    /// The value of `phase` that `waiting` refers to.
    seen_phase: u32,
    waiting: WaitingFor,
    timer: Pin<Box<Sleep>>,
    /// How long to drain the rest of a request after closing the sending half.
    linger: Duration,
    is_half_closed: bool,
    /// The bytes of the current request head so far.
    head_bytes: usize,
    /// hyper keeps a grown buffer, so the charge follows the longest unfinished head.
    max_head_bytes: usize,
    head_charge: BufferCharge,
    options: KeepAliveOptions,
}

/// What the timer is currently set for.
#[derive(Clone, Copy)]
enum WaitingFor {
    /// The timer is not set.
    Nothing,
    /// The next request. The connection has been idle since this instant.
    Request(Instant),
    /// The rest of a request head. The timer is set only once a read has to wait.
    Head { is_timer_set: bool },
}

impl<S> KeepAliveStream<S> {
    pub(super) fn new(stream: S, phase: RequestPhase, head_charge: BufferCharge, options: KeepAliveOptions) -> Self {
        let timer = Box::pin(sleep(options.head_timeout));
        Self {
            stream,
            phase,
            seen_phase: 0,
            waiting: WaitingFor::Head { is_timer_set: true },
            timer,
            linger: LINGER_TIMEOUT,
            is_half_closed: false,
            head_bytes: 0,
            max_head_bytes: 0,
            head_charge,
            options,
        }
    }

    /// Whether a request is being handled, or the connection has been upgraded.
    fn is_busy(&mut self) -> bool {
        let phase = self.phase.0.load(Ordering::Relaxed);
        if phase != self.seen_phase {
            self.seen_phase = phase;
            self.head_bytes = 0;
            self.head_charge.record_progress();
            self.waiting = WaitingFor::Nothing;
        }
        phase % 2 == 1 || self.options.upgraded.load(Ordering::Relaxed)
    }

    /// Resolves when the client has timed out: with end of stream if it is idle, and with an error if a request head is
    /// overdue.
    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let now = Instant::now;
            match self.waiting {
                WaitingFor::Nothing => {
                    let since = now();
                    self.waiting = WaitingFor::Request(since);
                    self.timer.as_mut().reset(since + self.options.head_timeout);
                }
                WaitingFor::Head { is_timer_set: false } => {
                    self.waiting = WaitingFor::Head { is_timer_set: true };
                    self.timer.as_mut().reset(now() + self.options.head_timeout);
                }
                _ => {}
            }
            ready!(self.timer.as_mut().poll(context));
            let WaitingFor::Request(since) = self.waiting else {
                return Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "timed out waiting for the request head",
                )));
            };
            if since.elapsed() >= IDLE_TIMEOUT || self.options.slots.is_full() {
                return Poll::Ready(Ok(()));
            }
            self.timer.as_mut().reset(now() + self.options.head_timeout);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for KeepAliveStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        if this.is_busy() {
            return read;
        }
        if read.is_pending() {
            // The head is unfinished, so the bytes so far include no body.
            this.max_head_bytes = this.max_head_bytes.max(this.head_bytes.min(MAX_HEAD_BYTES));
            this.head_charge.set(this.max_head_bytes.saturating_sub(FREE_HEAD_BYTES));
            let result = ready!(this.poll_timeout(context));
            // The client has already timed out, so do not linger.
            this.linger = Duration::ZERO;
            return Poll::Ready(result);
        }
        this.head_bytes += buffer.filled().len() - filled_before;
        if buffer.filled().len() > filled_before && !matches!(this.waiting, WaitingFor::Head { .. }) {
            this.waiting = WaitingFor::Head { is_timer_set: false };
        }
        read
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for KeepAliveStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // The response is still being written, so the connection is not idle yet.
        if let WaitingFor::Request(_) = this.waiting {
            this.waiting = WaitingFor::Nothing;
        }
        Pin::new(&mut this.stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    /// Closes the sending half, then discards what the client still sends. Most clients send the whole request before
    /// they read. If they hit a closed socket, they would report a broken pipe instead of the error response (RFC 9112,
    /// 9.6).
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.is_half_closed {
            ready!(Pin::new(&mut this.stream).poll_shutdown(context))?;
            this.is_half_closed = true;
            this.timer.as_mut().reset(Instant::now() + this.linger);
        }
        let should_linger = !this.options.stop.is_cancelled() && !this.options.upgraded.load(Ordering::Relaxed);
        let mut discard = [MaybeUninit::uninit(); 16 << 10];
        while should_linger && this.timer.as_mut().poll(context).is_pending() {
            let mut discard = ReadBuf::uninit(&mut discard);
            if ready!(Pin::new(&mut this.stream).poll_read(context, &mut discard)).is_err()
                || discard.filled().is_empty()
            {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;
    use crate::access::ClientConnection;

    const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

    /// The server's and the client's end of a new connection.
    fn connect() -> (KeepAliveStream<DuplexStream>, DuplexStream) {
        let (server, client) = duplex(1024);
        let charge = ClientConnection::new(Ipv4Addr::LOCALHOST.into()).empty_buffer_charge();
        let options = KeepAliveOptions {
            head_timeout: HEAD_TIMEOUT,
            slots: ConnectionSlots::new(1),
            upgraded: Arc::default(),
            stop: CancellationToken::new(),
        };
        (KeepAliveStream::new(server, RequestPhase::default(), charge, options), client)
    }

    fn handle_request(server: &KeepAliveStream<DuplexStream>) {
        server.phase.toggle();
        server.phase.toggle();
    }

    async fn assert_open_for(server: &mut KeepAliveStream<DuplexStream>, duration: Duration) {
        let read = timeout(duration, server.read_u8()).await;
        assert!(read.is_err(), "{read:?}");
    }

    async fn assert_ends_after(server: &mut KeepAliveStream<DuplexStream>, duration: Duration, kind: io::ErrorKind) {
        let started = Instant::now();
        let error = timeout(2 * duration, server.read_u8()).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), kind);
        assert_eq!(started.elapsed().as_secs(), duration.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn first_request_must_arrive_within_the_head_timeout() {
        let (mut server, _client) = connect();
        assert_ends_after(&mut server, HEAD_TIMEOUT, io::ErrorKind::TimedOut).await;
    }

    #[tokio::test(start_paused = true)]
    async fn idle_timeout_counts_from_the_last_request() {
        let (mut server, _client) = connect();
        handle_request(&server);
        assert_open_for(&mut server, IDLE_TIMEOUT / 2).await;
        handle_request(&server);
        assert_ends_after(&mut server, IDLE_TIMEOUT, io::ErrorKind::UnexpectedEof).await;
    }

    #[tokio::test(start_paused = true)]
    async fn head_timeout_of_a_later_request_counts_from_its_first_byte() {
        let (mut server, mut client) = connect();
        handle_request(&server);
        assert_open_for(&mut server, HEAD_TIMEOUT * 5 / 2).await;
        for byte in *b"GE" {
            client.write_u8(byte).await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), byte);
            assert_open_for(&mut server, HEAD_TIMEOUT / 3).await;
        }
        assert_ends_after(&mut server, HEAD_TIMEOUT / 3, io::ErrorKind::TimedOut).await;
    }

    #[tokio::test(start_paused = true)]
    async fn running_request_and_websocket_do_not_time_out() {
        let (mut server, _client) = connect();
        server.phase.toggle();
        assert_open_for(&mut server, 2 * IDLE_TIMEOUT).await;
        server.options.upgraded.store(true, Ordering::Relaxed);
        server.phase.toggle();
        assert_open_for(&mut server, 2 * IDLE_TIMEOUT).await;
    }
}
