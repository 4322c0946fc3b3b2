//! The load in which each reading is added to the open window of its plug.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::InputSystem;
use super::clients::{Clients, Readings};
use super::readings::{format_time, shuffled_plugs};
use super::tidegate::{Decoder, InputGateway, is_idle};
use crate::http_client::HttpClient;
use crate::process::ChildGuard;
use crate::system::DRAIN_TIMEOUT;

/// The length of a window and of its grace period. No window may close during the rounds.
const WINDOW_SECONDS: i64 = 3_600;
/// Long enough that the requests add little to the gateway's CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct WindowSystem {
    clients: Clients,
    http: HttpClient,
    plugs: usize,
    readings_per_round: usize,
    /// The time of all readings in the open windows.
    time: Timestamp,
    published: u64,
    /// The sum of the counts of the aggregates that the subscriber has received.
    aggregated: Arc<AtomicU64>,
}

impl WindowSystem {
    pub(super) fn start(data: &Path, plugs: usize, readings_per_round: usize, runtime: &Handle) -> Result<Self> {
        let settings = json!({"seconds": WINDOW_SECONDS, "graceSeconds": WINDOW_SECONDS});
        let processor = json!({"plugin": "window", "settings": settings});
        let InputGateway { server, http } = InputGateway::start(data, Decoder::JsonWithTime, Some(processor))?;
        let aggregated = Arc::new(AtomicU64::new(0));
        let sum = aggregated.clone();
        let clients = Clients::connect(server, runtime, move |body, _, _| {
            let aggregate: Value = serde_json::from_slice(body)?;
            let count = aggregate["COUNTER"]["C1"]["count"].as_u64();
            sum.fetch_add(count.with_context(|| format!("no count in {aggregate}"))?, Ordering::Relaxed);
            Ok(())
        })?;
        Ok(Self { clients, http, plugs, readings_per_round, time: Timestamp::now(), published: 0, aggregated })
    }

    /// Publishes `count` readings in a new order. With a fixed order, the gateway would visit the sources in the order
    /// in which it stored them.
    fn publish(&self, count: usize, time: Timestamp) -> Result<u64> {
        let published = self.clients.publish(Readings {
            plugs: shuffled_plugs(self.plugs, count, self.published).into(),
            time: format_time(time).into(),
            max_count: count as u64,
            max_duration: DRAIN_TIMEOUT,
            permits: None,
        })?;
        ensure!(published == count as u64, "only {published} of {count} readings were published in {DRAIN_TIMEOUT:?}");
        Ok(published)
    }

    /// Closes each window with a later reading, and checks that the aggregates count every earlier one.
    pub(super) fn close_windows(self) -> Result<()> {
        self.publish(self.plugs, self.time + SignedDuration::from_secs(3 * WINDOW_SECONDS))?;
        let aggregated = || self.aggregated.load(Ordering::Relaxed);
        let outcome =
            poll_until(|| self.clients.inbox.wait(0, Duration::ZERO).map(|()| aggregated() >= self.published));
        let describe = || format!("the aggregates count {} of {} readings", aggregated(), self.published);
        outcome.with_context(describe)?;
        ensure!(aggregated() == self.published, describe());
        Ok(())
    }
}

impl InputSystem for WindowSystem {
    fn processes(&self) -> &[ChildGuard] {
        &self.clients.processes
    }

    fn publish_round(&mut self) -> Result<u64> {
        let count = self.publish(self.readings_per_round, self.time)?;
        self.published += count;
        poll_until(|| is_idle(&mut self.http)).context("the gateway has not processed all readings")?;
        Ok(count)
    }

    fn verify_round(&mut self, _: u64) -> Result<()> {
        ensure!(self.aggregated.load(Ordering::Relaxed) == 0, "a window has closed during the rounds");
        Ok(())
    }
}

fn poll_until(mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    while !is_done()? {
        ensure!(Instant::now() < deadline, "timed out after {DRAIN_TIMEOUT:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
