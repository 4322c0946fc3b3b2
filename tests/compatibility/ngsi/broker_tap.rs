//! Records what the gateway publishes to a mock broker or a real one.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};

use rumqttc_v4::{AsyncClient, Event, MqttOptions, Packet, QoS};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::*;
use crate::harness::{BrokerAction, ChildProcess, MockBroker, ReceivedPublish, TestCa, with_timeout};

/// Starts a real broker that accepts any login, with MQTT 3.1.1 on the first address and MQTT 5 on the second.
pub(crate) type StartBroker = fn(&Gateway, [SocketAddr; 2]) -> ChildProcess;

/// Listens on the default MQTT port of the gateway's own loopback address. Dropping it kills the broker.
pub(crate) struct BrokerTap {
    /// Records the packets. It also replies to them, unless it relays to a real broker.
    mock: MockBroker,
    real: Option<RealBroker>,
    placeholders: Vec<(&'static str, String)>,
}

struct RealBroker {
    process: ChildProcess,
    /// The topics and messages that a subscriber receives from the broker.
    messages: mpsc::UnboundedReceiver<(String, Value)>,
}

impl BrokerTap {
    pub(crate) async fn start(gateway: &Gateway, start: Option<StartBroker>) -> Self {
        let [front, upstream @ ..] = [1883, 1884, 1885].map(|port| SocketAddr::new(gateway.addr.ip(), port));
        let real = match start {
            Some(start) => Some(RealBroker::watch(start(gateway, upstream), upstream).await),
            None => None,
        };
        let mock = MockBroker::bind(front, None, Vec::new()).await;
        if real.is_some() {
            mock.relay_to(upstream);
        }
        Self { mock, real, placeholders: vec![("$HOST", front.ip().to_string())] }
    }

    /// Also listens on the default TLS port, and on `$PORT` of `localhost` and `$IPV6`.
    pub(super) async fn listen_everywhere(&mut self, ca: &TestCa) {
        let host = self.mock.addr.ip();
        ca.issue_for(&host.to_string());
        self.mock.add_listener((host, 8883).into(), Some(ca.acceptor())).await;
        let port = self.mock.add_listener(([127, 0, 0, 1], 0).into(), None).await.port();
        // Many containers have no IPv6.
        let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        if has_ipv6 {
            self.mock.add_listener((Ipv6Addr::LOCALHOST, port).into(), None).await;
        }
        self.placeholders.push(("$PORT", port.to_string()));
        self.placeholders.push(("$IPV6", if has_ipv6 { "[::1]" } else { "127.0.0.1" }.to_owned()));
    }

    /// Replaces the placeholders in `text` with the broker's addresses.
    pub(crate) fn substitute(&self, text: &str) -> String {
        self.placeholders.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    /// Waits for the gateway's next publication. With a real broker, also asserts that its subscriber receives the same
    /// message.
    pub(super) async fn next(&mut self) -> ReceivedPublish {
        let published = self.mock.next().await;
        if let Some(real) = &mut self.real {
            assert_eq!(real.next().await, (published.topic.clone(), published.message.clone()));
        }
        published
    }

    /// Waits for the next notification that reaches a subscriber.
    pub(crate) async fn notification(&mut self) -> Value {
        match &mut self.real {
            Some(real) => real.next().await.1["body"].take(),
            None => self.mock.next().await.message["body"].take(),
        }
    }

    /// Makes the broker stop acknowledging messages.
    pub(super) async fn freeze(&self) {
        let Some(real) = &self.real else { return self.mock.set_default(BrokerAction::NoReply) };
        real.process.signal("STOP");
        let status = format!("/proc/{}/status", real.process.pid());
        eventually("the broker is stopped", async || {
            std::fs::read_to_string(&status).unwrap().contains("(stopped)").then_some(())
        })
        .await;
    }
}

impl RealBroker {
    async fn watch(mut process: ChildProcess, addrs: [SocketAddr; 2]) -> Self {
        for addr in addrs {
            eventually("the broker listens", async || {
                assert!(process.exit_status().is_none(), "{}{}", process.stdout(), process.stderr());
                TcpStream::connect(addr).await.ok()
            })
            .await;
        }
        let options = MqttOptions::new("watcher", (addrs[0].ip().to_string(), addrs[0].port()));
        let (client, mut events) = AsyncClient::builder(options).capacity(1).build();
        client.subscribe("#", QoS::AtMostOnce).await.unwrap();
        while !matches!(with_timeout("SUBACK", events.poll()).await.unwrap(), Event::Incoming(Packet::SubAck(_))) {}
        let (sender, messages) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let _client = client;
            while let Ok(event) = events.poll().await {
                if let Event::Incoming(Packet::Publish(message)) = event {
                    let topic = String::from_utf8(message.topic.to_vec()).unwrap();
                    let _ = sender.send((topic, serde_json::from_slice(&message.payload).unwrap()));
                }
            }
        });
        Self { process, messages }
    }

    async fn next(&mut self) -> (String, Value) {
        with_timeout("the broker forwards a message", self.messages.recv()).await.unwrap()
    }
}
