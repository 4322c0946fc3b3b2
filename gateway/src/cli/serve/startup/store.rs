//! Opens the store, and reads what must be known before the first write.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use tidegate_base::clock::Clock;
use tidegate_base::config::{Config, Durability};
use tidegate_base::telemetry::MetricsExporter;
use tidegate_core::current_values::CurrentValues;
use tidegate_feature::{FeatureStates, Features};
use tidegate_maintenance::backups::Backups;
use tidegate_maintenance::restore_check::RestoreCheck;
use tidegate_site_file::source::find_references;
use tidegate_store::{Installation, Store};

use crate::cli::serve::database::Database;
use crate::cli::serve::signing_keys;

pub(super) struct OpenedStore {
    pub(super) store: Store,
    pub(super) current_values: CurrentValues,
}

/// Also returns the states of monitoring and maintenance that come from the store as it was found.
pub(super) async fn open(
    database: &Database,
    config: &mut Config,
    installation: Installation,
    clock: &Clock,
    features: Features,
) -> anyhow::Result<(OpenedStore, FeatureStates)> {
    let data_dir = database.dir.as_path();
    // The recorder calibrates its clock while the store opens. Do not use a metric before `metrics` is awaited.
    let metrics = tokio::task::spawn_blocking(move || MetricsExporter::start(&features.metrics()));
    signing_keys::check(data_dir)?;
    if config.store.durability == Durability::Second {
        tracing::warn!("store.durability is second: a power cut loses what was stored in the last second");
    }
    let mut store = database.open().await?;
    let current_values = CurrentValues::load(store.writer.live_values(), &store.long_reads, clock).await;
    let current_values = current_values.with_context(|| unusable(data_dir))?;
    let backups =
        Backups::load(data_dir, &config.backup, installation.clone(), find_references, store.writer.live_values().0);
    let restore_check =
        RestoreCheck::run(&store.readers, installation, clock).await.with_context(|| unusable(data_dir))?;
    restore_check.keep_restored_data(config);

    let mut states = FeatureStates::default();
    states.insert(Arc::new(metrics.await?.context("cannot initialize metrics")?));
    states.insert(Arc::new(backups));
    states.insert(Arc::new(restore_check));
    states.insert(database.losses.clone());
    if let Some(loss) = store.data_loss.take() {
        states.insert(Arc::new(loss));
    }
    Ok((OpenedStore { store, current_values }, states))
}

pub(super) fn unusable(data_dir: &Path) -> String {
    format!("the database in {} cannot be used", data_dir.display())
}
