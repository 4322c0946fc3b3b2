//! A minimal MQTT client that sends packets only when the test asks it to.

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

/// A connected client.
pub(crate) struct MqttClient {
    stream: Box<dyn AsyncStream>,
    buffer: BytesMut,
    last_id: u16,
}

impl MqttClient {
    /// Connects, or returns the CONNACK return code if the login is refused.
    pub(crate) async fn connect(addr: SocketAddr, id: &str, user: &str, password: &str) -> Result<Self, u8> {
        let mut connect = MqttConnect::new(id.to_owned(), 0, true);
        (connect.username, connect.password) = (Some(user.to_owned()), Some(password.as_bytes().to_vec()));
        Self::connect_as(addr, &connect).await
    }

    pub(crate) async fn connect_as(addr: SocketAddr, connect: &MqttConnect) -> Result<Self, u8> {
        Self::connect_over(Box::new(TcpStream::connect(addr).await.unwrap()), connect).await
    }

    /// Opens a connection without sending CONNECT.
    pub(crate) async fn open_socket(addr: SocketAddr) -> Self {
        Self { stream: Box::new(TcpStream::connect(addr).await.unwrap()), buffer: BytesMut::new(), last_id: 0 }
    }

    /// Connects over an existing stream.
    pub(crate) async fn connect_over(stream: Box<dyn AsyncStream>, connect: &MqttConnect) -> Result<Self, u8> {
        Self::handshake(stream, &connect.to_bytes().unwrap()).await
    }

    /// Connects with a raw CONNECT packet, such as one that the codec refuses to encode.
    pub(crate) async fn connect_with_bytes(addr: SocketAddr, connect: &[u8]) -> Result<Self, u8> {
        Self::handshake(Box::new(TcpStream::connect(addr).await.unwrap()), connect).await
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
        let mut client = Self { stream, buffer: BytesMut::new(), last_id: 0 };
        client.send_bytes(connect).await;
        match client.next().await {
            Some(MqttPacket::ConnAck3(ack)) if ack.return_code == 0 => Ok(client),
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
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Waits for the next packet. Returns `None` if the connection has ended.
    pub(crate) async fn next(&mut self) -> Option<MqttPacket> {
        with_timeout("the next packet", async {
            loop {
                if self.buffer.len() >= 2
                    && let Ok(ParseOk::Packet(packet, length)) = MqttPacket::from_bytes_v3(&self.buffer)
                {
                    drop(self.buffer.split_to(length));
                    return Some(packet);
                }
                if self.stream.read_buf(&mut self.buffer).await.unwrap_or(0) == 0 {
                    return None;
                }
            }
        })
        .await
    }

    fn next_id(&mut self) -> u16 {
        self.last_id += 1;
        self.last_id
    }

    /// Subscribes. Returns the granted QoS, or 0x80 on failure.
    pub(crate) async fn subscribe(&mut self, filter: &str, qos: u8) -> u8 {
        let topics = vec![SubscriptionTopic { topic_filter: filter.to_owned(), qos }];
        let id = self.next_id();
        self.send(&MqttSubscribe::new(id, topics)).await;
        match self.next().await {
            Some(MqttPacket::SubAck3(ack)) if ack.message_id == id => ack.return_codes[0],
            other => panic!("expected SUBACK, got {other:?}"),
        }
    }

    pub(crate) async fn unsubscribe(&mut self, filter: &str) {
        let id = self.next_id();
        self.send(&MqttUnsubscribe::new(id, vec![filter.to_owned()])).await;
        assert!(matches!(self.next().await, Some(MqttPacket::UnsubAck3(ack)) if ack.message_id == id));
    }

    /// Publishes without waiting for an acknowledgement. Returns the packet id, or `None` for QoS 0.
    pub(crate) async fn publish(&mut self, topic: &str, qos: u8, payload: impl Into<Vec<u8>>) -> Option<u16> {
        let id = (qos > 0).then(|| self.next_id());
        self.send(&MqttPublish::new(topic.to_owned(), qos, payload.into(), id, false, false)).await;
        id
    }

    /// Publishes with QoS 1, ignoring write errors.
    pub(crate) async fn try_publish(&mut self, topic: &str, payload: impl Into<Vec<u8>>) {
        let packet = MqttPublish::new(topic.to_owned(), 1, payload.into(), Some(self.next_id()), false, false);
        let _ = self.stream.write_all(&packet.to_bytes().unwrap()).await;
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
