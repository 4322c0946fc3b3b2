//! Reads a client's CONNECT and opens its session.

use std::io;
use std::time::Duration;

use tidegate_base::random::random;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout, timeout_at};

use super::reader::BufferedReader;
use super::writer::{BufferedWriter, CLOSE_TIMEOUT};
use crate::access::ClientConnection;
use crate::access::refusal_history::LoginFailure;
use crate::mqtt::MqttServer;
use crate::mqtt::client_ids::ClientIdLease;
use crate::mqtt::codec::connect::{self, ClientCapabilities, ConnectError, ConnectPacket};
use crate::mqtt::codec::decode::{PacketDecoder, packet_len};
use crate::mqtt::codec::encode::{ConnAck, PacketEncoder};
use crate::mqtt::codec::{LastWill, Reason, ReasonCode};
use crate::mqtt::refusal_log::{report_failed_handshake, report_refused_login};
use crate::mqtt::session::{MqttLogin, Session};

/// The number of unacknowledged publications that a client may have.
pub(super) const RECEIVE_MAXIMUM: u16 = 1_024;

/// A client whose CONNACK is in the write buffer.
pub(super) struct AcceptedClient {
    pub(super) session: Box<dyn Session>,
    pub(super) lease: ClientIdLease,
    pub(super) client_id: String,
    pub(super) decoder: PacketDecoder,
    pub(super) encoder: PacketEncoder,
    pub(super) will: Option<Box<LastWill>>,
    pub(super) keep_alive_timeout: Option<Duration>,
    pub(super) has_session_expiry: bool,
    pub(super) is_resumed: bool,
    pub(super) awaiting_pubrel: Vec<u16>,
}

/// Reads the CONNECT and answers it. Returns `None` if the client was refused, or disconnected first.
pub(super) async fn accept<S: AsyncRead + AsyncWrite>(
    incoming: &mut BufferedReader<S>,
    outgoing: &mut BufferedWriter<S>,
    peer: ClientConnection,
    certificate_name: Option<String>,
    server: &MqttServer,
) -> Option<AcceptedClient> {
    let deadline = Instant::now() + server.limits().connect_timeout;
    let (capabilities, reason) = match read_connect(incoming, deadline).await {
        Ok(None) => {
            tracing::debug!("an MQTT connection ended before its CONNECT");
            return None;
        }
        Ok(Some(mut connect)) => {
            let capabilities = connect.capabilities;
            let login = take_login(&mut connect, peer, certificate_name);
            let opening = open_session(connect, &login, server, &mut outgoing.buffer);
            let too_slow = "the login took longer than limits.request_seconds";
            let reason = match timeout_at(deadline, opening).await {
                Ok(Ok(accepted)) => {
                    let user = login.user.as_deref();
                    server.refused_logins().record_mqtt_login(&login.peer, user, login.sent_client_id());
                    return Some(accepted);
                }
                Ok(Err(reason)) => reason,
                Err(_) => Reason::new(ReasonCode::ServerUnavailable, too_slow),
            };
            report_refused_login(server.refused_logins(), &login, &reason.text);
            (capabilities, reason)
        }
        Err(ConnectError { version, reason }) => {
            report_failed_handshake(server.refused_logins(), &peer, LoginFailure::Protocol, &reason.text);
            (ClientCapabilities::of(version), reason)
        }
    };
    incoming.discard_buffer();
    PacketEncoder::new(capabilities).put_refusal(&mut outgoing.buffer, &reason);
    let _ = timeout(CLOSE_TIMEOUT, outgoing.close()).await;
    None
}

