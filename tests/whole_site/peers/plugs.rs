//! Tasmota plugs, which rules switch. Like the real firmware, they use QoS 0, so outages lose commands and answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rumqttc_v4::{AsyncClient, LastWill, PublishOptions, QoS};
use serde_json::{Value, json};

use super::lan::{Lan, Segment};
use super::mqtt_peer::{MqttPeer, PeerBehaviour};
use crate::devices::drivers::wait_for_device;
use crate::harness::Gateway;

const NAMES: &[&str] =
    &["fan", "radiator", "pipes", "extractor", "lamp", "ceiling", "desk", "lights", "porch", "burner", "valve"];

pub(crate) struct Plugs {
    relays: BTreeMap<&'static str, Arc<AtomicBool>>,
    _peers: Vec<MqttPeer>,
}

impl Plugs {
    /// Returns once the gateway can switch all plugs.
    pub(crate) async fn start(gateway: &Gateway, lan: &Lan) -> Self {
        let mut relays = BTreeMap::new();
        let mut peers = Vec::new();
        for &name in NAMES {
            let relay = Arc::<AtomicBool>::default();
            relays.insert(name, relay.clone());
            peers.push(MqttPeer::start(lan, Segment::Plugs, name, "plugs", Plug { name, relay }));
        }
        for name in NAMES {
            wait_for_device(gateway, name, &json!({"settable": {"POWER": {"kind": "boolean"}}})).await;
        }
        Self { relays, _peers: peers }
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.relays[name].load(Ordering::Relaxed)
    }

    /// By `DEVICE/VALUE`.
    pub(crate) fn current_values(&self) -> impl Iterator<Item = (String, Value)> {
        NAMES.iter().map(|name| (format!("{name}/POWER"), self.is_on(name).into()))
    }
}

struct Plug {
    name: &'static str,
    relay: Arc<AtomicBool>,
}

impl Plug {
    fn report(&self, client: &AsyncClient) {
        let state = if self.relay.load(Ordering::Relaxed) { "ON" } else { "OFF" };
        let topic = format!("stat/{}/RESULT", self.name);
        client.try_publish(topic, json!({"POWER": state}).to_string(), PublishOptions::new(QoS::AtMostOnce)).unwrap();
    }
}

impl PeerBehaviour for Plug {
    fn will(&self) -> Option<LastWill> {
        Some(LastWill::new(format!("tele/{}/LWT", self.name), "Offline", QoS::AtLeastOnce, true))
    }

    fn on_connect(&mut self, client: &AsyncClient) {
        let retained = PublishOptions::new(QoS::AtMostOnce).retain(true);
        client.try_publish(format!("tele/{}/LWT", self.name), "Online", retained).unwrap();
        client.try_subscribe(format!("cmnd/{}/POWER", self.name), QoS::AtMostOnce).unwrap();
        self.report(client);
    }

    fn on_message(&mut self, client: &AsyncClient, _topic: &str, payload: &str) {
        self.relay.store(payload == "ON", Ordering::Relaxed);
        self.report(client);
    }
}
