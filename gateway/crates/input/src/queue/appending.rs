//! Adds messages to an input's queue, or refuses them if the input is full.

use std::sync::Arc;

use prost::Message as _;
use tidegate_base::raw_message::{RawMessage, RawProperty};
use tidegate_broker::{DurableSubscriber, Handover, Publisher, Reception};
use tidegate_engine::writer::WriteError;
use tidegate_server::mqtt::codec::readable_properties;
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_store::Statement;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::fair_share::{Origin, describe_sender};
use super::handovers::Urgency;
use super::rows::quota_size;
use super::state::{Storage, WaitingEntry};
use super::{AppendError, InputQueue};
use crate::discovery::sessions::Sessions;

/// An append of this many messages skips `store.max_commit_delay_ms`. A stream or another broker sends the next ones
/// only after the commit, so the delay would limit their rate.
const URGENT_APPEND_MESSAGES: usize = 10;

impl InputQueue {
    /// Makes messages durable in one commit with `statements`. Dropping the future does not cancel that.
    pub async fn append(&self, messages: Vec<RawMessage>, statements: Vec<Statement>) -> Result<(), AppendError> {
        let received = messages.into_iter().map(|message| (message, Reception::default()));
        self.append_received(received.collect(), statements).await
    }

    /// Like [`InputQueue::append`], for a source that repeats the messages after a failure.
    pub(crate) async fn append_received(
        &self,
        messages: Vec<(RawMessage, Reception)>,
        statements: Vec<Statement>,
    ) -> Result<(), AppendError> {
        let Some((first, _)) = messages.first() else { return Ok(self.writer.commit_rows(statements).await?) };
        if let Some(reason) = self.quota_refusal(first.encoded_len(), || first.clone()) {
            self.show_unstored(messages);
            return Err(AppendError::Full(reason));
        }
        let is_urgent = messages.len() >= URGENT_APPEND_MESSAGES;
        let to_entry = |(message, reception)| self.entry(Arc::new(message), reception, Storage::Memory);
        let entries: Vec<_> = messages.into_iter().map(to_entry).collect();
        let (reply, result) = oneshot::channel();
        let on_done = Box::new(move |result| {
            let _ = reply.send(result);
        });
        self.update(|state| {
            state.take_over(entries, Handover { statements, is_awaited: true, on_done });
            if is_urgent {
                state.handovers.expedite();
            }
        });
        self.writer.gathering().record_arrivals(1, Instant::now());
        self.wakeup.notify_one();
        Ok(result.await.unwrap_or(Err(WriteError::Stopping))?)
    }

    /// Adds a message that the input has fetched itself. As with QoS 0, nobody waits for its commit. If it cannot be
    /// stored, it counts as refused.
    pub(crate) fn append_polled(&self, transport: &str, topic: String, payload: Vec<u8>) {
        let message = RawMessage {
            topic,
            client_id: self.name.to_string(),
            payload,
            time_ms: self.clock.now_ms(),
            transport: transport.to_owned(),
            ..RawMessage::default()
        };
        if self.quota_refusal(message.encoded_len(), || message.clone()).is_some() {
            return self.show_unstored([(message, Reception::default())]);
        }
        if self.inspect(|state| state.handovers.is_congested(!self.budget.can_cache(0))) {
            self.show_unstored([(message, Reception::default())]);
            return self.count_lost("the disk does not keep up");
        }
        let this = self.this.clone();
        let on_done = Box::new(move |result: Result<(), WriteError>| {
            if let Err(error) = result
                && let Some(queue) = this.upgrade()
            {
                queue.count_lost(&error.to_string());
            }
        });
        self.accept(message, Reception::default(), Handover { statements: Vec::new(), is_awaited: false, on_done });
    }

