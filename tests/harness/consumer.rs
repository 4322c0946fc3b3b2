//! A WebSocket client that consumes a topic.

use std::collections::VecDeque;

use futures_util::future::{join_all, select_all};
use futures_util::{SinkExt, StreamExt};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use super::with_timeout;

/// A plain or TLS connection.
pub(crate) trait AsyncStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> AsyncStream for S {}

/// A connected consumer.
pub(crate) struct Consumer {
    socket: WebSocketStream<Box<dyn AsyncStream>>,
    /// Notifications that arrived while waiting for a pong, and have not been read yet.
    buffered: VecDeque<Frame>,
}

/// A notification as received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) ack: String,
    pub(crate) description: String,
    pub(crate) action: String,
    /// The header lines after the third.
    pub(crate) headers: Vec<String>,
    pub(crate) body: String,
}

impl Consumer {
    /// Connects, or returns the HTTP status if the upgrade is refused.
    pub(crate) async fn connect(url: &str) -> Result<Self, u16> {
        let addr = url.strip_prefix("ws://").and_then(|rest| rest.split('/').next()).unwrap();
        let stream = with_timeout("connecting to the gateway", TcpStream::connect(addr)).await.unwrap();
        Self::connect_over(Box::new(stream), url).await
    }

    /// Like [`Consumer::connect`], but returns `None` on any failure, such as a stopped gateway.
    pub(crate) async fn try_connect(url: &str) -> Option<Self> {
        let addr = url.strip_prefix("ws://").and_then(|rest| rest.split('/').next()).unwrap();
        let stream: Box<dyn AsyncStream> = Box::new(TcpStream::connect(addr).await.ok()?);
        Some(Self::new(client_async(url, stream).await.ok()?.0))
    }

    /// Like [`Consumer::connect`], over an existing connection.
    pub(crate) async fn connect_over(stream: Box<dyn AsyncStream>, url: &str) -> Result<Self, u16> {
        match with_timeout("connecting a consumer", client_async(url, stream)).await {
            Ok((socket, _)) => Ok(Self::new(socket)),
            Err(Error::Http(response)) => Err(response.status().as_u16()),
            Err(error) => panic!("the consumer could not connect: {error}"),
        }
    }

    fn new(socket: WebSocketStream<Box<dyn AsyncStream>>) -> Self {
        Self { socket, buffered: VecDeque::new() }
    }

    /// Waits for the next notification. Returns `None` if the connection has ended.
    pub(crate) async fn try_next(&mut self) -> Option<Frame> {
        if let Some(frame) = self.buffered.pop_front() {
            return Some(frame);
        }
        loop {
            match self.socket.next().await? {
                Ok(Message::Text(text)) => return Some(Frame::parse(&text)),
                Ok(Message::Close(_)) | Err(_) => return None,
                Ok(_) => {}
            }
        }
    }

    /// Waits for the next message of the JSON protocol. The error is the reason in the gateway's close frame.
    pub(crate) async fn next_json(&mut self) -> Result<Value, String> {
        // One timeout for all frames, because the gateway keeps sending pings.
        with_timeout("the next message", async {
            loop {
                match self.socket.next().await {
                    Some(Ok(Message::Text(text))) => return Ok(serde_json::from_str(&text).unwrap()),
                    Some(Ok(Message::Close(Some(frame)))) => return Err(frame.reason.to_string()),
                    Some(Ok(_)) => {}
                    Some(Err(_)) | None => return Err("the connection was lost".to_owned()),
                }
            }
        })
        .await
    }

    /// Waits for the next notification, without acknowledging it.
    pub(crate) async fn next(&mut self) -> Frame {
        with_timeout("the next notification", self.try_next()).await.expect("the connection ended")
    }

    /// Waits for the next `count` notifications, without acknowledging them.
    pub(crate) async fn take(&mut self, count: usize) -> Vec<Frame> {
        let mut frames = Vec::with_capacity(count);
        for _ in 0..count {
            frames.push(self.next().await);
        }
        frames
    }

