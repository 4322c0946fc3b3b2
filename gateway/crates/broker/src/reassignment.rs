//! The task that moves the queue of an ended session to the other members of its shared subscriptions.
//!
//! A message leaves the old queue only when a publisher would get its acknowledgement, so a crash can repeat it but not
//! lose it. `state/reassignment.rs` has the steps that change the state.

use std::sync::Arc;
use std::time::Duration;

use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_store::StoreError;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;

use crate::client::read_queue;
use crate::service::Broker;
use crate::session_state::ClientSignals;
use crate::topics::subscriptions::SessionId;

/// How long to wait after the store has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Broker {
    /// Empties one session after the other. They count towards the memory for sessions, which limits their number.
    pub(crate) async fn run_reassignments(self: Arc<Self>, mut ended_sessions: UnboundedReceiver<SessionId>) {
        while let Some(id) = ended_sessions.recv().await {
            if let Err(error) = reassign_queue(&self, id).await {
                tracing::warn!(%error, cause = ?error, "cannot read the queue of an MQTT session that has ended");
                sleep(RETRY_DELAY).await;
                self.state.lock().schedule_reassignment(id);
            }
        }
    }
}

async fn reassign_queue(broker: &Broker, id: SessionId) -> Result<(), StoreError> {
    // A held message enters the queue only after its commit.
    let flushed = broker.state.lock().writes.flush(Some(id));
    let _ = flushed.await;
    loop {
        let read_bytes = read_queue(broker, id).await?;
        let Some(batch) = broker.state.lock().take_unsent(id, read_bytes, broker.now_ms()) else { return Ok(()) };
        let mut remaining = batch.messages;
        while !try_reassign(broker, id, &mut remaining).await {
            sleep(RETRY_DELAY).await;
        }
        broker.state.lock().finish_batch(id, &batch.acks);
        tokio::task::yield_now().await;
    }
}

/// Leaves the messages that could not be stored in `messages`, and returns whether there are none.
async fn try_reassign(broker: &Broker, id: SessionId, messages: &mut Vec<Arc<ApplicationMessage>>) -> bool {
    let signals = Arc::<ClientSignals>::default();
    let receipts = broker.state.lock().reassign(id, std::mem::take(messages), &signals);
    for (message, receipt) in receipts {
        if receipt.wait().await.is_err() {
            messages.push(message);
        }
    }
    messages.is_empty()
}
