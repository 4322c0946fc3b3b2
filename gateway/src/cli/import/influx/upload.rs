//! Sends the series one after another. The next request is built while the gateway stores the previous one.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use anyhow::Context as _;
use hyper::Method;
use tidegate_influx::import::document::{MAX_SERIES, PointImport, PointImportResult};
use tidegate_influx::import::handlers::POINTS_PATH;
use tokio::task::JoinHandle;

use super::journal::{Journal, JournalEntry, SeriesProgress};
use super::plan::SeriesPlan;
use super::points::{JsonPoint, read_points, to_series};
use super::source::ImportSource;
use super::source::survey::ErrorTally;
use crate::cli::client::{GatewayClient, json_body};
use crate::cli::terminal::{Progress, eprint};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

/// Counts values.
#[derive(Default)]
pub(super) struct UploadTotals {
    /// The new, present and refused ones.
    pub(super) handled: u64,
    pub(super) added: u64,
    pub(super) copied: u64,
    pub(super) refused: ErrorTally,
}

/// The points of one series in a request. There is at least one.
struct RequestPart<'a> {
    plan: &'a SeriesPlan,
    points: Vec<JsonPoint>,
}

pub(super) struct PointUploader<'a> {
    client: &'a GatewayClient,
    journal: &'a Journal,
    max_request_bytes: usize,
    parts: Vec<RequestPart<'a>>,
    request_bytes: usize,
    in_flight: Option<(Vec<RequestPart<'a>>, PendingResult)>,
    confirmed: JournalEntry,
    /// The names of the series with refused values, which the next run must try again.
    incomplete: BTreeSet<String>,
    totals: UploadTotals,
}

type PendingResult = JoinHandle<anyhow::Result<PointImportResult>>;

impl<'a> PointUploader<'a> {
    pub(super) fn new(client: &'a GatewayClient, journal: &'a Journal, max_request_bytes: usize) -> Self {
        Self {
            client,
            journal,
            max_request_bytes,
            parts: Vec::new(),
            request_bytes: 0,
            in_flight: None,
            confirmed: JournalEntry::default(),
            incomplete: BTreeSet::new(),
            totals: UploadTotals::default(),
        }
    }

    pub(super) async fn run(mut self, source: &ImportSource, plans: &'a [SeriesPlan]) -> anyhow::Result<UploadTotals> {
        self.resume().await?;
        let value_count: u64 = plans.iter().map(|plan| plan.source.value_count).sum();
        let mut progress = Progress::start();
        for plan in plans {
            let done = self.confirmed.series.get(&plan.name());
            let from_ns = done.map_or(i64::MIN, |done| done.last_ns.saturating_add(1)).max(plan.source.first_ns);
            let head_bytes = json_body(&to_request(plan, &[])?).len();
            let mut reader = source.read(&plan.source, from_ns)?;
            let mut has_more = from_ns <= plan.source.last_ns;
            while has_more {
                progress.show(&format!("importing: {} %", (self.totals.handled * 100 / value_count).min(100)));
                let points;
                (points, has_more) = read_points(plan, &mut reader).await?;
                for point in points {
                    self.add(plan, head_bytes, point).await?;
                }
            }
        }
        self.send().await?;
        self.await_response().await?;
        self.journal.delete()?;
        // Users delete InfluxDB after a successful import. In a file, the count includes repeated values.
        anyhow::ensure!(
            self.totals.handled >= value_count || !matches!(source, ImportSource::Server(_)),
            "InfluxDB has counted {value_count} values, but returned {}; some may have expired meanwhile",
            self.totals.handled
        );
        Ok(self.totals)
    }

