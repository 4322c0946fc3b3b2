//! Finishes the site files that a kill or a failed write has interrupted, or that must wait for devices.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_core::error::ApiError;
use tidegate_core::reported::TARGET_UNCONFIRMED;
use tidegate_engine::audit::Actor;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::DocumentError;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::apply::resume;
use super::journal;
use crate::SiteFiles;

const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The tenants whose last site file is applied only in part.
#[derive(Default)]
pub struct UnfinishedSiteFiles {
    by_tenant: Mutex<BTreeMap<Tenant, Interruption>>,
    retry: Notify,
}

struct Interruption {
    reason: String,
    outlook: Outlook,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outlook {
    Retried,
    /// It is retried until the rules have switched off what it takes from them.
    AwaitsDevices,
    /// The file is no longer valid, and its journal has been deleted.
    Abandoned,
}

impl Interruption {
    fn is_retried(&self) -> bool {
        self.outlook != Outlook::Abandoned
    }
}

impl UnfinishedSiteFiles {
    pub(super) fn schedule_retry(&self, tenant: &Tenant, error: &ApiError) {
        let outlook = if error.identifier == TARGET_UNCONFIRMED { Outlook::AwaitsDevices } else { Outlook::Retried };
        self.by_tenant.lock().insert(tenant.clone(), Interruption { reason: error.to_string(), outlook });
        self.retry.notify_one();
    }

    pub(crate) fn forget(&self, tenant: &Tenant) {
        self.by_tenant.lock().remove(tenant);
    }

    /// Whether the gateway is still trying to finish a file of the tenant.
    pub fn has_journal(&self, tenant: &Tenant) -> bool {
        self.by_tenant.lock().get(tenant).is_some_and(Interruption::is_retried)
    }

    /// The details of the problems of one tenant, or of all.
    pub(crate) fn describe(&self, only: Option<&Tenant>) -> Vec<String> {
        let describe = |(tenant, Interruption { reason, outlook }): (&Tenant, &Interruption)| {
            let state = match outlook {
                Outlook::Retried => "is applied only in part, and the gateway keeps trying",
                Outlook::AwaitsDevices => {
                    "waits for a device; if that is gone for good, apply the file with --ignore-unconfirmed"
                }
                Outlook::Abandoned => "is applied only in part, so apply it again",
            };
            format!("the site file of the tenant '{tenant}' {state}: {reason}")
        };
        self.by_tenant
            .lock()
            .iter()
            .filter(|(tenant, _)| only.is_none_or(|only| only == *tenant))
            .map(describe)
            .collect()
    }

    fn to_retry(&self) -> Vec<Tenant> {
        let by_tenant = self.by_tenant.lock();
        by_tenant
            .iter()
            .filter(|(_, interruption)| interruption.is_retried())
            .map(|(tenant, _)| tenant.clone())
            .collect()
    }
}

/// Finishes the files that the last run has left. Call it before clients can connect.
pub(super) fn finish_at_startup(app: &Gateway) -> BoxFuture<'_, sqlx::Result<()>> {
    Box::pin(async move {
        for tenant in journal::tenants(app).await? {
            finish(app, &tenant).await;
        }
        Ok(())
    })
}

/// Retries the interrupted files, until the gateway stops.
pub(super) fn retry_unfinished(app: Arc<Gateway>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let files = &app.state::<SiteFiles>().unfinished;
        let stopping = &app.inputs.context.stopping;
        while stopping.run_until_cancelled(files.retry.notified()).await.is_some() {
            let mut backoff = ExponentialBackoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
            while !files.to_retry().is_empty() && stopping.run_until_cancelled(sleep(backoff.delay())).await.is_some() {
                for tenant in files.to_retry() {
                    finish(&app, &tenant).await;
                }
                backoff.grow();
            }
        }
    })
}

async fn finish(app: &Gateway, tenant: &Tenant) {
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let files = &app.state::<SiteFiles>().unfinished;
    let Err(error) = app.audited(Actor::gateway(tenant), resume(app, tenant)).await else {
        return files.forget(tenant);
    };
    if let DocumentError::Failed(error) = &error
        && (error.is_temporary() || error.identifier == TARGET_UNCONFIRMED)
    {
        return files.schedule_retry(tenant, error);
    }
    if let Err(error) = journal::delete(app, tenant).await {
        return files.schedule_retry(tenant, &error.into());
    }
    let reason = error.to_string();
    tracing::error!(%tenant, reason, "cannot finish an interrupted site file");
    files.by_tenant.lock().insert(tenant.clone(), Interruption { reason, outlook: Outlook::Abandoned });
}
