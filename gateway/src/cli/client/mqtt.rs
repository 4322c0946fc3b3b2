//! An MQTT client for the gateway. It connects over WebSocket to the same base URL as HTTP requests, so it needs no
//! second address and shares their TLS and proxy setup.

use std::future::ready;
use std::io;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use parking_lot::Mutex;
use rumqttc_v4::{
    AckMode, AsyncClient, ConnectReturnCode, ConnectionError, Event, EventLoop, MqttOptions, Packet, Publish,
    PublishOptions, QoS, StateError, SubscribeReasonCode,
};
use tidegate_base::net::connection_errors::root_cause;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use super::retry::ConnectError;
use super::{GatewayClient, MAX_FRAME_BYTES, REQUEST_TIMEOUT};

const KEEP_ALIVE_SECS: u16 = 60;

pub(crate) struct MqttClient {
    requests: AsyncClient,
    events: EventLoop,
}

/// A packet from the gateway that the caller must handle.
pub(crate) enum MqttEvent {
    /// A message, which must be acknowledged.
    Message(Publish),
    /// The gateway has processed or rejected the oldest unacknowledged publication.
    Acknowledgement,
}

impl MqttClient {
    /// Connects with the client id `id`. Authenticates with the consumer token if there is one, and otherwise as the
    /// user of `client`.
    pub(crate) async fn open(client: &GatewayClient, id: &str, token: Option<&str>) -> Result<Self, ConnectError> {
        let (sink, stream) = client.websocket("/mqtt", Some("mqtt")).await?.split();
        let reader = stream.filter_map(|message| {
            ready(match message {
                Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
                Ok(_) => None,
                Err(error) => Some(Err(io::Error::other(error))),
            })
        });
        let writer = sink.sink_map_err(io::Error::other).with(|bytes: Bytes| ready(io::Result::Ok(bytes.into())));
        let stream = tokio::io::join(StreamReader::new(reader), SinkWriter::new(CopyToBytes::new(writer)));
        let stream = Mutex::new(Some(stream));
        let mut options = MqttOptions::new(id, (client.remote.host.clone(), client.remote.port));
        options.set_socket_connector(move |_, _| {
            let stream = stream.lock().take();
            // The stream can be used only once, so reconnecting fails.
            ready(stream.ok_or_else(|| io::ErrorKind::NotConnected.into()))
        });
        let (user, password) = &*client.login;
        options.set_credentials(user, token.unwrap_or(password).to_owned());
        options.set_keep_alive(KEEP_ALIVE_SECS).set_max_packet_size(MAX_FRAME_BYTES, MAX_FRAME_BYTES);
        // Send each acknowledgement before reading the next message, to minimise redelivery if this process is killed.
        options.set_ack_mode(AckMode::Manual).set_read_batch_size(1);
        let (requests, events) = AsyncClient::builder(options).unbounded().build();
        let mut mqtt = Self { requests, events };
        match with_timeout(mqtt.events.poll()).await? {
            Ok(_) => Ok(mqtt),
            Err(ConnectionError::ConnectionRefused(code)) => Err(connack_error(code, token.is_some())),
            Err(error) => Err(connection_lost(&error)),
        }
    }

    /// Subscribes to a topic, possibly again, and returns the messages received before the SUBACK. This acts as a
    /// barrier: by then, the gateway has responded to everything sent earlier.
    pub(crate) async fn subscribe(&mut self, topic: &str) -> Result<Vec<Publish>, ConnectError> {
        self.requests.try_subscribe(topic, QoS::AtLeastOnce).map_err(request_error)?;
        let mut earlier_messages = Vec::new();
        let suback = async {
            loop {
                match self.next_packet().await? {
                    Packet::Publish(message) => earlier_messages.push(message),
                    Packet::SubAck(suback) => return Ok::<_, ConnectError>(suback),
                    _ => {}
                }
            }
        };
        let suback = with_timeout(suback).await??;
        if suback.return_codes.contains(&SubscribeReasonCode::Failure) {
            return Err(ConnectError::Transient(format!(
                "the gateway refused the subscription to {topic}; see its log for the reason"
            )));
        }
        Ok(earlier_messages)
    }

