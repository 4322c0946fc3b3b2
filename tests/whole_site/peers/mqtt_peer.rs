//! An MQTT client that reconnects, and repeats a publication until it is acknowledged.

use bytes::Bytes;
use rumqttc_v4::{AckMode, AsyncClient, Event, LastWill, MqttOptions, Packet, PublishOptions, QoS};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::lan::{Lan, RETRY_INTERVAL, Segment};
use crate::harness::{PASSWORD, TEST_TIMEOUT};

const MAX_QUEUED_REQUESTS: usize = 10_000;

/// What a peer does by itself. Each connection has a clean session.
pub(super) trait PeerBehaviour: Send + 'static {
    fn will(&self) -> Option<LastWill> {
        None
    }

    fn on_connect(&mut self, _client: &AsyncClient) {}

    fn on_message(&mut self, _client: &AsyncClient, _topic: &str, _payload: &str) {}

    fn on_disconnect(&mut self) {}
}

pub(super) struct PublishOnlyPeer;

impl PeerBehaviour for PublishOnlyPeer {}

pub(super) struct MqttPeer {
    /// `None` between connections.
    client: watch::Sender<Option<AsyncClient>>,
    _task: AbortOnDropHandle<()>,
}

impl MqttPeer {
    pub(super) fn start(
        lan: &Lan,
        segment: Segment,
        client_id: &'static str,
        user: &'static str,
        mut behaviour: impl PeerBehaviour,
    ) -> Self {
        let lan = lan.clone();
        let client = watch::Sender::new(None);
        let current = client.clone();
        let task = tokio::spawn(async move {
            loop {
                lan.while_connected(segment, run_connection(&lan, client_id, user, &mut behaviour, &current)).await;
                current.send_replace(None);
                behaviour.on_disconnect();
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
        Self { client, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns once the gateway has acknowledged the message.
    pub(super) async fn publish(&self, topic: &str, payload: &str) {
        self.publish_with(topic, payload, false).await;
    }

    /// Publishes with QoS 0, and so drops the message between two connections.
    pub(super) fn publish_once(&self, topic: &str, payload: String) {
        if let Some(client) = &*self.client.borrow() {
            let _ = client.try_publish(topic, Bytes::from(payload), PublishOptions::new(QoS::AtMostOnce));
        }
    }

    pub(super) async fn retain(&self, topic: &str, payload: &str) {
        self.publish_with(topic, payload, true).await;
    }

    async fn publish_with(&self, topic: &str, payload: &str, is_retained: bool) {
        let mut clients = self.client.subscribe();
        loop {
            let client = clients.wait_for(Option::is_some).await.unwrap().clone().unwrap();
            let acknowledgement = async {
                let options = PublishOptions::new(QoS::AtLeastOnce).retain(is_retained);
                let notice = client.publish_tracked(topic, Bytes::from(payload.to_owned()), options).await.ok()?;
                notice.wait_async().await.ok()
            };
            tokio::select! {
                biased;
                Some(_) = acknowledgement => return,
                _ = clients.changed() => {}
            }
        }
    }
}

async fn run_connection(
    lan: &Lan,
    client_id: &str,
    user: &str,
    behaviour: &mut impl PeerBehaviour,
    current: &watch::Sender<Option<AsyncClient>>,
) {
    let addr = lan.mqtt_addr();
    let mut options = MqttOptions::new(client_id, (addr.ip().to_string(), addr.port()));
    options.set_credentials(user, PASSWORD);
    // Otherwise a disconnection could lose a message that is acknowledged, but not yet handled.
    options.set_ack_mode(AckMode::Manual);
    if let Some(will) = behaviour.will() {
        options.set_last_will(will);
    }
    let (client, mut events) = AsyncClient::builder(options).capacity(MAX_QUEUED_REQUESTS).build();
    // On a busy machine, the logins of all peers after a restart take longer than the default allows.
    events.network_options.set_connection_timeout(TEST_TIMEOUT.as_secs());
    while let Ok(event) = events.poll().await {
        match event {
            Event::Incoming(Packet::ConnAck(_)) => {
                behaviour.on_connect(&client);
                current.send_replace(Some(client.clone()));
            }
            Event::Incoming(Packet::Publish(message)) => {
                let topic = str::from_utf8(&message.topic).unwrap();
                behaviour.on_message(&client, topic, str::from_utf8(&message.payload).unwrap());
                client.try_ack(&message).unwrap();
            }
            _ => {}
        }
    }
}
