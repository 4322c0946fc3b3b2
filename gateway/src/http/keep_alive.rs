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
use tokio::sync::Semaphore;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;

/// How long a connection stays open without a request. Common client pools close theirs earlier: Go's and Rust's after
/// 90 s, `OkHttp`'s after 5 min.
pub(super) const IDLE: Duration = Duration::from_secs(10 * 60);

/// How long a client may keep sending after the last response before its connection is closed.
const LINGER: Duration = Duration::from_secs(5);

/// Marks a response that streams until the client disconnects. Its connection cannot serve another request and must be
/// closed afterwards.
#[derive(Clone, Copy)]
pub(crate) struct GoesOn;

/// A counter that is odd while the connection is handling a request.
#[derive(Clone, Default)]
pub(super) struct Requests(Arc<AtomicU32>);

impl Requests {
    /// Call this at the start and at the end of each request.
    pub(super) fn turn(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// A timer that never fires and costs nothing. hyper polls a connection again after a response only if it has a
/// timeout, which needs a timer.
pub(super) struct Never;

impl Timer for Never {
    fn sleep(&self, _: Duration) -> Pin<Box<dyn rt::Sleep>> {
        Box::pin(Self)
    }

    fn sleep_until(&self, _: std::time::Instant) -> Pin<Box<dyn rt::Sleep>> {
        Box::pin(Self)
    }
}

impl rt::Sleep for Never {}

impl Future for Never {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

/// The timeout of a connection, and the shared state that affects it.
pub(super) struct Patience {
    /// Timeout for a request head from its first byte, and for the first request of a connection.
    pub(super) head: Duration,
    /// The listener's connection permits. If none is free, idle connections are closed after `head_timeout`.
    pub(super) places: Arc<Semaphore>,
    /// Set once the connection is a WebSocket, which has its own timeouts.
    pub(super) upgraded: Arc<AtomicBool>,
    /// Cancelled when the gateway stops.
    pub(super) stop: CancellationToken,
}

/// A stream that ends when its client is idle for too long.
pub(super) struct KeptAlive<S> {
    stream: S,
    requests: Requests,
    /// The value of `phase` that `waiting` refers to.
    seen: u32,
    waiting: Waiting,
    timer: Pin<Box<Sleep>>,
    /// How long to drain the rest of a request after closing the sending half.
    linger: Duration,
    is_half_closed: bool,
    patience: Patience,
}

/// What the timer is currently set for.
#[derive(Clone, Copy)]
enum Waiting {
    /// The timer is not set.
    Nothing,
    /// The next request. The connection has been idle since this instant.
    Request(Instant),
    /// The rest of a request head. The timer is set only once a read has to wait.
    Head { timed: bool },
}

impl<S> KeptAlive<S> {
    pub(super) fn new(stream: S, requests: Requests, patience: Patience) -> Self {
        let timer = Box::pin(sleep(patience.head));
        Self {
            stream,
            requests,
            seen: 0,
            waiting: Waiting::Head { timed: true },
            timer,
            linger: LINGER,
            is_half_closed: false,
            patience,
        }
    }

    /// Whether a request is being handled, or the connection has been upgraded.
    fn is_busy(&mut self) -> bool {
        let state = self.requests.0.load(Ordering::Relaxed);
        if state != self.seen {
            self.seen = state;
            self.waiting = Waiting::Nothing;
        }
        state % 2 == 1 || self.patience.upgraded.load(Ordering::Relaxed)
    }

    /// Resolves when the client has timed out: with end of stream if it is idle, and with an error if a request head is
    /// overdue.
    fn poll_patience(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let now = Instant::now;
            match self.waiting {
                Waiting::Nothing => {
                    let since = now();
                    self.waiting = Waiting::Request(since);
                    self.timer.as_mut().reset(since + self.patience.head);
                }
                Waiting::Head { timed: false } => {
                    self.waiting = Waiting::Head { timed: true };
                    self.timer.as_mut().reset(now() + self.patience.head);
                }
                _ => {}
            }
            ready!(self.timer.as_mut().poll(context));
            let Waiting::Request(since) = self.waiting else {
                return Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the head of a request did not arrive",
                )));
            };
            if since.elapsed() >= IDLE || self.patience.places.available_permits() == 0 {
                return Poll::Ready(Ok(()));
            }
            self.timer.as_mut().reset(now() + self.patience.head);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for KeptAlive<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        if this.is_busy() {
            return read;
        }
        if read.is_pending() {
            let ended = ready!(this.poll_patience(context));
            // The client has already timed out, so do not linger.
            this.linger = Duration::ZERO;
            return Poll::Ready(ended);
        }
        if buffer.filled().len() > before && !matches!(this.waiting, Waiting::Head { .. }) {
            this.waiting = Waiting::Head { timed: false };
        }
        read
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for KeptAlive<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // The response is still being written, so the connection is not idle yet.
        if let Waiting::Request(_) = this.waiting {
            this.waiting = Waiting::Nothing;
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
        let is_wanted = !this.patience.stop.is_cancelled() && !this.patience.upgraded.load(Ordering::Relaxed);
        let mut waste = [MaybeUninit::uninit(); 16 << 10];
        while is_wanted && this.timer.as_mut().poll(context).is_pending() {
            let mut waste = ReadBuf::uninit(&mut waste);
            if ready!(Pin::new(&mut this.stream).poll_read(context, &mut waste)).is_err() || waste.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
