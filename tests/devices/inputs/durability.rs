//! A crash loses neither an acknowledged message nor a decoder's state, and decodes no message twice.

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use futures_util::future::join_all;

use super::*;
use crate::harness::{publication, tenant_subscription};

/// Makes a measurement and an event of a number. The measurement's `count` numbers the messages of its source.
pub(crate) const COUNTER: &str = "
export function onMessage(msg, context) {
  const text = new TextDecoder().decode(msg.payload);
  context.state.count = (context.state.count ?? 0) + 1;
  if (text === 'bad') throw new Error('that is bad');
  const externalSource = [{ externalId: msg.topic.split('/')[1], type: 'c8y_Serial' }];
  const measurement = { type: 'first', count: context.state.count, c8y_Reading: { R: { value: Number(text) } } };
  return [
    { cumulocityType: 'measurement', externalSource, payload: measurement },
    { cumulocityType: 'event', externalSource, payload: { type: 'counted', text: text === '-1' ? null : text } },
  ];
}";

#[tokio::test]
async fn decoder_state_survives_a_kill_and_a_new_version() {
    let mut gateway = Gateway::start().await;
    upload_script(&gateway, "counter", COUNTER).await.expect(201);
    let counted = dropping(input("count/+", "counter"));
    create_input(&gateway, "count", &counted).await;
    // Returns the type and the count of the new measurement.
    let send = async |gateway: &Gateway, device: &str| {
        try_decode(gateway, "count", &format!("count/{device}"), "0").await.unwrap();
        let newest = measurements_of(gateway, device).await.pop().unwrap();
        format!("{} {}", newest["type"].as_str().unwrap(), newest["count"])
    };
    for (device, expected) in [("a", "first 1"), ("a", "first 2"), ("b", "first 1")] {
        assert_eq!(send(&gateway, device).await, expected);
    }
    assert_fault(try_decode(&gateway, "count", "count/a", "bad").await, "that is bad");
    // The decoder succeeds, but the REST API would refuse its event.
    assert_fault(try_decode(&gateway, "count", "count/a", "-1").await, "text");
    assert_eq!(send(&gateway, "a").await, "first 3", "a fault leaves the state unchanged");

    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(send(&gateway, "a").await, "first 4");
    upload_script(&gateway, "counter", &COUNTER.replace("'first'", "'second'")).await.expect(201);
    put_input(&gateway, "count", &counted).await.expect(200);
    assert_eq!([send(&gateway, "a").await, send(&gateway, "b").await], ["second 5", "second 2"]);
    assert_eq!(input_status(&gateway, "count").await["sourcesWithState"], 2);

    gateway.delete(&format!("{INPUTS}/count")).await.expect(204);
    create_input(&gateway, "count", &counted).await;
    assert_eq!(send(&gateway, "a").await, "second 1", "a new input has no state");
}

/// A device that publishes consecutive numbers with QoS 1, and never sends one again.
struct Sensor {
    name: String,
    next: u64,
    acknowledged: Vec<u64>,
}

impl Sensor {
    const IN_FLIGHT: u64 = 4;
    /// Ends the test if the gateway is never killed.
    const MAX_MESSAGES: u64 = 20_000;

    async fn publish_until_disconnected(&mut self, mut client: Mqtt5Client) {
        while self.next < Self::MAX_MESSAGES {
            let numbers = self.next..self.next + Self::IN_FLIGHT;
            self.next = numbers.end;
            for number in numbers.clone() {
                client.start_publishing(publication(&format!("load/{}", self.name), 1, number.to_string())).await;
            }
            for number in numbers {
                match client.next().await {
                    Some(MqttPacket::PubAck5(ack)) if ack.reason_code == 0 => self.acknowledged.push(number),
                    None => return,
                    other => panic!("expected PUBACK, got {other:?}"),
                }
            }
        }
        panic!("the gateway was not killed");
    }
}

/// Sensors that publish to the input `load`, whose objects also go to a topic.
pub(crate) struct InputLoad {
    sensors: Vec<Sensor>,
}

impl InputLoad {
    pub(crate) async fn new(gateway: &Gateway) -> Self {
        upload_script(gateway, "counter", COUNTER).await.expect(201);
        create_input(gateway, "load", &input("load/+", "counter")).await;
        gateway.subscribe(&tenant_subscription("All", &["measurements", "events"])).await;
        gateway.consumer("All", "offline").await.close().await;
        let sensor = |number| Sensor { name: format!("s{number}"), next: 0, acknowledged: Vec::new() };
        Self { sensors: (0..3).map(sensor).collect() }
    }

    /// Publishes until the gateway dies. `kill` runs once all sensors are connected.
    pub(crate) async fn run(&mut self, gateway: &Gateway, kill: impl Future<Output = ()>) {
        let clients = join_all(self.sensors.iter().map(|sensor| connect(gateway, &sensor.name))).await;
        let sensors = self.sensors.iter_mut().zip(clients);
        tokio::join!(join_all(sensors.map(|(sensor, client)| sensor.publish_until_disconnected(client))), kill);
    }

    /// Waits until the input is idle. Asserts that each acknowledged number is stored exactly once and in order, and
    /// that the events, the decoder's state and the topic agree with the measurements.
    pub(crate) async fn verify(&self, gateway: &Gateway) {
        wait_for_status(gateway, "load", &json!({"waitingMessages": 0, "heldMessages": 0, "bytes": 0})).await;
        let mut total = 0;
        for Sensor { name, acknowledged, .. } in &self.sensors {
            let stored = measurements_of(gateway, name).await;
            let values: Vec<_> = stored.iter().map(value_of).collect();
            assert!(values.is_sorted_by(|a, b| a < b), "{name} has duplicates or is out of order: {values:?}");
            let lost: Vec<_> = acknowledged.iter().filter(|number| values.binary_search(number).is_err()).collect();
            assert!(lost.is_empty(), "{name} has lost {lost:?}");
            for (count, measurement) in (1..).zip(&stored) {
                assert_eq!(measurement["count"], count, "the state of {name}");
            }
            total += stored.len();
        }
        assert!(self.sensors.iter().any(|sensor| !sensor.acknowledged.is_empty()));
        let events = gateway.get("/event/events?pageSize=1&withTotalPages=true").await.expect(200).json();
        assert_eq!(events["statistics"]["totalPages"], total);
        let topic = gateway.get("/tidegate/v1/topics/persistent/All").await.expect(200).json();
        assert_eq!(topic["figures"]["messages"], 2 * total);
    }
}

#[tokio::test]
async fn kill_under_load_decodes_each_acknowledged_message_once() {
    let mut gateway = Gateway::start().await;
    let mut load = InputLoad::new(&gateway).await;
    for messages in [50, 100, 150] {
        let kill = async {
            eventually("the input is under load", async || {
                let status = input_status(&gateway, "load").await;
                ["received", "decoded"].iter().all(|count| status[count].as_u64() >= Some(messages)).then_some(())
            })
            .await;
            gateway.signal("KILL");
        };
        load.run(&gateway, kill).await;
        gateway.wait_for_failure().await;
        gateway.start_process().await;
    }
    load.verify(&gateway).await;
}
