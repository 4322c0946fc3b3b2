//! How local peers reach the gateway.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::Method;
use tokio::sync::watch;

use crate::harness::{Gateway, HttpClient, PASSWORD, basic_auth};

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Peers that lose their connections together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Segment {
    Sensors,
    Plugs,
    Programs,
}

#[derive(Clone)]
pub(crate) struct Lan {
    pub(super) http_addr: SocketAddr,
    mqtt_addr: watch::Sender<SocketAddr>,
    disconnected: watch::Sender<BTreeSet<Segment>>,
    http: HttpClient,
}

impl Lan {
    pub(crate) fn new(gateway: &Gateway) -> Self {
        Self {
            http_addr: gateway.addr,
            mqtt_addr: watch::Sender::new(gateway.listener_addr("mqtt")),
            disconnected: watch::Sender::default(),
            http: HttpClient::pooled(),
        }
    }

    /// Call this after a start, which changes the gateway's MQTT port.
    pub(crate) fn update_mqtt_addr(&self, gateway: &Gateway) {
        self.mqtt_addr.send_replace(gateway.listener_addr("mqtt"));
    }

    pub(super) fn mqtt_addr(&self) -> SocketAddr {
        *self.mqtt_addr.borrow()
    }

    pub(crate) fn set_connected(&self, segment: Segment, is_connected: bool) {
        self.disconnected.send_if_modified(|all| if is_connected { all.remove(&segment) } else { all.insert(segment) });
    }

    /// Waits until the segment is connected, and runs `session` until that ends or the segment is disconnected.
    pub(super) async fn while_connected(&self, segment: Segment, session: impl Future<Output = ()>) {
        let mut disconnected = self.disconnected.subscribe();
        disconnected.wait_for(|all| !all.contains(&segment)).await.unwrap();
        tokio::select! {
            () = session => {}
            _ = disconnected.wait_for(|all| all.contains(&segment)) => {}
        }
    }

    /// Repeats a request until the gateway accepts it. Panics if the gateway refuses it for good.
    pub(super) async fn post(&self, path: &str, authorization: &str, body: &str) {
        let url = format!("http://{}{path}", self.http_addr);
        loop {
            let headers = [("Authorization", authorization)];
            if let Ok(response) = self.http.send(Method::POST, &url, &headers, body.to_owned().into()).await {
                if response.status.is_success() {
                    return;
                }
                assert_eq!(response.status, 503, "{path}: {}", String::from_utf8_lossy(&response.body));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    pub(super) async fn create_database(&self, database: &str) {
        self.post(&format!("/influx/query?q=CREATE DATABASE {database}"), &writer_login(), "").await;
    }

    /// `lines` are InfluxDB's line protocol, with times in milliseconds.
    pub(super) async fn write_points(&self, database: &str, lines: &str) {
        self.post(&format!("/influx/write?db={database}&precision=ms"), &writer_login(), lines).await;
    }
}

fn writer_login() -> String {
    basic_auth("writer", PASSWORD).1
}
