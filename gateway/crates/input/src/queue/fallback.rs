//! Writes the raw rows of messages whose results are late, so that no sender waits long for a plugin.
//!
//! The task is independent of the worker, which may be stuck in a plugin, locked or stopped. It also outlives the
//! input's deletion and the start of a shutdown, because each handover must get its reply.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::process::fault_points;
use tidegate_engine::writer::{Change, Writer};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::InputQueue;
use super::handovers::reply_to_all;
use super::ownership::RawWrite;
use super::state::FallbackTimer;

/// Serves the queue each time it arrives on `activations`. Ends when the queue is dropped.
pub(crate) async fn run(mut activations: mpsc::Receiver<Arc<InputQueue>>, writer: Writer) {
    while let Some(queue) = activations.recv().await {
        serve(&queue, &writer).await;
    }
}

/// Returns when the queue has no handovers.
async fn serve(queue: &InputQueue, writer: &Writer) {
    loop {
        fault_points::async_point("input-fallback").await;
        let now_ms = queue.clock.monotonic_ms();
        let (write, timer) = queue.update(|state| {
            let write = state.start_raw_write(now_ms);
            state.fallback_timer = match state.fallback_due_ms() {
                Some(due_ms) => FallbackTimer::At(due_ms),
                None if state.handovers.is_idle() => FallbackTimer::Inactive,
                None => FallbackTimer::Unset,
            };
            (write, state.fallback_timer)
        });
        match (write, timer) {
            (Some(write), _) => write_raw(queue, writer, write).await,
            (None, FallbackTimer::Inactive) => return,
            (None, FallbackTimer::Unset) => queue.fallback_wakeup.notified().await,
            (None, FallbackTimer::At(due_ms)) => {
                let delay = Duration::from_millis(due_ms.abs_diff(now_ms));
                let _ = timeout(delay, queue.fallback_wakeup.notified()).await;
            }
        }
    }
}

async fn write_raw(queue: &InputQueue, writer: &Writer, RawWrite { mut handovers, messages, is_urgent }: RawWrite) {
    let mut statements: Vec<_> =
        messages.iter().map(|(seq, message)| queue.rows().insert_statement(*seq, message)).collect();
    for pending in &mut handovers {
        statements.append(&mut pending.handover.statements);
    }
    let result = writer.commit(Change { only_appends: true, is_urgent, ..Change::writing_rows(statements) }).await;
    let seqs = messages.into_iter().map(|(seq, _)| seq);
    match &result {
        Ok(()) => {
            fault_points::async_point("input-fallback-committed").await;
            queue.mark_stored(seqs);
            reply_to_all(handovers, &result);
        }
        Err(error) => {
            // Reply first, so that these clients cannot add further messages after theirs are removed.
            let awaited = handovers.iter().filter(|pending| pending.handover.is_awaited);
            let clients: HashSet<_> = awaited.map(|pending| pending.client).collect();
            reply_to_all(handovers, &result);
            let later = queue.update(|state| state.fail_raw_write(seqs, &clients, error.clone()));
            reply_to_all(later, &result);
        }
    }
    queue.update(|state| state.handovers.release());
    queue.raw_write_ended.notify_one();
    queue.wakeup.notify_one();
}
