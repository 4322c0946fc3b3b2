//! The client side of the consumer protocol, over WebSocket or MQTT.
//!
//! Requests a token, connects, receives frames and acknowledges them. Failures are reported as a [`ConnectError`],
//! which says whether a retry may succeed.

use std::future::Future;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::{SinkExt, StreamExt};
use rumqttc_v4::Publish;
use serde_json::{Value, json};
use tidegate_base::notification_frame::{BASE64_HEADER, LATE_HEADER};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Interval, interval, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_util::sync::CancellationToken;

use super::mqtt::{MqttClient, MqttEvent};
use super::retry::ConnectError;
use super::{GatewayClient, REQUEST_TIMEOUT, Socket};
use crate::cli::terminal::escape_line;

/// Time allowed for the closing handshake before the socket is dropped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pings detect a broken connection. If nothing arrives between two pings, the connection is considered lost.
const PING_INTERVAL: Duration = Duration::from_secs(60);

/// Identifies a consumer and selects its transport.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsumerSpec<'a> {
    /// The topic to consume.
    pub(crate) subscription: &'a str,
    /// The name under which the gateway retains unacknowledged messages.
    pub(crate) subscriber: &'a str,
    /// Whether messages are shared among all clients with the same subscriber name.
    pub(crate) shared: bool,
    /// Whether to consume the non-persistent topic of this name.
    pub(crate) non_persistent: bool,
    /// The name of this client within a shared consumer.
    pub(crate) consumer: Option<&'a str>,
    /// Connect over MQTT with this client id. `None` selects the WebSocket protocol.
    pub(crate) mqtt_client_id: Option<&'a str>,
}

impl ConsumerSpec<'_> {
    /// Connects with a new token.
    pub(crate) async fn open(&self, client: &GatewayClient) -> Result<Consumer, ConnectError> {
        let token = self.request_token(client).await?;
        if let Some(id) = self.mqtt_client_id {
            // For a shared consumer, the client id is the consumer name.
            let mut mqtt = MqttClient::open(client, self.consumer.unwrap_or(id), Some(&token)).await?;
            let topic = format!("notification2/{}", self.subscription);
            mqtt.subscribe(&topic).await?;
            return Ok(Consumer(Transport::Mqtt(mqtt, topic)));
        }
        let mut path = with_parameter("/notification2/consumer/?", "token", &token);
        if let Some(name) = self.consumer {
            path = with_parameter(&format!("{path}&"), "consumer", name);
        }
        let mut pings = interval(PING_INTERVAL);
        pings.reset();
        Ok(Consumer(Transport::WebSocket { socket: client.websocket(&path, None).await?, pings, awaiting_pong: false }))
    }

    async fn request_token(&self, client: &GatewayClient) -> Result<String, ConnectError> {
        let Self { subscription, subscriber, shared, non_persistent, .. } = self;
        let request = json!({
            "subscription": subscription, "subscriber": subscriber, "shared": shared, "nonPersistent": non_persistent,
        });
        let response = client.post("/notification2/token", &request).await?;
        let token = response.get("token").and_then(Value::as_str);
        Ok(token.context("the gateway's token response contains no token").map_err(ConnectError::Fatal)?.to_owned())
    }

    /// Deletes the consumer. The gateway drops its pending messages.
    pub(crate) async fn unsubscribe(&self, client: &GatewayClient) -> anyhow::Result<()> {
        let token = match self.request_token(client).await {
            Ok(token) => token,
            Err(ConnectError::Fatal(error)) => return Err(error),
            Err(ConnectError::Transient(reason)) => anyhow::bail!("failed to unsubscribe: {reason}"),
        };
        client.post(&with_parameter("/notification2/unsubscribe?", "token", &token), &json!({})).await?;
        Ok(())
    }
}

/// A connected consumer.
pub(crate) struct Consumer(Transport);

#[allow(clippy::large_enum_variant, reason = "only one instance exists at a time")]
enum Transport {
    WebSocket {
        socket: Socket,
        pings: Interval,
        /// True if nothing has been received since the last ping.
        awaiting_pong: bool,
    },
    /// The connection and the subscribed topic.
    Mqtt(MqttClient, String),
}

/// A received message that must be acknowledged.
pub(crate) struct Notification {
    /// The frame. Over MQTT its first line is empty, because the packet is acknowledged instead.
    pub(crate) text: String,
    packet: Option<Publish>,
}

