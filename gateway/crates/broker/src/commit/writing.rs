//! Submits the changes of a commit to the writer. The broker is not locked meanwhile.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::process::fault_points;
use tidegate_engine::writer::{Change, CommitReply, WriteError, Writer};
use tidegate_store::{Statement, WriteEffect};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::pending_writes::QueuedWrite;
use super::{Commit, CommitOutcome, PlannedWrite};
use crate::durable_subscribers::{DurableSubscriber, Handover};
use crate::stored::statements;

/// How long the broker's other changes wait to share the commit of the input that has its messages.
const OFFER_SHARING_TIME: Duration = Duration::from_millis(5);

/// Changes that are submitted together.
#[derive(Default)]
struct Submission {
    changes: Vec<(Change, CommitReply)>,
    may_be_delayed: bool,
    may_stay_in_memory: bool,
    defer_until: Option<Instant>,
}

impl Submission {
    /// The future resolves after [`Submission::submit`]. Its result is `None` if there was nothing to write.
    fn add(
        &mut self,
        effect: WriteEffect,
        statements: Vec<Statement>,
    ) -> impl Future<Output = Option<Result<(), WriteError>>> + use<> {
        let (reply, result) = oneshot::channel();
        let is_empty = statements.is_empty();
        if !is_empty {
            let change = Change {
                effect,
                statements,
                only_appends: self.may_be_delayed,
                may_stay_in_memory: self.may_stay_in_memory,
                defer_until: self.defer_until,
                ..Change::default()
            };
            self.changes.push((change, reply));
        }
        async move { if is_empty { None } else { Some(result.await.unwrap_or(Err(WriteError::Stopping))) } }
    }

    async fn submit(self, writer: &Writer) {
        writer.submit(self.changes, None).await;
    }
}

/// The messages that inputs have staged. The inputs must be notified of the result.
struct InputTickets(Vec<(Arc<dyn DurableSubscriber>, u64)>);

impl InputTickets {
    fn finish(self, is_stored: bool) {
        for (subscriber, ticket) in self.0 {
            subscriber.finish(ticket, is_stored);
        }
    }
}

/// Adds the statements that store the messages of `writes` for their sessions and inputs.
fn stage_messages<'a>(
    writes: impl Iterator<Item = &'a mut PlannedWrite>,
    statements: &mut Vec<Statement>,
) -> InputTickets {
    let mut rows = Vec::new();
    let mut tickets = Vec::new();
    for planned in writes {
        let Some(routed) = planned.message() else { continue };
        for subscriber in &routed.durable_subscribers {
            tickets.push((subscriber.clone(), subscriber.stage(&routed.message, &routed.publisher, statements)));
        }
        if let Some(id) = planned.row_id {
            let (row, summary) = statements::message_row(id, routed);
            rows.push(row);
            planned.row = Some(summary);
        }
    }
    statements.extend(statements::insert_messages(rows));
    InputTickets(tickets)
}

/// Offers the messages of `writes` to their input, each with the broker's rows for it, and waits for the results.
async fn offer_messages(writes: &mut [PlannedWrite], may_be_delayed: bool) {
    let mut offers = Vec::new();
    for planned in writes {
        let Some(routed) = planned.write.routed().filter(|_| !planned.is_discarded) else { continue };
        let Some(input) = routed.durable_subscribers.first() else { continue };
        let mut statements = std::mem::take(&mut planned.offer_statements);
        if let Some(id) = planned.row_id {
            let (row, summary) = statements::message_row(id, routed);
            statements.extend(statements::insert_messages(vec![row]));
            planned.row = Some(summary);
        }
        let (reply, result) = oneshot::channel();
        let on_done = Box::new(move |result| {
            let _ = reply.send(result);
        });
        input.offer(&routed.message, &routed.publisher, Handover { statements, is_awaited: true, on_done });
        if !may_be_delayed {
            input.expedite();
        }
        offers.push((planned, result));
    }
    for (planned, result) in offers {
        planned.offer_result = Some(result.await.unwrap_or(Err(WriteError::Stopping)));
    }
}

