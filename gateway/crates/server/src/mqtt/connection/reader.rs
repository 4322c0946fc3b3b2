//! The read half of a connection. It sizes its buffer to the client's traffic, within the gateway's memory budgets.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadHalf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::access::ClientConnection;
use crate::access::limits::{ConnectionLimit, PacketReservation, PipelineShare};

/// The read size adapts to the client's traffic within this range.
const MIN_CHUNK_BYTES: usize = 2 << 10;
const MAX_CHUNK_BYTES: usize = 64 << 10;
/// A packet up to this size never waits for memory.
const SMALL_PACKET_BYTES: usize = 8 << 10;
/// A larger packet must advance by this much within each packet timeout.
const MIN_PROGRESS_BYTES: usize = 1 << 10;
/// A grown buffer shrinks after this time without traffic.
const IDLE_TIME: Duration = Duration::from_secs(1);
/// Short reads do not shrink the buffer for this time after a long one. A busy client causes both in turn.
const SHRINK_DELAY: Duration = Duration::from_millis(100);

/// Call [`Self::prepare`] before each [`Self::fill`].
pub(super) struct BufferedReader<S> {
    half: ReadHalf<S>,
    peer: ClientConnection,
    /// Bytes that have been read but not yet decoded.
    pub(super) buffer: BytesMut,
    /// The size of the buffer's allocation. Its `capacity` omits the part that has been consumed.
    allocated_bytes: usize,
    chunk_bytes: usize,
    may_shrink_at: Instant,
    /// The arguments of the last [`Self::prepare`].
    packet_bytes: usize,
    pending_bytes: usize,
    /// Covers the pending publications, and the buffer unless that has a reservation.
    share: PipelineShare,
    /// The memory for the large packet that is being received.
    reservation: Option<PacketReservation>,
    /// The memory of the last large packet, kept until the share covers its publication.
    completed_reservation: Option<PacketReservation>,
    packet_timeout: Duration,
    /// Since when we have been waiting for progress, and the bytes that have arrived since then.
    waiting_since: Option<Instant>,
    progress_bytes: usize,
    /// The timeout of a busy connection's reads. Postponing a timer takes no lock, unlike registering a new one.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead> BufferedReader<S> {
    pub(super) fn new(half: ReadHalf<S>, peer: ClientConnection, packet_timeout: Duration) -> Self {
        Self {
            half,
            share: peer.memory().pipelines.empty_share(),
            peer,
            buffer: BytesMut::new(),
            allocated_bytes: 0,
            chunk_bytes: MIN_CHUNK_BYTES,
            may_shrink_at: Instant::now(),
            packet_bytes: 0,
            pending_bytes: 0,
            reservation: None,
            completed_reservation: None,
            packet_timeout,
            waiting_since: None,
            progress_bytes: 0,
            timer: None,
        }
    }

    /// Sizes the buffer for the next read. `packet_bytes` is the length of the unfinished packet in the buffer, or 0 if
    /// it is not known. `pending_bytes` is the memory of the publications that the session has not completed. Returns
    /// `false` if there is no memory to read more until some of those complete.
    pub(super) fn prepare(&mut self, packet_bytes: usize, pending_bytes: usize) -> bool {
        self.pending_bytes = pending_bytes;
        if self.reservation.is_some() {
            let waiting_bytes = if self.is_waiting_for_memory() { self.allocated_bytes } else { 0 };
            self.share.try_cover(waiting_bytes + pending_bytes);
            return true;
        }
        self.packet_bytes = packet_bytes;
        let size = self.buffer_size_for(self.chunk_bytes.max(packet_bytes));
        if size <= MAX_CHUNK_BYTES && self.share.try_cover(size + pending_bytes) {
            self.resize(size);
            self.completed_reservation = None;
            return true;
        }
        let is_small = packet_bytes <= SMALL_PACKET_BYTES;
        self.chunk_bytes = MIN_CHUNK_BYTES;
        let size = self.buffer_size_for(if is_small { packet_bytes.max(MIN_CHUNK_BYTES) } else { MIN_CHUNK_BYTES });
        self.resize(size);
        if !self.share.try_cover(size + pending_bytes) && pending_bytes > 0 {
            return false;
        }
        // A connection must not hold one reservation while it waits for another, or all could wait forever.
        self.completed_reservation = None;
        if !is_small {
            let connection = self.peer.handle().clone();
            self.reservation =
                Some(self.peer.memory().packets.request(connection, packet_bytes, Instant::now().into()));
        }
        true
    }

    /// Returns a size of at least `bytes` that holds what is buffered. It is the current size if that is close.
    fn buffer_size_for(&self, bytes: usize) -> usize {
        let bytes = bytes.max(self.buffer.len());
        let is_close = (bytes..=MAX_CHUNK_BYTES.min(2 * bytes)).contains(&self.allocated_bytes);
        if is_close { self.allocated_bytes } else { bytes }
    }

