//! Starts a gateway with an input for the plugs, and a subscription with an MQTT consumer.

use anyhow::{Context as _, Result};
use serde_json::json;

use super::clients::{ReadingLoad, ReadingSystem, Subscriber};
use super::readings::{Firmware, MAPPING};
use crate::admin_requests::{exchange, put};
use crate::gateway::{Gateway, GatewayBinary, USER};
use crate::http_client::{HttpClient, post};
use crate::mqtt_brokers::Broker;
use crate::mqtt_clients::Login;
use crate::scenario::{SUBSCRIPTION, Scenario};
use crate::testbed::Testbed;

const ON_MESSAGE: &str = "
const decoder = new TextDecoder();

export function onMessage(msg) {
  const payload = toMeasurement(JSON.parse(decoder.decode(msg.payload)), msg.time);
  const externalSource = [{ externalId: msg.topic.split('/')[1], type: 'c8y_Serial' }];
  return [{ cumulocityType: 'measurement', payload, externalSource }];
}
";

#[derive(Clone, Copy)]
pub(crate) enum Decoder {
    Json,
    /// `json` with that family.
    Zigbee2Mqtt,
    JavaScript,
}

impl Decoder {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Json => "`json`",
            Self::Zigbee2Mqtt => "`json`, Zigbee2MQTT with a text",
            Self::JavaScript => "JavaScript",
        }
    }

    pub(crate) fn firmware(self) -> Firmware {
        match self {
            Self::Json | Self::JavaScript => Firmware::Tasmota,
            Self::Zigbee2Mqtt => Firmware::Zigbee2Mqtt,
        }
    }
}

/// The plugs publish in the format that `decoder` reads.
pub(crate) fn start(
    testbed: &Testbed<'_>,
    binary: &GatewayBinary,
    decoder: Decoder,
    load: ReadingLoad,
) -> Result<ReadingSystem> {
    let gateway = testbed.start_gateway(binary, &[])?;
    create_input(&gateway, decoder)?;
    let consumer = create_consumer(&gateway)?;
    let load = ReadingLoad { firmware: decoder.firmware(), ..load };
    ReadingSystem::connect(testbed, Broker::from_gateway(gateway)?, Some(consumer), load)
}

pub(crate) fn create_input(gateway: &Gateway, decoder: Decoder) -> Result<()> {
    let mut http = HttpClient::connect(gateway.http)?;
    let plugin = match decoder {
        Decoder::Json => json!({"plugin": "json", "settings": {"device": "{1}"}}),
        Decoder::Zigbee2Mqtt => json!({"plugin": "json", "settings": {"family": "zigbee2mqtt"}}),
        Decoder::JavaScript => {
            let path = "/tidegate/v1/plugins?name=tasmota&world=decoder";
            let upload = post(USER, path, "Content-Type: text/javascript\r\n", &[MAPPING, ON_MESSAGE].concat());
            exchange(&mut http, &upload).context(path)?;
            json!({"plugin": "tasmota"})
        }
    };
    put(&mut http, "/tidegate/v1/inputs/plugs", &json!({"topic": decoder.firmware().filter(), "decoder": plugin}))
}

/// Creates a subscription for all measurements, and returns its consumer.
pub(crate) fn create_consumer(gateway: &Gateway) -> Result<Subscriber> {
    let Scenario { token, .. } = Scenario::set_up(gateway.http, 0, None)?;
    let login = Login { client_id: "subscriber".to_owned(), credentials: Some((String::new(), token)) };
    Ok(Subscriber::Measurements { login, topic: format!("notification2/{SUBSCRIPTION}") })
}
