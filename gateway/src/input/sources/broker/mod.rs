//! Reads an input's messages from another MQTT broker.
//!
//! One task reads what has arrived, commits it, and only then acknowledges it. While the input is full, the task pings
//! but does not read, so further messages stay in the broker's session.
//!
//! It uses the packet types of rumqttc, but not its event loop. That loop cannot ping without reading, cannot skip an
//! oversized packet, and with MQTT 5 cannot subscribe in a session that an earlier process has started.

mod connection;
mod packets;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::connection::RemoteConnection;
use self::packets::{RemotePacket, RemotePacketDecoder, RemotePublish};
use super::spec::RemoteBrokerSpec;
use crate::base::random::random_fraction;
use crate::base::raw_message::RawMessage;
use crate::engine::push::transport::PushFailure;
use crate::input::context::InputContext;
use crate::input::queue::{AppendError, InputQueue};
use crate::input::statistics::InputFault;
use crate::mqtt::topics::filters_overlap;

/// The delay before offering messages again to a full input or a failing store.
const RETRY_DELAY: Duration = Duration::from_millis(500);
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Only a connection that lasts this long resets the backoff, because a broker may close each one after the login.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// The task that subscribes at another broker.
pub(super) struct BrokerReader {
    pub(super) context: Arc<InputContext>,
    pub(super) queue: Arc<InputQueue>,
    pub(super) spec: RemoteBrokerSpec,
    pub(super) filter: Arc<str>,
    pub(super) stop: CancellationToken,
}

/// The packets that have arrived together.
#[derive(Default)]
struct ReceivedBatch {
    messages: Vec<RawMessage>,
    /// Messages that are too large or malformed.
    dropped: Vec<InputFault>,
    /// In order of arrival, as MQTT requires.
    acknowledgements: Vec<u8>,
    /// Ends the connection once the messages before it are stored.
    failure: Option<PushFailure>,
}

impl BrokerReader {
    /// Reads and reconnects until `stop` is cancelled.
    pub(super) async fn run(self) {
        let app = &self.context.app;
        let max_backoff = Duration::from_secs(app.config.push.retry_seconds);
        let (mut attempts, mut logged_reason) = (0_u32, None);
        while let Some(opened) =
            self.stop.run_until_cancelled(RemoteConnection::open(app, &self.spec, &self.filter)).await
        {
            let failure = match opened {
                Ok(mut connection) => {
                    let opened_at = Instant::now();
                    self.set_error(None);
                    let failure = self.serve(&mut connection).await.err();
                    if opened_at.elapsed() >= STABLE_AFTER {
                        (attempts, logged_reason) = (0, None);
                    }
                    let _ = timeout(DISCONNECT_TIMEOUT, connection.close()).await;
                    let Some(failure) = failure else { return };
                    failure
                }
                Err(failure) => failure,
            };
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
    async fn serve(&self, connection: &mut RemoteConnection) -> Result<(), PushFailure> {
        loop {
            let batch = self.take_batch(&mut connection.decoder);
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
                Ok(Some(_)) => {}
                Ok(None) => return batch,
                Err(failure) => return ReceivedBatch { failure: Some(failure), ..batch },
            }
        }
    }

    fn add_message(&self, batch: &mut ReceivedBatch, publish: RemotePublish) {
        batch.acknowledgements.extend(publish.acknowledgement.into_iter().flatten());
        // Each reconnect would repeat the retained messages, and the session may hold messages for an earlier filter.
        if publish.is_retained || !filters_overlap(&self.filter, &publish.topic) {
            return;
        }
        let time_ms = self.context.app.clock.now_ms();
        let (client_id, transport) = (self.queue.name.to_string(), "mqtt".to_owned());
        let message = RawMessage { topic: publish.topic, client_id, time_ms, transport, ..RawMessage::default() };
        match publish.content {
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
                    // An append must run to completion.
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
