//! Collects the report that a site sends to its central gateway.
//!
//! Problems are the fixed sentences of alarms. The descriptions of the status can quote addresses and payloads, so they
//! are sent as causes only if the output asks for that.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps::{DAY_MS, format_duration};
use tidegate_core::site;
use tidegate_engine::backlog::TopicStatistics;
use tidegate_feature::Gateway;
use tidegate_feature::status::problem_sentence;
use tidegate_monitoring::endpoint_health::EndpointHealth;
use tidegate_monitoring::queue_statistics::monitored_statistics;
use tidegate_monitoring::status::{ProblemViewer, SharedChecks, TenantProblem, tenant_problems};
use tidegate_monitoring::store_forecast::StoreUsage;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_site_file::setup_hash;

use crate::report::{ProblemDetails, SiteHealth, SiteReporter};
use crate::revisions;
use crate::sites::Sites;

/// A queue counts as a backlog once its oldest message has this age.
const MIN_BACKLOG_AGE_MS: u64 = 5_000;
/// A step of the clock by this much is reported, and for this long.
const MIN_CLOCK_JUMP_MS: i64 = 10 * 60_000;
const CLOCK_WARNING_MS: i64 = DAY_MS;

/// Lets the outputs to central gateways report. Call it once the set-up is complete.
pub(crate) fn start(app: &Arc<Gateway>) {
    // There is only one start, so the reporter is not set yet.
    let _ = app.state::<Sites>().reporter.set(Box::new(StatusReporter(Arc::downgrade(app))));
}

/// Weak, because the state owns the reporter.
struct StatusReporter(Weak<Gateway>);

impl SiteReporter for StatusReporter {
    fn report<'a>(&'a self, tenant: &'a Tenant, output: u64) -> BoxFuture<'a, Option<SiteHealth>> {
        Box::pin(async move {
            let app = self.0.upgrade()?;
            let setup_hash = setup_hash(&app, tenant).await.ok();
            // As in the status, other tenants see nothing of the disk.
            let is_default = tenant.as_str() == DEFAULT_TENANT;
            let shared =
                if is_default { Some(SharedChecks { usage: StoreUsage::read_size(&app).await }) } else { None };
            let revisions = revisions::report(&app, output).await.ok()?;
            let time_zone = site::time_zone(&app, tenant).await.ok()?.iana_name().map(str::to_owned);
            let tenant = tenant.clone();
            let report = tokio::task::spawn_blocking(move || check(&app, &tenant, shared, output)).await.ok()?;
            Some(SiteHealth { setup_hash, time_zone, revisions, ..report }.within_limits())
        })
    }
}

fn check(app: &Gateway, tenant: &Tenant, shared: Option<SharedChecks>, output: u64) -> SiteHealth {
    let topics = monitored_statistics(app, Some(tenant));
    let endpoints = EndpointHealth::collect(app, &topics);
    let link = app.outputs.get(tenant, output).map(|output| output.settings());
    let has_causes = link.is_some_and(|link| link.target.site_link().is_some_and(|link| link.sends_status_details));
    let viewer = if has_causes { ProblemViewer::Administrator } else { ProblemViewer::Anybody };
    let to_details = |TenantProblem { subject, condition, description, remedy }| ProblemDetails {
        summary: problem_sentence(&subject, "", condition),
        cause: has_causes.then_some(description),
        remedy: remedy.to_owned(),
    };
    let mut details: Vec<_> =
        tenant_problems(app, tenant, viewer, shared, &topics, &endpoints).into_iter().map(to_details).collect();
    details.extend(check_dates(&app.clock));
    details.dedup();
    let mut problems: Vec<_> = details.iter().map(|details| details.summary.clone()).collect();
    problems.dedup();
    let usage = shared.and_then(|shared| shared.usage);
    SiteHealth {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        setup_hash: None,
        time_zone: None,
        problem_count: u32::try_from(problems.len()).unwrap_or(u32::MAX),
        problems,
        disk_percent: usage.map(|usage| (100.0 * usage.used as f64 / usage.capacity as f64) as u8),
        backlog_messages: backlog(&topics, &endpoints, output).unwrap_or(0),
        is_store_failing: app.writer.is_rejecting(),
        details,
        revisions: None,
    }
}

/// A site's own status tolerates a clock that may be behind. At the centre, its readings stand beside correct ones.
fn check_dates(clock: &Clock) -> Option<ProblemDetails> {
    let jump_ms = clock.forward_jump_ms(CLOCK_WARNING_MS);
    let cause = if jump_ms >= MIN_CLOCK_JUMP_MS {
        let jump = format_duration(jump_ms.unsigned_abs() / 1000);
        format!(
            "its clock has been set forward by {jump} in the last day, so the readings before that are dated too early"
        )
    } else if !clock.is_trusted() {
        "its clock may be behind by the time for which it was off, because it has not reached a time server since"
            .to_owned()
    } else {
        return None;
    };
    Some(ProblemDetails {
        summary: "Readings may be dated too early".to_owned(),
        cause: Some(cause),
        remedy: "Give the gateway a battery-backed clock, or a time server in its own network.".to_owned(),
    })
}

fn backlog(topics: &[TopicStatistics], endpoints: &EndpointHealth, output: u64) -> Option<u64> {
    let output = endpoints.outputs.iter().find(|candidate| candidate.id == output)?;
    let topic = topics.iter().find(|topic| topic.key == output.topic)?;
    let consumer = topic.consumers.iter().find(|consumer| consumer.name == output.consumer)?;
    let is_behind = consumer.catching_up.is_some() || consumer.oldest_age_ms >= Some(MIN_BACKLOG_AGE_MS);
    is_behind.then(|| consumer.waiting_messages())
}
