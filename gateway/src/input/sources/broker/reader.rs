//! Reads an input's messages from another MQTT broker.
//!
//! One task reads what has arrived, commits it, and only then acknowledges it. While the input is full, the task pings
//! but does not read, so further messages stay in the broker's session.
//!
//! It uses the packet types of rumqttc, but not its event loop. That loop cannot ping without reading, cannot skip an
//! oversized packet, and with MQTT 5 cannot subscribe in a session that an earlier process has started.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::RemoteBrokerSpec;
use super::connection::RemoteConnection;
use super::packets::{RemotePacket, RemotePacketDecoder, RemotePublish};
use super::session::RemoteSession;
use crate::base::random::random_fraction;
use crate::base::raw_message::RawMessage;
use crate::input::context::InputContext;
use crate::input::queue::{AppendError, InputQueue};
use crate::input::remote_outbox::RemoteOutbox;
use crate::input::statistics::InputFault;
use crate::mqtt::topics::filters_overlap;
use crate::output::secret_filter::{SecretFilter, login_secrets};
use crate::output::transport::PushFailure;

/// The delay before offering messages again to a full input or a failing store.
const RETRY_DELAY: Duration = Duration::from_millis(500);
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Only a connection that lasts this long resets the backoff, because a broker may close each one after the login.
const STABLE_AFTER: Duration = Duration::from_secs(10);
const UNMATCHED_TOPIC: &str = "the broker sent a topic that the input's filter does not match; if the broker rewrites \
                               topics, write the filter as they arrive";

/// The task that subscribes at another broker.
pub(super) struct BrokerReader {
    pub(super) context: Arc<InputContext>,
    pub(super) queue: Arc<InputQueue>,
    pub(super) spec: RemoteBrokerSpec,
    pub(super) filter: Arc<str>,
    pub(super) outbox: Arc<RemoteOutbox>,
    pub(super) stop: CancellationToken,
}

/// The packets that have arrived together.
#[derive(Default)]
struct ReceivedBatch {
    messages: Vec<RawMessage>,
    /// Messages that are too large or malformed, or that the input's filter does not match.
    dropped: Vec<InputFault>,
    /// In order of arrival, as MQTT requires.
    acknowledgements: Vec<u8>,
    has_suback: bool,
    /// Ends the connection once the messages before it are stored.
    failure: Option<PushFailure>,
}

impl BrokerReader {
    /// Reads and reconnects until `stop` is cancelled.
    pub(super) async fn run(self) {
        let app = &self.context.app;
        let max_backoff = Duration::from_secs(app.config.push.retry_seconds);
        let (mut attempts, mut logged_reason) = (0_u32, None);
        let secrets = SecretFilter::new(login_secrets(self.spec.user.as_deref(), self.spec.password.as_deref()));
        let mut session = RemoteSession::load(&self.context, &self.queue, &self.filter).await;
        while let Some(opened) = self
            .stop
            .run_until_cancelled(RemoteConnection::open(app, &self.spec, &self.filter, &self.outbox, &mut session))
            .await
        {
            let failure = match opened {
                Ok(mut connection) => {
                    let opened_at = Instant::now();
                    self.set_error(None);
                    self.outbox.set_connected(true);
                    let failure = self.serve(&mut connection, &mut session).await.err();
                    self.outbox.set_connected(false);
                    if opened_at.elapsed() >= STABLE_AFTER {
                        (attempts, logged_reason) = (0, None);
                    }
                    let _ = timeout(DISCONNECT_TIMEOUT, connection.close()).await;
                    let Some(failure) = failure else { return };
                    failure
                }
                Err(failure) => failure,
            };
            let failure = secrets.redact_failure(failure);
            if logged_reason.as_ref() != Some(&failure.reason) {
                let (tenant, input, reason) = (&self.queue.tenant, &self.queue.name, &failure.reason);
                tracing::warn!(%tenant, %input, reason, "an input cannot read from its broker, and keeps trying");
                logged_reason = Some(reason.clone());
            }
            attempts = attempts.saturating_add(1);
            let backoff = failure.backoff(attempts, max_backoff, random_fraction());
            self.set_error(Some(failure.reason));
            self.stop.run_until_cancelled(sleep(backoff)).await;
        }
    }

    /// Returns `Ok` when `stop` is cancelled.
    async fn serve(
        &self,
        connection: &mut RemoteConnection,
        session: &mut RemoteSession<'_>,
    ) -> Result<(), PushFailure> {
        loop {
            let batch = self.take_batch(&mut connection.decoder);
            if batch.has_suback {
                session.confirm().await;
            }
            if !self.store(connection, &batch.messages).await? {
                return Ok(());
            }
            for fault in batch.dropped {
                self.queue.update_statistics(|statistics| {
                    statistics.faults += 1;
                    statistics.dropped_on_fault += 1;
                    statistics.last_fault = Some(fault);
                });
            }
            connection.enqueue(&batch.acknowledgements);
            if let Some(failure) = batch.failure {
                return Err(failure);
            }
            let Some(received) = self.stop.run_until_cancelled(connection.receive()).await else { return Ok(()) };
            received?;
        }
    }

