//! Programs that consume subscriptions over WebSocket and MQTT.

use rumqttc_v4::{AsyncClient, QoS};
use tokio::task::JoinSet;

use super::lan::{Lan, RETRY_INTERVAL, Segment};
use super::mqtt_peer::{MqttPeer, PeerBehaviour};
use crate::harness::{Consumer, Gateway, USER, eventually};
use crate::whole_site::ledger::{Inbox, Reading, Selection};

pub(crate) struct Consumers {
    pub(crate) inboxes: Vec<Inbox>,
    websocket_tasks: JoinSet<()>,
    mqtt_peers: Vec<MqttPeer>,
}

impl Consumers {
    /// Returns once the gateway keeps messages for all consumers.
    pub(crate) async fn start(gateway: &Gateway, lan: &Lan) -> Self {
        let mut consumers = Self { inboxes: Vec::new(), websocket_tasks: JoinSet::new(), mqtt_peers: Vec::new() };
        let subscriptions: [(&str, Selection); 3] =
            [("readings", |_| true), ("hot", Reading::is_hot), ("batteries", Reading::has_low_battery)];
        for (subscription, selection) in subscriptions {
            let inbox = Inbox::new(&format!("the WebSocket consumer of `{subscription}`"), selection);
            let token = gateway.token(subscription, "billing").await;
            consumers.inboxes.push(inbox.clone());
            consumers.websocket_tasks.spawn(consume_websocket(lan.clone(), token, inbox));
            wait_for_consumer(gateway, subscription, "billing").await;
        }
        for &(subscription, selection) in &subscriptions[1..] {
            let inbox = Inbox::new(&format!("the MQTT consumer of `{subscription}`"), selection);
            consumers.inboxes.push(inbox.clone());
            let consumer = MqttConsumer { subscription, inbox };
            consumers.mqtt_peers.push(MqttPeer::start(lan, Segment::Programs, subscription, USER, consumer));
            wait_for_consumer(gateway, subscription, subscription).await;
        }
        consumers
    }
}

async fn wait_for_consumer(gateway: &Gateway, subscription: &str, name: &str) {
    eventually(&format!("{subscription} has the consumer {name}"), async || {
        let queue = gateway.get(&format!("/tidegate/v1/topics/persistent/{subscription}")).await.json();
        queue["consumers"].as_array()?.iter().any(|consumer| consumer["name"] == name).then_some(())
    })
    .await;
}

async fn consume_websocket(lan: Lan, token: String, inbox: Inbox) {
    let url = format!("ws://{}/notification2/consumer/?token={token}", lan.http_addr);
    loop {
        let session = async {
            let Some(mut consumer) = Consumer::try_connect(&url).await else { return };
            while let Some(frame) = consumer.try_next().await {
                inbox.receive(&frame.json());
                consumer.try_ack(&frame).await;
            }
        };
        lan.while_connected(Segment::Programs, session).await;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

struct MqttConsumer {
    subscription: &'static str,
    inbox: Inbox,
}

impl PeerBehaviour for MqttConsumer {
    fn on_connect(&mut self, client: &AsyncClient) {
        client.try_subscribe(format!("notification2/{}", self.subscription), QoS::AtLeastOnce).unwrap();
    }

    fn on_message(&mut self, _client: &AsyncClient, _topic: &str, payload: &str) {
        let (_headers, body) = payload.split_once("\n\n").unwrap();
        self.inbox.receive(&serde_json::from_str(body).unwrap());
    }
}
