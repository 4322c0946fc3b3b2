//! The workload that every system runs, and the measurement of one round.

use std::fmt;
use std::future::Future;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use crate::inbox::{Inbox, LINGER};
use crate::load::Schedule;
use crate::process::{self, ChildGuard};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, body, now};
use crate::stats::percentile;

/// The number of unacknowledged publications, which is the same for every system.
pub(crate) const IN_FLIGHT: usize = 256;
/// The number of devices that the measurements come from.
pub(crate) const DEVICES: usize = 1_000;

/// How long the consumers may take to receive everything that was published.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The parameters for starting a system.
pub(crate) struct Setup<'a> {
    /// The server's data directory, which does not exist yet.
    pub(crate) dir: &'a Path,
    pub(crate) consumers: usize,
    pub(crate) sent: &'a Arc<SendTimes>,
    /// The runtime for asynchronous clients.
    pub(crate) runtime: &'a Handle,
}

/// A server with its connected consumers.
pub(crate) trait System {
    fn server(&self) -> &ChildGuard;
    /// One inbox per consumer. A consumer acknowledges each message that it records.
    fn inboxes(&self) -> Vec<&Inbox>;
    /// Publishes for `duration`, and returns the number of publications. All of them have been acknowledged.
    fn publish(&self, sent: &Arc<SendTimes>, duration: Duration) -> Result<u64>;
}

pub(crate) struct RoundResult {
    /// Messages per second, from the first publication until the last consumer has the last message.
    pub(crate) rate: f64,
    /// The 99th percentile from publication to reception, in milliseconds.
    pub(crate) p99: f64,
    /// The server's CPU time per message, in microseconds.
    pub(crate) server_cpu: f64,
    /// The CPU time per message of this process, which runs the publisher and the consumers.
    pub(crate) client_cpu: f64,
}

impl fmt::Display for RoundResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rate, p99, server_cpu, client_cpu } = self;
        write!(f, "{rate:.0}/s, p99 {p99:.1} ms, server {server_cpu:.1} µs, clients {client_cpu:.1} µs")
    }
}

/// Publishes for `duration`, and waits until every consumer has received every message exactly once.
pub(crate) fn run_round(system: &dyn System, sent: &Arc<SendTimes>, duration: Duration) -> Result<RoundResult> {
    flush_disks()?;
    sent.clear();
    let (server, client) = (system.server().cpu(), process::cpu(OWN_THREADS));
    let started = Instant::now();
    let count = system.publish(sent, duration)?;
    for inbox in system.inboxes() {
        inbox.wait(count, DRAIN_TIMEOUT)?;
    }
    let elapsed = started.elapsed();
    std::thread::sleep(LINGER);
    let per_message = |cpu: Duration| cpu.as_secs_f64() * 1e6 / count as f64;
    let (server_cpu, client_cpu) =
        (per_message(system.server().cpu() - server), per_message(process::cpu(OWN_THREADS) - client));
    let mut delays = Vec::new();
    for inbox in system.inboxes() {
        delays.extend(inbox.take(count)?.delays);
    }
    Ok(RoundResult {
        rate: count as f64 / elapsed.as_secs_f64(),
        p99: percentile(delays, 0.99),
        server_cpu,
        client_cpu,
    })
}

/// Call this before a round. Dirty pages from another system's round would slow down a system that flushes.
pub(crate) fn flush_disks() -> Result<()> {
    ensure!(Command::new("sync").status()?.success(), "`sync` failed");
    Ok(())
}

/// The threads of this process.
const OWN_THREADS: &str = "/proc/self/task";

/// The message payloads, which are the same as the bodies of the POSTs to the gateway.
pub(crate) fn payloads() -> Arc<[RequestTemplate]> {
    let time = now();
    let payload =
        |(device, type_): (usize, &&str)| RequestTemplate::new(body(&(1000 + device).to_string(), type_, &time).into());
    (0..DEVICES).zip(TYPES.iter().cycle()).map(payload).collect()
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
        let (schedule, payloads, send) = (schedule.clone(), payloads.clone(), send.clone());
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
