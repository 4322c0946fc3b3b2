//! A minimal MQTT 3 client that sends packets only when the test asks it to.

use std::net::SocketAddr;

use bytes::BytesMut;
use flowsdk::mqtt_serde::control_packet::{MqttControlPacket, MqttPacket};
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::disconnect::MqttDisconnect;
use flowsdk::mqtt_serde::mqttv3::puback::MqttPubAck;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use flowsdk::mqtt_serde::mqttv3::unsubscribe::MqttUnsubscribe;
use flowsdk::mqtt_serde::parser::ParseOk;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{AsyncStream, Frame, with_timeout};

/// A connection that carries the packets of one MQTT version.
pub(super) struct PacketStream {
    stream: Box<dyn AsyncStream>,
    buffer: BytesMut,
    level: u8,
    last_id: u16,
}

impl PacketStream {
    pub(super) fn new(stream: Box<dyn AsyncStream>, level: u8) -> Self {
        Self { stream, buffer: BytesMut::new(), level, last_id: 0 }
    }

    /// Opens a TCP connection. Nagle's algorithm is off, because it delays a packet that follows an unanswered one.
    pub(super) async fn tcp(addr: SocketAddr) -> Box<dyn AsyncStream> {
        let socket = TcpStream::connect(addr).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Box::new(socket)
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Waits for the next packet. Returns `None` if the connection has ended, and panics if the packet is malformed.
    pub(super) async fn next(&mut self) -> Option<MqttPacket> {
        with_timeout("the next packet", async {
            loop {
                if let Some(length) = self.complete_packet_length() {
                    let bytes = self.buffer.split_to(length);
                    match MqttPacket::from_bytes_with_version(&bytes, self.level) {
                        Ok(ParseOk::Packet(packet, _)) => return Some(packet),
                        other => panic!("malformed packet {:x?}: {other:?}", &bytes[..length.min(100)]),
                    }
                }
                if self.stream.read_buf(&mut self.buffer).await.unwrap_or(0) == 0 {
                    return None;
                }
            }
        })
        .await
    }

    fn complete_packet_length(&self) -> Option<usize> {
        let digits = self.buffer.iter().skip(1).position(|byte| byte & 0x80 == 0)? + 1;
        let body = self.buffer[1..=digits].iter().rev().fold(0, |sum, byte| (sum << 7) | usize::from(byte & 0x7f));
        Some(1 + digits + body).filter(|length| *length <= self.buffer.len())
    }

    pub(super) fn next_id(&mut self) -> u16 {
        self.last_id = self.last_id % u16::MAX + 1;
        self.last_id
    }
}

/// A connected MQTT 3 client.
pub(crate) struct MqttClient {
    packets: PacketStream,
    /// Whether CONNACK said that the gateway has a session for this client.
    pub(crate) session_present: bool,
}

impl MqttClient {
    /// Connects, or returns the CONNACK return code if the login is refused.
    pub(crate) async fn connect(addr: SocketAddr, id: &str, user: &str, password: &str) -> Result<Self, u8> {
        let mut connect = MqttConnect::new(id.to_owned(), 0, true);
        (connect.username, connect.password) = (Some(user.to_owned()), Some(password.as_bytes().to_vec()));
        Self::connect_as(addr, &connect).await
    }

    pub(crate) async fn connect_as(addr: SocketAddr, connect: &MqttConnect) -> Result<Self, u8> {
        Self::connect_over(PacketStream::tcp(addr).await, connect).await
    }

    /// Opens a connection without sending CONNECT.
    pub(crate) async fn open_socket(addr: SocketAddr) -> Self {
        Self { packets: PacketStream::new(PacketStream::tcp(addr).await, 4), session_present: false }
    }

    /// Connects over an existing stream.
    pub(crate) async fn connect_over(stream: Box<dyn AsyncStream>, connect: &MqttConnect) -> Result<Self, u8> {
        Self::handshake(stream, &connect.to_bytes().unwrap()).await
    }

    /// Connects with a raw CONNECT packet, such as one that the codec refuses to encode.
    pub(crate) async fn connect_with_bytes(addr: SocketAddr, connect: &[u8]) -> Result<Self, u8> {
        Self::handshake(PacketStream::tcp(addr).await, connect).await
    }

