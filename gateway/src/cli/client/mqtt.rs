//! An MQTT client for the gateway. It connects over WebSocket to the same base URL as HTTP requests, so it needs no
//! second address and shares their TLS and proxy setup.

use std::future::ready;
use std::io;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use rumqttc_v4::{
    AckMode, AsyncClient, ConnectReturnCode, ConnectionError, Event, EventLoop, MqttOptions, Packet, Publish,
    PublishOptions, QoS, StateError, SubscribeReasonCode,
};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use super::setback::Setback;
use super::{Client, FRAME_BYTES, TIMEOUT};
use crate::base::outgoing_connections::root_cause;

const KEEP_ALIVE: u16 = 60;

pub(crate) struct Mqtt {
    requests: AsyncClient,
    events: EventLoop,
}

/// A packet from the gateway that the caller must handle.
pub(crate) enum Received {
    /// A message, which must be acknowledged.
    Message(Publish),
    /// The gateway has processed or rejected the oldest unacknowledged publication.
    Acknowledgement,
}

impl Mqtt {
    /// Connects with the client id `id`. Authenticates with the consumer token if there is one, and otherwise as the
    /// user of `client`.
    pub(crate) async fn open(client: &Client, id: &str, token: Option<&str>) -> Result<Self, Setback> {
        let (sink, stream) = client.websocket("/mqtt", Some("mqtt")).await?.split();
        let read = stream.filter_map(|message| {
            ready(match message {
                Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
                Ok(_) => None,
                Err(error) => Some(Err(io::Error::other(error))),
            })
        });
        let written = sink.sink_map_err(io::Error::other).with(|bytes: Bytes| ready(io::Result::Ok(bytes.into())));
        let stream = tokio::io::join(StreamReader::new(read), SinkWriter::new(CopyToBytes::new(written)));
        let stream = Mutex::new(Some(stream));
        let mut options = MqttOptions::new(id, (client.peer.host.clone(), client.peer.port));
        options.set_socket_connector(move |_, _| {
            let stream = stream.lock().unwrap_or_else(PoisonError::into_inner).take();
            // The stream can be used only once, so reconnecting fails.
            ready(stream.ok_or_else(|| io::ErrorKind::NotConnected.into()))
        });
        let (user, password) = &*client.login;
        options.set_credentials(user, token.unwrap_or(password).to_owned());
        options.set_keep_alive(KEEP_ALIVE).set_max_packet_size(FRAME_BYTES, FRAME_BYTES);
        // Send each acknowledgement before reading the next message, to minimise redelivery if this process is killed.
        options.set_ack_mode(AckMode::Manual).set_read_batch_size(1);
        let (requests, events) = AsyncClient::builder(options).unbounded().build();
        let mut opened = Self { requests, events };
        match in_time(opened.events.poll()).await? {
            Ok(_) => Ok(opened),
            Err(ConnectionError::ConnectionRefused(code)) => Err(refused(code, token.is_some())),
            Err(error) => Err(lost(&error)),
        }
    }

    /// Subscribes to a topic, possibly again, and returns the messages received before the SUBACK. This acts as a
    /// barrier: by then, the gateway has responded to everything sent earlier.
    pub(crate) async fn subscribe(&mut self, topic: &str) -> Result<Vec<Publish>, Setback> {
        self.requests.try_subscribe(topic, QoS::AtLeastOnce).map_err(given_up)?;
        let mut earlier = Vec::new();
        let answer = async {
            loop {
                match self.packet().await? {
                    Packet::Publish(message) => earlier.push(message),
                    Packet::SubAck(answer) => return Ok::<_, Setback>(answer),
                    _ => {}
                }
            }
        };
        let answer = in_time(answer).await??;
        if answer.return_codes.contains(&SubscribeReasonCode::Failure) {
            return Err(Setback::Passing(format!(
                "the gateway refused the subscription to {topic}; see its log for the reason"
            )));
        }
        Ok(earlier)
    }

