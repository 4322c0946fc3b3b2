//! Reads an input's messages from another MQTT broker.
//!
//! One task reads what has arrived, commits it, and only then acknowledges it. While the input is full, the task pings
//! but does not read, so further messages stay in the broker's session. While the store fails, it reads on without
//! acknowledging, so that rules see whatever the broker still sends.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use tidegate_base::raw_message::{RawMessage, RawProperty};
use tidegate_broker::Reception;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::mqtt::{
    AckKind, BacklogDetector, PublishProperties, Reconnection, RemoteAck, RemoteMessage, RemotePacket,
};
use tidegate_server::mqtt::topics::filters_overlap;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::RemoteBrokerSpec;
use super::connection::RemoteConnection;
use super::session::RemoteSession;
use crate::command::remote_outbox::RemoteOutbox;
use crate::context::InputContext;
use crate::discovery::sessions::Sessions;
use crate::queue::{AppendError, InputQueue};
use crate::status::statistics::InputFault;

/// The delay before offering messages again to a full input or a failing store.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How much of what arrives while the store fails is kept in memory, to be stored afterwards.
const MAX_READ_AHEAD_BYTES: usize = 256 << 10;
const TRUNCATED: &str = "reconnecting, so that the broker repeats the messages that could not be stored";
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
    messages: Vec<(RawMessage, Reception)>,
    /// Messages that are too large or malformed, or that the input's filter does not match.
    dropped: Vec<InputFault>,
    /// In order of arrival, as MQTT requires.
    acknowledgements: Vec<RemoteAck>,
    has_suback: bool,
    /// Roughly the memory of what [`ReceivedBatch::append`] has added.
    appended_bytes: usize,
    /// Whether later packets have been left out. The broker repeats them only on a new connection.
    is_truncated: bool,
}

impl ReceivedBatch {
    /// Keeps the rules from taking the messages for new ones again.
    fn mark_as_seen(&mut self) {
        for (_, reception) in &mut self.messages {
            reception.is_duplicate = true;
        }
    }

    fn append(&mut self, mut later: Self) {
        let dropped = later.dropped.iter().map(|fault| &*fault.message);
        let messages = later.messages.iter().map(|(message, _)| message).chain(dropped);
        self.appended_bytes += messages.map(|message| size_of::<RawMessage>() + message.encoded_len()).sum::<usize>();
        self.appended_bytes += size_of_val(&later.acknowledgements[..]);
        self.messages.append(&mut later.messages);
        self.dropped.append(&mut later.dropped);
        self.acknowledgements.append(&mut later.acknowledgements);
    }
}

