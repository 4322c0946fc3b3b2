//! Counts a consumer's large incoming WebSocket frames against the budget for connection buffers. Tungstenite buffers a
//! frame until it is complete, and keeps that buffer, without telling its size.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::access::limits::BufferCharge;

/// Covers the read buffer of a client that sends only acknowledgements.
const FREE_BYTES: usize = 16 << 10;
/// The shortest header of a client's frame.
const FRAME_HEADER_BYTES: usize = 6;

/// The bytes that were read from the socket, but have not been returned as messages yet. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct UnparsedBytes(Arc<AtomicUsize>);

impl UnparsedBytes {
    pub(crate) fn record_message(&self, payload_bytes: usize) {
        // One task reads the socket and handles its messages, so nothing changes the value in between.
        let unparsed = self.0.load(Ordering::Relaxed).saturating_sub(FRAME_HEADER_BYTES + payload_bytes);
        self.0.store(unparsed, Ordering::Relaxed);
    }
}

/// A socket that is charged for the highest number of unparsed bytes so far.
pub(crate) struct MeteredSocket<S> {
    socket: S,
    unparsed: UnparsedBytes,
    peak_bytes: usize,
    charge: BufferCharge,
}

impl<S> MeteredSocket<S> {
    pub(crate) fn new(socket: S, unparsed: UnparsedBytes, charge: BufferCharge) -> Self {
        Self { socket, unparsed, peak_bytes: 0, charge }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredSocket<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut this.socket).poll_read(context, buffer))?;
        let bytes = buffer.filled().len() - filled_before;
        let unparsed = this.unparsed.0.fetch_add(bytes, Ordering::Relaxed) + bytes;
        this.peak_bytes = this.peak_bytes.max(unparsed);
        this.charge.set(this.peak_bytes.saturating_sub(FREE_BYTES));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredSocket<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(context)
    }
}