    /// Publishes without waiting for the acknowledgement.
    pub(crate) fn publish(&mut self, topic: &str, payload: Vec<u8>) -> Result<(), Setback> {
        self.requests.try_publish(topic, payload, PublishOptions::at_least_once()).map_err(given_up)
    }

    /// Waits for the acknowledgement of the oldest unacknowledged publication.
    pub(crate) async fn acknowledged(&mut self) -> Result<(), Setback> {
        in_time(async {
            while !matches!(self.next().await?, Received::Acknowledgement) {}
            Ok(())
        })
        .await?
    }

    /// Queues the acknowledgement of a message. It is sent while waiting for the next message.
    pub(crate) fn acknowledge(&mut self, message: &Publish) -> Result<(), Setback> {
        self.requests.try_ack(message).map_err(given_up)
    }

    /// Receives the next event. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Received, Setback> {
        loop {
            match self.packet().await? {
                Packet::Publish(message) => return Ok(Received::Message(message)),
                Packet::PubAck(_) => return Ok(Received::Acknowledgement),
                _ => {}
            }
        }
    }

    async fn packet(&mut self) -> Result<Packet, Setback> {
        loop {
            match self.events.poll().await {
                Ok(Event::Incoming(packet)) => return Ok(packet),
                Ok(Event::Outgoing(_)) => {}
                Err(error) => return Err(lost(&error)),
            }
        }
    }

    /// Sends DISCONNECT, so that the gateway does not wait for the keep-alive to expire.
    pub(crate) async fn disconnect(mut self) {
        if self.requests.try_disconnect().is_ok() {
            let _ = in_time(async { while self.events.poll().await.is_ok() {} }).await;
        }
    }
}

async fn in_time<T>(answer: impl Future<Output = T>) -> Result<T, Setback> {
    timeout(TIMEOUT, answer).await.map_err(|_| Setback::Passing("the gateway does not respond".to_owned()))
}

/// Classifies a CONNACK error code. The token was just issued, so a gateway that rejects it has changed its key since,
/// and a retry can succeed.
fn refused(code: ConnectReturnCode, has_token: bool) -> Setback {
    let passing = match code {
        ConnectReturnCode::BadUserNamePassword if has_token => "the gateway rejected the token; requesting a new one",
        ConnectReturnCode::NotAuthorized if has_token => "another client of this consumer is connected",
        ConnectReturnCode::ServiceUnavailable => "the gateway is busy",
        ConnectReturnCode::BadUserNamePassword => {
            return Setback::Final(anyhow::anyhow!("the user or the password is wrong"));
        }
        code => return Setback::Final(anyhow::anyhow!("the gateway refused the connection ({code:?})")),
    };
    Setback::Passing(passing.to_owned())
}

fn lost(error: &ConnectionError) -> Setback {
    Setback::Passing(match error {
        ConnectionError::MqttState(StateError::ConnectionAborted) => {
            "the gateway closed the connection (see its log for the reason)".to_owned()
        }
        ConnectionError::MqttState(StateError::AwaitPingResp) => format!("no response to a ping for {KEEP_ALIVE} s"),
        error => format!("the connection is lost: {}", root_cause(error)),
    })
}

/// The event loop accepts no more requests.
#[allow(clippy::needless_pass_by_value, reason = "passed to map_err")]
fn given_up(error: rumqttc_v4::ClientError) -> Setback {
    Setback::Passing(format!("the connection is lost: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_login_is_final_unless_waiting_or_a_new_token_helps() {
        use ConnectReturnCode::{BadClientId, BadUserNamePassword, NotAuthorized, ServiceUnavailable};

        for (code, has_token, passing) in [
            (ServiceUnavailable, false, true),
            (BadUserNamePassword, false, false),
            (BadUserNamePassword, true, true),
            (NotAuthorized, true, true),
            (NotAuthorized, false, false),
            (BadClientId, true, false),
        ] {
            assert_eq!(matches!(refused(code, has_token), Setback::Passing(_)), passing, "{code:?} {has_token}");
        }
    }
}
