//! The demo's simulated devices and consumers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tidegate_base::clock::Clock;
use tidegate_base::time::timestamps;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval_at, sleep};
use tokio_util::sync::CancellationToken;

use super::tally::{DemoTopic, LastSeenIds, MessageKey, MessageKind, Tally};
use crate::cli::client::consumer::{Consumer, ConsumerSpec, ParsedFrame, unless_stopped};
use crate::cli::client::mqtt::MqttClient;
use crate::cli::client::retry::ConnectError;
use crate::cli::client::{GatewayClient, HttpConnection};

/// Interval between two messages of one device.
pub(super) const SEND_INTERVAL: Duration = Duration::from_millis(200);
/// How long a device keeps retrying after the demo has ended.
const FINAL_RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between attempts to reach the gateway while it is down.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A fragment of each temperature measurement that the subscription removes.
const DEBUG_FRAGMENT: &str = "demo_Debug";
const TEMPERATURE_FRAGMENT: &str = "c8y_Temperature";
pub(super) const MQTT_DEVICE_SERIAL: &str = "tank";

/// A client for the current gateway process, and its generation: 0 before the restart, 1 after it.
pub(super) type CurrentGateway = (GatewayClient, usize);

/// State shared by all devices and consumers.
#[derive(Clone)]
pub(super) struct DemoTraffic {
    pub(super) gateway: watch::Receiver<CurrentGateway>,
    tally: Arc<Mutex<Tally>>,
    pub(super) stop_devices: CancellationToken,
    pub(super) stop_consumers: CancellationToken,
}

#[allow(clippy::large_enum_variant, reason = "only one instance per device")]
enum DeviceConnection {
    Http(HttpConnection),
    Mqtt(MqttClient),
}

impl DeviceConnection {
    async fn open(client: &GatewayClient, kind: MessageKind) -> Result<Self, ConnectError> {
        Ok(match kind {
            MessageKind::Level => Self::Mqtt(MqttClient::open(client, MQTT_DEVICE_SERIAL, None).await?),
            _ => Self::Http(HttpConnection::open(client).await?),
        })
    }

    /// Returns once the gateway has accepted the message.
    async fn send(&mut self, client: &GatewayClient, kind: MessageKind, body: &Value) -> Result<(), ConnectError> {
        match self {
            Self::Http(connection) => connection.post(client, rest_path(kind), body).await.map(drop)?,
            Self::Mqtt(mqtt) => {
                mqtt.publish("measurement/measurements/create", body.to_string().into())?;
                mqtt.wait_for_ack().await?;
            }
        }
        Ok(())
    }
}