    pub(crate) async fn ack(&mut self, frame: &Frame) {
        self.send(&frame.ack).await;
    }

    pub(crate) async fn ack_all(&mut self, frames: &[Frame]) {
        for frame in frames {
            self.ack(frame).await;
        }
    }

    /// Waits for the next notification and acknowledges it.
    pub(crate) async fn receive(&mut self) -> Frame {
        let frame = self.next().await;
        self.ack(&frame).await;
        frame
    }

    /// Returns all unread notifications that the gateway can send now, without acknowledging them.
    ///
    /// The gateway sends a due notification before it reads past a ping, so two pongs in a row prove that none is due.
    /// This covers every request that has been answered. Inputs, processors and releases append their messages later,
    /// so wait for them to finish first.
    pub(crate) async fn drain(&mut self) -> Vec<Frame> {
        loop {
            let before = self.buffered.len();
            self.ping().await;
            self.ping().await;
            if self.buffered.len() == before {
                return self.buffered.drain(..).collect();
            }
        }
    }

    /// Like [`Consumer::drain`], for the JSON protocol. It finds at least one message if any is due.
    pub(crate) async fn drain_json(&mut self) -> Vec<Value> {
        let mut messages = Vec::new();
        for _ in 0..2 {
            self.send_message(Message::Ping("?".into())).await;
            loop {
                match with_timeout("a pong", self.socket.next()).await.expect("the connection ended").unwrap() {
                    Message::Pong(_) => break,
                    Message::Text(text) => messages.push(serde_json::from_str(&text).unwrap()),
                    _ => {}
                }
            }
        }
        messages
    }

    /// Waits for the gateway's next ping, and until the gateway has read the pong.
    pub(crate) async fn answer_next_ping(&mut self) {
        let message = with_timeout("a ping", self.socket.next()).await.expect("the connection ended").unwrap();
        assert!(message.is_ping(), "{message:?}");
        self.ping().await;
        self.ping().await;
    }

    pub(crate) async fn send(&mut self, text: &str) {
        self.send_message(Message::text(text)).await;
    }

    pub(crate) async fn send_binary(&mut self, bytes: Vec<u8>) {
        self.send_message(Message::binary(bytes)).await;
    }

    /// Pings and waits for the pong, which shows that the gateway has read everything sent before. Buffers any
    /// notifications that arrive first.
    pub(crate) async fn ping(&mut self) {
        self.send_message(Message::Ping("?".into())).await;
        self.wait_for_pong().await;
    }

    /// Waits for a pong. Buffers the notifications that arrive first, and returns their number.
    pub(crate) async fn wait_for_pong(&mut self) -> usize {
        let before = self.buffered.len();
        with_timeout("a pong", async {
            loop {
                match self.socket.next().await.expect("the connection ended").unwrap() {
                    Message::Pong(_) => return,
                    Message::Text(text) => self.buffered.push_back(Frame::parse(&text)),
                    Message::Ping(_) => {}
                    other => panic!("{other:?}"),
                }
            }
        })
        .await;
        self.buffered.len() - before
    }

    /// Sends a ping without waiting for the pong. Returns whether the write succeeded.
    pub(crate) async fn try_ping(&mut self, payload: &[u8]) -> bool {
        self.socket.send(Message::Ping(payload.to_vec().into())).await.is_ok()
    }

    async fn send_message(&mut self, message: Message) {
        with_timeout("sending to the gateway", self.socket.send(message)).await.expect("the connection ended");
    }

    /// Sends a text message. Returns whether the write succeeded.
    pub(crate) async fn try_send(&mut self, text: &str) -> bool {
        with_timeout("sending to the gateway", self.socket.send(Message::text(text))).await.is_ok()
    }

