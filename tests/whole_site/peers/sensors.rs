//! The sensors and the collector. Each repeats a reading until the gateway acknowledges it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock};
use tokio::task::{JoinHandle, JoinSet};

use super::lan::{Lan, Segment};
use super::mqtt_peer::{MqttPeer, PublishOnlyPeer};
use crate::harness::{SeededRng, with_timeout};
use crate::whole_site::guide::SECRET;
use crate::whole_site::ledger::Ledger;

pub(super) const COLLECTOR_DATABASE: &str = "telegraf";
/// A sensor reports after one to two times this interval, which keeps rules well below `rules.firings_per_minute`.
const INTERVAL_MS: u64 = 2000;
const BURST_READINGS: usize = 40;

#[derive(Clone, Copy)]
enum Protocol {
    Zigbee2Mqtt,
    /// JSON on this topic.
    Mqtt(&'static str),
    Webhook,
    Influx,
}

#[derive(Clone, Copy)]
struct Sensor {
    device: &'static str,
    protocol: Protocol,
    measure: fn(&mut SeededRng) -> Value,
}

const fn zigbee(device: &'static str, measure: fn(&mut SeededRng) -> Value) -> Sensor {
    Sensor { device, protocol: Protocol::Zigbee2Mqtt, measure }
}

const PUMP: Sensor =
    Sensor { device: "pump", protocol: Protocol::Mqtt("sensors/pump"), measure: |rng| json!({"temp": rng.below(90)}) };

/// No value lies within a rule's hysteresis, so the last reading alone decides what the rule wants.
const SENSORS: &[Sensor] = &[
    zigbee("inside", |rng| json!({"temperature": rng.choose(&[15.5, 22.5, 33.5])})),
    zigbee("outside", |rng| json!({"temperature": rng.below(45), "battery": rng.choose(&[10, 80])})),
    zigbee("cellar", |rng| json!({"temperature": rng.choose(&[1, 9])})),
    zigbee("floor", |rng| json!({"temperature": rng.choose(&[17, 24, 31])})),
    zigbee("freezer", |rng| json!({"temperature": rng.choose(&[-20, -19, -5])})),
    zigbee("bath", |rng| json!({"humidity": rng.choose(&[50, 85])})),
    zigbee("bed", |rng| json!({"moisture": rng.choose(&[10, 15, 40])})),
    zigbee("washer", |rng| json!({"power": rng.choose(&[1, 900])})),
    zigbee("hall", |rng| json!({"occupancy": rng.one_in(3)})),
    zigbee("office", |rng| json!({"occupancy": rng.one_in(2)})),
    PUMP,
    Sensor {
        device: "boiler",
        protocol: Protocol::Mqtt("boiler/state"),
        measure: |rng| json!({"temperature": rng.choose(&[50, 90])}),
    },
    Sensor { device: "meter-1", protocol: Protocol::Webhook, measure: |_| json!({"energy": counter()}) },
    Sensor {
        device: "telegraf:mem,host=pi",
        protocol: Protocol::Influx,
        measure: |rng| json!({"mem.used": rng.below(1000)}),
    },
];

/// Rises steadily.
fn counter() -> i64 {
    Timestamp::now().as_second()
}

pub(crate) struct Sensors {
    reporter: Arc<Reporter>,
    tasks: JoinSet<()>,
    rng: parking_lot::Mutex<SeededRng>,
}

struct Reporter {
    lan: Lan,
    zigbee_hub: MqttPeer,
    other_devices: MqttPeer,
    ledger: Arc<Ledger>,
    /// Each report in the background holds a read lock until it is acknowledged.
    activity: Arc<RwLock<()>>,
}

impl Sensors {
    /// Connects, and announces the boiler. Nothing is reported before [`Self::start`].
    pub(crate) async fn connect(lan: &Lan, ledger: Arc<Ledger>, rng: SeededRng) -> Self {
        let reporter = Reporter {
            lan: lan.clone(),
            zigbee_hub: MqttPeer::start(lan, Segment::Sensors, "zigbee2mqtt", "zigbee", PublishOnlyPeer),
            other_devices: MqttPeer::start(lan, Segment::Sensors, "devices", "devices", PublishOnlyPeer),
            ledger,
            activity: Arc::default(),
        };
        with_timeout("announcing the boiler", reporter.announce_boiler()).await;
        with_timeout("creating the collector's database", lan.create_database(COLLECTOR_DATABASE)).await;
        Self { reporter: Arc::new(reporter), tasks: JoinSet::new(), rng: rng.into() }
    }

    pub(crate) async fn start(&mut self) {
        self.report_rare_values().await;
        // The button must exist before the devices are counted. No rule reacts to this action.
        self.press_button("double").await;
        for sensor in SENSORS {
            let reporter = self.reporter.clone();
            let mut rng = self.split_rng();
            self.tasks.spawn(async move {
                loop {
                    let active = reporter.activity.read().await;
                    reporter.report(sensor, (sensor.measure)(&mut rng)).await;
                    drop(active);
                    tokio::time::sleep(Duration::from_millis(INTERVAL_MS + rng.below(INTERVAL_MS))).await;
                }
            });
        }
    }

