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
use tokio::time::{Instant, Sleep, sleep};

use crate::access::limits::ConnectionSlot;
use crate::metrics;

/// Limits the unsent bytes that the kernel queues per connection, so that an urgent frame (the reply to a consumer's
/// ping) is not stuck behind megabytes.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// A TCP stream that checks its peer whenever a read or write is pending.
pub(crate) struct MonitoredSocket {
    stream: TcpStream,
    liveness: LivenessCheck,
    /// Detects a slow reader. Ignored once the connection is upgraded.
    read_rate: ReadRateCheck,
    upgraded: Arc<AtomicBool>,
    /// Released when the socket closes, even after an upgrade.
    _slot: ConnectionSlot,
}

/// Detects a dead peer by sampling the connection six times per dead-peer timeout.
struct LivenessCheck {
    interval: Duration,
    max_silence: Duration,
    timer: Pin<Box<Sleep>>,
    is_suspect: bool,
}

/// Measures how fast a peer reads. Only time spent blocked on a write counts, so gaps between responses and short
/// responses do not make a peer look slow.
pub(super) struct ReadRateCheck {
    /// The bytes that the peer must read within [`ReadRateCheck::period`].
    min_bytes: u64,
    period: Duration,
    written_bytes: u64,
    blocked_for: Duration,
    /// When the current write became blocked.
    blocked_since: Option<Instant>,
}

/// The kernel's view of a peer.
#[derive(Clone, Copy, Debug)]
struct PeerActivity {
    /// Whether data or a probe was sent after the peer's last ACK.
    ack_pending: bool,
    /// The time since the peer's last ACK.
    silent_for: Duration,
}

impl MonitoredSocket {
    /// Monitors `stream`, and holds `slot` while it is open. I/O fails if the peer does not respond on TCP for
    /// `dead_peer_timeout`, or fails the `read_rate` check.
    pub(super) fn new(
        stream: TcpStream,
        dead_peer_timeout: Duration,
        read_rate: ReadRateCheck,
        slot: ConnectionSlot,
    ) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        let probe_interval = (dead_peer_timeout / 3).max(Duration::from_secs(1));
        // On an idle connection, keep-alive probes give the peer something to acknowledge.
        socket.set_tcp_keepalive(
            &TcpKeepalive::new().with_time(probe_interval).with_interval(probe_interval).with_retries(2),
        )?;
        #[cfg(target_os = "linux")]
        socket.set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;
        let interval = dead_peer_timeout / 6;
        let liveness = LivenessCheck {
            interval,
            max_silence: dead_peer_timeout * 2 / 3,
            timer: Box::pin(sleep(interval)),
            is_suspect: false,
        };
        Ok(Self { stream, liveness, read_rate, upgraded: Arc::default(), _slot: slot })
    }

    /// The flag to set when the connection becomes a WebSocket. Its idle timeout then replaces the read rate check.
    pub(crate) fn upgraded_flag(&self) -> Arc<AtomicBool> {
        self.upgraded.clone()
    }

    /// Returns `poll`, or an error if the peer is dead or too slow.
    fn check_peer<T>(&mut self, context: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            return poll;
        }
        loop {
            ready!(self.liveness.timer.as_mut().poll(context));
            self.liveness.timer.as_mut().reset(Instant::now() + self.liveness.interval);
            if self.liveness.is_dead(peer_activity(&self.stream)?) {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer has stopped responding")));
            }
            if self.read_rate.is_slow() && !self.upgraded.load(Ordering::Relaxed) {
                metrics::ANSWERS_LOST.of("slow").increment(1);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer reads too slowly")));
            }
        }
    }
}

impl ReadRateCheck {
    /// Requires an average of `bytes_per_second` over each `period`.
    #[must_use]
    pub(super) fn new(bytes_per_second: u64, period: Duration) -> Self {
        let min_bytes = bytes_per_second.saturating_mul(period.as_secs()).max(1);
        Self { min_bytes, period, written_bytes: 0, blocked_for: Duration::ZERO, blocked_since: None }
    }

    /// Records the result of a write.
    fn record_write(&mut self, written: &Poll<io::Result<usize>>) {
        match written {
            Poll::Ready(result) => {
                self.blocked_for += self.blocked_since.take().map_or(Duration::ZERO, |since| since.elapsed());
                self.written_bytes += result.as_ref().map_or(0, |bytes| *bytes as u64);
            }
            Poll::Pending => {
                self.blocked_since.get_or_insert_with(Instant::now);
            }
        }
    }

    /// Whether the peer read too little in a full period. Starts a new period when one has ended.
    fn is_slow(&mut self) -> bool {
        let blocked_for = self.blocked_for + self.blocked_since.map_or(Duration::ZERO, |since| since.elapsed());
        if blocked_for < self.period {
            return false;
        }
        let is_slow = self.written_bytes < self.min_bytes;
        (self.written_bytes, self.blocked_for) = (0, Duration::ZERO);
        self.blocked_since = self.blocked_since.map(|_| Instant::now());
        is_slow
    }
}

