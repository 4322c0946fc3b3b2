//! Encodes the client's packets.

use bytes::BytesMut;
use rumqttc as v5;
use rumqttc::QoS;
use rumqttc_v4 as v3;

use super::broker_uri::{BrokerLogin, BrokerProtocolVersion, MAX_STRING_BYTES};
use super::packets::{BrokerLimits, ClientOptions, MAX_IN_FLIGHT, RemoteAck, RemoteFilter, RemoteMessage};
use crate::failure::{ClientFailure, ClientFailureKind};

pub(super) const PINGREQ: [u8; 2] = [0xc0, 0];
pub(super) const DISCONNECT: [u8; 2] = [0xe0, 0];
/// Precedes the protocol level in a CONNECT.
const PROTOCOL_NAME: &[u8] = b"\0\x04MQTT";
/// Mosquitto's addition to the protocol level.
const BRIDGE_FLAG: u8 = 0x80;

/// Queues packets for the broker. A packet that fails leaves nothing in the queue.
pub struct RemotePacketEncoder {
    /// What the broker accepts on this connection.
    pub limits: BrokerLimits,
    pub(super) buffer: BytesMut,
    version: BrokerProtocolVersion,
    is_bridge: bool,
}

impl RemotePacketEncoder {
    pub(super) fn new(version: BrokerProtocolVersion, is_bridge: bool) -> Self {
        Self { limits: BrokerLimits::V3, buffer: BytesMut::new(), version, is_bridge }
    }

    pub(super) fn connect(
        &mut self,
        login: &BrokerLogin,
        password: Option<String>,
        options: &ClientOptions,
    ) -> Result<(), ClientFailure> {
        match self.version {
            BrokerProtocolVersion::V3 => self.connect_v3(login, password, options),
            BrokerProtocolVersion::V5 => self.connect_v5(login, password, options),
        }
    }

    fn connect_v3(
        &mut self,
        login: &BrokerLogin,
        password: Option<String>,
        options: &ClientOptions,
    ) -> Result<(), ClientFailure> {
        let auth = match (login.user.clone(), password.map(Into::into)) {
            (Some(username), Some(password)) => v3::ConnectAuth::UsernamePassword { username, password },
            (Some(username), None) => v3::ConnectAuth::Username { username },
            (None, _) => v3::ConnectAuth::None,
        };
        let will = login.options.will.as_ref();
        let connect = v3::Connect {
            keep_alive: login.keep_alive_seconds(),
            client_id: options.client_id.clone(),
            clean_session: options.session_seconds.is_none(),
            last_will: will.map(|will| v3::LastWill::new(&will.topic, &*will.payload, to_qos(will.qos), will.retained)),
            auth,
        };
        self.append(|bytes| connect.write(bytes))?;
        if self.is_bridge
            && let Some(start) = self.buffer.windows(PROTOCOL_NAME.len()).position(|bytes| bytes == PROTOCOL_NAME)
        {
            self.buffer[start + PROTOCOL_NAME.len()] |= BRIDGE_FLAG;
        }
        Ok(())
    }

    fn connect_v5(
        &mut self,
        login: &BrokerLogin,
        password: Option<String>,
        options: &ClientOptions,
    ) -> Result<(), ClientFailure> {
        let auth = match (login.user.clone(), password.map(Into::into)) {
            (Some(username), Some(password)) => v5::ConnectAuth::UsernamePassword { username, password },
            (Some(username), None) => v5::ConnectAuth::Username { username },
            (None, Some(password)) => v5::ConnectAuth::Password { password },
            (None, None) => v5::ConnectAuth::None,
        };
        let will = login.options.will.as_ref();
        let will =
            will.map(|will| v5::LastWill::new(&will.topic, &*will.payload, to_qos(will.qos), will.retained, None));
        // No maximum packet size is announced, because the broker would drop larger messages without our counting them.
        let properties = options.session_seconds.map(|seconds| v5::ConnectProperties {
            session_expiry_interval: Some(seconds),
            receive_maximum: Some(MAX_IN_FLIGHT),
            ..v5::ConnectProperties::new()
        });
        let connect = v5::Connect {
            keep_alive: login.keep_alive_seconds(),
            client_id: options.client_id.clone(),
            clean_start: options.session_seconds.is_none(),
            properties,
        };
        self.append(|bytes| connect.write(&will, &auth, bytes))
    }