    async fn resume(&mut self) -> anyhow::Result<()> {
        let earlier = self.journal.read();
        // The check stores a missing point, so it would pass if it were repeated.
        self.journal.delete()?;
        let Some(point) = &earlier.confirmed_point else { return Ok(()) };
        let result = self.post(point).await??;
        self.totals.added += result.added as u64;
        self.totals.copied += result.copied as u64;
        if result.added == 0 && result.copied == 0 && result.refused.is_empty() {
            self.totals.handled = earlier.series.values().map(|done| done.value_count).sum();
            eprint(&format!("resuming after {} values", self.totals.handled));
            self.journal.append(&earlier)?;
            self.confirmed = earlier;
        }
        Ok(())
    }

    async fn add(&mut self, plan: &'a SeriesPlan, head_bytes: usize, point: JsonPoint) -> anyhow::Result<()> {
        let bytes = point.json.len() + 1;
        if head_bytes + bytes > self.max_request_bytes {
            let describe = || format!("{}: the point at {} does not fit into a request", plan.name(), point.time_ns);
            self.totals.refused.add(point.value_count, describe);
            self.totals.handled += point.value_count as u64;
            self.incomplete.insert(plan.name());
            return Ok(());
        }
        // Larger requests would be no faster, and take more memory.
        let is_full = self.request_bytes + head_bytes + bytes > self.max_request_bytes / 2;
        let is_other_database = self.parts.last().is_some_and(|part| part.plan.database != plan.database);
        let continues = |part: &RequestPart<'_>| std::ptr::eq(part.plan, plan);
        if is_full || is_other_database || self.parts.len() == MAX_SERIES && !self.parts.last().is_some_and(continues) {
            self.send().await?;
        }
        self.request_bytes += bytes;
        match self.parts.last_mut().filter(|part| continues(part)) {
            Some(part) => part.points.push(point),
            None => {
                self.request_bytes += head_bytes;
                self.parts.push(RequestPart { plan, points: vec![point] });
            }
        }
        Ok(())
    }

    async fn send(&mut self) -> anyhow::Result<()> {
        let parts = mem::take(&mut self.parts);
        self.request_bytes = 0;
        let Some(first) = parts.first() else { return Ok(()) };
        let series = parts.iter().map(|part| to_series(part.plan, &part.points)).collect::<anyhow::Result<_>>()?;
        let request = PointImport { database: first.plan.database.clone(), series };
        self.await_response().await?;
        self.in_flight = Some((parts, self.post(&request)));
        Ok(())
    }

    fn post(&self, request: &PointImport) -> PendingResult {
        let client = self.client.clone();
        let body = json_body(request);
        tokio::spawn(async move {
            let response = client.send_unlimited(Method::POST, POINTS_PATH, body);
            tokio::time::timeout(REQUEST_TIMEOUT, response).await.context("the gateway does not respond")?
        })
    }

    async fn await_response(&mut self) -> anyhow::Result<()> {
        let Some((parts, response)) = self.in_flight.take() else { return Ok(()) };
        let result = response.await??;
        self.totals.added += result.added as u64;
        self.totals.copied += result.copied as u64;
        let mut entry = JournalEntry::default();
        for (index, RequestPart { plan, points }) in parts.iter().enumerate() {
            let name = plan.name();
            let mut value_count = points.iter().map(|point| point.value_count as u64).sum();
            self.totals.handled += value_count;
            if let Some(refused) = result.refused.iter().find(|refused| refused.series == index) {
                self.totals.refused.add(refused.count, || format!("{name}: {}", refused.reason));
                self.incomplete.insert(name);
            } else if !self.incomplete.contains(&name) {
                value_count += self.confirmed.series.get(&name).map_or(0, |done| done.value_count);
                entry.series.insert(name, SeriesProgress { last_ns: points[points.len() - 1].time_ns, value_count });
                entry.confirmed_point = Some(to_request(plan, &points[..1])?);
            }
        }
        self.journal.append(&entry)?;
        self.confirmed.series.extend(entry.series);
        Ok(())
    }
}

fn to_request(plan: &SeriesPlan, points: &[JsonPoint]) -> anyhow::Result<PointImport> {
    Ok(PointImport { database: plan.database.clone(), series: vec![to_series(plan, points)?] })
}
