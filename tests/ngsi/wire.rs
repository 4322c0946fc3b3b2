//! Records what the gateway publishes to a mock broker or a real one.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};

use rumqttc_v4::{AsyncClient, Event, MqttOptions, Packet, QoS};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::*;
use crate::harness::{Authority, Broker, Program, Published, Verdict, in_time};

/// Starts a real broker that accepts any login, with MQTT 3.1.1 on the first address and MQTT 5 on the second.
pub(crate) type Start = fn(&Gateway, [SocketAddr; 2]) -> Program;

/// Listens on the default MQTT port of the gateway's own loopback address. Dropping it kills the broker.
pub(crate) struct Wire {
    /// Records the packets. It also replies to them, unless it relays to a real broker.
    tap: Broker,
    real: Option<Real>,
    places: Vec<(&'static str, String)>,
}

struct Real {
    program: Program,
    /// The topics and messages that a subscriber receives from the broker.
    messages: mpsc::UnboundedReceiver<(String, Value)>,
}

impl Wire {
    pub(crate) async fn start(gateway: &Gateway, start: Option<Start>) -> Self {
        let [front, behind @ ..] = [1883, 1884, 1885].map(|port| SocketAddr::new(gateway.addr.ip(), port));
        let real = match start {
            Some(start) => Some(Real::watch(start(gateway, behind), behind).await),
            None => None,
        };
        let tap = Broker::bind(front, None, Vec::new()).await;
        if real.is_some() {
            tap.relay_to(behind);
        }
        Self { tap, real, places: vec![("$HOST", front.ip().to_string())] }
    }

    /// Also listens on the default TLS port, and on `$PORT` of `localhost` and `$IPV6`.
    pub(super) async fn listen_everywhere(&mut self, authority: &Authority) {
        let host = self.tap.addr.ip();
        authority.issue_for(&host.to_string());
        self.tap.bind_also((host, 8883).into(), Some(authority.acceptor())).await;
        let port = self.tap.bind_also(([127, 0, 0, 1], 0).into(), None).await.port();
        // Many containers have no IPv6.
        let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        if has_ipv6 {
            self.tap.bind_also((Ipv6Addr::LOCALHOST, port).into(), None).await;
        }
        self.places.push(("$PORT", port.to_string()));
        self.places.push(("$IPV6", if has_ipv6 { "[::1]" } else { "127.0.0.1" }.to_owned()));
    }

    /// Replaces the placeholders in `text` with the broker's addresses.
    pub(crate) fn fill(&self, text: &str) -> String {
        self.places.iter().fold(text.to_owned(), |text, (name, place)| text.replace(name, place))
    }

    /// Waits for the gateway's next publication. With a real broker, also asserts that its subscriber receives the same
    /// message.
    pub(super) async fn next(&mut self) -> Published {
        let published = self.tap.next().await;
        if let Some(real) = &mut self.real {
            assert_eq!(real.next().await, (published.topic.clone(), published.message.clone()));
        }
        published
    }

    /// Waits for the next notification that reaches a subscriber.
    pub(crate) async fn notification(&mut self) -> Value {
        match &mut self.real {
            Some(real) => real.next().await.1["body"].take(),
            None => self.tap.next().await.message["body"].take(),
        }
    }

    /// Makes the broker stop acknowledging messages.
    pub(super) async fn freeze(&self) {
        let Some(real) = &self.real else { return self.tap.otherwise(Verdict::Silence) };
        real.program.signal("STOP");
        let status = format!("/proc/{}/status", real.program.id());
        eventually("the broker is stopped", async || {
            std::fs::read_to_string(&status).unwrap().contains("(stopped)").then_some(())
        })
        .await;
    }
}

impl Real {
    async fn watch(mut program: Program, addrs: [SocketAddr; 2]) -> Self {
        for addr in addrs {
            eventually("the broker listens", async || {
                assert!(program.exited().is_none(), "{}{}", program.stdout(), program.stderr());
                TcpStream::connect(addr).await.ok()
            })
            .await;
        }
        let options = MqttOptions::new("watcher", (addrs[0].ip().to_string(), addrs[0].port()));
        let (client, mut events) = AsyncClient::builder(options).capacity(1).build();
        client.subscribe("#", QoS::AtMostOnce).await.unwrap();
        while !matches!(in_time("SUBACK", events.poll()).await.unwrap(), Event::Incoming(Packet::SubAck(_))) {}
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
        Self { program, messages }
    }

    async fn next(&mut self) -> (String, Value) {
        in_time("the broker forwards a message", self.messages.recv()).await.unwrap()
    }
}
