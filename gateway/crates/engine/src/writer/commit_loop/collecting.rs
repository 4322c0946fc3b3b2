//! Collects the queued commands into a batch, until `commit_timing.rs` finds it due.

use tidegate_base::process::fault_points;
use tokio::time::{Instant, timeout_at};

use super::{CommitItem, CommitLoop};
use crate::backlog::Demand;
use crate::writer::change::Change;
use crate::writer::commit_timing::BatchTiming;
use crate::writer::{CommitReply, WriterCommand};

/// Limit on commands per commit.
const MAX_BATCH_COMMANDS: usize = 1024;
/// A batch stops collecting once its bodies reach this size.
const MAX_BATCH_BYTES: usize = 4 << 20;

struct OpenBatch {
    items: Vec<CommitItem>,
    timing: BatchTiming,
    /// See [`Change::is_barrier`].
    has_barrier: bool,
    /// Whether the batch has waited for more commands.
    has_waited: bool,
}

impl CommitLoop {
    /// Collects the queued commands for one commit, up to the next command that must run alone. Returns `None` if all
    /// senders are gone.
    pub(super) async fn collect(&mut self) -> Option<Vec<CommitItem>> {
        let timing = BatchTiming::new(self.max_delay);
        let mut batch = OpenBatch { items: self.take_due_acks(), timing, has_barrier: false, has_waited: false };
        let mut ack_count = 0;
        while batch.items.len() + ack_count < MAX_BATCH_COMMANDS && batch.timing.bytes() < MAX_BATCH_BYTES {
            let command = match self.queue.try_recv() {
                Ok(command) => command,
                Err(_) if batch.items.is_empty() => {
                    ack_count = 0;
                    self.wait_for_command().await?
                }
                Err(_) => match self.receive_until_due(&mut batch).await {
                    Some(command) => command,
                    None => break,
                },
            };
            match command {
                WriterCommand::Changes { changes, permit } => {
                    self.batch_permits.extend(permit);
                    self.add_changes(&mut batch, changes).await;
                }
                WriterCommand::Acknowledge(acknowledgement) => {
                    fault_points::point("ack-received");
                    self.delayed_acks.push(acknowledgement);
                    ack_count += 1;
                }
                WriterCommand::Attach { .. }
                | WriterCommand::AwaitFirstConsumer { .. }
                | WriterCommand::Unsubscribe { .. }
                | WriterCommand::StoreSettings { .. }
                | WriterCommand::Release { .. }
                | WriterCommand::ManageSpace { .. }
                | WriterCommand::Stop => {
                    self.exclusive_command = Some(command);
                    break;
                }
            }
        }
        if batch.has_barrier
            || batch.has_waited
            || self.exclusive_command.is_some()
            || ack_count >= MAX_BATCH_COMMANDS
            || self.delayed_acks.should_join(batch.timing.bytes())
        {
            batch.items.splice(..0, self.delayed_acks.take().into_iter().map(CommitItem::Acknowledge));
        }
        Some(batch.items)
    }

    /// Waits for a further command. Returns `None` once the batch is due.
    async fn receive_until_due(&mut self, batch: &mut OpenBatch) -> Option<WriterCommand> {
        if batch.has_barrier {
            return None;
        }
        // If something else needs the disk earlier, the batch shares that flush.
        let other_writes =
            [self.write_connection.flush_due(), self.delayed_acks.deadline(self.max_delay), self.state_pool.save_due()];
        loop {
            let now = Instant::now();
            let due =
                batch.timing.waits_until(now).map(|due| other_writes.into_iter().flatten().fold(due, Instant::min));
            let deadline = due.max(batch.timing.gathers_until(&self.gathering, now))?;
            batch.has_waited = true;
            if deadline <= now {
                return None;
            }
            // Release the permits early, so that the tenants' next batches can share this commit.
            self.batch_permits.clear();
            self.health.mark_idle();
            if let Ok(command) = timeout_at(deadline, self.queue.recv()).await {
                return command;
            }
            // A test can make the delay endless, to show that a change does not wait for it.
            if due.is_some() {
                tokio::select! {
                    biased;
                    () = fault_points::async_point("commit-delay") => {}
                    command = self.queue.recv() => return command,
                }
            }
        }
    }

    async fn add_changes(&mut self, batch: &mut OpenBatch, changes: Vec<(Change, CommitReply)>) {
        let now = Instant::now();
        for (change, _) in &changes {
            batch.timing.add(change, now, || self.has_prompt_reader(change));
        }
        if (batch.items.is_empty() || batch.has_waited) && self.delayed_acks.must_precede(batch.timing.bytes()) {
            self.commit_delayed_acks().await;
        }
        batch.has_barrier |= changes.iter().all(|(change, _)| change.is_barrier());
        batch.items.extend(changes.into_iter().map(|(change, reply)| CommitItem::Change(change, reply)));
    }

    /// Whether a consumer or an output passes on a message of the change as soon as it is committed.
    fn has_prompt_reader(&self, change: &Change) -> bool {
        let topics = self.ledger.topics();
        change.messages.iter().any(|message| topics.demand(&message.topic) == Demand::Prompt)
    }
}