    /// Lets rules and commands see messages that do not enter the queue, if the store is to blame for that.
    pub(crate) fn show_unstored(&self, messages: impl IntoIterator<Item = (RawMessage, Reception)>) {
        if !self.is_store_failing() {
            return;
        }
        let mut state = self.state.lock();
        state.copy_to_unstored();
        for (message, reception) in messages {
            state.unstored.push(Arc::new(message), reception);
        }
        self.wakeup.notify_one();
    }

    pub(crate) fn count_lost(&self, reason: &str) {
        self.update_statistics(|statistics| statistics.refused += 1);
        self.notices.report("lost readings", &format!("readings were not stored: {reason}"), self.clock.now_ms());
    }

    fn accept(&self, message: RawMessage, reception: Reception, handover: Handover) {
        let entry = self.entry(message.into(), reception, Storage::Memory);
        let is_awaited = handover.is_awaited;
        self.update(|state| {
            state.take_over([entry], handover);
            // Deferring a commit must not cause refusals or evictions.
            if !is_awaited && state.is_filling_up(self.budget.free()) {
                state.handovers.expedite();
            }
        });
        if is_awaited {
            self.writer.gathering().record_arrivals(1, Instant::now());
        }
        self.wakeup.notify_one();
    }

    /// Until when the decoded messages should wait, because more are about to join their commit.
    pub(crate) fn gathers_until(&self) -> Option<Instant> {
        self.inspect(|state| {
            // No sender awaits this commit, so its end releases no further messages.
            if state.handovers.urgency() == Urgency::Deferred {
                return None;
            }
            self.writer.gathering().producer_waits_until(state.claimable().next().is_some(), Instant::now())
        })
    }

    fn entry(&self, message: Arc<RawMessage>, reception: Reception, storage: Storage) -> WaitingEntry {
        let bytes = quota_size(message.encoded_len());
        let origin = Origin::new(&message, &self.source_of(&message));
        WaitingEntry { origin, bytes, storage, since_ms: self.clock.monotonic_ms(), message: Some(message), reception }
    }

    /// Returns why a message must be refused, if it must. `message` is only called if the input is full.
    fn quota_refusal(&self, encoded_bytes: usize, message: impl FnOnce() -> RawMessage) -> Option<String> {
        let bytes = u64::from(quota_size(encoded_bytes));
        let mut state = self.state.lock();
        let shares = state.shares()?;
        let stored = state.usage().stored;
        let quota = state.quota_bytes.min(self.budget.max_protected_bytes(stored));
        let is_shared_limit = quota < state.quota_bytes;
        // An empty input accepts a message above its quota, because a sender would otherwise resend it forever.
        if stored.bytes + bytes <= quota || (stored.is_zero() && !is_shared_limit) {
            return None;
        }
        let message = message();
        let source = self.source_of(&message);
        let origin = Origin::new(&message, &source);
        if shares.fits_in_reserve(&origin, bytes, stored.bytes, quota) {
            return None;
        }
        // Once the reserve is used up, small senders are refused too, and must not be named in the offender's place.
        let [_, client_bytes, source_bytes] = shares.totals(&origin);
        if client_bytes.max(source_bytes) >= stored.bytes / 4 || state.statistics.offender.is_none() {
            state.statistics.offender = Some(describe_sender(&message, &source));
        }
        state.statistics.refused += 1;
        state.statistics.last_full_ms = Some(self.clock.now_ms());
        state.statistics.is_shared_limit = is_shared_limit;
        let name = &self.name;
        Some(format!("the input '{name}' has reached its quota of {quota} bytes; see 'tidegate input show {name}'"))
    }

    /// `None` unless the input discovers devices in a format with sessions.
    pub(crate) fn sessions(&self) -> Option<&Sessions> {
        self.discovery.as_ref()?.sessions.as_ref()
    }