impl Consumer {
    /// Receives the next message. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Notification, ConnectError> {
        match &mut self.0 {
            Transport::WebSocket { socket, pings, awaiting_pong } => loop {
                let message = tokio::select! {
                    biased;
                    _ = pings.tick() => {
                        if *awaiting_pong {
                            return Err(ConnectError::Transient(format!(
                                "no response to a ping for {} s",
                                PING_INTERVAL.as_secs()
                            )));
                        }
                        *awaiting_pong = true;
                        send(socket, Message::Ping(Default::default())).await?;
                        continue;
                    }
                    message = socket.next() => message,
                };
                *awaiting_pong = false;
                match message {
                    Some(Ok(Message::Text(text))) => {
                        return Ok(Notification { text: text.as_str().to_owned(), packet: None });
                    }
                    // Reconnecting would recreate the consumer.
                    Some(Ok(Message::Close(Some(frame)))) if frame.code == CloseCode::Normal => {
                        return Err(ConnectError::Fatal(anyhow::anyhow!("the consumer was unsubscribed")));
                    }
                    Some(Ok(Message::Close(frame))) => {
                        return Err(ConnectError::Transient(describe_close(frame.as_ref())));
                    }
                    Some(Ok(_)) => {}
                    Some(Err(error)) => return Err(error.into()),
                    None => return Err(ConnectError::Transient("connection lost".to_owned())),
                }
            },
            Transport::Mqtt(mqtt, _) => loop {
                if let MqttEvent::Message(packet) = mqtt.next().await? {
                    let text = format!("\n{}", String::from_utf8_lossy(&packet.payload));
                    return Ok(Notification { text, packet: Some(packet) });
                }
            },
        }
    }

    /// Acknowledges a message, so that the gateway can drop it.
    pub(crate) async fn acknowledge(&mut self, notification: &Notification) -> Result<(), ConnectError> {
        match (&mut self.0, &notification.packet) {
            (Transport::Mqtt(mqtt, _), Some(packet)) => mqtt.acknowledge(packet),
            (Transport::WebSocket { socket, .. }, _) => send(socket, Message::text(notification.frame().ack)).await,
            (Transport::Mqtt(..), None) => Ok(()),
        }
    }

    /// Closes the connection after the gateway has read the last acknowledgement. If the gateway does not confirm in
    /// time, the message may be redelivered, as after any lost connection.
    pub(crate) async fn close(self) {
        let closing = async {
            match self.0 {
                Transport::WebSocket { mut socket, .. } => {
                    let close_frame = CloseFrame { code: CloseCode::Normal, reason: Default::default() };
                    if socket.close(Some(close_frame)).await.is_ok() {
                        while let Some(Ok(_)) = socket.next().await {}
                    }
                }
                Transport::Mqtt(mut mqtt, topic) => {
                    if mqtt.subscribe(&topic).await.is_ok() {
                        mqtt.disconnect().await;
                    }
                }
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }
}

impl Notification {
    pub(crate) fn frame(&self) -> ParsedFrame<'_> {
        ParsedFrame::parse(&self.text)
    }
}

/// The parts of a consumer protocol frame that the commands use.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ParsedFrame<'a> {
    /// Line 1: the id to send back as the acknowledgement.
    pub(crate) ack: &'a str,
    /// Line 2: `/<tenant>/<type>/<source>`.
    pub(crate) description: &'a str,
    /// Line 3: the action, such as `CREATE`.
    pub(crate) action: &'a str,
    /// Everything after the blank line.
    pub(crate) body: &'a str,
    /// Whether the body is Base64-encoded binary data.
    pub(crate) base64: bool,
    /// Whether the message was set aside, and follows later ones of its source.
    pub(crate) is_late: bool,
    /// The value of the `message-id` header.
    pub(crate) message_id: Option<u64>,
}

impl<'a> ParsedFrame<'a> {
    /// Never fails: unknown headers are skipped, and missing lines are treated as empty.
    pub(crate) fn parse(text: &'a str) -> Self {
        let (headers, body) = text.split_once("\n\n").unwrap_or((text, ""));
        let mut lines = headers.split('\n');
        let mut next_line = || lines.next().unwrap_or_default();
        let ack = next_line();
        let description = next_line();
        let action = next_line();
        let mut base64 = false;
        let mut is_late = false;
        let mut message_id = None;
        for line in lines {
            base64 |= line == BASE64_HEADER;
            is_late |= line == LATE_HEADER;
            message_id = message_id.or_else(|| line.strip_prefix("message-id:")?.trim().parse().ok());
        }
        Self { ack, description, action, body, base64, is_late, message_id }
    }