    /// Keeps the sensors silent until the guard is dropped. Each first reports once more, because a rule that has
    /// restarted or was edited waits for a live reading.
    pub(crate) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        let guard =
            with_timeout("the gateway acknowledges all readings", self.reporter.activity.clone().write_owned()).await;
        let mut rng = self.split_rng();
        let reports = SENSORS.iter().map(|sensor| self.reporter.report(sensor, (sensor.measure)(&mut rng)));
        with_timeout("the gateway acknowledges the last readings", join_all(reports)).await;
        guard
    }

    /// Sends many readings in quick succession, and returns as soon as the first is acknowledged.
    pub(crate) async fn start_burst(&mut self) {
        let reporter = self.reporter.clone();
        let acknowledged = Arc::new(Notify::new());
        let notifier = acknowledged.clone();
        self.tasks.spawn(async move {
            let _active = reporter.activity.read().await;
            let report = async |index: usize| {
                tokio::time::sleep(Duration::from_millis(index as u64)).await;
                reporter.report(&PUMP, json!({"temp": index})).await;
                notifier.notify_one();
            };
            join_all((0..BURST_READINGS).map(report)).await;
        });
        with_timeout("the burst's first acknowledgement", acknowledged.notified()).await;
    }

    /// Reports the values that no regular reading repeats, so that the gateway has to remember them.
    pub(crate) async fn report_rare_values(&self) {
        let mut rng = self.split_rng();
        let level = rng.below(100);
        let valve = *rng.choose(&["open", "closed"]);
        let settings = json!({"setpoint": rng.choose(&[20, 21, 27, 28]), "preset": rng.choose(&["eco", "comfort"])});
        with_timeout("the gateway acknowledges the rare values", async {
            self.reporter.report_zigbee("floor", settings).await;
            self.reporter.report_zigbee("gas", json!({"total": counter()})).await;
            self.reporter.other_devices.publish("tanks/north", &format!("{level};{valve}")).await;
            self.reporter.ledger.record("north", json!({"level": level, "valve": valve}));
        })
        .await;
    }

    /// Reports with QoS 0, as Zigbee2MQTT does by default. Nobody expects this reading to be stored.
    pub(crate) fn report_once(&self, device: &str, values: &Value) {
        self.reporter.zigbee_hub.publish_once(&format!("zigbee2mqtt/{device}"), values.to_string());
    }

    /// Repeats one reading until it is acknowledged, also while the other sensors pause.
    pub(crate) fn report_pump(&self) -> JoinHandle<()> {
        let reporter = self.reporter.clone();
        tokio::spawn(async move { reporter.report(&PUMP, json!({"temp": 1})).await })
    }

    pub(crate) async fn press_button(&self, action: &str) {
        let report = self.reporter.report_zigbee("button", json!({"action": action}));
        with_timeout("the gateway acknowledges the button", report).await;
    }

    fn split_rng(&self) -> SeededRng {
        self.rng.lock().split()
    }
}

impl Reporter {
    async fn announce_boiler(&self) {
        for name in ["temperature", "serial"] {
            let announcement = json!({
                "name": name, "state_topic": "boiler/state", "value_template": format!("{{{{ value_json.{name} }}}}"),
                "state_class": "measurement", "device": {"identifiers": ["boiler"], "name": "boiler"},
            });
            let topic = format!("homeassistant/sensor/boiler/{name}/config");
            self.other_devices.retain(&topic, &announcement.to_string()).await;
        }
    }

    async fn report(&self, sensor: &Sensor, mut values: Value) {
        let Sensor { device, protocol, .. } = *sensor;
        let serial = self.ledger.allocate_serial();
        let serial_name = if matches!(protocol, Protocol::Influx) { "mem.serial" } else { "serial" };
        values[serial_name] = serial.into();
        match protocol {
            Protocol::Zigbee2Mqtt => return self.report_zigbee(device, values).await,
            Protocol::Mqtt(topic) => self.other_devices.publish(topic, &values.to_string()).await,
            Protocol::Webhook => {
                let path = format!("/tidegate/v1/webhooks/edge/meters/{device}");
                self.lan.post(&path, &format!("Bearer {SECRET}"), &values.to_string()).await;
            }
            Protocol::Influx => {
                // A point would replace one of the same millisecond.
                tokio::time::sleep(Duration::from_millis(1)).await;
                let time = Timestamp::now().as_millisecond();
                let line = format!("mem,host=pi used={}i,serial={serial}i {time}", values["mem.used"]);
                self.lan.write_points(COLLECTOR_DATABASE, &line).await;
            }
        }
        self.ledger.record(device, values);
    }

    async fn report_zigbee(&self, device: &'static str, values: Value) {
        self.zigbee_hub.publish(&format!("zigbee2mqtt/{device}"), &values.to_string()).await;
        self.ledger.record(device, values);
    }
}