impl Commit {
    /// Writes everything to the disk.
    pub(crate) async fn write(&mut self, writer: &Writer) -> CommitOutcome {
        if let Some(earlier_offers) = self.earlier_offers.take() {
            earlier_offers.wait().await;
        }
        let tickets = stage_messages(self.writes.iter_mut().filter(|_| !self.is_offered), &mut self.adding);
        self.deleted_messages.sort_unstable();
        self.deleted_messages.dedup_by_key(|(id, _)| *id);
        self.freeing.extend(statements::delete_messages(&self.deleted_messages));
        // A handshake waits for a flush, so `store.max_commit_delay_ms` must not delay it.
        let may_be_delayed = !self.writes.iter().any(|planned| matches!(planned.write, QueuedWrite::Flush(..)));
        let defer_until = if self.is_offered { Some(Instant::now() + OFFER_SHARING_TIME) } else { self.defer_until };
        let mut submission = Submission {
            changes: Vec::new(),
            may_be_delayed,
            may_stay_in_memory: self.may_stay_in_memory,
            defer_until,
        };
        let adding = submission.add(WriteEffect::Grows, std::mem::take(&mut self.adding));
        let freeing = submission.add(WriteEffect::Frees, std::mem::take(&mut self.freeing));
        let will_rows = submission.add(WriteEffect::Grows, std::mem::take(&mut self.will_rows));
        let mut batches = Vec::new();
        for batch in self.retained_batches.drain(..) {
            let effect = if batch.uses_reserve { WriteEffect::Bookkeeping } else { WriteEffect::Grows };
            batches.push((batch.topics, effect, submission.add(effect, batch.statements)));
        }
        if let Some((first, _)) = submission.changes.first_mut() {
            first.awaited_messages = self.awaited_messages();
        }
        let has_changes = self.is_offered || !submission.changes.is_empty();
        if has_changes {
            fault_points::point("mqtt-staged");
        }
        submission.submit(writer).await;
        if self.is_offered {
            offer_messages(&mut self.writes, may_be_delayed).await;
        }
        let adding = adding.await;
        let offer_results = self.writes.iter().filter_map(|planned| planned.offer_result.as_ref());
        let mut growth_results: Vec<_> = adding.iter().chain(offer_results).cloned().collect();
        let needs_reserve = growth_results.contains(&Err(WriteError::StoreFull));
        let mut outcome = CommitOutcome {
            adding: adding.unwrap_or(Ok(())),
            freeing: freeing.await.unwrap_or(Ok(())),
            will_rows: will_rows.await.unwrap_or(Ok(())),
            stored_retained: Vec::new(),
            unstored_retained: Vec::new(),
        };
        tickets.finish(outcome.adding.is_ok());
        for (topics, effect, result) in batches {
            let result = result.await.unwrap_or(Ok(()));
            let list = if result.is_ok() { &mut outcome.stored_retained } else { &mut outcome.unstored_retained };
            list.extend(topics);
            if effect == WriteEffect::Grows {
                growth_results.push(result);
            }
        }
        if growth_results.contains(&Err(WriteError::StoreFull)) {
            self.reserved_space.set_store_full(true);
        } else if growth_results.contains(&Ok(())) {
            self.reserved_space.set_store_full(false);
        }
        if needs_reserve {
            self.write_to_reserve(writer).await;
        }
        if has_changes {
            fault_points::point("mqtt-committed");
        }
        outcome
    }

    /// After a full store has refused the publications, writes those that replace a retained message into its reserve.
    async fn write_to_reserve(&mut self, writer: &Writer) {
        let mut space = self.reserved_space;
        let mut statements = Vec::new();
        // No write of a client may succeed after one has failed. The address of its signals identifies a client.
        let mut failed_clients = HashSet::new();
        for planned in self.writes.iter_mut().filter(|planned| planned.offer_result != Some(Ok(()))) {
            let client = match &planned.write {
                QueuedWrite::Publication(publication) => Some(Arc::as_ptr(&publication.client).addr()),
                _ => None,
            };
            // Deletions have been written already. They are repeated, so that they follow the rows that they delete.
            if let QueuedWrite::Release(_, id, packet_id) = planned.write
                && !statements.is_empty()
            {
                statements.push(statements::delete_qos_2_id(id, packet_id));
            }
            let Some(routed) = planned.message() else { continue };
            let is_deletion = routed.is_durably_retained() && routed.message.payload.is_empty();
            if is_deletion && !statements.is_empty() {
                statements.push(statements::delete_retained(&routed.tenant, &routed.message.topic));
            }
            let fits = !is_deletion
                && client.is_none_or(|client| !failed_clients.contains(&client))
                && planned.reserve_bytes.is_some_and(|bytes| space.take(bytes, routed.is_status));
            if fits {
                statements.push(statements::put_retained_publication(routed));
                statements.extend(routed.qos_2_id.map(|(id, packet_id)| statements::put_qos_2_id(id, packet_id)));
                planned.is_in_reserve = true;
            } else if routed.adds_data() {
                failed_clients.extend(client);
            }
        }
        let tickets = stage_messages(self.writes.iter_mut().filter(|planned| planned.is_in_reserve), &mut statements);
        let mut submission = Submission::default();
        let result = submission.add(WriteEffect::Bookkeeping, statements);
        submission.submit(writer).await;
        let is_stored = result.await == Some(Ok(()));
        tickets.finish(is_stored);
        if is_stored {
            self.reserved_space = space;
        } else {
            self.writes.iter_mut().for_each(|planned| planned.is_in_reserve = false);
        }
    }
}
