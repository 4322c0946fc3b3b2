//! A TCP connection that is closed if its peer is dead or reads responses too slowly.
//!
//! `TCP_USER_TIMEOUT` would also disconnect a live peer that stops reading for a while, such as a consumer that is busy
//! with a message. Instead, we periodically ask the kernel when the peer last acknowledged anything.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep, sleep};

use crate::base::telemetry::responses_lost;

/// Limits the unsent bytes that the kernel queues per connection, so that an urgent frame (the reply to a consumer's
/// ping) is not stuck behind megabytes.
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 128 << 10;

/// A TCP stream that checks its peer whenever a read or write is pending.
pub(crate) struct Socket {
    stream: TcpStream,
    watch: Watch,
    /// Detects a slow reader. Ignored once the connection is upgraded.
    pace: Pace,
    upgraded: Arc<AtomicBool>,
    /// Released when the socket closes, even after an upgrade.
    _place: OwnedSemaphorePermit,
}

/// Detects a dead peer by sampling the connection six times per dead-peer timeout.
struct Watch {
    pause: Duration,
    silence: Duration,
    next: Pin<Box<Sleep>>,
    suspect: bool,
}

/// Measures how fast a peer reads. Only time spent blocked on a write counts, so gaps between responses and short
/// responses do not make a peer look slow.
pub(super) struct Pace {
    /// The bytes that the peer must read within [`ReadRateCheck::period`].
    least: u64,
    period: Duration,
    taken: u64,
    waited: Duration,
    /// When the current write became blocked.
    waiting: Option<Instant>,
}

/// The kernel's view of a peer.
#[derive(Clone, Copy, Debug)]
struct Heard {
    /// Whether data or a probe was sent after the peer's last ACK.
    owing: bool,
    /// The time since the peer's last ACK.
    silent_for: Duration,
}

impl Socket {
    /// Monitors `stream`, and holds `permit` while it is open. I/O fails if the peer does not respond on TCP for
    /// `dead_peer_timeout`, or fails the `read_rate` check.
    pub(super) fn new(stream: TcpStream, dead: Duration, pace: Pace, place: OwnedSemaphorePermit) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        let third = (dead / 3).max(Duration::from_secs(1));
        // On an idle connection, keep-alive probes give the peer something to acknowledge.
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(third).with_interval(third).with_retries(2))?;
        #[cfg(target_os = "linux")]
        socket.set_tcp_notsent_lowat(UNSENT_BYTES)?;
        let pause = dead / 6;
        let watch = Watch { pause, silence: dead * 2 / 3, next: Box::pin(sleep(pause)), suspect: false };
        Ok(Self { stream, watch, pace, upgraded: Arc::default(), _place: place })
    }

    /// The flag to set when the connection becomes a WebSocket. Its idle timeout then replaces the read rate check.
    pub(crate) fn upgraded(&self) -> Arc<AtomicBool> {
        self.upgraded.clone()
    }

    /// Returns `pending`, or an error if the peer is dead or too slow.
    fn unless_gone<T>(&mut self, context: &mut Context<'_>, pending: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if pending.is_ready() {
            return pending;
        }
        loop {
            ready!(self.watch.next.as_mut().poll(context));
            self.watch.next.as_mut().reset(Instant::now() + self.watch.pause);
            if self.watch.is_gone(heard(&self.stream)?) {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer has stopped responding")));
            }
            if self.pace.is_slow() && !self.upgraded.load(Ordering::Relaxed) {
                responses_lost("slow").increment(1);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer reads too slowly")));
            }
        }
    }
}

impl Pace {
    /// Requires an average of `bytes_per_second` over each `period`.
    #[must_use]
    pub(super) fn new(bytes_per_second: u64, period: Duration) -> Self {
        let least = bytes_per_second.saturating_mul(period.as_secs()).max(1);
        Self { least, period, taken: 0, waited: Duration::ZERO, waiting: None }
    }

    /// Records the result of a write.
    fn note(&mut self, written: &Poll<io::Result<usize>>) {
        match written {
            Poll::Ready(taken) => {
                self.waited += self.waiting.take().map_or(Duration::ZERO, |since| since.elapsed());
                self.taken += taken.as_ref().map_or(0, |bytes| *bytes as u64);
            }
            Poll::Pending => {
                self.waiting.get_or_insert_with(Instant::now);
            }
        }
    }

    /// Whether the peer read too little in a full period. Starts a new period when one has ended.
    fn is_slow(&mut self) -> bool {
        let waited = self.waited + self.waiting.map_or(Duration::ZERO, |since| since.elapsed());
        if waited < self.period {
            return false;
        }
        let slow = self.taken < self.least;
        (self.taken, self.waited) = (0, Duration::ZERO);
        self.waiting = self.waiting.map(|_| Instant::now());
        slow
    }
}