impl LivenessCheck {
    /// A peer is dead if, in two consecutive samples, an ACK is pending and the peer has been silent for too long. One
    /// sample is not enough: the data may have been sent a moment ago, after a long idle period.
    fn is_dead(&mut self, PeerActivity { ack_pending, silent_for }: PeerActivity) -> bool {
        let is_suspect = ack_pending && silent_for >= self.max_silence;
        std::mem::replace(&mut self.is_suspect, is_suspect) && is_suspect
    }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the only way to ask the kernel when a peer last sent an ACK")]
fn peer_activity(stream: &TcpStream) -> io::Result<PeerActivity> {
    use std::os::fd::AsRawFd as _;

    use nix::libc;

    // SAFETY: the struct holds only integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = libc::socklen_t::try_from(size_of_val(&info)).expect("invariant: a small struct");
    // SAFETY: the descriptor is open, and the kernel writes at most `len` bytes to `info`.
    let status = unsafe {
        libc::getsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len)
    };
    if status != 0 {
        return Err(io::Error::last_os_error());
    }
    // A peer with a full receive window still acknowledges each retransmission, although these become ever rarer.
    let unanswered = info.tcpi_unacked > 0 && info.tcpi_last_ack_recv > info.tcpi_last_data_sent;
    Ok(PeerActivity {
        // One probe may go unanswered, since kernels rate-limit these ACKs.
        ack_pending: unanswered || info.tcpi_probes > 1,
        silent_for: Duration::from_millis(info.tcpi_last_ack_recv.into()),
    })
}

/// On other systems only TCP keep-alive detects dead peers, and data in flight delays it.
#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "same signature as on Linux")]
fn peer_activity(_: &TcpStream) -> io::Result<PeerActivity> {
    Ok(PeerActivity { ack_pending: false, silent_for: Duration::ZERO })
}

impl AsyncRead for MonitoredSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        this.check_peer(context, read)
    }
}

impl AsyncWrite for MonitoredSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.read_rate.record_write(&written);
        this.check_peer(context, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(context, parts);
        this.read_rate.record_write(&written);
        this.check_peer(context, written)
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
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::access::limits::{ConnectionHandle, ConnectionSlots};

    async fn pair(dead_peer_timeout: Duration) -> (MonitoredSocket, TcpStream) {
        pair_with_period(dead_peer_timeout, Duration::from_secs(30)).await
    }

    async fn pair_with_period(dead_peer_timeout: Duration, period: Duration) -> (MonitoredSocket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (connected, accepted) = tokio::join!(TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
        let slot = ConnectionSlots::new(1).acquire(&ConnectionHandle::new([127, 0, 0, 1].into())).await;
        (
            MonitoredSocket::new(accepted.unwrap().0, dead_peer_timeout, ReadRateCheck::new(1, period), slot).unwrap(),
            connected.unwrap(),
        )
    }

    #[tokio::test]
    async fn keepalive_matches_the_dead_peer_timeout() {
        let (monitored, _peer) = pair(Duration::from_secs(30)).await;
        let socket = SockRef::from(&monitored.stream);
        assert!(socket.keepalive().unwrap());
        let probing = socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
        assert_eq!(socket.tcp_keepalive_time().unwrap() + probing, Duration::from_secs(30));
    }

    #[tokio::test]
    async fn kernel_reports_peer_activity() {
        let (mut monitored, mut peer) = pair(Duration::from_secs(30)).await;
        monitored.write_all(b"x").await.unwrap();
        peer.read_u8().await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        let activity = peer_activity(&monitored.stream).unwrap();
        assert!(!activity.ack_pending && activity.silent_for >= Duration::from_millis(100), "{activity:?}");
    }

    #[tokio::test]
    async fn peer_is_dead_after_two_suspect_samples() {
        let (MonitoredSocket { mut liveness, .. }, _peer) = pair(Duration::from_secs(30)).await;
        let activity = |ack_pending, seconds| PeerActivity { ack_pending, silent_for: Duration::from_secs(seconds) };
        let samples = [
            // A long idle period, then a message sent a moment ago.
            (activity(false, 1000), false),
            (activity(true, 1005), false),
            (activity(false, 3), false),
            // An ACK arrives just in time, and the count starts again.
            (activity(true, 19), false),
            (activity(true, 24), false),
            (activity(true, 2), false),
            (activity(true, 21), false),
            (activity(true, 26), true),
        ];
        for (activity, is_dead) in samples {
            assert_eq!(liveness.is_dead(activity), is_dead, "{activity:?}");
        }
    }

    // The peer is alive: it advertises a zero window.
    #[tokio::test]
    async fn peer_that_does_not_read_is_not_dead() {
        let (mut monitored, mut peer) = pair(Duration::from_secs(1)).await;
        let sent = vec![b'x'; 20 << 20];
        let reading = async {
            tokio::time::sleep(Duration::from_secs(4)).await;
            let mut received = vec![0; sent.len()];
            peer.read_exact(&mut received).await.map(|_| ())
        };
        let writing = async { monitored.write_all(&sent).await.unwrap() };
        let ((), read) = tokio::join!(writing, reading);
        read.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_is_disconnected_unless_upgraded() {
        let sent = vec![b'x'; 20 << 20];
        let (mut monitored, _peer) = pair_with_period(Duration::from_secs(1), Duration::from_millis(500)).await;
        let error = monitored.write_all(&sent).await.unwrap_err();
        assert_eq!((error.kind(), error.to_string().as_str()), (io::ErrorKind::TimedOut, "the peer reads too slowly"));
        let (mut monitored, _peer) = pair_with_period(Duration::from_secs(1), Duration::from_millis(500)).await;
        monitored.upgraded_flag().store(true, Ordering::Relaxed);
        let waiting = tokio::time::timeout(Duration::from_secs(2), monitored.write_all(&sent)).await;
        assert!(waiting.is_err(), "{waiting:?}");
    }
}
