//! At a site: executes a command of the central gateway.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::messages::{LinkCommand, SiteResult};
use crate::command::model::{
    CommandAction, CommandIssuer, CommandOptions, CommandOutcome, CommandRequest, CommandState, Relay, RequestUnit,
};
use crate::command::{Commands, SharedOutbox};

/// Dropping it cancels the command, if that is still pending.
pub struct RelayedCommand {
    /// Its id at the site.
    pub id: u64,
    outbox: Arc<SharedOutbox>,
    result: mpsc::Receiver<(CommandOutcome, bool)>,
}

impl RelayedCommand {
    /// Waits for the end of the command. Call it once.
    pub async fn result(&mut self) -> SiteResult {
        let ended = self.result.recv().await;
        let (CommandOutcome { state, reason }, was_received) = ended.expect("invariant: the outbox keeps the sender");
        SiteResult { state, reason, was_received }
    }
}

impl Drop for RelayedCommand {
    fn drop(&mut self) {
        let reason = "the central gateway has withdrawn it, or the link was stopped";
        self.outbox.update(|outbox| outbox.finish(self.id, CommandOutcome::new(CommandState::Cancelled, reason)));
    }
}

impl Commands {
    /// Like [`Commands::set`], for a command that ends at `deadline` however long its commit takes.
    pub fn relay<'a>(
        &'a self,
        tenant: &'a Tenant,
        device: u64,
        command: LinkCommand,
        author: String,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<RelayedCommand, ApiError>> {
        Box::pin(async move {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let request = CommandRequest {
                action: CommandAction::Set { device, name: command.name, value: command.value },
                unit: RequestUnit::Device,
                timeout_ms: remaining.as_millis().try_into().ok(),
                origin: CommandIssuer::Uplink(author),
                options: CommandOptions {
                    is_safe: command.is_safe,
                    must_be_repeatable: !command.at_most_once,
                    is_computed: false,
                    lease_ms: command.lease_ms.map(i64::from),
                },
            };
            let (sender, result) = mpsc::channel(1);
            let operation = self.set_with(tenant, request, Some(Relay { deadline, result: sender })).await?;
            Ok(RelayedCommand { id: operation.id, outbox: self.outbox.clone(), result })
        })
    }
}
