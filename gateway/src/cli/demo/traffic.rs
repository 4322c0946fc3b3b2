//! The demo's simulated devices and consumers.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval_at, sleep};
use tokio_util::sync::CancellationToken;

use super::tally::{Account, Key, Kind, Session, Topic};
use crate::base::clock::Clock;
use crate::base::timestamps;
use crate::cli::client::consumer::{Consumer, Frame, Subscriber, unless_stopped};
use crate::cli::client::mqtt::Mqtt;
use crate::cli::client::setback::Setback;
use crate::cli::client::{Client, Connection};

/// Interval between two messages of one device.
pub(super) const PERIOD: Duration = Duration::from_millis(200);
/// How long a device keeps retrying after the demo has ended.
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// Delay between attempts to reach the gateway while it is down.
const PAUSE: Duration = Duration::from_millis(100);
/// A fragment of each temperature measurement that the subscription removes.
const DEBUG: &str = "demo_Debug";
const TEMPERATURE: &str = "c8y_Temperature";
pub(super) const TANK: &str = "tank";

/// A client for the current gateway process, and its generation: 0 before the restart, 1 after it.
pub(super) type Current = (Client, usize);

/// State shared by all devices and consumers.
#[derive(Clone)]
pub(super) struct Traffic {
    pub(super) gateway: watch::Receiver<Current>,
    account: Arc<Mutex<Account>>,
    pub(super) quiet: CancellationToken,
    pub(super) over: CancellationToken,
}

#[allow(clippy::large_enum_variant, reason = "only one instance per device")]
enum Line {
    Http(Connection),
    Mqtt(Mqtt),
}

impl Line {
    async fn open(client: &Client, kind: Kind) -> Result<Self, Setback> {
        Ok(match kind {
            Kind::Level => Self::Mqtt(Mqtt::open(client, TANK, None).await?),
            _ => Self::Http(Connection::open(client).await?),
        })
    }

    /// Returns once the gateway has accepted the message.
    async fn send(&mut self, client: &Client, kind: Kind, body: &Value) -> Result<(), Setback> {
        match self {
            Self::Http(connection) => connection.post(client, path(kind), body).await.map(drop)?,
            Self::Mqtt(mqtt) => {
                mqtt.publish("measurement/measurements/create", body.to_string().into())?;
                mqtt.acknowledged().await?;
            }
        }
        Ok(())
    }
}

impl Traffic {
    pub(super) fn new(gateway: watch::Receiver<Current>) -> Self {
        let (quiet, over) = (CancellationToken::new(), CancellationToken::new());
        Self { gateway, account: Arc::default(), quiet, over }
    }

    pub(super) fn account(&self) -> MutexGuard<'_, Account> {
        self.account.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Current {
        self.gateway.borrow().clone()
    }

