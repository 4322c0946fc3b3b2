//! A central gateway with 25, 50 and 100 sites. The load is light, so the three run at the same time.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this module.

mod fleet;
mod proxy;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use self::fleet::{Fleet, READING_INTERVAL};
use crate::report::log_progress;
use crate::slow_disk::Disk;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

/// A period must be a multiple of this, so that it has the same number of heartbeats from each site.
const HEARTBEAT: Duration = Duration::from_secs(60);
const DAY_SECONDS: f64 = 86_400.0;

/// What the centre used in one period.
struct PeriodUsage {
    cpu_percent: f64,
    link_mb_per_site_and_day: f64,
    written_mb_per_day: f64,
}

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let site_counts: &[usize] = if run.is_quick { &[4, 8] } else { &[25, 50, 100] };
    let period = if run.is_quick { HEARTBEAT } else { 2 * HEARTBEAT };
    let fleets = site_counts.iter().map(|count| Fleet::start(&testbed, *count)).collect::<Result<Vec<_>>>()?;
    let centres: Vec<_> = fleets.iter().map(|fleet| fleet.centre.process.id()).collect();
    let (rows, flushes) = run.slow_disk.run(Disk::Slow, &centres, || {
        thread::scope(|scope| {
            let threads: Vec<_> = fleets.iter().map(|fleet| scope.spawn(|| measure_fleet(fleet, period))).collect();
            threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a measurement panicked"))?).collect()
        })
    })?;
    ensure!(!flushes.is_empty(), "the slow disk has delayed no flush");
    Ok(rows)
}

fn measure_fleet(fleet: &Fleet, period: Duration) -> Result<TableRow> {
    let intervals_in = |time: Duration| time.div_duration_f64(READING_INTERVAL) as u32;
    log_progress(&format!("{} sites, busy", fleet.site_count));
    // The first readings also carry the descriptions of their devices.
    fleet.send_readings(intervals_in(HEARTBEAT))?;
    let busy = observe(fleet, || fleet.send_readings(intervals_in(period)))?;
    let memory = fleet.centre.process.memory()?;
    fleet.check_delivery(intervals_in(HEARTBEAT + period))?;
    log_progress(&format!("{} sites, idle", fleet.site_count));
    thread::sleep(READING_INTERVAL);
    let idle = observe(fleet, || {
        thread::sleep(period);
        Ok(())
    })?;
    fleet.check_delivery(intervals_in(HEARTBEAT + period))?;

    let mut row = TableRow::default();
    row.add("sites", fleet.site_count.to_string());
    row.add("memory", format!("{:.1} MB ({:.1} anonymous)", memory.resident, memory.anonymous));
    for (name, usage) in [("busy", busy), ("idle", idle)] {
        row.add(&format!("CPU, {name}"), format!("{:.2}%", usage.cpu_percent));
        row.add(&format!("link, {name}"), format!("{:.2} MB", usage.link_mb_per_site_and_day));
        row.add(&format!("written, {name}"), format!("{:.0} MB", usage.written_mb_per_day));
    }
    Ok(row)
}

fn observe(fleet: &Fleet, work: impl FnOnce() -> Result<()>) -> Result<PeriodUsage> {
    let centre = &fleet.centre.process;
    let cpu_before = centre.total_cpu()?;
    let written_before = centre.written_bytes()?;
    let link_before = fleet.link.bytes();
    let started = Instant::now();
    work()?;
    let seconds = started.elapsed().as_secs_f64();
    let mb_per_day = |bytes: u64| bytes as f64 / 1e6 * DAY_SECONDS / seconds;
    Ok(PeriodUsage {
        cpu_percent: 100.0 * (centre.total_cpu()? - cpu_before).as_secs_f64() / seconds,
        link_mb_per_site_and_day: mb_per_day(fleet.link.bytes() - link_before) / fleet.site_count as f64,
        written_mb_per_day: mb_per_day(centre.written_bytes()? - written_before),
    })
}