    /// A bridge's login says nothing about who has announced a device.
    fn user_of<'a>(&self, publisher: &'a Publisher) -> Option<&'a str> {
        (self.discovery.is_none() || !publisher.is_bridge).then_some(&publisher.user)
    }

    fn raw_message(&self, message: &ApplicationMessage, publisher: &Publisher) -> RawMessage {
        let properties = readable_properties(&message.properties).into_iter();
        let connection = self.sessions().map(Sessions::connection_property);
        RawMessage {
            topic: message.topic.clone(),
            client_id: publisher.client_id.to_string(),
            payload: message.payload.clone(),
            time_ms: publisher.arrival_ms,
            properties: properties.map(|(name, value)| RawProperty { name, value }).chain(connection).collect(),
            transport: "mqtt".to_owned(),
            user: self.user_of(publisher).map(str::to_owned),
            is_replay: publisher.is_replaying,
            max_delay_ms: publisher.reception.max_delay_ms,
            is_resent: publisher.reception.is_duplicate && message.qos == 1,
        }
    }

    /// A message that is resent after the store has failed is as old as its first attempt.
    fn message_to_store(&self, message: &ApplicationMessage, publisher: &Publisher) -> RawMessage {
        let mut message = self.raw_message(message, publisher);
        if publisher.reception.is_duplicate
            && let Some(first_ms) = self.inspect(|state| state.unstored.first_arrival_ms(&message, publisher.reception))
        {
            let delay_ms = u32::try_from(message.time_ms - first_ms).unwrap_or(u32::MAX);
            message.max_delay_ms = message.max_delay_ms.max(delay_ms);
        }
        message
    }
}

impl DurableSubscriber for InputQueue {
    fn wants(&self, message: &ApplicationMessage, publisher: &Publisher) -> bool {
        if self.is_own_topic(&message.topic) {
            return false;
        }
        if !self.is_enabled() {
            // Refusing the message would keep it from the topic's other subscribers too.
            if self.discovery.as_ref().is_none_or(|discovery| discovery.reads(&message.topic)) {
                self.update_statistics(|statistics| statistics.dropped_while_disabled += 1);
            }
            return false;
        }
        let Some(discovery) = &self.discovery else { return true };
        discovery.select(&message.topic, self.user_of(publisher), publisher.arrival_ms)
    }

    fn wants_repetition(&self, topic: &str) -> bool {
        self.is_enabled() && self.discovery.as_ref().is_some_and(|discovery| discovery.needs_repetition(topic))
    }

    fn on_broker_changed(&self) {
        if let Some(discovery) = &self.discovery {
            discovery.request_scan();
            self.wakeup.notify_one();
        }
    }

    fn refusal(&self, message: &ApplicationMessage, publisher: &Publisher) -> Option<String> {
        self.quota_refusal(message.bytes(), || self.raw_message(message, publisher))
    }

    fn show_refused(&self, message: &ApplicationMessage, publisher: &Publisher) {
        self.show_unstored(std::iter::once_with(|| (self.raw_message(message, publisher), publisher.reception)));
    }

    fn offer(&self, message: &ApplicationMessage, publisher: &Publisher, handover: Handover) {
        self.accept(self.message_to_store(message, publisher), publisher.reception, handover);
    }

    fn expedite(&self) {
        self.update(|state| state.handovers.expedite());
        self.wakeup.notify_one();
    }

    fn stage(&self, message: &ApplicationMessage, publisher: &Publisher, statements: &mut Vec<Statement>) -> u64 {
        let message = Arc::new(self.message_to_store(message, publisher));
        let entry = self.entry(message.clone(), publisher.reception, Storage::Writing);
        let seq = self.update(|state| {
            let seq = state.last_seq + 1;
            state.insert_waiting(seq, entry);
            seq
        });
        statements.push(self.rows().insert_statement(seq, &message));
        seq
    }

    fn finish(&self, seq: u64, is_stored: bool) {
        if is_stored {
            self.mark_stored([seq]);
        } else {
            self.update(|state| {
                state.copy_to_unstored();
                state.remove_waiting(seq);
            });
        }
        self.wakeup.notify_one();
    }
}
