//! Opens the database for `serve`, and recovers it if `store.recover_at_start` allows.

use std::fs::{self, File};
use std::future::pending;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use tidegate_base::config;
use tidegate_base::config::Durability;
use tidegate_core::App;
use tidegate_store::{DataLoss, ReadFault, RecoverError, RecoveryReport, Store, StoreError};

/// A running gateway creates this file when it finds damage, because the quick check at startup may not reach that
/// page.
const DAMAGE_MARKER: &str = "damage-found";
const WILL_RECOVER: &str = "the database is damaged; the next start will recover it (store.recover_at_start)";

/// Opens the store and logs any data loss.
pub(super) async fn open(data_dir: &Path, config: &config::StoreConfig) -> anyhow::Result<Store> {
    let marker = data_dir.join(DAMAGE_MARKER);
    // Recovery also saves the commits that follow a damaged WAL frame. With durability `second`, such frames are normal
    // after a power cut.
    let flushes_each_commit = config.durability == Durability::Commit;
    let must_recover = config.recover_at_start
        && (marker.exists() || (flushes_each_commit && tidegate_store::has_damaged_wal(data_dir).await));
    let mut recovered = must_recover && recover(data_dir).await?;
    let mut store = match Store::open(data_dir, config).await {
        // An interrupted recovery leaves no database.
        Err(error @ (StoreError::Damaged(_) | StoreError::Lost)) if config.recover_at_start => {
            tracing::error!(%error, "recovering the database, because store.recover_at_start is set");
            recovered |= recover(data_dir).await?;
            Store::open(data_dir, config).await?
        }
        result => result?,
    };
    let _ = fs::remove_file(marker);
    if recovered {
        store.data_loss = Some(DataLoss::Recovered);
    }
    if let Some(loss) = &store.data_loss {
        tracing::error!("{loss}");
    }
    Ok(store)
}

/// Records that the gateway has started, so that the next start does not report the same restore or crash. If that
/// fails, it is reported again, which is the safe side.
pub(super) async fn reset_previous_run(app: &App) {
    let Some(statement) = app.previous_run.reset_statement() else { return };
    if let Err(error) = app.writer.commit_bookkeeping(vec![statement]).await {
        tracing::warn!(%error, "cannot record this start; the next one will also check the state of equipment");
    }
}

/// Recovers the database. Returns `false` if it turns out to be intact, for example after a transient read error.
async fn recover(data_dir: &Path) -> anyhow::Result<bool> {
    let report = tidegate_store::recover(data_dir, |step| tracing::info!("recovery: {step}")).await;
    let report = report.context("it is damaged and could not be recovered")?;
    report.to_string().lines().filter(|line| !line.is_empty()).for_each(|line| tracing::warn!("recovery: {line}"));
    Ok(!matches!(report, RecoveryReport::Intact))
}

/// With `recover_at_start`, resolves once damage is found, with the error that the gateway should exit with.
pub(super) async fn wait_for_damage(data_dir: &Path, recover_at_start: bool) -> anyhow::Error {
    if recover_at_start {
        tidegate_store::wait_for_damage().await;
        // If the marker cannot be written, a restart would not help, and this process can still deliver the readable
        // data.
        if request_recovery(data_dir) {
            return anyhow!(WILL_RECOVER);
        }
    }
    pending().await
}

/// Requests recovery if startup failed on damage after opening the database, while loading topics, users or devices.
pub(super) fn request_recovery_if_damaged(
    error: anyhow::Error,
    data_dir: &Path,
    recover_at_start: bool,
) -> anyhow::Error {
    let is_damaged = matches!(tidegate_store::read_fault(), Some(ReadFault::Damaged(_)));
    let recovery_failed = error.downcast_ref::<RecoverError>().is_some();
    if recover_at_start && is_damaged && !recovery_failed && request_recovery(data_dir) {
        return error.context(WILL_RECOVER);
    }
    error
}

fn request_recovery(data_dir: &Path) -> bool {
    let result = File::create(data_dir.join(DAMAGE_MARKER));
    result.inspect_err(|error| tracing::error!(%error, "cannot mark the damaged database for recovery")).is_ok()
}
