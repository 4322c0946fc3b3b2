//! A minimal MQTT 5 client that sends packets only when the test asks it to.

use std::collections::VecDeque;
use std::net::SocketAddr;

use flowsdk::mqtt_serde::control_packet::{MqttControlPacket, MqttPacket};
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::connack::MqttConnAck;
use flowsdk::mqtt_serde::mqttv5::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv5::disconnect::MqttDisconnect;
use flowsdk::mqtt_serde::mqttv5::pingreq::MqttPingReq;
use flowsdk::mqtt_serde::mqttv5::puback::MqttPubAck;
use flowsdk::mqtt_serde::mqttv5::pubcomp::MqttPubComp;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv5::pubrec::MqttPubRec;
use flowsdk::mqtt_serde::mqttv5::pubrel::MqttPubRel;
use flowsdk::mqtt_serde::mqttv5::subscribe::{MqttSubscribe, TopicSubscription};
use flowsdk::mqtt_serde::mqttv5::unsubscribe::MqttUnsubscribe;
use flowsdk::mqtt_serde::mqttv5::will::Will;

use super::mqtt_client::PacketStream;
use super::{AsyncStream, PASSWORD, own_admin};

/// Builds a PUBLISH. [`Mqtt5Client::publish_packet`] gives it a packet id.
pub(crate) fn publication(topic: &str, qos: u8, payload: impl Into<Vec<u8>>) -> MqttPublish {
    MqttPublish::new(qos, topic.to_owned(), None, payload.into(), false, false)
}

/// A CONNECT packet. By default it logs in as the administrator, with a clean session and without keep-alive.
#[derive(Clone)]
pub(crate) struct Mqtt5Login(pub(crate) MqttConnect);

impl Mqtt5Login {
    pub(crate) fn new(client_id: &str) -> Self {
        Self(MqttConnect::new(client_id.to_owned(), None, None, None, 0, true, Vec::new())).user(own_admin(), PASSWORD)
    }

    pub(crate) fn user(mut self, user: &str, password: &str) -> Self {
        (self.0.username, self.0.password) = (Some(user.to_owned()), Some(password.into()));
        self
    }

    pub(crate) fn anonymous(mut self) -> Self {
        (self.0.username, self.0.password) = (None, None);
        self
    }

    /// Resumes or creates a persistent session that expires after this many seconds offline.
    pub(crate) fn persistent(mut self, seconds: u32) -> Self {
        self.0.clean_start = false;
        self.property(Property::SessionExpiryInterval(seconds))
    }

    pub(crate) fn property(mut self, property: Property) -> Self {
        self.0.properties.push(property);
        self
    }

    pub(crate) fn will(mut self, will: Will) -> Self {
        self.0.will = Some(will);
        self
    }

    /// Connects, and panics if the connection is refused.
    pub(crate) async fn connect(&self, addr: SocketAddr) -> Mqtt5Client {
        self.try_connect(addr).await.unwrap_or_else(|refusal| panic!("the connection was refused: {refusal:?}"))
    }

    /// Connects, or returns the CONNACK that refuses the connection.
    pub(crate) async fn try_connect(&self, addr: SocketAddr) -> Result<Mqtt5Client, MqttConnAck> {
        self.connect_over(PacketStream::tcp(addr).await).await
    }

    /// Connects over an existing stream.
    pub(crate) async fn connect_over(&self, stream: Box<dyn AsyncStream>) -> Result<Mqtt5Client, MqttConnAck> {
        let mut packets = PacketStream::new(stream, 5);
        packets.write(&self.0.to_bytes().unwrap()).await.unwrap();
        match packets.next().await {
            Some(MqttPacket::ConnAck5(ack)) if ack.reason_code == 0 => Ok(Mqtt5Client {
                packets,
                skipped: VecDeque::new(),
                session_present: ack.session_present,
                properties: ack.properties.unwrap_or_default(),
            }),
            Some(MqttPacket::ConnAck5(ack)) => {
                assert_eq!(packets.next().await, None, "a refused client is disconnected");
                Err(ack)
            }
            other => panic!("expected CONNACK, got {other:?}"),
        }
    }
}

/// A connected MQTT 5 client. Dropping it closes the connection without DISCONNECT.
pub(crate) struct Mqtt5Client {
    packets: PacketStream,
    /// Messages that arrived while the client waited for a response.
    skipped: VecDeque<MqttPublish>,
    /// Whether CONNACK said that the gateway has a session for this client.
    pub(crate) session_present: bool,
    /// The properties of CONNACK.
    pub(crate) properties: Vec<Property>,
}

impl Mqtt5Client {
    pub(crate) async fn send(&mut self, packet: &impl MqttControlPacket) {
        self.send_bytes(&packet.to_bytes().unwrap()).await;
    }

