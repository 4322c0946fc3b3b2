//! The JSON protocol of a consumer's WebSocket: each message is one object, and so is each reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use tidegate_base::time::duration;
use tidegate_engine::delivery::Delivery;
use tidegate_engine::failed_deliveries::FailurePolicy;
use tidegate_engine::output::plain_message::{PlainMessage, parse_id};
use tidegate_plugin::SourceDirectory;
use tidegate_store::StoreError;
use tokio::time::Instant;

use super::ack_timer::{AckTimer, Timeout};
use crate::metrics;

// A close frame has space for a reason of 123 bytes.
const MALFORMED_REPLY: &str =
    r#"reply with {"ack":ID}, {"retry":ID} or {"reject":ID}; the other fields are "after" and "reason""#;
const INVALID_DELAY: &str = r#""after" must be a duration of at least 1ms, such as "30s", and belongs to "retry""#;
const RETRY_IN_PIPELINE: &str = "a retry would reorder messages; connect without pipeline=true";
const SECOND_TIMEOUT: &str = "another message has exceeded ackTimeout; reconnect";
pub(super) const HUNG: &str = "the client has stopped answering, so the other clients get its messages; reconnect";

/// What a client has chosen for its connection.
pub struct JsonOptions {
    /// Whether the client gets further messages of a device before it has answered the previous one.
    pub is_pipelined: bool,
    /// How long the client may take to answer a message.
    pub ack_timeout: Option<Duration>,
    /// What happens to a message that the client cannot process.
    pub failures: FailurePolicy,
    /// Names the devices.
    pub sources: Arc<dyn SourceDirectory>,
}

/// The state of one connection.
pub(super) struct JsonConsumer {
    options: JsonOptions,
    timer: AckTimer,
    /// The message that has timed out. It may become a dead letter while the client is still working on it.
    overdue: Option<u64>,
    /// That message, once the client has acknowledged it after all.
    late_ack: Option<u64>,
}

/// A client's answer to a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Ack(u64),
    Failure(Failure),
}

/// The client has not processed a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    id: u64,
    kind: FailureKind,
    reason: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum FailureKind {
    Retry(Option<Duration>),
    Reject,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplyFields {
    ack: Option<WrittenId>,
    retry: Option<WrittenId>,
    reject: Option<WrittenId>,
    after: Option<String>,
    reason: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum WrittenId {
    Text(String),
    Number(u64),
}

impl WrittenId {
    fn parse(self) -> Result<u64, &'static str> {
        match self {
            Self::Text(text) => parse_id(&text).ok_or(MALFORMED_REPLY),
            Self::Number(id) => Ok(id),
        }
    }
}

fn parse_reply(text: &str) -> Result<Reply, &'static str> {
    let ReplyFields { ack, retry, reject, after, reason } = serde_json::from_str(text).map_err(|_| MALFORMED_REPLY)?;
    let delay = after.map(|after| duration::parse_ms(&after).map_err(|_| INVALID_DELAY)).transpose()?;
    let delay = delay.map(|ms| Duration::from_millis(ms.unsigned_abs()));
    let (id, kind) = match (ack, retry, reject) {
        (None, Some(id), None) => (id, FailureKind::Retry(delay)),
        _ if delay.is_some() => return Err(INVALID_DELAY),
        (Some(id), None, None) => return id.parse().map(Reply::Ack),
        (None, None, Some(id)) => (id, FailureKind::Reject),
        _ => return Err(MALFORMED_REPLY),
    };
    // JavaScript can cut a text inside a surrogate pair. Refusing the reply would lose the failure, again and again.
    let reason = reason.map(|raw| serde_json::from_str(raw.get()).unwrap_or_else(|_| raw.get().to_owned()));
    Ok(Reply::Failure(Failure { id: id.parse()?, kind, reason }))
}

impl JsonConsumer {
    pub(super) fn new(options: JsonOptions, delivery: &mut Delivery) -> Self {
        delivery.connection.isolate_suspects();
        Self { timer: AckTimer::new(options.ack_timeout), options, overdue: None, late_ack: None }
    }

    /// A client that has chosen a longer `ackTimeout` is not hung before that.
    pub(super) fn answer_timeout(&self, default: Duration) -> Duration {
        self.options.ack_timeout.map_or(default, |timeout| timeout.max(default))
    }

    pub(super) async fn next_frames(&mut self, delivery: &mut Delivery) -> Result<Vec<String>, StoreError> {
        let messages = delivery.next_claimed().await?;
        let tenant = &delivery.connection.topic().key().tenant;
        let mut frames = Vec::with_capacity(messages.len());
        for message in &messages {
            self.timer.record_sent(message.id);
            frames.push(PlainMessage::new(message, tenant, &*self.options.sources).to_json());
        }
        Ok(frames)
    }

