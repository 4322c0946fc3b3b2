//! The interface of a system under test, and the load of measurements that most systems run.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use crate::inbox::Inbox;
use crate::load::Schedule;
use crate::process::ChildGuard;
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, body, now};
use crate::tenths;

/// The number of unacknowledged publications, which is the same for every system.
pub(crate) const IN_FLIGHT: usize = 256;
/// The number of devices that the measurements come from.
pub(crate) const DEVICES: usize = 1_000;

/// How long the consumers may take to receive everything that was published.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// One or more servers with their connected clients.
pub(crate) trait System {
    fn processes(&self) -> &[ChildGuard];
    /// One inbox per consumer. A consumer acknowledges each message that it records.
    fn inboxes(&self) -> Vec<&Inbox>;
    fn selection(&self) -> Selection {
        Selection::All
    }
    /// Publishes for `duration`, waits for the acknowledgements, and returns the number of publications.
    fn publish(&self, sent: &Arc<SendTimes>, duration: Duration) -> Result<u64>;
}

/// Which messages each consumer of a system wants.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    /// See [`tenths`].
    Tenths,
}

impl Selection {
    /// The message payloads, which are the same as the bodies of the POSTs to the gateway.
    pub(crate) fn payloads(self) -> Arc<[RequestTemplate]> {
        if self == Self::Tenths {
            return tenths::payloads();
        }
        let time = now();
        let payload = |(device, type_): (usize, &&str)| {
            RequestTemplate::new(body(&(1000 + device).to_string(), type_, &time).into())
        };
        (0..DEVICES).zip(TYPES.iter().cycle()).map(payload).collect()
    }

    /// How many of the `count` messages of a round the consumer with this index must get.
    pub(crate) fn wanted_count(self, consumer: usize, count: u64, sent: &SendTimes) -> u64 {
        match self {
            Self::All => count,
            Self::Tenths => tenths::wanted_count(consumer, count, sent),
        }
    }
}

/// One request with a numbered measurement for each of `sources`.
pub(crate) fn bulk_request(sources: &[String], mode: &str) -> RequestTemplate {
    let time = now();
    RequestTemplate::collection(sources.iter().map(|source| body(source, TYPES[0], &time)), mode)
}

/// Publishes from [`IN_FLIGHT`] tasks. `send` publishes one message and waits for its acknowledgement.
pub(crate) async fn publish<F, A>(
    payloads: Arc<[RequestTemplate]>,
    sent: Arc<SendTimes>,
    duration: Duration,
    send: F,
) -> Result<u64>
where
    F: Fn(Bytes) -> A + Clone + Send + 'static,
    A: Future<Output = Result<()>> + Send + 'static,
{
    let schedule = Arc::new(Schedule::new(sent, MAX_SEQUENCE_NUMBERS, None, duration));
    let mut tasks: JoinSet<Result<u64>> = JoinSet::new();
    for _ in 0..IN_FLIGHT {
        let schedule = schedule.clone();
        let payloads = payloads.clone();
        let send = send.clone();
        tasks.spawn(async move {
            let mut count = 0;
            while let Some(number) = schedule.next(1).await {
                let mut payload = Vec::new();
                payloads[number as usize % payloads.len()].write(number, &mut payload);
                send(payload.into()).await?;
                count += 1;
            }
            Ok(count)
        });
    }
    let mut count = 0;
    // A server that stops acknowledging must not block the rest of the run.
    let deadline = tokio::time::Instant::now() + duration + DRAIN_TIMEOUT;
    while let Some(task) = timeout_at(deadline, tasks.join_next()).await.context("acknowledgements are missing")? {
        count += task??;
    }
    Ok(count)
}
