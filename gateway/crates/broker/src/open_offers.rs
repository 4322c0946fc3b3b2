//! Tracks the memory and the completion of *offers*: messages that the broker has passed to an input, which
//! commits them itself. An offer is open until the input has finished with the message.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;

use super::session_state::ClientSignals;

#[derive(Default)]
pub(super) struct OpenOffers {
    bytes: Arc<AtomicUsize>,
    /// Each offer since the last barrier holds a receiver.
    generation: watch::Sender<()>,
}

/// One offered message. Drop it when the input has finished with the message.
pub(super) struct OpenOffer {
    bytes: usize,
    total_bytes: Arc<AtomicUsize>,
    client: Arc<ClientSignals>,
    _generation: watch::Receiver<()>,
}

/// Stands for the offers between the previous barrier and this one.
pub(super) struct OfferBarrier(watch::Sender<()>);

impl OpenOffers {
    /// The memory of all open offers.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn open(&self, client: &Arc<ClientSignals>, bytes: usize) -> OpenOffer {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        client.offered_bytes.fetch_add(bytes, Ordering::Relaxed);
        let total_bytes = self.bytes.clone();
        OpenOffer { bytes, total_bytes, client: client.clone(), _generation: self.generation.subscribe() }
    }

    pub(super) fn barrier(&mut self) -> OfferBarrier {
        OfferBarrier(std::mem::take(&mut self.generation))
    }
}

impl Drop for OpenOffer {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.client.offered_bytes.fetch_sub(self.bytes, Ordering::Release);
    }
}

impl OfferBarrier {
    /// Resolves when all its offers are done.
    pub(super) async fn wait(self) {
        self.0.closed().await;
    }
}