    /// Parses a text message. The error is the reason for closing the connection.
    pub(super) fn read_reply(&mut self, text: &str) -> Result<Reply, &'static str> {
        let reply = parse_reply(text)?;
        let (Reply::Ack(id) | Reply::Failure(Failure { id, .. })) = reply;
        self.timer.remove(id);
        if reply == Reply::Ack(id) && self.overdue == Some(id) {
            self.late_ack = self.overdue.take();
        }
        Ok(reply)
    }

    /// A message that the client has processed slowly is not a dead letter.
    pub(super) async fn handle_late_ack(&mut self, delivery: &Delivery) {
        if let Some(id) = self.late_ack.take() {
            self.options.failures.withdraw(delivery, id).await;
        }
    }

    /// The error is the reason for closing the connection.
    pub(super) async fn handle_failure(&self, delivery: &Delivery, failure: Failure) -> Result<(), &'static str> {
        let Failure { id, kind, reason } = failure;
        let JsonOptions { failures, is_pipelined, .. } = &self.options;
        if !delivery.connection.is_in_flight(id) {
            metrics::ACKS_IGNORED.of("unknown").increment(1);
            return Ok(());
        }
        let reason = reason.as_deref().unwrap_or("the client gave no reason");
        delivery.connection.record_refusal();
        match kind {
            FailureKind::Retry(_) if *is_pipelined => return Err(RETRY_IN_PIPELINE),
            FailureKind::Retry(delay) => failures.retry(delivery, id, delay, reason).await,
            FailureKind::Reject => failures.reject(delivery, id, reason).await,
        }
        Ok(())
    }

    /// The error is the reason for closing the connection.
    pub(super) async fn handle_pong(&mut self, delivery: &Delivery, payload: &[u8]) -> Result<(), &'static str> {
        self.forget_removed(delivery);
        match self.timer.record_pong(payload) {
            Some(Timeout::Message(id)) => {
                if self.options.ack_timeout.is_some_and(|timeout| delivery.connection.blame_client(id, timeout)) {
                    return Err(HUNG);
                }
                let reason = "the client did not answer within ackTimeout";
                self.options.failures.retry(delivery, id, Some(Duration::ZERO), reason).await;
                self.overdue = Some(id);
                Ok(())
            }
            Some(Timeout::Connection) => Err(SECOND_TIMEOUT),
            None => Ok(()),
        }
    }

    /// When to call [`JsonConsumer::take_ping`].
    pub(super) fn next_ping(&self) -> Option<Instant> {
        self.timer.next_ping()
    }

    /// Returns the payload of a ping, if one is due.
    pub(super) fn take_ping(&mut self, delivery: &Delivery) -> Option<Bytes> {
        self.forget_removed(delivery);
        self.timer.take_ping()
    }

    /// Stops timing the messages that have expired, were skipped or have become dead letters.
    fn forget_removed(&mut self, delivery: &Delivery) {
        while let Some(id) = self.timer.oldest().filter(|id| !delivery.connection.is_in_flight(*id)) {
            self.timer.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_has_exactly_one_verb() {
        assert_eq!(parse_reply(r#"{"ack":"7"}"#), Ok(Reply::Ack(7)));
        let kind = FailureKind::Retry(Some(Duration::from_secs(90)));
        let retry = Reply::Failure(Failure { id: 7, kind, reason: Some("busy".to_owned()) });
        assert_eq!(parse_reply(r#"{"retry":7,"after":"1m30s","reason":"busy"}"#), Ok(retry));
        let reject = Failure { id: 7, kind: FailureKind::Reject, reason: Some(r#""cut \ud83d""#.to_owned()) };
        assert_eq!(parse_reply(r#"{"reject":7,"reason":"cut \ud83d"}"#), Ok(Reply::Failure(reject)));
        for text in ["7", "{}", r#"{"ack":"x"}"#, r#"{"ack":7,"reject":7}"#, r#"{"nack":7}"#, r#"{"ack":-1}"#] {
            assert_eq!(parse_reply(text), Err(MALFORMED_REPLY), "{text}");
        }
        for text in [r#"{"retry":7,"after":"soon"}"#, r#"{"reject":7,"after":"1s"}"#] {
            assert_eq!(parse_reply(text), Err(INVALID_DELAY), "{text}");
        }
    }

    #[test]
    fn reasons_fit_into_a_close_frame() {
        for reason in [MALFORMED_REPLY, INVALID_DELAY, RETRY_IN_PIPELINE, SECOND_TIMEOUT, HUNG] {
            assert!(reason.len() <= 123, "{reason}");
        }
    }
}
