//! The buffered write half of a connection. Writing is cancel safe.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::poll_immediate;
use tokio::io::{AsyncWrite, AsyncWriteExt as _, WriteHalf};
use tokio::time::{Instant, timeout_at};

use crate::access::ClientConnection;
use crate::access::limits::{BufferCharge, FREE_BUFFER_BYTES};

/// The largest capacity that an empty write buffer keeps.
const IDLE_WRITE_BUFFER_BYTES: usize = 4 << 10;
/// A larger payload is not copied into the buffer, so that all its subscribers share one copy.
pub(super) const MAX_COPIED_PAYLOAD_BYTES: usize = 16 << 10;

/// How long to wait for the final write when closing.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct BufferedWriter<S> {
    half: WriteHalf<S>,
    /// Bytes to write, without the shared payloads. The first `sent_bytes` of them have been written already.
    pub(super) buffer: Vec<u8>,
    sent_bytes: usize,
    payloads: VecDeque<SharedPayload>,
    /// When writing last stopped making progress.
    stalled_since: Option<Instant>,
    is_aborted: bool,
    charge: BufferCharge,
}

/// Bytes to write that other connections may also refer to.
struct SharedPayload {
    /// The position in the buffer at which the bytes belong.
    position: usize,
    bytes: Bytes,
    sent_bytes: usize,
}

impl<S: AsyncWrite> BufferedWriter<S> {
    pub(super) fn new(half: WriteHalf<S>, peer: &ClientConnection) -> Self {
        let charge = peer.empty_buffer_charge();
        Self {
            half,
            buffer: Vec::new(),
            sent_bytes: 0,
            payloads: VecDeque::new(),
            stalled_since: None,
            is_aborted: false,
            charge,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.payloads.is_empty()
    }

    /// The size of the buffer and the shared payloads.
    pub(super) fn len(&self) -> usize {
        self.buffer.len() + self.payloads.iter().map(|payload| payload.bytes.len()).sum::<usize>()
    }

    /// Appends `bytes`, without copying them if they are large.
    pub(super) fn put_shared(&mut self, bytes: Bytes) {
        if bytes.len() > MAX_COPIED_PAYLOAD_BYTES {
            self.payloads.push_back(SharedPayload { position: self.buffer.len(), bytes, sent_bytes: 0 });
        } else {
            self.buffer.extend_from_slice(&bytes);
        }
    }

    /// Counts what is left to write against the gateway's budget, together with `other_bytes` of the connection.
    pub(super) fn update_charge(&mut self, other_bytes: usize) {
        let payloads = self.payloads.iter().map(|payload| &payload.bytes[..]);
        if self.len() + other_bytes <= FREE_BUFFER_BYTES {
            self.charge.set(0);
        } else {
            let own_bytes = (self.buffer.len() + other_bytes).saturating_sub(FREE_BUFFER_BYTES);
            self.charge.set_with_payloads(own_bytes, payloads);
        }
    }

    /// Drops everything that has not been written. That may cut a packet short, so all further writes fail.
    pub(super) fn abort(&mut self) {
        self.is_aborted = true;
        self.buffer = Vec::new();
        self.sent_bytes = 0;
        self.payloads.clear();
    }

    /// Writes as much as possible without waiting. Returns `false` if bytes remain.
    pub(super) async fn try_send(&mut self) -> io::Result<bool> {
        poll_immediate(self.send()).await.transpose().map(|sent| sent.is_some())
    }

    /// Writes everything. Returns `false` if there is no progress for `write_timeout`.
    pub(super) async fn send_with_timeout(&mut self, write_timeout: Option<Duration>) -> io::Result<bool> {
        let Some(write_timeout) = write_timeout else { return self.send().await.map(|()| true) };
        loop {
            let since = *self.stalled_since.get_or_insert_with(Instant::now);
            match timeout_at(since + write_timeout, self.send()).await {
                Ok(sent) => return sent.map(|()| true),
                Err(_) if self.stalled_since.is_some() => return Ok(false),
                Err(_) => {}
            }
        }
    }

    async fn send(&mut self) -> io::Result<()> {
        if self.is_aborted {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        loop {
            let end = self.payloads.front().map_or(self.buffer.len(), |payload| payload.position);
            let written = if self.sent_bytes < end {
                let written = self.half.write(&self.buffer[self.sent_bytes..end]).await?;
                self.sent_bytes += written;
                written
            } else if let Some(payload) = self.payloads.front_mut() {
                if payload.sent_bytes == payload.bytes.len() {
                    // The last part is flushed first, so that `is_empty` stays false until then.
                    self.half.flush().await?;
                    self.payloads.pop_front();
                    continue;
                }
                let written = self.half.write(&payload.bytes[payload.sent_bytes..]).await?;
                payload.sent_bytes += written;
                written
            } else {
                break;
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.stalled_since = None;
            self.charge.record_progress();
        }
        self.half.flush().await?;
        self.stalled_since = None;
        self.sent_bytes = 0;
        self.buffer.clear();
        if self.buffer.capacity() > IDLE_WRITE_BUFFER_BYTES {
            // Shrinking would copy the old contents, and so would growing again.
            self.buffer = Vec::new();
        }
        Ok(())
    }

    /// Writes the rest and closes the connection.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.send().await?;
        self.half.shutdown().await
    }
}