    /// Runs the device `id` until `stop_devices` is cancelled. It sends one message at a time and retries if there is
    /// no response. `kind` maps a sequence number to the kind of message.
    ///
    /// # Errors
    /// Fails on a fatal connection or request error.
    pub(super) async fn device(self, id: u64, kind: fn(u64) -> Kind, first_after: Duration) -> anyhow::Result<()> {
        let mut ticks = interval_at(tokio::time::Instant::now() + first_after, PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let clock = Clock::system();
        let mut connection = None;
        let mut last_ms = 0;
        for number in 0.. {
            if unless_stopped(&self.quiet, ticks.tick()).await.is_none() {
                break;
            }
            // The timestamp identifies the message, so it must be unique per device.
            last_ms = clock.now_ms().max(last_ms + 1);
            self.say((id, last_ms), kind(number), &mut connection).await?;
        }
        Ok(())
    }

    async fn say(&self, key: Key, kind: Kind, connection: &mut Option<(Line, Current)>) -> anyhow::Result<()> {
        let body = body(key, kind);
        let mut deadline = None;
        loop {
            let (open, (client, life)) = match connection {
                Some(connection) => connection,
                None => {
                    let current = self.current();
                    match Line::open(&current.0, kind).await {
                        Ok(open) => connection.insert((open, current)),
                        Err(Setback::Passing(_)) => {
                            if self.gives_up(&mut deadline) {
                                return Ok(());
                            }
                            sleep(PAUSE).await;
                            continue;
                        }
                        Err(Setback::Final(error)) => return Err(error),
                    }
                }
            };
            let life = *life;
            self.account().posting(key, kind, Instant::now());
            match open.send(client, kind, &body).await {
                Ok(()) => {
                    self.account().accepted(key, life);
                    return Ok(());
                }
                Err(Setback::Passing(_)) => {
                    self.account().unanswered(kind, life);
                    *connection = None;
                    if self.gives_up(&mut deadline) {
                        return Ok(());
                    }
                }
                Err(Setback::Final(error)) => return Err(error),
            }
        }
    }

    /// Whether [`FINAL_RETRY_TIMEOUT`] has passed since a retry first noticed that the demo has ended.
    fn gives_up(&self, deadline: &mut Option<Instant>) -> bool {
        self.quiet.is_cancelled() && *deadline.get_or_insert_with(|| Instant::now() + ANSWER_WAIT) < Instant::now()
    }

    /// Consumes `topic` until `stop_consumers` is cancelled. With a `name`, the consumer is shared; otherwise it is
    /// exclusive. Calls `on_connect` after each successful connection.
    ///
    /// # Errors
    /// Fails on a fatal connection error.
    pub(super) async fn consumer(
        self,
        topic: Topic,
        name: Option<&'static str>,
        connected: impl Fn(),
    ) -> anyhow::Result<()> {
        let subscriber = Subscriber {
            subscription: topic.name(),
            subscriber: "demo",
            shared: name.is_some(),
            non_persistent: false,
            consumer: name,
            mqtt: (topic == Topic::Levels).then_some("demo"),
        };
        loop {
            let (client, life) = self.current();
            let Some(opened) = unless_stopped(&self.over, subscriber.open(&client)).await else { return Ok(()) };
            let ended = match opened {
                Ok(mut consumer) => {
                    connected();
                    match self.receive(topic, life, &mut consumer).await {
                        Ok(()) => {
                            consumer.close().await;
                            return Ok(());
                        }
                        Err(setback) => setback,
                    }
                }
                Err(setback) => setback,
            };
            match ended {
                Setback::Passing(_) => sleep(PAUSE).await,
                Setback::Final(error) => return Err(error),
            }
        }
    }

    async fn receive(&self, topic: Topic, life: usize, consumer: &mut Consumer) -> Result<(), Setback> {
        let mut session = Session::default();
        while let Some(notification) = unless_stopped(&self.over, consumer.next()).await {
            let notification = notification?;
            let frame = notification.frame();
            let (key, shaped) = read(topic, &frame);
            let id = frame.message_id.unwrap_or_default();
            self.account().received((topic, life), &mut session, (key, id), shaped, Instant::now());
            consumer.acknowledge(&notification).await?;
            self.account().acknowledged(topic, life);
        }
        Ok(())
    }
}

/// The subscription that feeds a topic.
pub(super) fn subscription(topic: Topic) -> Value {
    match topic {
        Topic::Temperatures => json!({
            "context": "tenant",
            "subscription": topic.name(),
            "subscriptionFilter": {"apis": ["measurements"], "typeFilter": format!("'{}'", kind_name(Kind::Temperature))},
            "fragmentsToCopy": [TEMPERATURE],
        }),
        Topic::Watch => json!({
            "context": "tenant",
            "subscription": topic.name(),
            "subscriptionFilter": {"apis": ["events", "alarms"]},
        }),
        Topic::Levels => json!({
            "context": "tenant",
            "subscription": topic.name(),
            "subscriptionFilter": {"apis": ["measurements"], "typeFilter": format!("'{}'", kind_name(Kind::Level))},
        }),
    }
}

/// The `type` field of a message of this kind.
pub(super) fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Temperature => "demo_Temperature",
        Kind::Humidity => "demo_Humidity",
        Kind::Door => "demo_Door",
        Kind::Overheat => "demo_Overheat",
        Kind::Level => "demo_Level",
    }
}

/// The REST collection for posting and listing messages of this kind.
pub(super) fn path(kind: Kind) -> &'static str {
    match kind {
        Kind::Temperature | Kind::Humidity | Kind::Level => "/measurement/measurements",
        Kind::Door => "/event/events",
        Kind::Overheat => "/alarm/alarms",
    }
}

fn body((device, time_ms): Key, kind: Kind) -> Value {
    let mut body = json!({
        "source": {"id": device.to_string()},
        "type": kind_name(kind),
        "time": timestamps::format_ms(time_ms),
    });
    // An arbitrary but plausible value.
    let reading = time_ms.rem_euclid(100);
    match kind {
        Kind::Temperature => {
            body[TEMPERATURE] = json!({"T": {"value": reading, "unit": "C"}});
            body[DEBUG] = json!({"raw": {"value": reading * 17}});
        }
        Kind::Humidity => body["demo_Humidity"] = json!({"H": {"value": reading, "unit": "%"}}),
        Kind::Level => body["demo_Level"] = json!({"L": {"value": reading, "unit": "%"}}),
        Kind::Door => body["text"] = json!("The door was opened"),
        Kind::Overheat => {
            body["text"] = json!("Too hot");
            body["severity"] = json!("MAJOR");
        }
    }
    body
}

/// Returns the key of the frame's message, and whether the body was transformed as the subscription specifies.
fn read(topic: Topic, frame: &Frame<'_>) -> (Option<Key>, bool) {
    let Ok(body) = serde_json::from_str::<Value>(frame.body) else { return (None, false) };
    let device = body["source"]["id"].as_str().and_then(|id| id.parse().ok());
    let time = body["time"].as_str().and_then(|text| timestamps::parse(text).ok());
    let shaped = topic != Topic::Temperatures || (body.get(TEMPERATURE).is_some() && body.get(DEBUG).is_none());
    (device.zip(time), shaped)
}
