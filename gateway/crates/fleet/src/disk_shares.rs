//! Treats each site's share of a central gateway's store as a small store: when it is nearly full, the site loses the
//! history that the retention settings give up for space. No other site loses any.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::config::FullStorePolicy;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_maintenance::retention::eviction_batch::{EvictionBatch, all_history};

use crate::sites::{Site, Sites};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the gateway stops.
pub(crate) fn run(sites: Arc<Sites>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let polls = async {
            sites.wait_for_first_site().await;
            loop {
                for site in sites.list() {
                    if let Err(error) = trim(&sites, &site).await {
                        tracing::warn!(site = &*site.name, %error, "failed to check the disk space of a site");
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        sites.app.stopping.run_until_cancelled(polls).await;
    })
}

async fn trim(sites: &Sites, site: &Site) -> Result<(), BackgroundJobError> {
    let app = &sites.app;
    let mut excess = sites.check_disk(site).await?;
    while excess > 0 {
        let mut histories = vec![app.retention.yielding_history(&app.clock)];
        if app.config.retention.when_full == FullStorePolicy::DeleteOldest {
            histories.push(all_history());
        }
        let devices = sites.devices_of(site);
        let lock = app.history.lock().await;
        let batch = app
            .long_reads
            .read_step(move |snapshot| EvictionBatch::by_device(snapshot, &devices, &histories, excess))
            .await?;
        if batch.is_empty() {
            break;
        }
        batch.delete(app, &lock).await?;
        excess = excess.saturating_sub(batch.bytes());
    }
    Ok(())
}
