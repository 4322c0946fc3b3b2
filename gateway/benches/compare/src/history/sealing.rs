//! What the background job costs: the rate of ingest while it runs, and the bytes that it writes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::data_sets::PUMP;
use super::fleet::{Fleet, first_of_sealable_days};
use super::store::HistoryStore;
use crate::admin_requests::exchange;
use crate::flash_wear::{self, WARM_UP, stop_and_count_written_bytes};
use crate::gateway::USER;
use crate::http_client::{self, HttpClient};
use crate::inputs::clients::{ReadingLoad, ReadingSystem};
use crate::inputs::tidegate::{Decoder, create_consumer, create_input};
use crate::mqtt_brokers::Broker;
use crate::report::{Target, log_progress};
use crate::rounds::flush_disks;
use crate::slow_disk::Disk;
use crate::stats::median;
use crate::system::{DRAIN_TIMEOUT, System as _};
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

/// As many as in the loads of [`flash_wear`].
const DEVICES: usize = 10;
/// More than the job can seal in a round.
const DAYS: usize = 6;
const ROUNDS: [(Disk, usize); 2] = [(Disk::Fast, 3), (Disk::Slow, 1)];
const INGEST_WARM_UP: Duration = Duration::from_secs(1);
/// The job starts in the first second after the warm-up.
const SEAL_AFTER_SECONDS: u64 = 2;
/// Long, because the job sleeps for seconds between its steps while ingest is busy.
const ROUND_DURATION: Duration = Duration::from_secs(12);
const SEALING_TIMEOUT: Duration = Duration::from_secs(300);
const MIN_RATE_RATIO: f64 = 0.9;
const MAX_WEAR_RATIO: f64 = 1.15;

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let first_day_ms = first_of_sealable_days(DAYS);
    let fleet = Fleet { data: PUMP.generate(), devices: DEVICES, values_per_message: 8, first_day_ms };
    let store = HistoryStore::create(&testbed, &fleet)?;
    let gateway = store.start()?;
    store.fill(&gateway, 0..DAYS)?;
    gateway.stop()?;

    let mut rows = Vec::new();
    for (disk, rounds) in ROUNDS {
        rows.push(compare_ingest(&testbed, &store, disk, if run.is_quick { 1 } else { rounds })?);
    }
    let sealing_bytes = written_bytes_per_row(&store, DAYS * fleet.messages_per_day())?;
    for (load, ingest_bytes) in flash_wear::typical_and_lowest(run)? {
        let mut row = TableRow::default();
        row.add("load", format!("bytes written: {load}"));
        row.add("disk", Disk::Fast.name());
        row.add("with sealing", format!("{:.2} KB", (ingest_bytes + sealing_bytes) / 1e3));
        row.add("without", format!("{:.2} KB", ingest_bytes / 1e3));
        let ratio = row.add_ratios(vec![1.0 + sealing_bytes / ingest_bytes]);
        row.add_target(Target::at_most(ratio, MAX_WEAR_RATIO, ""));
        rows.push(row);
    }
    Ok(rows)
}

fn compare_ingest(testbed: &Testbed<'_>, store: &HistoryStore<'_>, disk: Disk, rounds: usize) -> Result<TableRow> {
    log_progress(&format!("ingest while sealing, {} disk", disk.name()));
    let mut sealing = Vec::new();
    let mut baseline = Vec::new();
    for number in 0..rounds {
        for is_sealing in [number % 2 == 0, number % 2 == 1] {
            let results = if is_sealing { &mut sealing } else { &mut baseline };
            results.push(ingest_round(testbed, store, disk, is_sealing)?);
        }
    }
    let sealed_rate = sealing.iter().map(|round| round.sealed_rate).sum::<f64>() / rounds as f64;
    ensure!(sealed_rate > 0.0, "the background job sealed nothing during the rounds");
    let rate = |rounds: &[IngestRound]| median(rounds.iter().map(|round| round.rate));
    let mut row = TableRow::default();
    row.add("load", "ingest");
    row.add("disk", disk.name());
    row.add("with sealing", format!("{:.0}/s, and {sealed_rate:.0}/s sealed", rate(&sealing)));
    row.add("without", format!("{:.0}/s", rate(&baseline)));
    let ratio = row.add_ratios(sealing.iter().zip(&baseline).map(|(with, without)| with.rate / without.rate).collect());
    row.add_target(Target::at_least(ratio, MIN_RATE_RATIO));
    Ok(row)
}

