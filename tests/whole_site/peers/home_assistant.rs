//! A Home Assistant that discovers the gateway's entities over MQTT, and writes their history back to the gateway
//! through its InfluxDB integration.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use rumqttc_v4::{AsyncClient, PublishOptions, QoS};
use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use super::lan::{Lan, Segment};
use super::mqtt_peer::{MqttPeer, PeerBehaviour};
use crate::harness::{eventually, with_timeout};
use crate::whole_site::ledger::as_number;

pub(super) const DATABASE: &str = "home_assistant";
const RECORD_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct HomeAssistant {
    peer: MqttPeer,
    messages: Messages,
    _recorder: AbortOnDropHandle<()>,
}

pub(crate) struct Entity {
    /// `null` if it is unknown or unavailable.
    pub(crate) state: Value,
    id: String,
    command_topic: Option<String>,
}

/// The last payload of each topic, since the connection began.
#[derive(Clone, Default)]
struct Messages(Arc<Mutex<BTreeMap<String, String>>>);

impl HomeAssistant {
    pub(crate) async fn start(lan: &Lan) -> Self {
        with_timeout("creating Home Assistant's database", lan.create_database(DATABASE)).await;
        let messages = Messages::default();
        Self {
            peer: MqttPeer::start(lan, Segment::Programs, "home-assistant", "ha", messages.clone()),
            _recorder: AbortOnDropHandle::new(tokio::spawn(record(lan.clone(), messages.clone()))),
            messages,
        }
    }

    /// What the gateway has announced, by `DEVICE/VALUE`.
    pub(crate) fn entities(&self) -> BTreeMap<String, Entity> {
        self.messages.entities()
    }

    /// What the gateway must have once all states are written back, by `DEVICE/VALUE`.
    pub(crate) fn recorded_values(&self) -> impl Iterator<Item = (String, Value)> {
        self.entities().into_values().filter_map(|entity| {
            let (field, value) = entity.field()?;
            Some((format!("{DATABASE}:{}/units.{field}", entity.series()), value))
        })
    }

    pub(crate) async fn set(&self, address: &str, payload: &str) {
        let topic = eventually(&format!("Home Assistant can set {address}"), async || {
            self.entities().remove(address).filter(|entity| !entity.state.is_null())?.command_topic
        })
        .await;
        with_timeout("the gateway acknowledges Home Assistant's command", self.peer.publish(&topic, payload)).await;
    }
}

impl Entity {
    fn series(&self) -> String {
        format!("units,entity_id={}", self.id)
    }

    fn field(&self) -> Option<(&'static str, Value)> {
        match as_number(&self.state) {
            Some(number) => Some(("value", number.into())),
            None => Some(("state", self.state.as_str()?.into())),
        }
    }
}

impl Messages {
    fn entities(&self) -> BTreeMap<String, Entity> {
        let messages = self.0.lock();
        let payload_of = |topic: &Value| messages.get(topic.as_str()?).map(String::as_str);
        let mut entities = BTreeMap::new();
        for (_, payload) in messages.iter().filter(|(topic, _)| topic.ends_with("/config")) {
            let config: Value = serde_json::from_str(payload).unwrap();
            let Some(path) = config["state_topic"].as_str().and_then(|topic| topic.strip_prefix("tidegate/")) else {
                continue;
            };
            let (_gateway_id, address) = path.split_once('/').unwrap();
            let address = percent_decode_str(address).decode_utf8().unwrap().into_owned();
            let mut availability = config["availability"].as_array().unwrap().iter();
            let is_available = availability.all(|entry| payload_of(&entry["topic"]) == Some("online"));
            let entity = Entity {
                state: payload_of(&config["state_topic"]).filter(|_| is_available).map_or(Value::Null, parse_state),
                id: address.replace(|character: char| !character.is_ascii_alphanumeric(), "_"),
                command_topic: config["command_topic"].as_str().map(str::to_owned),
            };
            entities.insert(address, entity);
        }
        entities
    }
}

fn parse_state(payload: &str) -> Value {
    match payload {
        "ON" => true.into(),
        "OFF" => false.into(),
        _ => payload.parse::<f64>().map_or_else(|_| payload.into(), Value::from),
    }
}

impl PeerBehaviour for Messages {
    fn on_connect(&mut self, client: &AsyncClient) {
        // The last two are the topics to which the guide's rules publish.
        for filter in ["homeassistant/+/+/+/config", "tidegate/#", "clean/+", "house/mode"] {
            client.try_subscribe(filter, QoS::AtMostOnce).unwrap();
        }
        client.try_publish("homeassistant/status", "online", PublishOptions::new(QoS::AtMostOnce)).unwrap();
    }

    fn on_message(&mut self, _client: &AsyncClient, topic: &str, payload: &str) {
        if payload.is_empty() {
            self.0.lock().remove(topic);
        } else {
            self.0.lock().insert(topic.to_owned(), payload.to_owned());
        }
    }

    fn on_disconnect(&mut self) {
        self.0.lock().clear();
    }
}

/// Writes a point for each state that has changed.
async fn record(lan: Lan, messages: Messages) {
    let mut recorded = BTreeMap::new();
    loop {
        tokio::time::sleep(RECORD_INTERVAL).await;
        let time = Timestamp::now().as_millisecond();
        let mut lines = String::new();
        for (address, entity) in messages.entities() {
            let Some((field, value)) = entity.field() else { continue };
            if recorded.get(&address) != Some(&value) {
                writeln!(lines, "{} {field}={value} {time}", entity.series()).unwrap();
                recorded.insert(address, value);
            }
        }
        if !lines.is_empty() {
            lan.write_points(DATABASE, &lines).await;
        }
    }
}