impl Watch {
    /// A peer is dead if, in two consecutive samples, an ACK is pending and the peer has been silent for too long. One
    /// sample is not enough: the data may have been sent a moment ago, after a long idle period.
    fn is_gone(&mut self, Heard { owing, silent_for }: Heard) -> bool {
        let suspect = owing && silent_for >= self.silence;
        std::mem::replace(&mut self.suspect, suspect) && suspect
    }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the only way to ask the kernel when a peer last sent an ACK")]
fn heard(stream: &TcpStream) -> io::Result<Heard> {
    use std::os::fd::AsRawFd as _;

    use nix::libc;

    // SAFETY: the struct holds only integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = libc::socklen_t::try_from(size_of_val(&info)).expect("invariant: a small struct");
    // SAFETY: the descriptor is open, and the kernel writes at most `len` bytes to `info`.
    let failed = unsafe {
        libc::getsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len)
    };
    if failed != 0 {
        return Err(io::Error::last_os_error());
    }
    // A peer with a full receive window still acknowledges each retransmission, although these become ever rarer.
    let unanswered = info.tcpi_unacked > 0 && info.tcpi_last_ack_recv > info.tcpi_last_data_sent;
    Ok(Heard {
        // One probe may go unanswered, since kernels rate-limit these ACKs.
        owing: unanswered || info.tcpi_probes > 1,
        silent_for: Duration::from_millis(info.tcpi_last_ack_recv.into()),
    })
}

/// On other systems only TCP keep-alive detects dead peers, and data in flight delays it.
#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "same signature as on Linux")]
fn peer_activity(_: &TcpStream) -> io::Result<PeerActivity> {
    Ok(PeerActivity { ack_pending: false, silent_for: Duration::ZERO })
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        this.unless_gone(context, read)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.pace.note(&written);
        this.unless_gone(context, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(context, parts);
        this.pace.note(&written);
        this.unless_gone(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::sync::Semaphore;

    use super::*;

    async fn pair(dead: Duration) -> (Socket, TcpStream) {
        patient(dead, Duration::from_secs(30)).await
    }

    async fn patient(dead: Duration, patience: Duration) -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (connected, accepted) = tokio::join!(TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
        let place = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        (Socket::new(accepted.unwrap().0, dead, Pace::new(1, patience), place).unwrap(), connected.unwrap())
    }

    #[tokio::test]
    async fn the_kernel_looks_after_vanished_peers_where_nothing_is_on_its_way() {
        let (watched, _peer) = pair(Duration::from_secs(30)).await;
        let socket = SockRef::from(&watched.stream);
        assert!(socket.keepalive().unwrap());
        let probing = socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
        assert_eq!(socket.tcp_keepalive_time().unwrap() + probing, Duration::from_secs(30));
    }

    #[tokio::test]
    async fn the_kernel_tells_what_a_peer_owes() {
        let (mut watched, mut peer) = pair(Duration::from_secs(30)).await;
        watched.write_all(b"x").await.unwrap();
        peer.read_u8().await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        let heard = heard(&watched.stream).unwrap();
        assert!(!heard.owing && heard.silent_for >= Duration::from_millis(100), "{heard:?}");
    }

    #[tokio::test]
    async fn a_peer_is_gone_when_it_owes_an_answer_for_long() {
        let (Socket { mut watch, .. }, _peer) = pair(Duration::from_secs(30)).await;
        let heard = |owing, seconds| Heard { owing, silent_for: Duration::from_secs(seconds) };
        let looks = [
            // A long idle period, then a message sent a moment ago.
            (heard(false, 1000), false),
            (heard(true, 1005), false),
            (heard(false, 3), false),
            // An ACK arrives just in time, and the count starts again.
            (heard(true, 19), false),
            (heard(true, 24), false),
            (heard(true, 2), false),
            (heard(true, 21), false),
            (heard(true, 26), true),
        ];
        for (heard, gone) in looks {
            assert_eq!(watch.is_gone(heard), gone, "{heard:?}");
        }
    }

    // The peer is alive: it advertises a zero window.
    #[tokio::test]
    async fn a_peer_that_does_not_read_is_not_gone() {
        let (mut watched, mut peer) = pair(Duration::from_secs(1)).await;
        let sent = vec![b'x'; 20 << 20];
        let reading = async {
            tokio::time::sleep(Duration::from_secs(4)).await;
            let mut received = vec![0; sent.len()];
            peer.read_exact(&mut received).await.map(|_| ())
        };
        let writing = async { watched.write_all(&sent).await.unwrap() };
        let ((), read) = tokio::join!(writing, reading);
        read.unwrap();
    }

    #[tokio::test]
    async fn a_peer_that_takes_nothing_is_left_unless_it_is_a_websocket() {
        let sent = vec![b'x'; 20 << 20];
        let (mut watched, _peer) = patient(Duration::from_secs(1), Duration::from_millis(500)).await;
        let refused = watched.write_all(&sent).await.unwrap_err();
        assert_eq!(
            (refused.kind(), refused.to_string().as_str()),
            (io::ErrorKind::TimedOut, "the peer reads too slowly")
        );
        let (mut watched, _peer) = patient(Duration::from_secs(1), Duration::from_millis(500)).await;
        watched.upgraded().store(true, Ordering::Relaxed);
        let waiting = tokio::time::timeout(Duration::from_secs(2), watched.write_all(&sent)).await;
        assert!(waiting.is_err(), "{waiting:?}");
    }
}
