//! Collects the report that a site sends to its central gateway.
//!
//! Problems are the fixed sentences of alarms. The descriptions of the status can quote addresses and payloads, and
//! their counts would change the report with every heartbeat.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_engine::backlog::TopicStatistics;
use tidegate_fleet::report::{SiteHealth, SiteReporter};
use tidegate_server::access::DEFAULT_TENANT;

use super::endpoint_health::EndpointHealth;
use super::status::{SharedChecks, problem_sentence, tenant_problems};
use super::store_forecast::StoreUsage;
use crate::AdminState;
use crate::api::topics::monitored_statistics;
use crate::site_file::setup_hash;

/// A queue counts as a backlog once its oldest message has this age.
const MIN_BACKLOG_AGE_MS: u64 = 5_000;

/// Lets the outputs to central gateways report. Call it once the set-up is complete.
pub fn start(app: &Arc<AdminState>) {
    // There is only one start, so the reporter is not set yet.
    let _ = app.sites.reporter.set(Box::new(StatusReporter(Arc::downgrade(app))));
}

/// Weak, because the state owns the reporter.
struct StatusReporter(Weak<AdminState>);

impl SiteReporter for StatusReporter {
    fn report<'a>(&'a self, tenant: &'a Tenant, output: u64) -> BoxFuture<'a, Option<SiteHealth>> {
        Box::pin(async move {
            let app = self.0.upgrade()?;
            let setup_hash = setup_hash(&app, tenant).await.ok();
            // As in the status, other tenants see nothing of the disk.
            let is_default = tenant.as_str() == DEFAULT_TENANT;
            let shared =
                if is_default { Some(SharedChecks { usage: StoreUsage::read_size(&app).await }) } else { None };
            let tenant = tenant.clone();
            let report = tokio::task::spawn_blocking(move || check(&app, &tenant, shared, output)).await.ok()?;
            Some(SiteHealth { setup_hash, ..report }.within_limits())
        })
    }
}

fn check(app: &AdminState, tenant: &Tenant, shared: Option<SharedChecks>, output: u64) -> SiteHealth {
    let topics = monitored_statistics(app, Some(tenant));
    let endpoints = EndpointHealth::collect(app, &topics);
    let problems = tenant_problems(app, tenant, shared, &topics, &endpoints);
    let mut problems: Vec<_> = problems.iter().map(|(subject, state)| problem_sentence(subject, "", *state)).collect();
    problems.dedup();
    let usage = shared.and_then(|shared| shared.usage);
    SiteHealth {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        setup_hash: None,
        problem_count: u32::try_from(problems.len()).unwrap_or(u32::MAX),
        problems,
        disk_percent: usage.map(|usage| (100.0 * usage.used as f64 / usage.capacity as f64) as u8),
        backlog_messages: backlog(&topics, &endpoints, output).unwrap_or(0),
        is_store_failing: app.writer.is_rejecting(),
    }
}

fn backlog(topics: &[TopicStatistics], endpoints: &EndpointHealth, output: u64) -> Option<u64> {
    let output = endpoints.outputs.iter().find(|candidate| candidate.id == output)?;
    let topic = topics.iter().find(|topic| topic.key == output.topic)?;
    let consumer = topic.consumers.iter().find(|consumer| consumer.name == output.consumer)?;
    (consumer.oldest_age_ms? >= MIN_BACKLOG_AGE_MS).then_some(consumer.backlog_messages)
}