    fn resize(&mut self, size: usize) {
        if size != self.allocated_bytes {
            self.reallocate(size);
        }
    }

    fn reallocate(&mut self, size: usize) {
        let mut buffer = BytesMut::with_capacity(size);
        buffer.extend_from_slice(&self.buffer);
        self.buffer = buffer;
        self.allocated_bytes = size;
    }

    /// Whether there is memory to decode a further packet while publications of `pending_bytes` are in progress. Topic
    /// aliases can make publications far larger than the packets in the buffer.
    pub(super) fn can_decode(&mut self, pending_bytes: usize) -> bool {
        pending_bytes == 0 || self.reservation.is_some() || self.share.try_cover(self.allocated_bytes + pending_bytes)
    }

    /// Call this after taking a packet from the buffer.
    pub(super) fn finish_packet(&mut self) {
        self.restart_packet_timeout();
        if let Some(reservation) = self.reservation.take() {
            self.completed_reservation = Some(reservation);
            self.reallocate(self.buffer.len().max(MIN_CHUNK_BYTES));
        }
    }

    /// Call this while the connection does not read, because that time is not the client's fault.
    pub(super) fn restart_packet_timeout(&mut self) {
        self.waiting_since = None;
        self.progress_bytes = 0;
    }

    pub(super) fn is_waiting_for_memory(&self) -> bool {
        self.reservation.as_ref().is_some_and(PacketReservation::is_waiting)
    }

    /// Reads more bytes into the buffer. Returns `false` at the end of the stream. Cancel safe.
    pub(super) async fn fill(&mut self) -> io::Result<bool> {
        if let Some(reservation) = &mut self.reservation {
            if reservation.is_waiting() {
                self.waiting_since = None;
                // Boxed, so that this rare wait does not enlarge the future of every connection.
                Box::pin(reservation.granted()).await;
            }
            self.resize(self.packet_bytes);
        }
        loop {
            // Move the unfinished packet to the start of the allocation.
            if !self.buffer.try_reclaim(self.allocated_bytes - self.buffer.len()) {
                self.reallocate(self.allocated_bytes);
            }
            let space = self.buffer.capacity() - self.buffer.len();
            let is_large_packet = self.packet_bytes > SMALL_PACKET_BYTES;
            let read = self.half.read_buf(&mut self.buffer);
            let result = if is_large_packet || self.chunk_bytes > MIN_CHUNK_BYTES {
                let timeout = if is_large_packet { self.packet_timeout } else { IDLE_TIME };
                let deadline = *self.waiting_since.get_or_insert_with(Instant::now) + timeout;
                let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
                if timer.deadline() != deadline {
                    timer.as_mut().reset(deadline);
                }
                tokio::select! {
                    biased;
                    bytes = read => Some(bytes),
                    () = timer => None,
                }
            } else {
                self.timer = None;
                Some(read.await)
            };
            match result {
                Some(bytes) => {
                    let bytes = bytes?;
                    self.record_read(bytes, space);
                    return Ok(bytes > 0);
                }
                None if is_large_packet => {
                    let limit = ConnectionLimit::StalledPacket;
                    self.peer.handle().evict(limit);
                    return Err(io::Error::new(io::ErrorKind::TimedOut, limit.description()));
                }
                None => {
                    self.chunk_bytes = MIN_CHUNK_BYTES;
                    self.restart_packet_timeout();
                    self.prepare(self.packet_bytes, self.pending_bytes);
                }
            }
        }
    }

    /// `space` is the number of bytes that the read could have returned.
    fn record_read(&mut self, bytes: usize, space: usize) {
        self.progress_bytes += bytes;
        let has_progressed = self.progress_bytes >= MIN_PROGRESS_BYTES;
        if has_progressed {
            self.restart_packet_timeout();
        }
        match &self.reservation {
            Some(reservation) if self.buffer.len() >= self.packet_bytes => reservation.record_completion(),
            Some(reservation) if has_progressed => reservation.record_progress(Instant::now().into()),
            Some(_) => {}
            None if bytes > space / 2 && bytes >= MIN_PROGRESS_BYTES => {
                self.chunk_bytes = (2 * self.chunk_bytes).min(MAX_CHUNK_BYTES);
                self.may_shrink_at = Instant::now() + SHRINK_DELAY;
            }
            None if self.chunk_bytes == MIN_CHUNK_BYTES => {}
            None if bytes < self.chunk_bytes / 4 && self.may_shrink_at <= Instant::now() => {
                self.chunk_bytes = (self.chunk_bytes / 2).max(MIN_CHUNK_BYTES);
            }
            None => {}
        }
    }

    /// Frees the buffer of a connection that has ended.
    pub(super) fn discard_buffer(&mut self) {
        self.buffer = BytesMut::new();
        self.allocated_bytes = 0;
        self.reservation = None;
    }

    /// Reads until the stream ends or fails.
    pub(super) async fn discard_rest(&mut self) {
        let _ = tokio::io::copy(&mut self.half, &mut tokio::io::sink()).await;
    }
}
