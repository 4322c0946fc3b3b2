//! Starts a gateway with an input for the plugs, and a subscription with an MQTT consumer.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::clients::Server;
use super::readings::{Firmware, MAPPING};
use crate::admin_requests::{exchange, get, put};
use crate::gateway::{DEFAULT_BINARY, Gateway, GatewayBinary, PASSWORD, USER};
use crate::http_client::{HttpClient, post};
use crate::mqtt_clients::Login;
use crate::scenario::{SUBSCRIPTION, SUBSCRIPTIONS, create_token};

const INPUT: &str = "/tidegate/v1/inputs/plugs";
const CONSUMER: &str = "subscriber";

const ON_MESSAGE: &str = "
const decoder = new TextDecoder();

export function onMessage(msg) {
  const payload = toMeasurement(JSON.parse(decoder.decode(msg.payload)), msg.time);
  const externalSource = [{ externalId: msg.topic.split('/')[1], type: 'c8y_Serial' }];
  return [{ cumulocityType: 'measurement', payload, externalSource }];
}
";

#[derive(Clone, Copy)]
pub(super) enum Decoder {
    Json,
    /// `json` with the time from the payload instead of the time of arrival.
    JsonWithTime,
    /// `json` with that family.
    Zigbee2Mqtt,
    JavaScript,
}

pub(super) struct InputGateway {
    pub(super) server: Server,
    pub(super) http: HttpClient,
}

impl InputGateway {
    pub(super) fn start(data: &Path, decoder: Decoder, processor: Option<Value>) -> Result<Self> {
        Self::start_binary(&DEFAULT_BINARY, data, decoder, processor)
    }

    pub(super) fn start_binary(
        binary: &GatewayBinary,
        data: &Path,
        decoder: Decoder,
        processor: Option<Value>,
    ) -> Result<Self> {
        let gateway = Gateway::start_precompiled(binary, data, &[("TIDEGATE_MQTT__ADDR", "127.0.0.1:0")])?;
        let mut http = HttpClient::connect(gateway.http)?;
        let firmware = if matches!(decoder, Decoder::Zigbee2Mqtt) { Firmware::Zigbee2Mqtt } else { Firmware::Tasmota };
        let decoder = match decoder {
            Decoder::Json => json!({"plugin": "json", "settings": {"device": "{1}"}}),
            Decoder::JsonWithTime => json!({"plugin": "json", "settings": {"device": "{1}", "time": "/Time"}}),
            Decoder::Zigbee2Mqtt => json!({"plugin": "json", "settings": {"family": "zigbee2mqtt"}}),
            Decoder::JavaScript => {
                let path = "/tidegate/v1/plugins?name=tasmota&world=decoder";
                let upload = post(USER, path, "Content-Type: text/javascript\r\n", &[MAPPING, ON_MESSAGE].concat());
                exchange(&mut http, &upload).context(path)?;
                json!({"plugin": "tasmota"})
            }
        };
        put(&mut http, INPUT, &json!({"topic": firmware.filter(), "decoder": decoder}))?;
        let filter = json!({"apis": ["measurements"]});
        let mut subscription = json!({"context": "tenant", "subscription": SUBSCRIPTION, "subscriptionFilter": filter});
        if let Some(processor) = processor {
            subscription["tidegate"] = json!({"transforms": [processor]});
        }
        http.create(SUBSCRIPTIONS, &subscription)?;
        let token = create_token(&mut http, SUBSCRIPTION, CONSUMER)?;
        let server = Server {
            address: gateway.mqtt.context("the gateway has no MQTT listener")?,
            processes: vec![gateway.process],
            credentials: Some((USER.to_owned(), PASSWORD.to_owned())),
            subscriber: Login { client_id: CONSUMER.to_owned(), credentials: Some((String::new(), token)) },
            firmware,
            output_topic: format!("notification2/{SUBSCRIPTION}"),
        };
        Ok(Self { server, http })
    }

    /// Adds inputs that match no reading. Three quarters of them match the first level of its topic.
    pub(super) fn add_other_inputs(&mut self, count: usize) -> Result<()> {
        for number in 0..count {
            let filter = match number % 4 {
                0 => format!("tele/plug{number}/STATE"),
                1 => format!("tele/+/RESULT{number}"),
                2 => format!("site{number}/#"),
                _ => format!("+/meter{number}/SENSOR"),
            };
            let input = json!({"topic": filter, "decoder": {"plugin": "json"}});
            put(&mut self.http, &format!("/tidegate/v1/inputs/other{number}"), &input)?;
        }
        Ok(())
    }
}

/// Whether every acknowledged reading has been decoded and has passed the subscription's processor.
pub(super) fn is_idle(http: &mut HttpClient) -> Result<bool> {
    let input = get(http, INPUT)?;
    ensure!(input["status"]["faults"] == 0, "the decoder has failed: {}", input["status"]);
    if input["status"]["waitingMessages"] != 0 {
        return Ok(false);
    }
    // A message counts as held until the processor has processed it.
    let topic = get(http, &format!("/tidegate/v1/topics/persistent/{SUBSCRIPTION}"))?;
    let held = topic["held"].as_array().with_context(|| format!("no held messages in {topic}"))?;
    Ok(held.iter().all(|subscription| subscription["messages"] == 0))
}
