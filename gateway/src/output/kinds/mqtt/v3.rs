//! Broker connections over MQTT 3.1.1.

use futures_util::future::BoxFuture;
use rumqttc_v4::{
    AsyncClient, ConnectReturnCode, ConnectionError, Event, LastWill, MqttOptions, NetworkOptions, Packet,
    PublishOptions, QoS, StateError,
};

use super::broker_connection::{
    BrokerClient, BrokerConnectOptions, BrokerConnection, BrokerLimits, BrokerMessage, MAX_WRITE_BATCH,
    connection_failure, is_closed_by_peer, refusal_failure,
};
use super::broker_socket;
use super::refusal_advice::{RefusalAdvice, with_advice};
use crate::output::transport::{PushFailure, PushFailureKind, transfer_allowance};

/// Limit on unacknowledged publications. By default Mosquitto accepts no more at QoS 2, and MQTT 3.1.1 cannot announce
/// such a limit, so further messages would be lost.
const MAX_IN_FLIGHT_V3: u16 = 20;
/// MQTT's limit on the size of a packet.
const MAX_PACKET_BYTES: usize = 268_435_455;

/// Connects and logs in.
pub(super) async fn connect(
    BrokerConnectOptions { login, client_id, password, connector, timeout }: BrokerConnectOptions,
) -> Result<BrokerConnection, PushFailure> {
    let mut options = MqttOptions::new(client_id, (login.endpoint.host.clone(), login.endpoint.port));
    match (&login.user, password) {
        (Some(user), Some(password)) => drop(options.set_credentials(user, password)),
        (Some(user), None) => drop(options.set_username(user)),
        _ => {}
    }
    options
        .set_keep_alive(login.keep_alive_seconds())
        .set_inflight(MAX_IN_FLIGHT_V3)
        .set_max_packet_size(MAX_PACKET_BYTES, MAX_PACKET_BYTES);
    options.set_max_request_batch(MAX_WRITE_BATCH);
    if let Some(will) = &login.options.will {
        options.set_last_will(LastWill::new(&will.topic, &*will.payload, to_qos(will.qos), will.retained));
    }
    let (sockets, socket_login) = (connector.clone(), login.clone());
    options.set_socket_connector(move |_, _| broker_socket::open(sockets.clone(), socket_login.clone()));
    let (client, mut events) = AsyncClient::builder(options).unbounded().build();
    let mut network = NetworkOptions::new();
    // This also limits each write. The publisher has its own timeouts, which allow for the size of a message.
    network.set_connection_timeout((timeout + transfer_allowance(MAX_PACKET_BYTES)).as_secs());
    events.set_network_options(network);
    let failure = move |error: ConnectionError| match error {
        ConnectionError::ConnectionRefused(code) => {
            let advice = match code {
                ConnectReturnCode::BadUserNamePassword | ConnectReturnCode::NotAuthorized => {
                    Some(login.credentials_advice())
                }
                ConnectReturnCode::BadClientId => Some(RefusalAdvice::ClientId),
                ConnectReturnCode::RefusedProtocolVersion => Some(RefusalAdvice::Version),
                ConnectReturnCode::Success | ConnectReturnCode::ServiceUnavailable => None,
            };
            with_advice(refusal_failure("connection", &code, code != ConnectReturnCode::ServiceUnavailable), advice)
        }
        ConnectionError::NetworkTimeout | ConnectionError::FlushTimeout => PushFailure::timed_out(timeout),
        error => connection_failure(&connector, &error, &login.endpoint),
    };
    loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(_))) => break,
            Ok(_) => {}
            Err(error) => {
                let is_closed = matches!(error, ConnectionError::MqttState(StateError::ConnectionAborted))
                    || is_closed_by_peer(&error);
                return Err(with_advice(failure(error), is_closed.then_some(RefusalAdvice::UnansweredLogin)));
            }
        }
    }
    let driver = async move {
        loop {
            if let Err(error) = events.poll().await {
                return failure(error);
            }
        }
    };
    Ok(BrokerConnection {
        client: Box::new(client),
        driver: Box::pin(driver),
        limits: BrokerLimits { max_packet_bytes: MAX_PACKET_BYTES, max_qos: 2 },
    })
}

fn to_qos(qos: u8) -> QoS {
    [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(qos.min(2))]
}

impl BrokerClient for AsyncClient {
    fn publish(&self, message: BrokerMessage) -> BoxFuture<'static, Option<Result<(), PushFailure>>> {
        let options = PublishOptions::new(to_qos(message.qos)).retain(message.retain);
        let sent = self.try_publish_tracked(&*message.topic, message.payload, options);
        Box::pin(async move {
            match sent {
                // In MQTT 3.1.1, a broker cannot refuse a message.
                Ok(notice) => notice.wait_async().await.ok().map(|_| Ok(())),
                Err(error) => Some(Err(PushFailure::new(PushFailureKind::Unreachable, error.to_string()))),
            }
        })
    }

    fn disconnect(&self) {
        let _ = self.try_disconnect();
    }
}
