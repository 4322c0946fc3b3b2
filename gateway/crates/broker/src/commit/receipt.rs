//! Tracks what has to happen before a client gets the acknowledgement of one packet.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use tidegate_engine::writer::WriteError;

use crate::session_state::ClientSignals;

/// The bit of [`Receipt::open_parts`] that marks a failure.
const FAILED: usize = 1 << (usize::BITS - 1);

/// The broker's own work is one part of a receipt, and each input that commits on its own is another.
pub(crate) struct Receipt {
    client: Arc<ClientSignals>,
    open_parts: AtomicUsize,
}

impl Receipt {
    /// Creates a receipt with one open part.
    pub(crate) fn new(client: &Arc<ClientSignals>) -> Arc<Self> {
        Arc::new(Self { client: client.clone(), open_parts: AtomicUsize::new(1) })
    }

    /// Opens another part. At least one must still be open.
    pub(crate) fn add_part(self: &Arc<Self>) -> Arc<Self> {
        self.open_parts.fetch_add(1, Ordering::Relaxed);
        self.clone()
    }

    pub(crate) fn complete_part(&self, result: Result<(), WriteError>) {
        if let Err(error) = result {
            let _ = self.client.write_error.set(error);
            self.open_parts.fetch_or(FAILED, Ordering::Release);
        } else {
            self.open_parts.fetch_sub(1, Ordering::Release);
        }
        self.client.waker.wake();
    }

    /// Waits for [`Receipt::result`]. Only one task may wait for the receipts of a client.
    pub(crate) async fn wait(&self) -> Result<(), &WriteError> {
        poll_fn(|context| {
            self.client.waker.register(context.waker());
            self.result().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Returns `None` until all parts have succeeded, or one has failed.
    pub(crate) fn result(&self) -> Option<Result<(), &WriteError>> {
        match self.open_parts.load(Ordering::Acquire) {
            0 => Some(Ok(())),
            FAILED.. => self.client.write_error.get().map(Err),
            _ => None,
        }
    }
}