impl BrokerReader {
    /// Reads and reconnects until `stop` is cancelled.
    pub(super) async fn run(self) {
        let app = &self.context.app;
        let mut reconnection = Reconnection::new(&app.config.push);
        let mut session = RemoteSession::load(&self.context, &self.queue, &self.filter).await;
        let mut is_in_outage = false;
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
                    self.mark_interruption();
                    is_in_outage = false;
                    let failure = self.serve(&mut connection, &mut session).await.err();
                    self.outbox.set_connected(false);
                    reconnection.record_connection(opened_at);
                    connection.client.close().await;
                    let Some(failure) = failure else { break };
                    failure
                }
                Err(failure) => failure,
            };
            if !is_in_outage {
                self.mark_interruption();
                is_in_outage = true;
            }
            if reconnection.is_new(&failure) {
                let tenant = &self.queue.tenant;
                let input = &self.queue.name;
                let reason = &failure.reason;
                tracing::warn!(%tenant, %input, reason, "an input cannot read from its broker, and keeps trying");
            }
            let backoff = reconnection.record_failure(&failure);
            self.set_error(Some(failure.reason));
            self.stop.run_until_cancelled(sleep(backoff)).await;
        }
        session.save().await;
    }

    /// Returns `Ok` when `stop` is cancelled.
    async fn serve(
        &self,
        connection: &mut RemoteConnection,
        session: &mut RemoteSession<'_>,
    ) -> Result<(), ClientFailure> {
        let mut read_ahead = None;
        loop {
            let mut batch: ReceivedBatch = read_ahead.take().unwrap_or_default();
            let decoded = if batch.is_truncated {
                Err(ClientFailure::new(ClientFailureKind::Unavailable, TRUNCATED))
            } else {
                self.fill_batch(&mut batch, connection, &mut session.backlog)
            };
            session.backlog.update(&mut connection.client, batch.acknowledgements.len());
            if batch.has_suback {
                session.confirm().await;
            }
            if !self.store(connection, &mut session.backlog, &mut batch, &mut read_ahead).await? {
                return Ok(());
            }
            for fault in batch.dropped {
                self.queue.update_statistics(|statistics| {
                    statistics.faults += 1;
                    statistics.dropped_on_fault += 1;
                    statistics.last_fault = Some(fault);
                });
            }
            for ack in batch.acknowledgements {
                connection.client.encoder.acknowledge(ack);
            }
            // A failure ends the connection only now that the messages before it are stored.
            decoded?;
            if session.backlog.take_checkpoint_request() {
                session.save_deferred().await;
            }
            if read_ahead.is_none() {
                let receiving = receive(connection, &mut session.backlog);
                let Some(received) = self.stop.run_until_cancelled(receiving).await else { return Ok(()) };
                received?;
            }
        }
    }

    fn fill_batch(
        &self,
        batch: &mut ReceivedBatch,
        connection: &mut RemoteConnection,
        backlog: &mut BacklogDetector,
    ) -> Result<(), ClientFailure> {
        while let Some(packet) = connection.client.decoder.next_packet()? {
            let max_delay_ms = backlog.record(&packet);
            match packet {
                RemotePacket::Message(message) => self.add_message(batch, message, max_delay_ms, None),
                RemotePacket::Unusable(message, reason) => self.add_message(batch, message, max_delay_ms, Some(reason)),
                // A session that another client has used may still hold messages with QoS 2.
                RemotePacket::Ack(ack @ RemoteAck { kind: AckKind::Released, .. }, _) => {
                    batch.acknowledgements.push(RemoteAck { kind: AckKind::Completed, ..ack });
                    continue;
                }
                RemotePacket::Subscribed(_, result) => {
                    result?;
                    batch.has_suback = true;
                }
                RemotePacket::Closed(refusal) => return Err(refusal.failure),
                _ => continue,
            }
            connection.is_subscribed = true;
        }
        Ok(())
    }

    fn add_message(
        &self,
        batch: &mut ReceivedBatch,
        received: RemoteMessage,
        max_delay_ms: u32,
        mut fault: Option<String>,
    ) {
        batch.acknowledgements.extend(received.ack());
        // Each new subscription would repeat the retained messages.
        if received.retain {
            return;
        }
        let RemoteMessage { mut topic, payload, properties, packet_id, is_duplicate, .. } = received;
        if !filters_overlap(&self.filter, &topic) {
            let matches = |filter: &String| filters_overlap(filter, &topic) || restore_dots(filter, &topic).is_some();
            match restore_dots(&self.filter, &topic) {
                Some(restored) => topic = restored,
                // The session may still hold messages for an earlier filter.
                None if self.spec.earlier_filters().iter().any(matches) => return,
                None => fault = Some(UNMATCHED_TOPIC.to_owned()),
            }
        }
        let time_ms = self.context.app.clock.now_ms();
        let (client_id, transport) = (self.queue.name.to_string(), super::KIND.transport.to_owned());
        let message = RawMessage { topic, client_id, time_ms, transport, max_delay_ms, ..RawMessage::default() };
        if let Some(reason) = fault {
            batch.dropped.push(InputFault { time_ms, reason, message: Arc::new(message) });
        } else if !self.outbox.echoes.take(&message.topic, &payload) && !self.queue.is_own_topic(&message.topic) {
            let mut properties = properties.map(|properties| raw_properties(*properties)).unwrap_or_default();
            properties.extend(self.queue.sessions().map(Sessions::connection_property));
            let reception = Reception { packet_id, is_duplicate, max_delay_ms };
            batch.messages.push((
                RawMessage { payload: payload.to_vec(), properties, is_resent: is_duplicate, ..message },
                reception,
            ));
        }
    }

    /// Appends the messages, however long that takes. Returns `false` if `stop` is cancelled first. `read_ahead`
    /// is set if an attempt has failed, and has what was read since.
    async fn store(
        &self,
        connection: &mut RemoteConnection,
        backlog: &mut BacklogDetector,
        batch: &mut ReceivedBatch,
        read_ahead: &mut Option<ReceivedBatch>,
    ) -> Result<bool, ClientFailure> {
        if batch.messages.is_empty() {
            return Ok(true);
        }
        loop {
            let mut append = pin!(self.queue.append_received(batch.messages.clone(), Vec::new()));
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
                if read_ahead.is_some() {
                    backlog.resume(true);
                }
                return Ok(true);
            }
            backlog.stall();
            batch.mark_as_seen();
            tokio::select! {
                () = self.stop.cancelled() => return Ok(false),
                failure = self.read_ahead(connection, backlog, read_ahead.get_or_insert_default()) => return Err(failure),
                () = sleep(RETRY_DELAY) => {}
            }
        }
    }

    /// Shows further messages to the rules while the store fails. Resolves when the connection has broken.
    /// Cancel safe.
    async fn read_ahead(
        &self,
        connection: &mut RemoteConnection,
        backlog: &mut BacklogDetector,
        kept: &mut ReceivedBatch,
    ) -> ClientFailure {
        while self.queue.is_store_failing() {
            let mut arrived = ReceivedBatch::default();
            let decoded = self.fill_batch(&mut arrived, connection, backlog);
            self.queue.show_unstored(arrived.messages.iter().cloned());
            arrived.mark_as_seen();
            kept.has_suback |= arrived.has_suback;
            if kept.appended_bytes < MAX_READ_AHEAD_BYTES {
                kept.append(arrived);
            } else {
                kept.is_truncated |= !arrived.acknowledgements.is_empty();
                for _ in arrived.messages.iter().filter(|(_, reception)| reception.packet_id == 0) {
                    self.queue.count_lost("the store rejects writes");
                }
            }
            if let Err(failure) = decoded {
                return failure;
            }
            if let Err(failure) = receive(connection, backlog).await {
                return failure;
            }
        }
        connection.keep_alive().await
    }

    fn mark_interruption(&self) {
        if let Some(discovery) = &self.queue.discovery {
            discovery.mark_interruption();
        }
    }

    fn set_error(&self, error: Option<String>) {
        self.queue.update_statistics(|statistics| statistics.connection_error = error);
    }
}

/// Waits for packets, or until the backlog must be checked.
async fn receive(connection: &mut RemoteConnection, backlog: &mut BacklogDetector) -> Result<(), ClientFailure> {
    match backlog.update(&mut connection.client, 0) {
        Some(check_at) => timeout_at(check_at, connection.exchange(true)).await.unwrap_or(Ok(())),
        None => connection.exchange(true).await,
    }
}

/// Uses the names of [`tidegate_server::mqtt::codec::readable_properties`].
fn raw_properties(properties: PublishProperties) -> Vec<RawProperty> {
    let standard = [
        ("payloadFormatIndicator", properties.payload_format_indicator.map(|format| format.to_string())),
        ("contentType", properties.content_type),
        ("responseTopic", properties.response_topic),
        ("correlationData", properties.correlation_data.map(|data| STANDARD.encode(data))),
    ];
    let standard = standard.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    standard.chain(properties.user_properties).map(|(name, value)| RawProperty { name, value }).collect()
}

/// RabbitMQ treats dots as slashes, so it delivers `plant/1/pump` for the filter `plant.1/+`. Returns the topic with
/// the filter's dots, so that the wildcards get the right levels, or `None` if that does not make it match.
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