    fn take_batch(&self, decoder: &mut RemotePacketDecoder) -> ReceivedBatch {
        let mut batch = ReceivedBatch::default();
        loop {
            match decoder.next_packet() {
                Ok(Some(RemotePacket::Publish(publish))) => self.add_message(&mut batch, publish),
                Ok(Some(RemotePacket::Released(response))) => batch.acknowledgements.extend(response),
                Ok(Some(RemotePacket::Subscribed)) => batch.has_suback = true,
                Ok(Some(_)) => {}
                Ok(None) => return batch,
                Err(failure) => return ReceivedBatch { failure: Some(failure), ..batch },
            }
        }
    }

    fn add_message(&self, batch: &mut ReceivedBatch, publish: RemotePublish) {
        batch.acknowledgements.extend(publish.acknowledgement.into_iter().flatten());
        // Each new subscription would repeat the retained messages.
        if publish.is_retained {
            return;
        }
        let RemotePublish { mut topic, mut content, .. } = publish;
        if !filters_overlap(&self.filter, &topic) {
            let matches = |filter: &String| filters_overlap(filter, &topic) || restore_dots(filter, &topic).is_some();
            match restore_dots(&self.filter, &topic) {
                Some(restored) => topic = restored,
                // The session may still hold messages for an earlier filter.
                None if self.spec.earlier_filters().iter().any(matches) => return,
                None => content = Err(UNMATCHED_TOPIC.to_owned()),
            }
        }
        let time_ms = self.context.app.clock.now_ms();
        let (client_id, transport) = (self.queue.name.to_string(), super::KIND.transport.to_owned());
        let message = RawMessage { topic, client_id, time_ms, transport, ..RawMessage::default() };
        match content {
            Ok((payload, _)) if self.outbox.echoes.take(&message.topic, &payload) => {}
            Ok((payload, properties)) => batch.messages.push(RawMessage { payload, properties, ..message }),
            Err(reason) => batch.dropped.push(InputFault { time_ms, reason, message: Arc::new(message) }),
        }
    }

    /// Appends the messages, however long that takes. Returns `false` if `stop` is cancelled first.
    async fn store(&self, connection: &mut RemoteConnection, messages: &[RawMessage]) -> Result<bool, PushFailure> {
        if messages.is_empty() {
            return Ok(true);
        }
        loop {
            let mut append = pin!(self.queue.append(messages.to_vec(), Vec::new()));
            let appended = tokio::select! {
                appended = &mut append => appended,
                failure = connection.keep_alive() => {
                    // Otherwise each new connection could add another pending append.
                    let _ = append.await;
                    return Err(failure);
                }
            };
            self.set_error(match &appended {
                Ok(()) | Err(AppendError::Full(_)) => None,
                Err(AppendError::Write(error)) => Some(format!("the messages cannot be stored: {error}")),
            });
            if appended.is_ok() {
                return Ok(true);
            }
            tokio::select! {
                () = self.stop.cancelled() => return Ok(false),
                failure = connection.keep_alive() => return Err(failure),
                () = sleep(RETRY_DELAY) => {}
            }
        }
    }

    fn set_error(&self, error: Option<String>) {
        self.queue.update_statistics(|statistics| statistics.connection_error = error);
    }
}

/// RabbitMQ treats dots as slashes, so it delivers `plant/1/pump` for the filter `plant.1/+`. Returns the topic with the
/// filter's dots, so that the wildcards get the right levels, or `None` if that does not make it match.
fn restore_dots(filter: &str, topic: &str) -> Option<String> {
    let mut levels = topic.split('/');
    let mut restored = Vec::new();
    for pattern in filter.split('/').take_while(|pattern| *pattern != "#") {
        restored.push(levels.by_ref().take(pattern.split('.').count()).collect::<Vec<_>>().join("."));
    }
    restored.extend(levels.map(str::to_owned));
    let restored = restored.join("/");
    (restored.len() == topic.len() && filters_overlap(filter, &restored)).then_some(restored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dots_of_the_filter_are_restored() {
        for (filter, topic, expected) in [
            ("plant.1/+", "plant/1/pump", Some("plant.1/pump")),
            ("+/v1.2.3/#", "a/v1/2/3/b/c", Some("a/v1.2.3/b/c")),
            ("plant.1/+", "plant/2/pump", None),
            ("plant.1/+", "plant/1", None),
            ("plant.1/+", "plant/1/pump/x", None),
        ] {
            assert_eq!(restore_dots(filter, topic).as_deref(), expected, "{topic}");
        }
    }
}