/// Returns `None` if the peer sent nothing, as health checks do.
async fn read_connect<S: AsyncRead>(
    incoming: &mut BufferedReader<S>,
    deadline: Instant,
) -> Result<Option<ConnectPacket>, ConnectError> {
    loop {
        if let Some(connect) = connect::read(&mut incoming.buffer)? {
            incoming.finish_packet();
            return Ok(Some(connect));
        }
        incoming.prepare(packet_len(&incoming.buffer), 0);
        let text = match timeout_at(deadline, incoming.fill()).await {
            Ok(Ok(true)) => continue,
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => error.to_string(),
            _ if incoming.buffer.is_empty() => return Ok(None),
            Ok(_) => "the connection ended in the middle of its CONNECT".to_owned(),
            Err(_) => "the CONNECT was not complete within limits.request_seconds".to_owned(),
        };
        return Err(Reason::new(ReasonCode::MalformedPacket, text).into());
    }
}

/// Moves the client id and the credentials out of `connect`.
fn take_login(connect: &mut ConnectPacket, peer: ClientConnection, certificate_name: Option<String>) -> MqttLogin {
    let client_id = std::mem::take(&mut connect.client_id);
    let has_client_id = !client_id.is_empty();
    MqttLogin {
        peer,
        client_id: if has_client_id { client_id } else { format!("auto-{:032x}", u128::from_be_bytes(random())) },
        has_client_id,
        version: connect.capabilities.version,
        is_bridge: connect.is_bridge,
        clean_start: connect.clean_start,
        session_expiry_seconds: connect.session_expiry_seconds,
        max_packet_bytes: connect.capabilities.max_packet_bytes,
        user: connect.user.take(),
        password: connect.password.take(),
        certificate_name,
    }
}

/// Opens the client's session, and writes the CONNACK to `out`.
async fn open_session(
    connect: ConnectPacket,
    login: &MqttLogin,
    server: &MqttServer,
    out: &mut Vec<u8>,
) -> Result<AcceptedClient, Reason> {
    let ConnectPacket { capabilities, session_expiry_seconds, .. } = connect;
    let encoder = PacketEncoder::new(capabilities);
    let (requested, limit) = (connect.keep_alive_seconds, server.limits().max_keep_alive_seconds);
    let lowered_keep_alive = (encoder.is_v5() && limit > 0 && !(1..=limit).contains(&requested)).then_some(limit);
    // Opening the session ends the client's earlier connection, so first check every property that may be required.
    let mut connack = ConnAck {
        session_expiry_seconds: (session_expiry_seconds > 0).then_some(session_expiry_seconds),
        keep_alive_seconds: lowered_keep_alive,
        assigned_client_id: (!login.has_client_id).then_some(&login.client_id),
        receive_maximum: RECEIVE_MAXIMUM,
        has_ordinary_topics: true,
        ..ConnAck::default()
    };
    if !encoder.fits_connack(&connack) {
        let text = "the client's maximum packet size is too small for a CONNACK";
        return Err(Reason::new(ReasonCode::PacketTooLarge, text));
    }
    let (mut session, lease) = server.open_session(login).await?;
    let start = session.start();
    if let Some(will) = &connect.will {
        session.set_will(will);
    }
    let decoder = PacketDecoder::new(capabilities.version, session.max_payload_bytes());
    connack.session_present = start.is_resumed;
    connack.session_expiry_seconds = (start.expiry_seconds != session_expiry_seconds).then_some(start.expiry_seconds);
    connack.max_packet_bytes = decoder.max_packet_bytes();
    connack.has_ordinary_topics = start.has_ordinary_topics;
    if !encoder.fits_connack(&connack) {
        // Omit the notice that wildcards are not available. The SUBACK also says so.
        connack.has_ordinary_topics = true;
    }
    encoder.put_connack(out, &connack);
    let keep_alive = Duration::from_secs(lowered_keep_alive.unwrap_or(requested).into());
    Ok(AcceptedClient {
        client_id: session.client_id().unwrap_or(&login.client_id).to_owned(),
        session,
        lease,
        decoder,
        encoder,
        will: connect.will.map(Box::new),
        // MQTT allows one and a half times the keep-alive interval.
        keep_alive_timeout: (!keep_alive.is_zero()).then(|| keep_alive * 3 / 2),
        has_session_expiry: session_expiry_seconds > 0,
        is_resumed: start.is_resumed,
        awaiting_pubrel: start.awaiting_pubrel,
    })
}
