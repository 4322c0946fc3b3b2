//! Turns offline devices, unavailable or stale values, and the problems of the status into alarms, unless a tenant's
//! site has turned `problemAlarms` off. A central gateway reports its silent and refused sites even then.
//!
//! ```text
//! observation ─▶ site precedence ─▶ debounce ─▶ planner ─▶ storage
//! ```
//!
//! A check only reads, so nothing is written while the problems stay the same. Full topics, rules that cannot set a
//! value, and devices that miss their required interval have alarms that do not depend on the setting, and get no
//! second one. Nor does a rule whose sensor has failed. Each check reads which alarms are still open, so one that a user
//! has cleared returns.

mod debounce;
mod observation;
mod planner;
#[cfg(test)]
mod planner_tests;
mod problem;
mod rule_problems;
mod site_precedence;
mod storage;
mod texts;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_feature::Gateway;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::caller::Caller;
use tidegate_store::refresh_damaged_chunks;

use self::observation::{observe, observe_sites};
use self::planner::{AlarmChange, AlarmPlanner, OpenAlarms};
use self::site_precedence::{SitePrecedence, load_site_reports};
use crate::status::SharedChecks;
use crate::store_forecast::StoreUsage;

/// How often to look for a changed setting and for due checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MIN_CHECK_INTERVAL_MS: i64 = 15_000;
/// A large site is checked less often, so that checks take about 1 % of a core. The limit keeps alarms prompt.
const CHECK_INTERVAL_FACTOR: i64 = 100;
const MAX_CHECK_INTERVAL_MS: i64 = 45_000;
/// After startup, devices need time to reconnect and outputs to fail again. Until then, only the degraded mode
/// raises an alarm.
const STARTUP_DELAY_MS: i64 = 90_000;
/// The store fills slowly, and its forecast is the most expensive check.
const USAGE_INTERVAL_MS: i64 = 5 * 60_000;

/// Runs until the gateway stops. `base_url` is the prefix of links in the alarms.
pub(crate) fn run(app: Arc<Gateway>, base_url: String) -> BoxFuture<'static, ()> {
    let started_ms = app.clock.monotonic_ms();
    Box::pin(async move {
        let stopping = app.stopping.clone();
        let open = storage::load_open_alarms(&app).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to load the open alarms of problems; some may not be cleared");
            HashMap::new()
        });
        let restore = |(tenant, open)| (tenant, TenantMonitor::new(open, started_ms));
        let mut tenants: HashMap<Tenant, TenantMonitor> = open.into_iter().map(restore).collect();
        let job = ProblemJob { app, base_url, settled_ms: started_ms + STARTUP_DELAY_MS };
        let polls = async {
            loop {
                job.poll(&mut tenants).await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        stopping.run_until_cancelled(polls).await;
    })
}

struct ProblemJob {
    app: Arc<Gateway>,
    base_url: String,
    /// When the startup delay ends. All times are monotonic.
    settled_ms: i64,
}

/// The state of a tenant that has the setting, or alarms that remain to be cleared.
struct TenantMonitor {
    planner: AlarmPlanner,
    site_precedence: SitePrecedence,
    next_check_ms: i64,
    /// The store's usage, and when it was read.
    usage: Option<(StoreUsage, i64)>,
    /// Whether the last attempt failed. A locked store fails every one, so only the first is logged.
    is_failing: bool,
}

impl TenantMonitor {
    fn new(open: OpenAlarms, now_ms: i64) -> Self {
        Self {
            planner: AlarmPlanner::new(open, now_ms),
            site_precedence: SitePrecedence::default(),
            next_check_ms: now_ms,
            usage: None,
            is_failing: false,
        }
    }
}

