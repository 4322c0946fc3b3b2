//! The buffered read and write halves of a connection. Reading and writing are cancel safe.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::poll_immediate;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{Instant, timeout_at};

/// The read size adapts to the client's traffic within this range.
const READ_CHUNK_BYTES: std::ops::RangeInclusive<usize> = 2 << 10..=64 << 10;
/// The capacity that an empty write buffer keeps.
const IDLE_WRITE_BUFFER_BYTES: usize = 4 << 10;

/// How long to wait for the final write when closing.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The read half of a connection.
pub(super) struct BufferedReader<S> {
    half: ReadHalf<S>,
    /// Bytes that have been read but not yet decoded.
    pub(super) buffer: BytesMut,
    chunk_bytes: usize,
}

/// The write half of a connection.
pub(super) struct BufferedWriter<S> {
    half: WriteHalf<S>,
    /// Bytes to write. The first `sent_bytes` of them have been written already.
    pub(super) buffer: Vec<u8>,
    sent_bytes: usize,
    /// When writing last stopped making progress.
    stalled_since: Option<Instant>,
}

/// Splits a stream into its buffered halves.
pub(super) fn split<S: AsyncRead + AsyncWrite>(stream: S) -> (BufferedReader<S>, BufferedWriter<S>) {
    let (read_half, write_half) = tokio::io::split(stream);
    let incoming = BufferedReader { half: read_half, buffer: BytesMut::new(), chunk_bytes: *READ_CHUNK_BYTES.start() };
    (incoming, BufferedWriter { half: write_half, buffer: Vec::new(), sent_bytes: 0, stalled_since: None })
}

impl<S: AsyncRead> BufferedReader<S> {
    /// Reads more bytes into the buffer. Returns `false` at the end of the stream.
    pub(super) async fn fill(&mut self) -> io::Result<bool> {
        if self.buffer.is_empty() && self.buffer.capacity() > 2 * self.chunk_bytes {
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(self.chunk_bytes);
        let bytes = self.half.read_buf(&mut self.buffer).await?;
        if bytes >= self.chunk_bytes {
            self.chunk_bytes = (2 * self.chunk_bytes).min(*READ_CHUNK_BYTES.end());
        } else if bytes < self.chunk_bytes / 4 {
            self.chunk_bytes = (self.chunk_bytes / 2).max(*READ_CHUNK_BYTES.start());
        }
        Ok(bytes > 0)
    }

    /// Reads until the stream ends or fails.
    pub(super) async fn discard_rest(&mut self) {
        while let Ok(true) = self.fill().await {
            self.buffer.clear();
        }
    }
}

impl<S: AsyncWrite> BufferedWriter<S> {
    /// Writes as much as possible without waiting. Returns `false` if bytes remain.
    pub(super) async fn try_send(&mut self) -> io::Result<bool> {
        poll_immediate(self.send()).await.transpose().map(|sent| sent.is_some())
    }

    /// Writes the whole buffer. Returns `false` if there is no progress for `write_timeout`.
    pub(super) async fn send_with_timeout(&mut self, write_timeout: Option<Duration>) -> io::Result<bool> {
        let Some(write_timeout) = write_timeout else { return self.send().await.map(|()| true) };
        loop {
            let (sent_before, since) = (self.sent_bytes, *self.stalled_since.get_or_insert_with(Instant::now));
            match timeout_at(since + write_timeout, self.send()).await {
                Ok(sent) => return sent.map(|()| true),
                Err(_) if self.sent_bytes == sent_before => return Ok(false),
                Err(_) => {}
            }
        }
    }

    async fn send(&mut self) -> io::Result<()> {
        while self.sent_bytes < self.buffer.len() {
            let written = self.half.write(&self.buffer[self.sent_bytes..]).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.sent_bytes += written;
            self.stalled_since = None;
        }
        self.half.flush().await?;
        self.stalled_since = None;
        self.sent_bytes = 0;
        self.buffer.clear();
        self.buffer.shrink_to(IDLE_WRITE_BUFFER_BYTES);
        Ok(())
    }

    /// Writes the rest of the buffer and closes the connection.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.send().await?;
        self.half.shutdown().await
    }
}
