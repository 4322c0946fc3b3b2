//! What an operator can do to a consumer's deliveries: skip its oldest message, and send a dead letter again.

use bytes::Bytes;
use tidegate_base::message::RecordRef;
use tokio::sync::oneshot;

use super::redeliveries::ResentMessage;
use super::topic::Topic;
use super::topic_entry::body_len;
use crate::consumer::{MessageOrigin, MessageRef, Slot};

/// Why a dead letter cannot be sent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ResendError {
    #[error("no client of the consumer is connected")]
    NotConnected,
    #[error("the message is still in the consumer's queue")]
    StillQueued,
}

/// A dead letter that has been offered to a consumer's clients. Dropping this withdraws the offer.
pub(crate) struct PendingResend<'a> {
    topic: &'a Topic,
    consumer: &'a str,
    /// Fails if the last client disconnects.
    pub(crate) reply: oneshot::Receiver<Result<(), String>>,
}

impl Topic {
    /// The id of a consumer's row. The consumers of a non-persistent topic have none.
    pub(crate) fn consumer_row_id(&self, consumer: &str) -> Option<u64> {
        let id = self.log().consumers.get(consumer)?.id;
        (!self.key.non_persistent).then_some(id.cast_unsigned())
    }

    /// The id of the newest message that the consumer has acknowledged since the gateway started, or 0.
    pub(crate) fn newest_acknowledged(&self, consumer: &str) -> u64 {
        self.log().consumers.get(consumer).map_or(0, |consumer| consumer.stats.newest_acknowledged)
    }

    /// The record of a replayed message that the consumer has not acknowledged.
    pub(crate) fn replayed_record(&self, consumer: &str, id: u64) -> Option<RecordRef> {
        self.log().consumers.get(consumer)?.replayed.get(id)?.record
    }

    /// Makes the consumer's connections drop its oldest message, which has this id.
    pub(crate) fn skip_oldest(&self, consumer: &str, id: u64) {
        if let Some(consumer) = self.log().consumers.get_mut(consumer) {
            consumer.withdraw_replayed(id);
            consumer.skip_below(id + 1);
        }
    }

    /// Offers a dead letter to the consumer's clients. Only one offer can exist at a time.
    pub(crate) fn resend<'a>(
        &'a self,
        consumer: &'a str,
        id: u64,
        slot: Slot,
        frame: Bytes,
    ) -> Result<PendingResend<'a>, ResendError> {
        let mut log = self.log();
        let entry = log.entry(id);
        let state = log.consumers.get_mut(consumer).ok_or(ResendError::NotConnected)?;
        let is_queued = entry.is_some_and(|entry| state.needs(&entry));
        let connected = state.connected.as_mut().ok_or(ResendError::NotConnected)?;
        if is_queued || state.gaps.contains(id) || state.replayed.contains(id) {
            return Err(ResendError::StillQueued);
        }
        let (sender, reply) = oneshot::channel();
        connected.group.offer(MessageRef { id, slot, len: body_len(&frame), origin: MessageOrigin::Other });
        connected.resent = Some(ResentMessage { id, frame, reply: sender });
        connected.group_changed.send_replace(());
        Ok(PendingResend { topic: self, consumer, reply })
    }
}

impl Drop for PendingResend<'_> {
    fn drop(&mut self) {
        let mut log = self.topic.log();
        if let Some(connected) = log.consumers.get_mut(self.consumer).and_then(|state| state.connected.as_mut())
            && let Some(resent) = connected.resent.take()
        {
            connected.group.remove(resent.id);
            connected.group_changed.send_replace(());
        }
    }
}
