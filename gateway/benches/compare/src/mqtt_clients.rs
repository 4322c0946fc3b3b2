//! MQTT 3.1.1 clients with QoS 1: one publisher, and consumers that acknowledge each message.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use rumqttc::{AsyncClient, Event, EventLoop, Incoming, MqttOptions, NetworkOptions, Outgoing, PublishOptions, QoS};
use tokio::runtime::Handle;

use crate::inbox::Inbox;
use crate::mqtt_brokers::Broker;
use crate::process::ChildGuard;
use crate::requests::{RequestTemplate, SendTimes};
use crate::system::{self, IN_FLIGHT, Selection, System};
use crate::testbed::Testbed;

pub(crate) struct Login {
    pub(crate) client_id: String,
    /// The user name and the password.
    pub(crate) credentials: Option<(String, String)>,
}

/// An MQTT server with its publisher and consumers.
pub(crate) struct MqttSystem {
    broker: Broker,
    runtime: Handle,
    publisher: AsyncClient,
    topic: &'static str,
    payloads: Arc<[RequestTemplate]>,
    inboxes: Vec<Inbox>,
    selection: Selection,
}

impl MqttSystem {
    /// Connects a publisher for `topic`, and consumers, each of which has a login and a topic filter.
    pub(crate) fn connect(
        testbed: &Testbed<'_>,
        broker: Broker,
        topic: &'static str,
        consumers: Vec<(Login, String)>,
        selection: Selection,
    ) -> Result<Self> {
        testbed.runtime.block_on(async {
            let mut inboxes = Vec::new();
            for (login, filter) in consumers {
                let inbox = Inbox::default();
                let (received, sent) = (inbox.clone(), testbed.sent.clone());
                let record = move |payload: &[u8]| {
                    received.lock().record(payload, &sent, Instant::now());
                    Ok(())
                };
                consume(broker.address, login, &filter, inbox.clone(), record).await?;
                inboxes.push(inbox);
            }
            let publisher = connect_publisher(broker.address, broker.login("publisher")).await?;
            let runtime = testbed.runtime.handle().clone();
            Ok(Self { broker, runtime, publisher, topic, payloads: selection.payloads(), inboxes, selection })
        })
    }
}

impl System for MqttSystem {
    fn processes(&self) -> &[ChildGuard] {
        &self.broker.processes
    }

    fn inboxes(&self) -> Vec<&Inbox> {
        self.inboxes.iter().collect()
    }

    fn selection(&self) -> Selection {
        self.selection
    }

    fn publish(&self, sent: &Arc<SendTimes>, duration: Duration) -> Result<u64> {
        let (publisher, topic) = (self.publisher.clone(), self.topic);
        let send = move |payload: Bytes| {
            let publisher = publisher.clone();
            async move {
                let options = PublishOptions::new(QoS::AtLeastOnce);
                publisher.publish_tracked(topic, payload, options).await?.wait_completion_async().await?;
                Ok(())
            }
        };
        self.runtime.block_on(system::publish(self.payloads.clone(), sent.clone(), duration, send))
    }
}

/// Creates a client with a persistent session. It connects when its event loop is polled.
fn client(server: SocketAddr, login: Login) -> (AsyncClient, EventLoop) {
    let mut options = MqttOptions::new(login.client_id, (server.ip().to_string(), server.port()));
    options.set_clean_session(false).set_inflight(IN_FLIGHT as u16);
    // Batch pending publications into one write, as the NATS client does. By default each is written separately.
    options.set_max_request_batch(IN_FLIGHT);
    if let Some((user, password)) = login.credentials {
        options.set_credentials(user, password);
    }
    let (client, mut events) = AsyncClient::builder(options).capacity(IN_FLIGHT).build();
    // The NATS client disables Nagle's algorithm too.
    let mut network = NetworkOptions::new();
    network.set_tcp_nodelay(true);
    events.set_network_options(network);
    (client, events)
}

pub(crate) async fn connect_publisher(server: SocketAddr, login: Login) -> Result<AsyncClient> {
    let (publisher, mut events) = client(server, login);
    while !matches!(events.poll().await?, Event::Incoming(Incoming::ConnAck(_))) {}
    tokio::spawn(async move { while events.poll().await.is_ok() {} });
    Ok(publisher)
}

async fn subscribe(server: SocketAddr, login: Login, topic: &str) -> Result<(AsyncClient, EventLoop)> {
    let (client, mut events) = client(server, login);
    client.subscribe(topic, QoS::AtLeastOnce).await?;
    while !matches!(events.poll().await?, Event::Incoming(Incoming::SubAck(_))) {}
    Ok((client, events))
}

/// Subscribes and disconnects, so that the broker queues the topic's messages for the session.
pub(crate) async fn leave_session(server: SocketAddr, login: Login, topic: &str) -> Result<()> {
    let (client, mut events) = subscribe(server, login, topic).await?;
    client.disconnect().await?;
    while !matches!(events.poll().await?, Event::Outgoing(Outgoing::Disconnect)) {}
    Ok(())
}

/// Subscribes, and spawns a task that passes each payload to `record` and acknowledges it. If the task fails, `inbox`
/// gets the error.
pub(crate) async fn consume(
    server: SocketAddr,
    login: Login,
    topic: &str,
    inbox: Inbox,
    mut record: impl FnMut(&[u8]) -> Result<()> + Send + 'static,
) -> Result<()> {
    let (client, mut events) = subscribe(server, login, topic).await?;
    tokio::spawn(async move {
        // Dropping the client would end the event loop.
        let _client = client;
        let outcome: Result<()> = async {
            loop {
                if let Event::Incoming(Incoming::Publish(message)) = events.poll().await? {
                    record(&message.payload)?;
                }
            }
        }
        .await;
        inbox.set_outcome(outcome);
    });
    Ok(())
}