    /// Queues a SUBSCRIBE for one filter, with the QoS capped at the broker's maximum.
    pub fn subscribe(&mut self, pkid: u16, request: RemoteFilter<'_>) -> Result<(), ClientFailure> {
        let qos = to_qos(request.qos.min(self.limits.max_qos));
        if self.version == BrokerProtocolVersion::V3 {
            return self.append(|bytes| v3::Subscribe { pkid, ..v3::Subscribe::new(request.filter, qos) }.write(bytes));
        }
        let filter = v5::SubscribeFilter {
            path: request.filter.to_owned(),
            qos,
            nolocal: self.is_bridge,
            preserve_retain: self.is_bridge,
            retain_forward_rule: request.retained,
        };
        self.append(|bytes| v5::Subscribe { pkid, filters: vec![filter], properties: None }.write(bytes))
    }

    /// Queues one UNSUBSCRIBE for all `filters`.
    pub fn unsubscribe(&mut self, pkid: u16, filters: Vec<String>) -> Result<(), ClientFailure> {
        if self.version == BrokerProtocolVersion::V3 {
            return self.append(|bytes| v3::Unsubscribe { pkid, topics: filters }.write(bytes));
        }
        self.append(|bytes| v5::Unsubscribe { pkid, filters, properties: None }.write(bytes))
    }

    /// Fails if the message cannot be encoded or is too large for the broker, which would close the connection.
    pub fn publish(&mut self, message: RemoteMessage) -> Result<(), ClientFailure> {
        let RemoteMessage { topic, payload, qos, retain, packet_id, is_duplicate, properties } = message;
        if !(1..=MAX_STRING_BYTES).contains(&topic.len()) {
            let reason =
                format!("the topic must have 1 to {MAX_STRING_BYTES} bytes once its placeholders are replaced");
            return Err(ClientFailure::message_refused(reason));
        }
        let (pkid, dup) = if qos == 0 { (0, false) } else { (packet_id, is_duplicate) };
        let qos = to_qos(qos);
        let topic = topic.into();
        let appended = if self.version == BrokerProtocolVersion::V3 {
            self.append(|bytes| v3::Publish { dup, qos, retain, topic, pkid, payload }.write(bytes))
        } else {
            let properties = properties.map(|properties| *properties);
            self.append(|bytes| v5::Publish { dup, qos, retain, topic, pkid, payload, properties }.write(bytes))
        };
        appended.map_err(|failure| failure.with_message_specific(true))
    }

    /// Queues a PUBACK, PUBREC, PUBREL or PUBCOMP without a reason code.
    pub fn acknowledge(&mut self, RemoteAck { kind, packet_id }: RemoteAck) {
        let [high, low] = packet_id.to_be_bytes();
        self.buffer.extend_from_slice(&[kind as u8, 2, high, low]);
    }

    /// The size of the packets that have not been written yet.
    pub fn queued_bytes(&self) -> usize {
        self.buffer.len()
    }

    fn append<E: ToString>(
        &mut self,
        write: impl FnOnce(&mut BytesMut) -> Result<usize, E>,
    ) -> Result<(), ClientFailure> {
        let start = self.buffer.len();
        let limit = self.limits.max_packet_bytes;
        let reason = match write(&mut self.buffer) {
            Ok(_) if self.buffer.len() - start <= limit => return Ok(()),
            Ok(_) => format!("the message is too long for the broker, whose limit is {limit} bytes"),
            Err(error) => error.to_string(),
        };
        self.buffer.truncate(start);
        Err(ClientFailure::new(ClientFailureKind::Refused, reason))
    }
}

fn to_qos(qos: u8) -> QoS {
    [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(qos.min(2))]
}