    /// Ignores write errors: if the gateway has closed the connection, the next read shows why.
    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) {
        let _ = self.packets.write(bytes).await;
    }

    /// Waits for the next packet. Returns `None` if the connection has ended.
    pub(crate) async fn next(&mut self) -> Option<MqttPacket> {
        match self.skipped.pop_front() {
            Some(message) => Some(MqttPacket::Publish5(message)),
            None => self.packets.next().await,
        }
    }

    /// Waits for the next packet that is not a PUBLISH. Earlier messages remain available from [`Self::next`].
    pub(crate) async fn response(&mut self) -> Option<MqttPacket> {
        loop {
            match self.packets.next().await {
                Some(MqttPacket::Publish5(message)) => self.skipped.push_back(message),
                other => return other,
            }
        }
    }

    /// Subscribes. Returns the granted QoS or the reason code of the refusal.
    pub(crate) async fn subscribe(&mut self, filter: &str, qos: u8) -> u8 {
        self.subscribe_with(TopicSubscription::new_simple(filter.to_owned(), qos), Vec::new()).await
    }

    pub(crate) async fn subscribe_with(&mut self, subscription: TopicSubscription, properties: Vec<Property>) -> u8 {
        let id = self.packets.next_id();
        self.send(&MqttSubscribe::new(id, vec![subscription], properties)).await;
        match self.response().await {
            Some(MqttPacket::SubAck5(ack)) if ack.packet_id == id => ack.reason_codes[0],
            other => panic!("expected SUBACK, got {other:?}"),
        }
    }

    /// Unsubscribes. Returns the reason code.
    pub(crate) async fn unsubscribe(&mut self, filter: &str) -> u8 {
        let id = self.packets.next_id();
        self.send(&MqttUnsubscribe::new_single(id, filter.to_owned())).await;
        match self.response().await {
            Some(MqttPacket::UnsubAck5(ack)) if ack.packet_id == id => ack.reason_codes[0],
            other => panic!("expected UNSUBACK, got {other:?}"),
        }
    }

    /// Publishes and completes the handshake. Returns the reason code of PUBACK or PUBREC, or 0 for QoS 0.
    pub(crate) async fn publish(&mut self, topic: &str, qos: u8, payload: impl Into<Vec<u8>>) -> u8 {
        self.publish_packet(publication(topic, qos, payload)).await.0
    }

    /// Like [`Self::publish`], for a retained message with QoS 1.
    pub(crate) async fn retain(&mut self, topic: &str, payload: impl Into<Vec<u8>>) -> u8 {
        self.publish_packet(MqttPublish { retain: true, ..publication(topic, 1, payload) }).await.0
    }

    /// Like [`Self::publish`], but also returns the properties of PUBACK or PUBREC.
    pub(crate) async fn publish_packet(&mut self, message: MqttPublish) -> (u8, Vec<Property>) {
        let qos = message.qos;
        let Some(id) = self.start_publishing(message).await else { return (0, Vec::new()) };
        match self.response().await {
            Some(MqttPacket::PubAck5(ack)) if qos == 1 && ack.packet_id == id => (ack.reason_code, ack.properties),
            Some(MqttPacket::PubRec5(ack)) if qos == 2 && ack.packet_id == id => {
                if ack.reason_code < 0x80 {
                    self.send(&MqttPubRel::new_success(id)).await;
                    assert_eq!(self.response().await, Some(MqttPacket::PubComp5(MqttPubComp::new_success(id))));
                }
                (ack.reason_code, ack.properties)
            }
            other => panic!("expected the acknowledgement of packet {id}, got {other:?}"),
        }
    }

    /// Publishes without waiting for an acknowledgement. Returns the packet id, or `None` for QoS 0.
    pub(crate) async fn start_publishing(&mut self, mut message: MqttPublish) -> Option<u16> {
        message.packet_id = (message.qos > 0).then(|| self.packets.next_id());
        self.send(&message).await;
        message.packet_id
    }

    /// Waits for the next PUBLISH, and does not acknowledge it.
    pub(crate) async fn message(&mut self) -> MqttPublish {
        match self.next().await {
            Some(MqttPacket::Publish5(message)) => message,
            other => panic!("expected PUBLISH, got {other:?}"),
        }
    }

    /// Completes the handshake that the QoS of `message` requires.
    pub(crate) async fn acknowledge(&mut self, message: &MqttPublish) {
        let Some(id) = message.packet_id else { return };
        if message.qos == 1 {
            return self.send(&MqttPubAck::new_success(id)).await;
        }
        self.send(&MqttPubRec::new_success(id)).await;
        assert_eq!(self.response().await, Some(MqttPacket::PubRel5(MqttPubRel::new_success(id))));
        self.send(&MqttPubComp::new_success(id)).await;
    }

    /// Waits for the next PUBLISH and acknowledges it.
    pub(crate) async fn receive(&mut self) -> MqttPublish {
        let message = self.message().await;
        self.acknowledge(&message).await;
        message
    }

    /// Waits until the gateway has read everything that this client has sent.
    pub(crate) async fn ping(&mut self) {
        self.send(&MqttPingReq::new()).await;
        let response = self.response().await;
        assert!(matches!(response, Some(MqttPacket::PingResp5(_))), "expected PINGRESP, got {response:?}");
    }

    /// Waits for the gateway's DISCONNECT and the end of the connection.
    pub(crate) async fn disconnected(&mut self) -> MqttDisconnect {
        match self.response().await {
            Some(MqttPacket::Disconnect5(disconnect)) => {
                assert_eq!(self.packets.next().await, None, "DISCONNECT is the last packet");
                disconnect
            }
            other => panic!("expected DISCONNECT, got {other:?}"),
        }
    }

    /// Sends DISCONNECT, and waits until the gateway has closed the connection.
    pub(crate) async fn disconnect(mut self) {
        self.send(&MqttDisconnect::new_normal()).await;
        assert_eq!(self.response().await, None);
    }
}
