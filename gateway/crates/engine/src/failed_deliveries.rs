//! Decides what happens to a message that a consumer's client cannot process: a retry, or a dead letter.
//!
//! Only failures that a client has reported or provably caused count. A lost connection says nothing about a message.

use std::time::Duration;

use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_base::text::shorten;

use crate::backlog::is_gap;
use crate::dead_letters::ConsumerDeadLetters;
use crate::delivery::Delivery;
use crate::losses::LossReason;
use crate::metrics;

const MAX_REASON_CHARS: usize = 300;
/// When a message is sent again that could not become a dead letter.
const SET_ASIDE_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The delay of a retry, unless the client names one.
const DEFAULT_BACKOFF: ExponentialBackoff = ExponentialBackoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// How one connection treats failures.
#[derive(Clone)]
pub struct FailurePolicy {
    /// Where messages go that are given up.
    pub dead_letters: ConsumerDeadLetters,
    /// A message is given up after this many failed deliveries.
    pub max_deliveries: Option<u32>,
}

/// A message could not be stored as a dead letter, and is still in flight.
struct NotSetAside;

impl FailurePolicy {
    /// Sends a message again later, unless this was its last delivery. The connection must not be pipelined.
    pub async fn retry(&self, delivery: &Delivery, id: u64, delay: Option<Duration>, reason: &str) {
        let connection = &delivery.connection;
        if !connection.is_in_flight(id) || connection.refuse_resent(id, &shorten(reason, MAX_REASON_CHARS)) {
            return;
        }
        let earlier_failures = connection.failures(id);
        let failures = earlier_failures.saturating_add(1);
        if self.max_deliveries.is_some_and(|max| failures >= max) {
            self.reject(delivery, id, &format!("given up at failed delivery {failures}: {reason}")).await;
            return;
        }
        connection.retry_later(id, delay.unwrap_or_else(|| DEFAULT_BACKOFF.delay_after(earlier_failures)));
    }

    /// Turns a message into a dead letter, or else sends it again later. A non-persistent topic drops it instead.
    pub async fn reject(&self, delivery: &Delivery, id: u64, reason: &str) {
        self.give_up(delivery, id, reason, LossReason::Refused).await;
    }

    /// Gives a message that exceeds the client's maximum packet size to another client, or else gives it up.
    pub async fn decline_oversized(&self, delivery: &Delivery, id: u64) {
        if !delivery.connection.decline(id) {
            self.give_up(delivery, id, "the message exceeds the client's maximum packet size", LossReason::TooLarge)
                .await;
        }
    }

    /// `loss` is recorded if the topic has no dead letters.
    async fn give_up(&self, delivery: &Delivery, id: u64, reason: &str, loss: LossReason) {
        if self.set_aside(delivery, id, reason, loss).await.is_err() {
            delivery.connection.retry_later(id, SET_ASIDE_RETRY_DELAY);
        }
    }

    /// Deletes the dead letter of a message that the client has acknowledged after it was given up.
    pub async fn withdraw(&self, delivery: &Delivery, id: u64) {
        let topic = delivery.connection.topic().key();
        let consumer = delivery.connection.consumer_name();
        let Some(list) = self.dead_letters.get(topic, consumer) else { return };
        if let Err(error) = list.letters.delete(id).await {
            tracing::warn!(tenant = %topic.tenant, topic = topic.name, consumer, %error, "cannot delete a dead letter");
        }
    }

    /// Fails if the list is full or the store fails. The cause is logged.
    async fn set_aside(&self, delivery: &Delivery, id: u64, reason: &str, loss: LossReason) -> Result<(), NotSetAside> {
        let connection = &delivery.connection;
        let reason = shorten(reason, MAX_REASON_CHARS);
        if !connection.is_in_flight(id) || connection.refuse_resent(id, &reason) {
            return Ok(());
        }
        let topic = connection.topic().key();
        let consumer = connection.consumer_name();
        let log_failure = |error: &dyn std::fmt::Display| {
            tracing::warn!(tenant = %topic.tenant, topic = topic.name, consumer, %error, "cannot set a message aside");
            NotSetAside
        };
        match self.dead_letters.get(topic, consumer) {
            // A gap message reports a loss, and has no content to keep.
            Some(list) if is_gap(id) => list.acknowledge(id).await,
            Some(list) => {
                if let Some(frame) = delivery.read_again(id).await.map_err(|error| log_failure(&error))? {
                    list.set_aside(id, &frame, &reason).await.map_err(|error| log_failure(&error))?;
                }
            }
            None => {
                metrics::MESSAGES_DROPPED
                    .of(if loss == LossReason::TooLarge { "too_large" } else { "rejected" })
                    .increment(1);
                connection.record_loss(loss);
            }
        }
        connection.give_up(id);
        Ok(())
    }
}
