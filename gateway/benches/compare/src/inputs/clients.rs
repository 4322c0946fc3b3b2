//! The MQTT clients that publish readings, and the subscriber that receives them or their measurements.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rumqttc::{AsyncClient, PublishOptions, QoS};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::readings::{Firmware, check_measurement, format_time, sequence_number, shuffled_plugs};
use crate::inbox::Inbox;
use crate::load::Schedule;
use crate::mqtt_brokers::Broker;
use crate::mqtt_clients::{Login, connect_publisher, consume};
use crate::process::ChildGuard;
use crate::requests::{MAX_SEQUENCE_NUMBERS, SendTimes};
use crate::system::{DEVICES, DRAIN_TIMEOUT, IN_FLIGHT, System};
use crate::testbed::Testbed;

const MAX_PUBLISHERS: usize = 8;
/// The number of readings that are published but have not reached the subscriber. Mosquitto acknowledges readings much
/// faster than Node-RED maps them, so without this limit its memory would mostly be a queue.
pub(crate) const MAX_UNDELIVERED: usize = 2_048;

/// Which readings are published, and how.
#[derive(Clone, Copy)]
pub(crate) struct ReadingLoad {
    pub(crate) firmware: Firmware,
    pub(crate) plugs: usize,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) in_flight: usize,
    /// The rate limit. `None` publishes as fast as the broker acknowledges.
    pub(crate) per_second: Option<f64>,
}

impl ReadingLoad {
    pub(crate) const SATURATING: Self = Self {
        firmware: Firmware::Tasmota,
        plugs: DEVICES,
        qos: QoS::AtLeastOnce,
        retain: false,
        in_flight: IN_FLIGHT,
        per_second: None,
    };
}

/// A persistent session, and what it subscribes to.
pub(crate) enum Subscriber {
    Readings(Login),
    Measurements { login: Login, topic: String },
    Commands { login: Login, filter: &'static str },
}

/// A broker with its publishers and at most one subscriber.
pub(crate) struct ReadingSystem {
    broker: Broker,
    inbox: Inbox,
    publishers: Vec<AsyncClient>,
    source: Arc<ReadingSource>,
    runtime: Handle,
}

/// The state that the publishing tasks and the subscriber share.
struct ReadingSource {
    load: ReadingLoad,
    /// The plug of each reading. The sequence repeats.
    plugs: Vec<usize>,
    /// One permit for each further reading that may be undelivered.
    permits: Semaphore,
    /// If readings cause commands, one permit for each position in `plugs`. A plug's second undelivered command would
    /// replace its first, and `permits` cannot prevent that: readings on different connections overtake each other.
    command_permits: Option<Vec<Semaphore>>,
}

impl ReadingSource {
    fn command_permit(&self, number: u64) -> Option<&Semaphore> {
        let permits = self.command_permits.as_ref()?;
        Some(&permits[number as usize % permits.len()])
    }
}

impl ReadingSystem {
    pub(crate) fn connect(
        testbed: &Testbed<'_>,
        broker: Broker,
        subscriber: Option<Subscriber>,
        load: ReadingLoad,
    ) -> Result<Self> {
        let permits = Semaphore::new(if subscriber.is_some() { MAX_UNDELIVERED } else { Semaphore::MAX_PERMITS });
        let causes_commands = matches!(subscriber, Some(Subscriber::Commands { .. }));
        let command_permits = causes_commands.then(|| (0..load.plugs).map(|_| Semaphore::new(1)).collect());
        let source = Arc::new(ReadingSource { load, plugs: shuffled_plugs(load.plugs), permits, command_permits });
        let runtime = testbed.runtime.handle().clone();
        let mut publishers = Vec::new();
        for number in 0..load.in_flight.min(MAX_PUBLISHERS) {
            let login = broker.login(&format!("publisher{number}"));
            publishers.push(runtime.block_on(connect_publisher(broker.address, login))?);
        }
        let system = Self { broker, inbox: Inbox::default(), publishers, source, runtime };
        if let Some(subscriber) = subscriber {
            system.subscribe(subscriber, testbed.sent.clone())?;
        }
        Ok(system)
    }

    fn subscribe(&self, subscriber: Subscriber, sent: Arc<SendTimes>) -> Result<()> {
        let firmware = self.source.load.firmware;
        // Only the first measurement is parsed, because that takes CPU time from the servers.
        let mut checks_next = matches!(subscriber, Subscriber::Measurements { .. });
        let (login, filter) = match subscriber {
            Subscriber::Readings(login) => (login, firmware.filter().to_owned()),
            Subscriber::Measurements { login, topic } => (login, topic),
            Subscriber::Commands { login, filter } => (login, filter.to_owned()),
        };
        let inbox = self.inbox.clone();
        let source = self.source.clone();
        let record = move |payload: &[u8]| {
            if checks_next {
                checks_next = false;
                // Tidegate puts header lines and a blank line before the JSON.
                let body = memchr::memmem::find(payload, b"\n\n").map_or(payload, |end| &payload[end + 2..]);
                check_measurement(body, firmware)?;
            }
            let number = sequence_number(payload);
            inbox.lock().record_number(number, &sent, Instant::now());
            if let Some(permit) = number.and_then(|number| source.command_permit(number)) {
                permit.add_permits(1);
            }
            source.permits.add_permits(1);
            Ok(())
        };
        self.runtime.block_on(consume(self.broker.address, login, &filter, self.inbox.clone(), record))
    }
}

impl System for ReadingSystem {
    fn processes(&self) -> &[ChildGuard] {
        &self.broker.processes
    }

    fn inboxes(&self) -> Vec<&Inbox> {
        vec![&self.inbox]
    }

    fn publish(&self, sent: &Arc<SendTimes>, duration: Duration) -> Result<u64> {
        let load = self.source.load;
        let schedule = Arc::new(Schedule::new(sent.clone(), MAX_SEQUENCE_NUMBERS, load.per_second, duration));
        let mut tasks = JoinSet::new();
        for publisher in self.publishers.iter().cycle().take(load.in_flight) {
            tasks.spawn_on(publish_one_by_one(publisher.clone(), schedule.clone(), self.source.clone()), &self.runtime);
        }
        let counts = self.runtime.block_on(async { timeout(duration + DRAIN_TIMEOUT, tasks.join_all()).await });
        // A subscriber that has failed returns no permits, and its error is the better explanation.
        self.inbox.wait(0, Duration::ZERO)?;
        counts.context("acknowledgements or results are missing")?.into_iter().sum()
    }
}

async fn publish_one_by_one(
    publisher: AsyncClient,
    schedule: Arc<Schedule>,
    source: Arc<ReadingSource>,
) -> Result<u64> {
    let ReadingLoad { firmware, qos, retain, .. } = source.load;
    let time = format_time(jiff::Timestamp::now());
    let mut count = 0;
    loop {
        let permit = source.permits.acquire().await?;
        let Some(number) = schedule.next(1).await else { return Ok(count) };
        permit.forget();
        if let Some(permit) = source.command_permit(number) {
            permit.acquire().await?.forget();
        }
        let topic = firmware.topic(source.plugs[number as usize % source.plugs.len()]);
        let options = PublishOptions::new(qos).retain(retain);
        let published = publisher.publish_tracked(topic, firmware.payload(&time, number), options).await?;
        published.wait_completion_async().await?;
        count += 1;
    }
}
