//! The two directions of a connection, each with its buffer. Both can be dropped and called again at any point.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::poll_immediate;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{Instant, timeout_at};

/// Bytes that are read at a time from a client that sends little, and from one that sends much.
const CHUNK: std::ops::RangeInclusive<usize> = 2 << 10..=64 << 10;
/// Bytes of an empty buffer that is kept.
const KEPT: usize = 4 << 10;

/// What a client sends.
pub(super) struct Incoming<S> {
    half: ReadHalf<S>,
    /// What was read and is no packet yet.
    pub(super) read: BytesMut,
    chunk: usize,
}

/// What a client is sent.
pub(super) struct Outgoing<S> {
    half: WriteHalf<S>,
    /// What the socket has not taken yet, behind `sent` bytes that it has.
    pub(super) out: Vec<u8>,
    sent: usize,
    /// Since when the client has taken nothing of what there is.
    stalled_at: Option<Instant>,
}

/// Both directions of a stream.
pub(super) fn split<S: AsyncRead + AsyncWrite>(stream: S) -> (Incoming<S>, Outgoing<S>) {
    let (reading, writing) = tokio::io::split(stream);
    let incoming = Incoming { half: reading, read: BytesMut::new(), chunk: *CHUNK.start() };
    (incoming, Outgoing { half: writing, out: Vec::new(), sent: 0, stalled_at: None })
}

impl<S: AsyncRead> Incoming<S> {
    /// Reads what has arrived; false at the end of the stream.
    pub(super) async fn fill(&mut self) -> io::Result<bool> {
        if self.read.is_empty() && self.read.capacity() > 2 * self.chunk {
            self.read = BytesMut::new();
        }
        self.read.reserve(self.chunk);
        let bytes = self.half.read_buf(&mut self.read).await?;
        if bytes >= self.chunk {
            self.chunk = (2 * self.chunk).min(*CHUNK.end());
        } else if bytes < self.chunk / 4 {
            self.chunk = (self.chunk / 2).max(*CHUNK.start());
        }
        Ok(bytes > 0)
    }
}

impl<S: AsyncWrite> Outgoing<S> {
    /// Sends what the socket takes without waiting; false if something is left.
    pub(super) async fn send_at_once(&mut self) -> io::Result<bool> {
        poll_immediate(self.send()).await.transpose().map(|sent| sent.is_some())
    }

    /// Sends all that is there; false once the client has taken nothing for as long as `patience`.
    pub(super) async fn drain(&mut self, patience: Option<Duration>) -> io::Result<bool> {
        let Some(patience) = patience else { return self.send().await.map(|()| true) };
        loop {
            let (before, since) = (self.sent, *self.stalled_at.get_or_insert_with(Instant::now));
            match timeout_at(since + patience, self.send()).await {
                Ok(sent) => return sent.map(|()| true),
                Err(_) if self.sent == before => return Ok(false),
                Err(_) => {}
            }
        }
    }

    async fn send(&mut self) -> io::Result<()> {
        while self.sent < self.out.len() {
            let taken = self.half.write(&self.out[self.sent..]).await?;
            if taken == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.sent += taken;
            self.stalled_at = None;
        }
        self.half.flush().await?;
        self.stalled_at = None;
        self.sent = 0;
        self.out.clear();
        self.out.shrink_to(KEPT);
        Ok(())
    }

    /// Sends what is there and closes the connection.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.send().await?;
        self.half.shutdown().await
    }
}
