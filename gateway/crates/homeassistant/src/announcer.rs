//! Keeps one destination up to date: with an output's devices, or with nothing once that output is gone.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::message::Tenant;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::mqtt::Reconnection;
use tidegate_engine::output::Output;
use tidegate_engine::output::kinds::home_assistant::{HomeAssistantConfig, PendingWithdrawal};
use tidegate_engine::writer::DEFERRED_INTERVAL;
use tokio::time::{Instant, sleep, sleep_until};

use crate::HomeAssistantContext;
use crate::inbox::{Inbox, Issuer};
use crate::ledger::Ledger;
use crate::link::Link;
use crate::record::{Destination, Record};
use crate::snapshot::{Snapshot, SnapshotReader};
use crate::topics::Topics;

/// The time allowed for a deferred commit, which is several flushes of an SD card.
const COMMIT_DURATION: Duration = Duration::from_millis(100);

pub(crate) struct Announcer<'a> {
    pub(crate) context: &'a HomeAssistantContext,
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
        let HomeAssistantContext { app, commands, .. } = self.context;
        let target = self.record.target.clone();
        let Some(config) = target.home_assistant() else { return };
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
        let (context, destination) = (self.context, self.destination);
        let app = &context.app;
        let is_announcing = matches!(self.job, Job::Announce(_));
        let mut link = Link::open(app, tenant, (config, topics), inbox, is_announcing).await?;
        let mut ledger = Ledger::new(link.withdrawal_grace());
        loop {
            let mut snapshot = Snapshot::default();
            if is_announcing {
                let published = ledger.published(&self.record.topics);
                let reader = SnapshotReader { context, tenant, config, topics, published };
                snapshot = link.serve_during(reader.read()).await?.map_err(|error| {
                    let reason = format!("the current values cannot be read: {}", error.message);
                    ClientFailure::new(ClientFailureKind::Unavailable, reason)
                })?;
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
            drop((snapshot, changes));
            let next_read = align_with_commits(due, |time| app.writer.deferred_commit_after(time));
            link.serve_during(sleep_until(next_read)).await?;
        }
    }

    /// Shows a problem in the status, or clears that.
    fn report(&self, problem: Option<&str>) {
        let status = match self.job {
            Job::Announce(output) => &output.status,
            Job::Withdraw(withdrawal) => &withdrawal.status,
        };
        match problem {
            Some(reason) => status.record_failure(reason, self.context.app.clock.now_ms()),
            None => status.clear(),
        };
    }
}

/// Brings a snapshot forward to just after a deferred commit. Otherwise a QoS 0 reading could wait a second for its
/// commit, and another for the snapshot.
fn align_with_commits(due: Instant, commit_after: impl Fn(Instant) -> Instant) -> Instant {
    let commit = commit_after(due - DEFERRED_INTERVAL - COMMIT_DURATION);
    // With a long `store.max_commit_delay_ms`, there may be no commit in that interval.
    due.min(commit + COMMIT_DURATION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_follows_a_deferred_commit_and_is_never_postponed() {
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);
        for (commit_seconds, due_ms, expected_ms) in
            [(1, 2100, 2100), (1, 2900, 2100), (1, 3050, 2100), (5, 2900, 2900)]
        {
            let commit_after =
                |time: Instant| at(((time - origin).as_secs() + 1).next_multiple_of(commit_seconds) * 1000);
            assert_eq!(align_with_commits(at(due_ms), commit_after), at(expected_ms), "{due_ms}");
        }
    }
}
