//! Keeps one destination up to date: with an output's devices, or with nothing once that output is gone.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::message::Tenant;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::mqtt::Reconnection;
use tidegate_core::error::ApiError;
use tidegate_engine::output::Output;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::gateway_ids::PendingWithdrawal;
use crate::inbox::{Inbox, Issuer};
use crate::kind::HomeAssistantConfig;
use crate::ledger::Ledger;
use crate::link::Link;
use crate::record::{Destination, Record};
use crate::snapshot::{Snapshot, SnapshotReader};
use crate::topics::Topics;
use tidegate_feature::Gateway;

/// The pause after publishing changed values, which bounds the messages for a device that reports many times a second.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Announcer<'a> {
    pub(crate) gateway: &'a Gateway,
    pub(crate) destination: &'a Destination,
    pub(crate) record: &'a mut Record,
    pub(crate) job: Job<'a>,
}

#[derive(Clone, Copy)]
pub(crate) enum Job<'a> {
    Announce(&'a Output),
    Withdraw(&'a PendingWithdrawal),
}

impl Announcer<'_> {
    /// Reconnects after each failure. Returns only if there is no output, once everything is withdrawn.
    pub(crate) async fn run(&mut self) {
        let Gateway { core: app, commands, .. } = self.gateway;
        let target = self.record.target.clone();
        let Some(config) = target.destination_as::<HomeAssistantConfig>() else { return };
        let tenant = Tenant::from(self.destination.tenant.as_str());
        let name = match self.job {
            Job::Announce(output) => output.consumer.to_string(),
            Job::Withdraw(_) => String::new(),
        };
        let issuer = Issuer { tenant: tenant.clone(), output: name.clone() };
        let topics = Topics { prefix: config.discovery_prefix().to_owned(), id: self.destination.id.clone() };
        let inbox = Inbox::start(issuer, topics.birth(), app.clone(), commands.clone());
        let mut reconnection = Reconnection::new(&app.config.push);
        loop {
            let opened_at = Instant::now();
            let Err(failure) = self.serve_connection(&tenant, config, &topics, &inbox).await else { return };
            reconnection.record_connection(opened_at);
            if reconnection.is_new(&failure) {
                let (broker, reason) = (&self.destination.broker, &failure.reason);
                tracing::warn!(%tenant, output = name, broker, reason, "cannot publish to Home Assistant");
            }
            self.report(Some(&failure.reason));
            sleep(reconnection.record_failure(&failure)).await;
        }
    }

    async fn serve_connection(
        &mut self,
        tenant: &Tenant,
        config: &HomeAssistantConfig,
        topics: &Topics,
        inbox: &Arc<Inbox>,
    ) -> Result<(), ClientFailure> {
        let (gateway, destination) = (self.gateway, self.destination);
        let app = &gateway.core;
        let is_announcing = matches!(self.job, Job::Announce(_));
        let mut link = Link::open(app, tenant, (config, topics), inbox, is_announcing).await?;
        let mut ledger = Ledger::new(link.withdrawal_grace());
        let mut watcher = app.current_values.watch(tenant);
        // The first snapshot has all devices.
        watcher.next().await;
        loop {
            let mut snapshot = Snapshot::default();
            if is_announcing {
                let published = ledger.published(&self.record.topics);
                let reader = SnapshotReader { gateway, tenant, config, topics, published };
                snapshot = link.serve_during(reader.read()).await?.map_err(|error| to_failure(&error))?;
            }
            inbox.set_targets(std::mem::take(&mut snapshot.commands));
            // Home Assistant may have missed a withdrawal, or have deleted an announcement.
            if inbox.take_birth() {
                ledger.repeat_all();
            }
            let changes = ledger.changes(&snapshot, &mut self.record.topics, Instant::now());
            if self.record.topics.is_empty() {
                return Ok(());
            }
            link.serve_during(self.record.save(app, destination)).await?;
            link.publish(&changes).await?;
            self.report(snapshot.problem.as_deref());
            let due = Instant::now() + snapshot.interval();
            snapshot.publications = Vec::new();
            drop(changes);
            while let Ok(changed) = link.serve_during(timeout_at(due, watcher.next())).await? {
                let published = ledger.published(&self.record.topics);
                let reader = SnapshotReader { gateway, tenant, config, topics, published };
                let wanted = link.serve_during(reader.read_changed(&snapshot, &changed)).await?;
                let updates = ledger.updates(wanted.map_err(|error| to_failure(&error))?, Instant::now());
                link.publish(&updates).await?;
                link.serve_during(sleep_until(due.min(Instant::now() + UPDATE_INTERVAL))).await?;
                if Instant::now() >= due {
                    break;
                }
            }
        }
    }

    /// Shows a problem in the status, or clears that.
    fn report(&self, problem: Option<&str>) {
        let status = match self.job {
            Job::Announce(output) => &output.status,
            Job::Withdraw(withdrawal) => &withdrawal.status,
        };
        match problem {
            Some(reason) => status.record_failure(reason, self.gateway.core.clock.now_ms()),
            None => status.clear(),
        };
    }
}

fn to_failure(error: &ApiError) -> ClientFailure {
    ClientFailure::new(ClientFailureKind::Unavailable, format!("the current values cannot be read: {}", error.message))
}
