//! Broker connections over MQTT 3.1.1.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumqttc_v4::{
    AsyncClient, ConnectReturnCode, ConnectionError, Event, MqttOptions, NetworkOptions, Packet, PublishOptions, QoS,
};

use super::broker_connection::{
    BrokerClient, BrokerConnectOptions, BrokerConnection, BrokerLimits, KEEP_ALIVE_SECONDS, MAX_WRITE_BATCH,
    connection_failure, refusal_failure,
};
use crate::engine::push::transport::{PushFailure, PushFailureKind};

/// Limit on unacknowledged publications. By default Mosquitto accepts no more at QoS 2, and MQTT 3.1.1 cannot announce
/// such a limit, so further messages would be lost.
const MAX_IN_FLIGHT_V3: u16 = 20;
/// MQTT's limit on the size of a packet.
const MAX_PACKET_BYTES: usize = 268_435_455;

/// Connects and logs in.
pub(super) async fn connect(
    BrokerConnectOptions { login, client_id, connector, timeout }: BrokerConnectOptions,
) -> Result<BrokerConnection, PushFailure> {
    let mut options = MqttOptions::new(client_id, (login.endpoint.host.clone(), login.endpoint.port));
    match (&login.user, &login.password) {
        (Some(user), Some(password)) => drop(options.set_credentials(user, password.clone())),
        (Some(user), None) => drop(options.set_username(user)),
        _ => {}
    }
    options
        .set_keep_alive(KEEP_ALIVE_SECONDS)
        .set_inflight(MAX_IN_FLIGHT_V3)
        .set_max_packet_size(MAX_PACKET_BYTES, MAX_PACKET_BYTES);
    options.set_max_request_batch(MAX_WRITE_BATCH);
    let (endpoint, sockets) = (login.endpoint.clone(), connector.clone());
    options.set_socket_connector(move |_, _| {
        let (endpoint, sockets) = (endpoint.clone(), sockets.clone());
        async move { sockets.connect(&endpoint).await }
    });
    let (client, mut events) = AsyncClient::builder(options).unbounded().build();
    let mut network = NetworkOptions::new();
    network.set_connection_timeout(timeout.as_secs());
    events.set_network_options(network);
    let failure = move |error: ConnectionError| match error {
        ConnectionError::ConnectionRefused(code) => {
            refusal_failure("connection", &code, code != ConnectReturnCode::ServiceUnavailable)
        }
        ConnectionError::NetworkTimeout | ConnectionError::FlushTimeout => PushFailure::timed_out(timeout),
        error => connection_failure(&connector, &error, &login.endpoint),
    };
    loop {
        match events.poll().await {
            Ok(Event::Incoming(Packet::ConnAck(_))) => break,
            Ok(_) => {}
            Err(error) => return Err(failure(error)),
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

impl BrokerClient for AsyncClient {
    fn publish(&self, topic: &str, qos: u8, payload: Bytes) -> BoxFuture<'static, Option<Result<(), PushFailure>>> {
        let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(qos.min(2))];
        let sent = self.try_publish_tracked(topic, payload, PublishOptions::new(qos));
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