/// Measurements per second.
struct IngestRound {
    rate: f64,
    sealed_rate: f64,
}

/// Each round has a new gateway on a copy of the store. One that kept running would seal during the baseline's rounds,
/// which would slow down the baseline and leave nothing to seal.
fn ingest_round(testbed: &Testbed<'_>, store: &HistoryStore<'_>, disk: Disk, is_sealing: bool) -> Result<IngestRound> {
    let store = store.copy()?;
    flush_disks()?;
    let gateway = if is_sealing { store.start_sealing_after(SEAL_AFTER_SECONDS)? } else { store.start()? };
    let http = gateway.http;
    create_input(&gateway, Decoder::Json)?;
    let consumer = Some(create_consumer(&gateway)?);
    let system = ReadingSystem::connect(testbed, Broker::from_gateway(gateway)?, consumer, ReadingLoad::SATURATING)?;
    let publish = |duration| -> Result<u64> {
        let count = system.publish(&testbed.sent, duration)?;
        system.inboxes()[0].wait(count, DRAIN_TIMEOUT)?;
        system.inboxes()[0].take(count)?;
        Ok(count)
    };
    publish(INGEST_WARM_UP)?;
    let before = SealingProgress::read(http)?;
    let started = Instant::now();
    let (count, _) = testbed.run.slow_disk.run(disk, &[], || publish(ROUND_DURATION))?;
    let seconds = started.elapsed().as_secs_f64();
    let after = SealingProgress::read(http)?;
    ensure!(after.is_active == is_sealing, "unexpected state of the background job after a round: {after:?}");
    let round =
        IngestRound { rate: count as f64 / seconds, sealed_rate: (after.sealed - before.sealed) as f64 / seconds };
    log_progress(&format!("  {:.0}/s, and {:.0}/s sealed", round.rate, round.sealed_rate));
    Ok(round)
}

/// Lets the background job seal all rows of the store, and counts until the gateway has stopped.
fn written_bytes_per_row(store: &HistoryStore<'_>, rows: usize) -> Result<f64> {
    log_progress("bytes written by sealing");
    let gateway = store.start_sealing_after(WARM_UP.as_secs() + 2)?;
    std::thread::sleep(WARM_UP);
    let before = gateway.process.written_bytes()?;
    let mut progress = SealingProgress::read(gateway.http)?;
    ensure!(progress.sealed == 0, "the background job started during the warm-up");
    let deadline = Instant::now() + SEALING_TIMEOUT;
    while progress.sealed < rows || progress.is_active {
        ensure!(Instant::now() < deadline, "the background job has not sealed {rows} rows: {progress:?}");
        std::thread::sleep(Duration::from_millis(200));
        progress = SealingProgress::read(gateway.http)?;
    }
    Ok((stop_and_count_written_bytes(&gateway.process)? - before) as f64 / rows as f64)
}

#[derive(Debug)]
struct SealingProgress {
    sealed: usize,
    is_active: bool,
}

impl SealingProgress {
    fn read(gateway: SocketAddr) -> Result<Self> {
        let metrics = exchange(&mut HttpClient::connect(gateway)?, &http_client::get(USER, "/metrics"))?;
        let metric = |name: &'static str| {
            let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            // A metric may be missing until it first changes.
            value.unwrap_or("0").parse::<usize>().context(name)
        };
        let sealed = metric("tidegate_measurements_sealed_total")?;
        Ok(Self { sealed, is_active: metric("tidegate_sealing_active")? > 0 })
    }
}