    /// Encodes a CONNECT with a keep-alive of 60 s, for a protocol name and level. The first of `fields` is the client
    /// id.
    pub(crate) fn connect_packet((name, level): (&str, u8), flags: u8, fields: &[&str]) -> Vec<u8> {
        let string = |text: &str| [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat();
        let mut body = [string(name), vec![level, flags, 0, 60]].concat();
        body.extend(fields.iter().flat_map(|field| string(field)));
        let length = match body.len() {
            length @ ..128 => vec![length as u8],
            length => vec![length as u8 | 0x80, u8::try_from(length >> 7).unwrap()],
        };
        [vec![0x10], length, body].concat()
    }

    async fn handshake(stream: Box<dyn AsyncStream>, connect: &[u8]) -> Result<Self, u8> {
        let mut client = Self { packets: PacketStream::new(stream, 4), session_present: false };
        client.send_bytes(connect).await;
        match client.next().await {
            Some(MqttPacket::ConnAck3(ack)) if ack.return_code == 0 => {
                Ok(Self { session_present: ack.session_present, ..client })
            }
            Some(MqttPacket::ConnAck3(ack)) => {
                assert_eq!(client.next().await, None, "a refused client is disconnected");
                Err(ack.return_code)
            }
            other => panic!("expected CONNACK, got {other:?}"),
        }
    }

    pub(crate) async fn send(&mut self, packet: &impl MqttControlPacket) {
        self.send_bytes(&packet.to_bytes().unwrap()).await;
    }

    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) {
        self.packets.write(bytes).await.unwrap();
    }

    /// Waits for the next packet. Returns `None` if the connection has ended.
    pub(crate) async fn next(&mut self) -> Option<MqttPacket> {
        self.packets.next().await
    }

    /// Subscribes. Returns the granted QoS, or 0x80 on failure.
    pub(crate) async fn subscribe(&mut self, filter: &str, qos: u8) -> u8 {
        let topics = vec![SubscriptionTopic { topic_filter: filter.to_owned(), qos }];
        let id = self.packets.next_id();
        self.send(&MqttSubscribe::new(id, topics)).await;
        match self.next().await {
            Some(MqttPacket::SubAck3(ack)) if ack.message_id == id => ack.return_codes[0],
            other => panic!("expected SUBACK, got {other:?}"),
        }
    }

    pub(crate) async fn unsubscribe(&mut self, filter: &str) {
        let id = self.packets.next_id();
        self.send(&MqttUnsubscribe::new(id, vec![filter.to_owned()])).await;
        assert!(matches!(self.next().await, Some(MqttPacket::UnsubAck3(ack)) if ack.message_id == id));
    }

    /// Publishes without waiting for an acknowledgement. Returns the packet id, or `None` for QoS 0.
    pub(crate) async fn publish(&mut self, topic: &str, qos: u8, payload: impl Into<Vec<u8>>) -> Option<u16> {
        let id = (qos > 0).then(|| self.packets.next_id());
        self.send(&MqttPublish::new(topic.to_owned(), qos, payload.into(), id, false, false)).await;
        id
    }

    /// Publishes with QoS 1, ignoring write errors.
    pub(crate) async fn try_publish(&mut self, topic: &str, payload: impl Into<Vec<u8>>) {
        let packet = MqttPublish::new(topic.to_owned(), 1, payload.into(), Some(self.packets.next_id()), false, false);
        let _ = self.packets.write(&packet.to_bytes().unwrap()).await;
    }

    /// Publishes an oversized message, and asserts that the gateway closes the connection.
    pub(crate) async fn publish_oversized(&mut self, topic: &str, bytes: usize) {
        self.try_publish(topic, vec![b'x'; bytes]).await;
        assert_eq!(self.next().await, None, "an oversized message must not be acknowledged");
    }

    /// Waits for the next PUBLISH.
    pub(crate) async fn message(&mut self) -> MqttPublish {
        match self.next().await {
            Some(MqttPacket::Publish3(message)) => message,
            other => panic!("expected PUBLISH, got {other:?}"),
        }
    }

    pub(crate) async fn acknowledge(&mut self, message: &MqttPublish) {
        self.send(&MqttPubAck::new(message.message_id.unwrap())).await;
    }

    /// Waits for the next notification and acknowledges it.
    pub(crate) async fn receive(&mut self) -> Frame {
        let message = self.message().await;
        self.acknowledge(&message).await;
        Frame::parse(&format!("\n{}", String::from_utf8(message.payload).unwrap()))
    }

    pub(crate) async fn disconnect(mut self) {
        self.send(&MqttDisconnect::new()).await;
        assert_eq!(self.next().await, None);
    }
}