    /// Publishes without waiting for the acknowledgement.
    pub(crate) fn publish(&mut self, topic: &str, payload: Vec<u8>) -> Result<(), ConnectError> {
        self.requests.try_publish(topic, payload, PublishOptions::at_least_once()).map_err(request_error)
    }

    /// Waits for the acknowledgement of the oldest unacknowledged publication.
    pub(crate) async fn wait_for_ack(&mut self) -> Result<(), ConnectError> {
        with_timeout(async {
            while !matches!(self.next().await?, MqttEvent::Acknowledgement) {}
            Ok(())
        })
        .await?
    }

    /// Queues the acknowledgement of a message. It is sent while waiting for the next message.
    pub(crate) fn acknowledge(&mut self, message: &Publish) -> Result<(), ConnectError> {
        self.requests.try_ack(message).map_err(request_error)
    }

    /// Receives the next event. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<MqttEvent, ConnectError> {
        loop {
            match self.next_packet().await? {
                Packet::Publish(message) => return Ok(MqttEvent::Message(message)),
                Packet::PubAck(_) => return Ok(MqttEvent::Acknowledgement),
                _ => {}
            }
        }
    }

    async fn next_packet(&mut self) -> Result<Packet, ConnectError> {
        loop {
            match self.events.poll().await {
                Ok(Event::Incoming(packet)) => return Ok(packet),
                Ok(Event::Outgoing(_)) => {}
                Err(error) => return Err(connection_lost(&error)),
            }
        }
    }

    /// Sends DISCONNECT, so that the gateway does not wait for the keep-alive to expire.
    pub(crate) async fn disconnect(mut self) {
        if self.requests.try_disconnect().is_ok() {
            let _ = with_timeout(async { while self.events.poll().await.is_ok() {} }).await;
        }
    }
}

pub(crate) async fn with_timeout<T>(future: impl Future<Output = T>) -> Result<T, ConnectError> {
    timeout(REQUEST_TIMEOUT, future)
        .await
        .map_err(|_| ConnectError::Transient("timed out waiting for the gateway".to_owned()))
}

/// Classifies a CONNACK error code. The token was just issued, so a rejection means that the gateway has changed its
/// signing key, and a retry can succeed.
fn connack_error(code: ConnectReturnCode, has_token: bool) -> ConnectError {
    let reason = match code {
        ConnectReturnCode::BadUserNamePassword if has_token => "the gateway rejected the token; requesting a new one",
        ConnectReturnCode::NotAuthorized if has_token => "another client of this consumer is connected",
        ConnectReturnCode::ServiceUnavailable => "the gateway is busy",
        ConnectReturnCode::BadUserNamePassword => {
            return ConnectError::Fatal(anyhow::anyhow!("the user or the password is wrong"));
        }
        code => return ConnectError::Fatal(anyhow::anyhow!("the gateway refused the connection ({code:?})")),
    };
    ConnectError::Transient(reason.to_owned())
}

fn connection_lost(error: &ConnectionError) -> ConnectError {
    ConnectError::Transient(match error {
        ConnectionError::MqttState(StateError::ConnectionAborted) => {
            "the gateway closed the connection (see its log for the reason)".to_owned()
        }
        ConnectionError::MqttState(StateError::AwaitPingResp) => {
            format!("no response to a ping for {KEEP_ALIVE_SECS} s")
        }
        error => format!("connection lost: {}", root_cause(error)),
    })
}

/// Converts the error for an event loop that no longer accepts requests.
#[allow(clippy::needless_pass_by_value, reason = "passed to map_err")]
fn request_error(error: rumqttc_v4::ClientError) -> ConnectError {
    ConnectError::Transient(format!("connection lost: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_login_is_fatal_unless_a_retry_can_help() {
        use ConnectReturnCode::{BadClientId, BadUserNamePassword, NotAuthorized, ServiceUnavailable};

        for (code, has_token, transient) in [
            (ServiceUnavailable, false, true),
            (BadUserNamePassword, false, false),
            (BadUserNamePassword, true, true),
            (NotAuthorized, true, true),
            (NotAuthorized, false, false),
            (BadClientId, true, false),
        ] {
            assert_eq!(
                matches!(connack_error(code, has_token), ConnectError::Transient(_)),
                transient,
                "{code:?} {has_token}"
            );
        }
    }
}