    /// Acknowledges a notification. Returns whether the write succeeded.
    pub(crate) async fn try_ack(&mut self, frame: &Frame) -> bool {
        self.try_send(&frame.ack).await
    }

    /// Sends a close frame, and waits until the gateway has read it and all earlier acknowledgements.
    pub(crate) async fn close(mut self) {
        with_timeout("closing", async {
            let _ = self.socket.close(None).await;
            while let Some(Ok(_)) = self.socket.next().await {}
        })
        .await;
    }

    /// Sends a close frame with `code`, and waits until the gateway has read it.
    pub(crate) async fn close_with(mut self, code: u16) {
        let frame = CloseFrame { code: code.into(), reason: Default::default() };
        with_timeout("closing", async {
            let _ = self.socket.close(Some(frame)).await;
            while let Some(Ok(_)) = self.socket.next().await {}
        })
        .await;
    }

    /// Discards messages until the gateway closes the connection. Returns the close code, if there is one.
    pub(crate) async fn wait_for_close(&mut self) -> Option<u16> {
        with_timeout("the gateway's close frame", async {
            loop {
                match self.socket.next().await {
                    Some(Ok(Message::Close(frame))) => {
                        let code = frame.map(|frame| CloseCode::into(frame.code));
                        // Send the close reply.
                        let _ = self.socket.flush().await;
                        return code;
                    }
                    Some(Ok(_)) => {}
                    Some(Err(_)) | None => return None,
                }
            }
        })
        .await
    }

    /// Returns the close code of a connection that has received only pings, without answering them. A late pong would
    /// reset the connection before the close frame is read.
    pub(crate) async fn wait_for_close_without_pongs(mut self) -> u16 {
        const EMPTY_PING: u16 = 0x8900;
        const CLOSE: u8 = 0x88;
        let stream = self.socket.get_mut();
        with_timeout("the gateway's close frame", async {
            let mut header = EMPTY_PING;
            while header == EMPTY_PING {
                header = stream.read_u16().await.unwrap();
            }
            assert_eq!(header.to_be_bytes()[0], CLOSE);
            stream.read_u16().await.unwrap()
        })
        .await
    }
}

/// Waits for a total of `count` notifications on these clients, without acknowledging them. Returns them by client.
pub(crate) async fn receive_shared<const N: usize>(mut clients: [&mut Consumer; N], count: usize) -> [Vec<Frame>; N] {
    let mut shares = [const { Vec::new() }; N];
    for _ in 0..count {
        let (frame, client, _) = select_all(clients.iter_mut().map(|client| Box::pin(client.next()))).await;
        shares[client].push(frame);
    }
    shares
}

/// Runs [`Consumer::drain`] on all consumers concurrently.
pub(crate) async fn drain_all<'a>(consumers: impl IntoIterator<Item = &'a mut Consumer>) -> Vec<Frame> {
    join_all(consumers.into_iter().map(Consumer::drain)).await.concat()
}

impl Frame {
    #[track_caller]
    pub(super) fn parse(text: &str) -> Self {
        let (header, body) = text.split_once("\n\n").unwrap_or_else(|| panic!("no blank line in {text:?}"));
        let mut lines = header.split('\n').map(str::to_owned);
        let mut line = || lines.next().unwrap_or_else(|| panic!("fewer than three header lines in {text:?}"));
        let ack = line();
        let description = line();
        let action = line();
        Self { ack, description, action, headers: lines.collect(), body: body.to_owned() }
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error} in {:?}", self.body))
    }

    /// The number in the `message-id` line.
    #[track_caller]
    pub(crate) fn message_id(&self) -> u64 {
        let ids: Vec<_> = self.headers.iter().filter_map(|line| line.strip_prefix("message-id:")).collect();
        assert_eq!(ids.len(), 1, "{:?}", self.headers);
        assert!(ids[0].bytes().all(|digit| digit.is_ascii_digit()), "{:?}", self.headers);
        ids[0].parse().unwrap()
    }
}
