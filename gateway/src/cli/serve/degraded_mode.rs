//! Leads the gateway out of the degraded mode: waits until the disk works, recovers a damaged database, and asks for a
//! restart. See `overlay/` in the store for the mode itself.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tidegate_engine::writer::WriteError;
use tidegate_store::{DiskFault, DiskOverlay, PreparedRecovery, ReadFault};
use tokio::time::{Instant, sleep};

use super::database::{DAMAGED, Database, NotOpened};
use super::restart::Restart;

const WILL_RECOVER: &str = "the database is damaged; the next start will recover it (store.recover_at_start)";
/// How long the disk must work before the first restart. The time doubles with each further one, to prevent flapping.
const FIRST_STABLE_TIME: Duration = Duration::from_secs(10);
const MAX_STABLE_TIME: Duration = Duration::from_secs(3_600);
/// A run that has stored data for this long has shown that the earlier faults are over.
const FORGET_TIME: Duration = Duration::from_secs(3_600);
/// The disk is tested this many times within the time for which it must work.
const PROBES_PER_STABLE_TIME: u32 = 10;
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// A slower test counts as failed, because a commit would have entered the degraded mode again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// A recovery reads the whole database, so a failed one is not repeated soon.
const RECOVERY_RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The decision to leave the degraded mode.
pub(super) struct RestartDecision {
    /// The number of recent restarts, including this one.
    pub(super) count: u32,
    /// The database that replaces the damaged one. Without it, the pages in memory are written back.
    pub(super) recovery: Option<PreparedRecovery>,
}

/// Resolves when the gateway should restart. `can_restart` tells whether a new start would accept the configuration.
pub(super) async fn wait_until_restart_is_due(
    database: &Database,
    overlay: &Arc<DiskOverlay>,
    earlier_restarts: u32,
    can_restart: impl Fn() -> bool,
) -> RestartDecision {
    let started = Instant::now();
    tokio::select! {
        () = overlay.wait_for_fault() => {}
        damage = wait_for_damage(database) => overlay.degrade(damage),
    }
    let fault = overlay.fault().expect("invariant: the store has just been degraded");
    tracing::error!(%fault, "running in the degraded mode: nothing is stored until the disk works again");
    database.mark_degraded_run();
    let count = if started.elapsed() < FORGET_TIME { earlier_restarts } else { 0 };
    let stable_time = FIRST_STABLE_TIME.saturating_mul(2u32.saturating_pow(count)).min(MAX_STABLE_TIME);
    loop {
        let recovery = if matches!(fault, DiskFault::Damaged(_)) { prepare_recovery(database).await } else { None };
        wait_for_working_disk(overlay, stable_time).await;
        if can_restart() {
            return RestartDecision { count: count.saturating_add(1), recovery };
        }
        sleep(RECOVERY_RETRY_INTERVAL).await;
    }
}

/// Resolves with the damage that a read has found, unless `store.recover_at_start` is off.
async fn wait_for_damage(database: &Database) -> DiskFault {
    let finding = tidegate_store::wait_for_damage().await;
    if !database.config.recover_at_start {
        // A restart would not help, and this process can still deliver the readable data.
        return pending().await;
    }
    database.request_recovery();
    DiskFault::Damaged(finding)
}

/// Returns `None` if the database is intact after all.
async fn prepare_recovery(database: &Database) -> Option<PreparedRecovery> {
    loop {
        match database.prepare_recovery().await {
            Ok(None) => {
                database.cancel_recovery();
                return None;
            }
            Ok(prepared) => return prepared,
            Err(error) => tracing::error!(%error, "cannot recover the database; trying again in ten minutes"),
        }
        sleep(RECOVERY_RETRY_INTERVAL).await;
    }
}

async fn wait_for_working_disk(overlay: &Arc<DiskOverlay>, stable_time: Duration) {
    let mut failed_at = Instant::now();
    while failed_at.elapsed() < stable_time {
        let started = Instant::now();
        let probed = overlay.clone();
        let result = tokio::task::spawn_blocking(move || probed.probe_disk()).await;
        let has_passed = matches!(result, Ok(Ok(()))) && started.elapsed() < PROBE_TIMEOUT;
        sleep((stable_time / PROBES_PER_STABLE_TIME).min(MAX_PROBE_INTERVAL)).await;
        if !has_passed {
            failed_at = Instant::now();
        }
    }
}

/// Saves what the degraded mode has in memory, or installs the recovered database. The store must be closed. After a
/// failure, the next start finds the files as they were at the fault.
pub(super) fn leave(database: &Database, overlay: &DiskOverlay, recovery: Option<PreparedRecovery>) {
    if let Some(prepared) = recovery {
        if let Err(error) = database.install(prepared, DAMAGED) {
            tracing::error!(%error, "cannot put the recovered database in place");
        }
        return;
    }
    match overlay.write_back() {
        Ok(()) => database.forget_degraded_run(),
        Err(error) => {
            tracing::warn!(%error, "the degraded mode could not save its alarms, rule states and MQTT changes");
            // The fault may have begun during the shutdown.
            database.mark_degraded_run();
        }
    }
}

/// Handles a start that has failed. Returns the error, unless a new start can recover the database or do without the disk.
pub(super) fn retry_start(error: anyhow::Error, database: &Database, previous: Restart) -> anyhow::Result<Restart> {
    // `Database::open` has already tried recovery and the degraded mode.
    if error.is::<NotOpened>() {
        return Err(error);
    }
    let is_damaged = matches!(tidegate_store::read_fault(), Some(ReadFault::Damaged(_)));
    if is_damaged && database.config.recover_at_start && database.request_recovery() {
        if previous.count > 0 {
            return Err(error.context(WILL_RECOVER));
        }
        tracing::error!("starting again to recover the database: {error:#}");
        return Ok(Restart { count: 1, ..previous });
    }
    let fault = error.chain().find_map(|cause| match cause.downcast_ref() {
        Some(WriteError::StoreFull) => Some(DiskFault::Full),
        Some(WriteError::Unwritable) => Some(DiskFault::Unwritable),
        _ => DiskFault::of_error(cause.downcast_ref()?),
    });
    if fault.is_none() || previous.fault.is_some() {
        return Err(error);
    }
    tracing::error!("starting again in the degraded mode: {error:#}");
    Ok(Restart { fault, ..previous })
}
