//! An MQTT consumer that receives one message at a time.

use std::io::{Read, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;

use crate::gateway::{PASSWORD, USER};

const TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const CONNACK: [u8; 4] = [0x20, 2, 0, 0];
pub(crate) const SUBACK: [u8; 5] = [0x90, 3, 0, 1, 1];
const PUBLISH: u8 = 0x30;
pub(crate) const PUBACK: [u8; 2] = [0x40, 2];

pub(crate) struct MqttConsumer(TcpStream);

impl MqttConsumer {
    /// Connects and subscribes. The client id is the consumer's name.
    pub(crate) fn connect(to: SocketAddr, id: &str, subscription: &str) -> Result<Self> {
        let mut stream = log_in(to, id)?;
        let filter = format!("notification2/{subscription}");
        let length = u8::try_from(filter.len())?;
        stream.write_all(&[&[0x82, 5 + length, 0, 1, 0, length], filter.as_bytes(), &[1]].concat())?;
        expect(&mut stream, SUBACK)?;
        Ok(Self(stream))
    }

    /// Waits for a message and acknowledges it.
    pub(crate) fn receive(&mut self) -> Result<()> {
        let (kind, packet) = read_packet(&mut self.0)?;
        ensure!(kind & 0xf0 == PUBLISH, "expected PUBLISH, but got packet type {kind:x}");
        let topic = usize::from(u16::from_be_bytes([packet[0], packet[1]]));
        Ok(self.0.write_all(&[&PUBACK, &packet[2 + topic..4 + topic]].concat())?)
    }
}

/// Reads a packet, and returns its first byte and the bytes after its length field.
pub(crate) fn read_packet(stream: &mut impl Read) -> Result<(u8, Vec<u8>)> {
    let mut next_byte = || {
        let mut byte = [0];
        stream.read_exact(&mut byte).map(|()| byte[0])
    };
    let kind = next_byte()?;
    let mut length = 0;
    let mut shift = 0;
    loop {
        let byte = next_byte()?;
        length |= usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte & 0x80 == 0 {
            break;
        }
    }
    let mut packet = vec![0; length];
    stream.read_exact(&mut packet)?;
    Ok((kind, packet))
}

/// Opens an MQTT connection with this client id.
fn log_in(to: SocketAddr, id: &str) -> Result<TcpStream> {
    log_in_with(to, id, USER, PASSWORD)
}

pub(crate) fn log_in_with(to: SocketAddr, id: &str, user: &str, password: &str) -> Result<TcpStream> {
    let mut stream = send_connect(to, MqttConnect::new(id.to_owned(), 0, false), user, password)?;
    expect(&mut stream, CONNACK)?;
    Ok(stream)
}

/// Opens a connection and sends `connect` with these credentials.
pub(crate) fn send_connect(to: SocketAddr, mut connect: MqttConnect, user: &str, password: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    (connect.username, connect.password) = (Some(user.to_owned()), Some(password.into()));
    stream.write_all(&connect.to_bytes().map_err(|error| anyhow!("{error:?}"))?)?;
    Ok(stream)
}

pub(crate) fn expect<const N: usize>(stream: &mut TcpStream, expected: [u8; N]) -> Result<()> {
    let mut reply = [0; N];
    stream.read_exact(&mut reply)?;
    ensure!(reply == expected, "the reply is {reply:x?}, not {expected:x?}");
    Ok(())
}
