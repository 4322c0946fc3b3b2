//! A connection that clients may keep between their requests, though not for ever, and on which a request that has begun has to
//! arrive.
//!
//! hyper has one limit for both, which would close a connection that a client's pool holds just when the next request is on its way: a
//! POST that nobody may repeat.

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

/// How long a connection is kept without a request. The pools of the usual clients give one up before: those of Go and Rust after 90 s,
/// that of `OkHttp` after 5 min.
pub(super) const IDLE: Duration = Duration::from_secs(10 * 60);

/// How long a client may go on sending after the last answer, before its connection is closed.
const LINGER: Duration = Duration::from_secs(5);

/// Marks an answer that goes on for as long as its client wants. Its connection can take no other request, and so has to be closed after it.
#[derive(Clone, Copy)]
pub(crate) struct GoesOn;

/// The requests of one connection: odd while one is being answered.
#[derive(Clone, Default)]
pub(super) struct Requests(Arc<AtomicU32>);

impl Requests {
    /// A request begins to be answered, or is.
    pub(super) fn turn(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// A timer that never goes off, and costs nothing: hyper looks at a connection again after an answer only if it has a time limit.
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

/// What a connection may take.
pub(super) struct Patience {
    /// For the head of a request to arrive, once it has begun, and for the first one to begin.
    pub(super) head: Duration,
    /// The places of all connections: where none is free, nobody keeps one for longer than `head` without a request.
    pub(super) places: Arc<Semaphore>,
    /// Set once the connection is a WebSocket, which has limits of its own.
    pub(super) upgraded: Arc<AtomicBool>,
    /// Ends when the gateway stops.
    pub(super) stop: CancellationToken,
}

/// A stream that ends when its client is idle for too long.
pub(super) struct KeptAlive<S> {
    stream: S,
    requests: Requests,
    /// The state of `requests` that `waiting` belongs to.
    seen: u32,
    waiting: Waiting,
    timer: Pin<Box<Sleep>>,
    /// How long the rest of a request is waited for once the sending half is closed.
    linger: Duration,
    is_half_closed: bool,
    patience: Patience,
}

/// What the timer is set for.
#[derive(Clone, Copy)]
enum Waiting {
    /// Nothing yet.
    Nothing,
    /// The next request, since then.
    Request(Instant),
    /// The rest of a head; the timer is set when there is something to wait for.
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

    /// Whether a request is being answered, or the connection is none for requests any more.
    fn is_busy(&mut self) -> bool {
        let state = self.requests.0.load(Ordering::Relaxed);
        if state != self.seen {
            self.seen = state;
            self.waiting = Waiting::Nothing;
        }
        state % 2 == 1 || self.patience.upgraded.load(Ordering::Relaxed)
    }

    /// Ready when the client has let the gateway wait for too long: with the end of the stream if it owes nothing, else with an error.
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
            // It has had its time.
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
        // The answer is still on its way.
        if let Waiting::Request(_) = this.waiting {
            this.waiting = Waiting::Nothing;
        }
        Pin::new(&mut this.stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    /// Throws away what the client still sends. Most send all of a request before they read: if that met a closed socket, they would
    /// report a broken pipe instead of the answer that refuses it (RFC 9112, 9.6).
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
