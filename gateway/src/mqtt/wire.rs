//! The buffered read and write halves of a connection. Reading and writing are cancel safe.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::poll_immediate;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{Instant, timeout_at};

/// The read size adapts to the client's traffic within this range.
const CHUNK: std::ops::RangeInclusive<usize> = 2 << 10..=64 << 10;
/// The capacity that an empty write buffer keeps.
const KEPT: usize = 4 << 10;

/// The read half of a connection.
pub(super) struct Incoming<S> {
    half: ReadHalf<S>,
    /// Bytes that have been read but not yet decoded.
    pub(super) read: BytesMut,
    chunk: usize,
}

/// The write half of a connection.
pub(super) struct Outgoing<S> {
    half: WriteHalf<S>,
    /// Bytes to write. The first `sent` of them have been written already.
    pub(super) out: Vec<u8>,
    sent: usize,
    /// When writing last stopped making progress.
    stalled_at: Option<Instant>,
}

/// Splits a stream into its buffered halves.
pub(super) fn split<S: AsyncRead + AsyncWrite>(stream: S) -> (Incoming<S>, Outgoing<S>) {
    let (reading, writing) = tokio::io::split(stream);
    let incoming = Incoming { half: reading, read: BytesMut::new(), chunk: *CHUNK.start() };
    (incoming, Outgoing { half: writing, out: Vec::new(), sent: 0, stalled_at: None })
}

impl<S: AsyncRead> Incoming<S> {
    /// Reads more bytes into the buffer. Returns `false` at the end of the stream.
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
    /// Writes as much as possible without waiting. Returns `false` if bytes remain.
    pub(super) async fn send_at_once(&mut self) -> io::Result<bool> {
        poll_immediate(self.send()).await.transpose().map(|sent| sent.is_some())
    }

    /// Writes the whole buffer. Returns `false` if there is no progress for `write_timeout`.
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

    /// Writes the rest of the buffer and closes the connection.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.send().await?;
        self.half.shutdown().await
    }
}