impl DemoTraffic {
    pub(super) fn new(gateway: watch::Receiver<CurrentGateway>) -> Self {
        let (stop_devices, stop_consumers) = (CancellationToken::new(), CancellationToken::new());
        Self { gateway, tally: Arc::default(), stop_devices, stop_consumers }
    }

    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock()
    }

    fn current(&self) -> CurrentGateway {
        self.gateway.borrow().clone()
    }

    /// Runs the device `id` until `stop_devices` is cancelled. It sends one message at a time and retries if there is
    /// no response. `kind` maps a sequence number to the kind of message.
    ///
    /// # Errors
    /// Fails on a fatal connection or request error.
    pub(super) async fn run_device(
        self,
        id: u64,
        kind_for: fn(u64) -> MessageKind,
        start_delay: Duration,
    ) -> anyhow::Result<()> {
        let mut ticks = interval_at(tokio::time::Instant::now() + start_delay, SEND_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let clock = Clock::system();
        let mut connection = None;
        let mut last_ms = 0;
        for number in 0.. {
            if unless_stopped(&self.stop_devices, ticks.tick()).await.is_none() {
                break;
            }
            // The timestamp identifies the message, so it must be unique per device.
            last_ms = clock.now_ms().max(last_ms + 1);
            self.send_with_retry((id, last_ms), kind_for(number), &mut connection).await?;
        }
        Ok(())
    }

    async fn send_with_retry(
        &self,
        key: MessageKey,
        kind: MessageKind,
        connection: &mut Option<(DeviceConnection, CurrentGateway)>,
    ) -> anyhow::Result<()> {
        let body = message_body(key, kind);
        let mut deadline = None;
        loop {
            let (transport, (client, generation)) = match connection {
                Some(connection) => connection,
                None => {
                    let current = self.current();
                    match DeviceConnection::open(&current.0, kind).await {
                        Ok(transport) => connection.insert((transport, current)),
                        Err(ConnectError::Transient(_)) => {
                            if self.should_give_up(&mut deadline) {
                                return Ok(());
                            }
                            sleep(RETRY_INTERVAL).await;
                            continue;
                        }
                        Err(ConnectError::Fatal(error)) => return Err(error),
                    }
                }
            };
            let generation = *generation;
            self.tally().record_attempt(key, kind, Instant::now());
            match transport.send(client, kind, &body).await {
                Ok(()) => {
                    self.tally().record_accepted(key, generation);
                    return Ok(());
                }
                Err(ConnectError::Transient(_)) => {
                    self.tally().record_unanswered(kind, generation);
                    *connection = None;
                    if self.should_give_up(&mut deadline) {
                        return Ok(());
                    }
                }
                Err(ConnectError::Fatal(error)) => return Err(error),
            }
        }
    }

    /// Whether [`FINAL_RETRY_TIMEOUT`] has passed since a retry first noticed that the demo has ended.
    fn should_give_up(&self, deadline: &mut Option<Instant>) -> bool {
        self.stop_devices.is_cancelled()
            && *deadline.get_or_insert_with(|| Instant::now() + FINAL_RETRY_TIMEOUT) < Instant::now()
    }

    /// Consumes `topic` until `stop_consumers` is cancelled. With a `name`, the consumer is shared; otherwise it is
    /// exclusive. Calls `on_connect` after each successful connection.
    ///
    /// # Errors
    /// Fails on a fatal connection error.
    pub(super) async fn run_consumer(
        self,
        topic: DemoTopic,
        name: Option<&'static str>,
        on_connect: impl Fn(),
    ) -> anyhow::Result<()> {
        let spec = ConsumerSpec {
            subscription: topic.name(),
            subscriber: "demo",
            shared: name.is_some(),
            non_persistent: false,
            consumer: name,
            mqtt_client_id: (topic == DemoTopic::Levels).then_some("demo"),
        };
        loop {
            let (client, generation) = self.current();
            let Some(open_result) = unless_stopped(&self.stop_consumers, spec.open(&client)).await else {
                return Ok(());
            };
            let error = match open_result {
                Ok(mut consumer) => {
                    on_connect();
                    match self.receive(topic, generation, &mut consumer).await {
                        Ok(()) => {
                            consumer.close().await;
                            return Ok(());
                        }
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            match error {
                ConnectError::Transient(_) => sleep(RETRY_INTERVAL).await,
                ConnectError::Fatal(error) => return Err(error),
            }
        }
    }

    async fn receive(&self, topic: DemoTopic, generation: usize, consumer: &mut Consumer) -> Result<(), ConnectError> {
        let mut last_seen = LastSeenIds::default();
        while let Some(notification) = unless_stopped(&self.stop_consumers, consumer.next()).await {
            let notification = notification?;
            let frame = notification.frame();
            let (key, is_transformed) = parse_frame(topic, &frame);
            let id = frame.message_id.unwrap_or_default();
            self.tally().record_frame((topic, generation), &mut last_seen, (key, id), is_transformed, Instant::now());
            consumer.acknowledge(&notification).await?;
            self.tally().record_ack(topic, generation);
        }
        Ok(())
    }
}

/// The subscription that feeds a topic.
pub(super) fn subscription(topic: DemoTopic) -> Value {
    match topic {
        DemoTopic::Temperatures => json!({
            "context": "tenant",
            "subscription": topic.name(),
            "subscriptionFilter": {
                "apis": ["measurements"],
                "typeFilter": format!("'{}'", type_name(MessageKind::Temperature)),
            },
            "fragmentsToCopy": [TEMPERATURE_FRAGMENT],
        }),
        DemoTopic::Watch => json!({
            "context": "tenant",
            "subscription": topic.name(),
            "subscriptionFilter": {"apis": ["events", "alarms"]},
        }),
        DemoTopic::Levels => json!({
            "context": "tenant",
            "subscription": topic.name(),
            "subscriptionFilter": {
                "apis": ["measurements"],
                "typeFilter": format!("'{}'", type_name(MessageKind::Level)),
            },
        }),
    }
}

/// The `type` field of a message of this kind.
pub(super) fn type_name(kind: MessageKind) -> &'static str {
    match kind {
        MessageKind::Temperature => "demo_Temperature",
        MessageKind::Humidity => "demo_Humidity",
        MessageKind::DoorOpened => "demo_Door",
        MessageKind::Overheat => "demo_Overheat",
        MessageKind::Level => "demo_Level",
    }
}

/// The REST collection for posting and listing messages of this kind.
pub(super) fn rest_path(kind: MessageKind) -> &'static str {
    match kind {
        MessageKind::Temperature | MessageKind::Humidity | MessageKind::Level => "/measurement/measurements",
        MessageKind::DoorOpened => "/event/events",
        MessageKind::Overheat => "/alarm/alarms",
    }
}

fn message_body((device, time_ms): MessageKey, kind: MessageKind) -> Value {
    let mut body = json!({
        "source": {"id": device.to_string()},
        "type": type_name(kind),
        "time": timestamps::format_ms(time_ms),
    });
    // An arbitrary but plausible value.
    let reading = time_ms.rem_euclid(100);
    match kind {
        MessageKind::Temperature => {
            body[TEMPERATURE_FRAGMENT] = json!({"T": {"value": reading, "unit": "C"}});
            body[DEBUG_FRAGMENT] = json!({"raw": {"value": reading * 17}});
        }
        MessageKind::Humidity => body["demo_Humidity"] = json!({"H": {"value": reading, "unit": "%"}}),
        MessageKind::Level => body["demo_Level"] = json!({"L": {"value": reading, "unit": "%"}}),
        MessageKind::DoorOpened => body["text"] = json!("The door was opened"),
        MessageKind::Overheat => {
            body["text"] = json!("Too hot");
            body["severity"] = json!("MAJOR");
        }
    }
    body
}

/// Returns the key of the frame's message, and whether the body was transformed as the subscription specifies.
fn parse_frame(topic: DemoTopic, frame: &ParsedFrame<'_>) -> (Option<MessageKey>, bool) {
    let Ok(body) = serde_json::from_str::<Value>(frame.body) else { return (None, false) };
    let device = body["source"]["id"].as_str().and_then(|id| id.parse().ok());
    let time_ms = body["time"].as_str().and_then(|text| timestamps::parse(text).ok());
    let is_transformed = topic != DemoTopic::Temperatures
        || (body.get(TEMPERATURE_FRAGMENT).is_some() && body.get(DEBUG_FRAGMENT).is_none());
    (device.zip(time_ms), is_transformed)
}
