//! The load generator: keep-alive connections with one request in flight each, all on the calling thread.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::http_client::ParsedResponse;
use crate::requests::{RequestTemplate, SendTimes};

const MAX_RESPONSE_BYTES: usize = 16 << 10;
/// Extra time for connecting, and for responses that are outstanding when the load ends.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The requests to send, and the limits on their number, rate and duration.
pub(crate) struct Load<'a> {
    pub(crate) to: SocketAddr,
    pub(crate) requests: &'a Arc<[RequestTemplate]>,
    pub(crate) sent: &'a Arc<SendTimes>,
    pub(crate) in_flight: usize,
    pub(crate) max_messages: u64,
    /// The rate limit. `None` sends as fast as the server responds.
    pub(crate) per_second: Option<f64>,
    pub(crate) duration: Duration,
}

/// The result of a load in which every response was a 201 or 204.
pub(crate) struct LoadResult {
    /// The number of sequence-numbered measurements, plus requests that have no number.
    pub(crate) created: u64,
    pub(crate) elapsed: Duration,
}

impl LoadResult {
    pub(crate) fn per_second(&self) -> f64 {
        self.created as f64 / self.elapsed.as_secs_f64()
    }
}

impl Load<'_> {
    /// Runs the load to its end. Fails with the count of each status if any response is not a 201 or 204.
    pub(crate) fn run(&self) -> Result<LoadResult> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let finished =
            runtime.block_on(async { tokio::time::timeout(self.duration + GRACE_PERIOD, self.drive()).await });
        finished.context("responses are still missing long after the end of the load")?
    }

    async fn drive(&self) -> Result<LoadResult> {
        let mut connections = Vec::new();
        for _ in 0..self.in_flight {
            connections.push(LoadConnection::open(self.to).await?);
        }
        let schedule = Arc::new(Schedule::new(self.sent.clone(), self.max_messages, self.per_second, self.duration));
        let mut running: JoinSet<Result<StatusCounts>> = JoinSet::new();
        for connection in connections {
            running.spawn(connection.run(self.requests.clone(), schedule.clone()));
        }
        let mut statuses = StatusCounts::default();
        while let Some(done) = running.join_next().await {
            statuses.add(done??);
        }
        let elapsed = schedule.started.elapsed();
        Ok(LoadResult { created: statuses.all_created()?, elapsed })
    }
}

/// Hands out sequence numbers to the connections of one load, at the requested rate.
pub(crate) struct Schedule {
    pub(crate) started: Instant,
    sent: Arc<SendTimes>,
    next: AtomicU64,
    max_messages: u64,
    per_second: Option<f64>,
    until: Instant,
}

impl Schedule {
    pub(crate) fn new(sent: Arc<SendTimes>, max_messages: u64, per_second: Option<f64>, duration: Duration) -> Self {
        let started = Instant::now();
        Self { started, sent, next: AtomicU64::new(0), max_messages, per_second, until: started + duration }
    }

    /// Reserves the next `count` sequence numbers, waits until the first is due, and records their send time. Returns
    /// the first number, or `None` when the load is over.
    pub(crate) async fn next(&self, count: u64) -> Option<u64> {
        let number = self.next.fetch_add(count, Ordering::Relaxed);
        if let Some(per_second) = self.per_second {
            let due = self.started + Duration::from_secs_f64(number as f64 / per_second);
            tokio::time::sleep_until(due.min(self.until).into()).await;
        }
        let now = Instant::now();
        let is_running = number + count <= self.max_messages && now < self.until;
        is_running.then(|| (number..number + count).for_each(|number| self.sent.stamp(number, now))).map(|()| number)
    }
}

/// Response counts by status, and the body of the first unexpected response.
#[derive(Default)]
struct StatusCounts {
    counts: BTreeMap<u16, u64>,
    first_error_body: Option<String>,
}

impl StatusCounts {
    fn add(&mut self, other: Self) {
        for (status, count) in other.counts {
            *self.counts.entry(status).or_default() += count;
        }
        self.first_error_body = self.first_error_body.take().or(other.first_error_body);
    }

    fn all_created(self) -> Result<u64> {
        match self.first_error_body {
            Some(body) => bail!("not every response was 201: {:?}; the first error body was {body}", self.counts),
            None => Ok(self.counts.values().sum()),
        }
    }
}

struct LoadConnection {
    stream: TcpStream,
    request: Vec<u8>,
    response: Box<[u8]>,
}

impl LoadConnection {
    async fn open(to: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, request: Vec::new(), response: vec![0; MAX_RESPONSE_BYTES].into() })
    }

    async fn run(mut self, requests: Arc<[RequestTemplate]>, schedule: Arc<Schedule>) -> Result<StatusCounts> {
        let mut created = 0;
        let mut others = StatusCounts::default();
        // All requests of a load use the same number of sequence numbers.
        let sequence_count = requests[0].sequence_count();
        while let Some(number) = schedule.next(sequence_count).await {
            requests[(number / sequence_count) as usize % requests.len()].write(number, &mut self.request);
            let response = self.exchange().await?;
            if matches!(response.status, 201 | 204) {
                created += sequence_count;
            } else {
                *others.counts.entry(response.status).or_default() += 1;
                others
                    .first_error_body
                    .get_or_insert_with(|| String::from_utf8_lossy(&self.response[response.body]).into());
            }
        }
        others.counts.insert(201, created);
        Ok(others)
    }

    async fn exchange(&mut self) -> Result<ParsedResponse> {
        self.stream.write_all(&self.request).await?;
        let mut filled = 0;
        loop {
            let count = self.stream.read(&mut self.response[filled..]).await?;
            ensure!(count > 0, "the connection was closed, or a response was longer than {MAX_RESPONSE_BYTES} bytes");
            filled += count;
            if let Some(response) = ParsedResponse::parse(&self.response[..filled])? {
                return Ok(response);
            }
        }
    }
}