impl ProblemJob {
    async fn poll(&self, tenants: &mut HashMap<Tenant, TenantMonitor>) {
        let clock = &self.app.clock;
        let mut enabled: HashSet<Tenant> = self.app.auth.tenants().into_iter().collect();
        enabled.retain(|tenant| self.app.rules.has_problem_alarms(tenant));
        if self.app.sites().is_some_and(|sites| !sites.is_empty()) {
            enabled.insert(DEFAULT_TENANT.into());
        }
        for tenant in &enabled {
            let new_monitor = || TenantMonitor::new(OpenAlarms::default(), clock.monotonic_ms());
            tenants.entry(tenant.clone()).or_insert_with(new_monitor);
        }
        tenants.retain(|tenant, monitor| {
            self.app.auth.has_tenant(tenant) && (enabled.contains(tenant) || monitor.planner.next_clearing().is_some())
        });
        for (tenant, monitor) in tenants {
            let is_enabled = enabled.contains(tenant);
            let now_ms = clock.monotonic_ms();
            // Turning the setting off takes effect at once.
            if now_ms < monitor.next_check_ms && (is_enabled || monitor.is_failing) {
                continue;
            }
            monitor.next_check_ms = now_ms + MIN_CHECK_INTERVAL_MS;
            let result = if is_enabled {
                self.check(tenant, monitor, now_ms).await
            } else {
                self.store_changes(tenant, &mut monitor.planner, AlarmPlanner::next_clearing).await
            };
            if let (Err(error), false) = (&result, monitor.is_failing) {
                tracing::warn!(%tenant, ?error, "failed to update the alarms of problems; trying again");
            }
            monitor.is_failing = result.is_err();
        }
    }

    async fn check(&self, tenant: &Tenant, monitor: &mut TenantMonitor, now_ms: i64) -> Result<(), ApiError> {
        // The operators are users of the default tenant.
        let is_default = tenant.as_str() == DEFAULT_TENANT;
        let has_setting = self.app.rules.has_problem_alarms(tenant);
        let shared = if is_default && has_setting { Some(self.shared_checks(monitor, now_ms).await) } else { None };
        let started = std::time::Instant::now();
        if monitor.planner.next_clearing().is_some() {
            monitor.planner.retain_open(&storage::still_open(&self.app, tenant).await?);
        }
        let mut observation = if has_setting {
            observe(&self.app, tenant, shared, monitor.planner.open_alarms()).await?
        } else {
            observe_sites(&self.app, tenant)
        };
        let site_reports = load_site_reports(&self.app, tenant, &observation).await?;
        monitor.site_precedence.filter(&mut observation.problems, site_reports, monitor.planner.open_alarms(), now_ms);
        let elapsed_ms = i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX);
        let interval_ms = elapsed_ms.saturating_mul(CHECK_INTERVAL_FACTOR);
        monitor.next_check_ms = now_ms + interval_ms.clamp(MIN_CHECK_INTERVAL_MS, MAX_CHECK_INTERVAL_MS);
        monitor.planner.observe(observation.problems, &observation.blocked_outputs, now_ms);
        let next = if now_ms < self.settled_ms { AlarmPlanner::next_urgent_change } else { AlarmPlanner::next_change };
        self.store_changes(tenant, &mut monitor.planner, next).await
    }

    async fn shared_checks(&self, monitor: &mut TenantMonitor, now_ms: i64) -> SharedChecks {
        if monitor.usage.is_none_or(|(_, read_ms)| now_ms - read_ms >= USAGE_INTERVAL_MS) {
            refresh_damaged_chunks(&self.app.store).await;
            monitor.usage = StoreUsage::read(&self.app).await.map(|usage| (usage, now_ms));
        }
        SharedChecks { usage: monitor.usage.map(|(usage, _)| usage) }
    }

    async fn store_changes(
        &self,
        tenant: &Tenant,
        planner: &mut AlarmPlanner,
        next: fn(&AlarmPlanner) -> Option<AlarmChange>,
    ) -> Result<(), ApiError> {
        let caller = Caller::internal(tenant, &self.base_url);
        while let Some(change) = next(planner) {
            StoreAdmission::despite_faults().enter(storage::store(&self.app, &caller, &change)).await?;
            planner.confirm(change);
        }
        Ok(())
    }
}
