//! The MQTT clients that publish readings and receive the results, with QoS 1.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rumqttc::{AsyncClient, PublishOptions, QoS};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::readings::Firmware;
use crate::inbox::Inbox;
use crate::load::Schedule;
use crate::mqtt_clients::{Login, client, consume};
use crate::process::ChildGuard;
use crate::requests::SendTimes;
use crate::system::{DRAIN_TIMEOUT, IN_FLIGHT};

const PUBLISHERS: usize = 8;

/// The processes of a running system, and how its clients log in.
pub(super) struct Server {
    pub(super) processes: Vec<ChildGuard>,
    pub(super) address: SocketAddr,
    /// The publishers' user name and password.
    pub(super) credentials: Option<(String, String)>,
    pub(super) subscriber: Login,
    /// The topic on which the subscriber receives the results.
    pub(super) output_topic: String,
    /// The readings that it decodes.
    pub(super) firmware: Firmware,
}

/// The readings of one round. It ends when either limit is reached.
pub(super) struct Readings {
    /// The plug of each reading. The sequence repeats.
    pub(super) plugs: Arc<[usize]>,
    /// The time in the payloads.
    pub(super) time: Arc<str>,
    pub(super) max_count: u64,
    pub(super) max_duration: Duration,
    /// If set, each reading consumes one permit.
    pub(super) permits: Option<Arc<Semaphore>>,
}

/// A server with its publishers and its subscriber.
pub(super) struct Clients {
    pub(super) processes: Vec<ChildGuard>,
    pub(super) inbox: Inbox,
    publishers: Vec<AsyncClient>,
    firmware: Firmware,
    sent: Arc<SendTimes>,
    runtime: Handle,
}

impl Clients {
    /// Connects the clients. The subscriber passes each payload to `record`, which adds it to the inbox.
    pub(super) fn connect(
        server: Server,
        runtime: &Handle,
        mut record: impl FnMut(&[u8], &Inbox, &SendTimes) -> Result<()> + Send + 'static,
    ) -> Result<Self> {
        let Server { processes, address, credentials, subscriber, output_topic, firmware } = server;
        let (inbox, sent) = (Inbox::default(), Arc::new(SendTimes::new()));
        let record = {
            let (inbox, sent) = (inbox.clone(), sent.clone());
            // Tidegate puts header lines and a blank line before the JSON.
            move |payload: &[u8]| {
                let body = memchr::memmem::find(payload, b"\n\n").map_or(payload, |end| &payload[end + 2..]);
                record(body, &inbox, &sent)
            }
        };
        runtime.block_on(consume(address, subscriber, &output_topic, inbox.clone(), record))?;
        let connect = |number| {
            let login = Login { client_id: format!("publisher{number}"), credentials: credentials.clone() };
            let (publisher, mut events) = client(address, login);
            runtime.spawn(async move { while events.poll().await.is_ok() {} });
            publisher
        };
        let publishers = (0..PUBLISHERS).map(connect).collect();
        Ok(Self { processes, inbox, publishers, firmware, sent, runtime: runtime.clone() })
    }

    /// Publishes with [`IN_FLIGHT`] readings unacknowledged, and returns their number once all are acknowledged.
    pub(super) fn publish(&self, readings: Readings) -> Result<u64> {
        let max_wait = readings.max_duration + DRAIN_TIMEOUT;
        let schedule = Arc::new(Schedule::new(self.sent.clone(), readings.max_count, None, readings.max_duration));
        let readings = Arc::new(readings);
        let mut tasks = JoinSet::new();
        for publisher in self.publishers.iter().cycle().take(IN_FLIGHT) {
            let publishing = publish_one_by_one(publisher.clone(), self.firmware, schedule.clone(), readings.clone());
            tasks.spawn_on(publishing, &self.runtime);
        }
        let counts = self.runtime.block_on(async { timeout(max_wait, tasks.join_all()).await });
        // A subscriber that has failed returns no permits, and its error is the better explanation.
        self.inbox.wait(0, Duration::ZERO)?;
        counts.context("acknowledgements or results are missing")?.into_iter().sum()
    }
}

async fn publish_one_by_one(
    publisher: AsyncClient,
    firmware: Firmware,
    schedule: Arc<Schedule>,
    readings: Arc<Readings>,
) -> Result<u64> {
    let mut count = 0;
    loop {
        let permit = match &readings.permits {
            Some(permits) => Some(permits.acquire().await?),
            None => None,
        };
        let Some(number) = schedule.next(1).await else { return Ok(count) };
        if let Some(permit) = permit {
            permit.forget();
        }
        let topic = firmware.topic(readings.plugs[number as usize % readings.plugs.len()]);
        let options = PublishOptions::new(QoS::AtLeastOnce);
        let published = publisher.publish_tracked(topic, firmware.payload(&readings.time, number), options).await?;
        published.wait_completion_async().await?;
        count += 1;
    }
}