    /// Formats description, action and body as one line. A missing part is `-`, a binary body has the prefix
    /// `base64:`, and the action of a late result has the suffix `,late`.
    pub(crate) fn to_line(&self) -> String {
        let part = |text: &str| if text.is_empty() { "-".to_owned() } else { text.replace(['\n', '\r'], " ") };
        let prefix = if self.base64 { "base64:" } else { "" };
        let late = if self.is_late { ",late" } else { "" };
        let line = format!("{} {}{late} {prefix}{}", part(self.description), part(self.action), part(self.body));
        format!("{}\n", escape_line(&line))
    }
}

fn with_parameter(path: &str, name: &str, value: &str) -> String {
    let value: String = form_urlencoded::byte_serialize(value.as_bytes()).collect();
    format!("{path}{name}={value}")
}

/// Returns a token that is cancelled on SIGINT or SIGTERM.
pub(crate) fn stop_token() -> anyhow::Result<CancellationToken> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    let stop = CancellationToken::new();
    let signal_stop = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        signal_stop.cancel();
    });
    Ok(stop)
}

/// Runs `work` to completion, or returns `None` if `stop` is cancelled first.
pub(crate) async fn unless_stopped<T>(stop: &CancellationToken, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = stop.cancelled() => None,
        output = work => Some(output),
    }
}

/// Sends a message, with a timeout.
async fn send(socket: &mut Socket, message: Message) -> Result<(), ConnectError> {
    match timeout(REQUEST_TIMEOUT, socket.send(message)).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(ConnectError::Transient("timed out sending an acknowledgement to the gateway".to_owned())),
    }
}

fn describe_close(frame: Option<&CloseFrame>) -> String {
    match frame {
        Some(frame) if frame.reason.is_empty() => format!("the gateway closed the connection ({})", frame.code),
        Some(frame) => format!("the gateway closed the connection ({}: {})", frame.code, frame.reason),
        None => "the gateway closed the connection".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parse_skips_unknown_headers() {
        let text = "CAA=\n/edge/measurements/1001\nCREATE\nmessage-id:7\nx-future: 1\n\n{\"id\":\"1\"}";
        let frame = ParsedFrame::parse(text);
        assert_eq!((frame.ack, frame.message_id), ("CAA=", Some(7)));
        assert_eq!(frame.to_line(), "/edge/measurements/1001 CREATE {\"id\":\"1\"}\n");
    }

    #[test]
    fn unknown_frames_keep_their_ack_and_print_as_one_line() {
        for (text, ack, line) in [
            ("a1\n/edge/gap/subA\nCREATE\n\n", "a1", "/edge/gap/subA CREATE -\n"),
            ("a1\n/edge/new/1\nMOVE\n\nx\ny\r\n\nz", "a1", "/edge/new/1 MOVE x y   z\n"),
            ("a1\n\nbody", "a1", "- - body\n"),
            ("a1\n/t/a/1\nCREATE\ncontent-transfer-encoding:base64\n\n//4=", "a1", "/t/a/1 CREATE base64://4=\n"),
            ("a1\n/t/a/1\nCREATE\nlate:true\n\n{}", "a1", "/t/a/1 CREATE,late {}\n"),
            ("a1", "a1", "- - -\n"),
            ("", "", "- - -\n"),
        ] {
            let frame = ParsedFrame::parse(text);
            assert_eq!((frame.ack, frame.to_line().as_str()), (ack, line), "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn any_text_yields_an_ack_and_one_line(text in ".*(\n.*){0,6}") {
            let frame = ParsedFrame::parse(&text);
            prop_assert_eq!(frame.ack, text.split('\n').next().unwrap());
            prop_assert_eq!(frame.to_line().matches(['\n', '\r']).count(), 1);
        }
    }

    #[test]
    fn query_parameters_are_encoded() {
        assert_eq!(with_parameter("/x?", "token", "a.b-c_d"), "/x?token=a.b-c_d");
        assert_eq!(with_parameter("/x?", "consumer", "a+b&c d"), "/x?consumer=a%2Bb%26c+d");
    }
}
