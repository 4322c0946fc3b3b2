//! Commits the results of commands, and passes them to users and rules.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use tidegate_base::message::{Action, Tenant};
use tidegate_base::process::fault_points;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::device_data::list;
use tidegate_core::error::ApiError;
use tidegate_core::operations::operation::Operation;
use tidegate_core::operations::storage;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::WriteError;
use tidegate_server::http::caller::Caller;
use tidegate_store::WriteEffect;
use tokio_util::sync::CancellationToken;

use super::Commands;
use super::model::{CommandState, RuleResult, delete_statements};
use super::outbox::FinishedCommand;
use super::record::{CommandView, PendingValue, notification, recorded_outcome, to_operation};
use crate::metrics;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Commands {
    /// Commits results. Retries until that works or the gateway stops, in which case the tenant's later results are not
    /// committed either.
    pub(super) async fn store_results(
        &self,
        tenant: Tenant,
        mut batch: Vec<FinishedCommand>,
        expedite: CancellationToken,
        stop: &CancellationToken,
    ) {
        fault_points::async_point("command-finished").await;
        let mut notifies = true;
        loop {
            let request = self.build_request(&tenant, &batch, notifies);
            let has_messages = !request.messages.is_empty();
            let Err(error) = self.submit_results(&tenant, request, &expedite, stop).await else { break };
            if has_messages && is_caused_by_messages(&error) {
                // The pipeline has counted the refusal. The results matter more than the notifications about them.
                notifies = false;
                continue;
            }
            self.outbox.update_quietly(|outbox| outbox.fail_batch(&tenant, &mut batch));
            if stop.run_until_cancelled(tokio::time::sleep(RETRY_INTERVAL)).await.is_none() {
                return;
            }
        }
        for same_state in batch.chunk_by(|finished, next| finished.outcome.state == next.outcome.state) {
            metrics::COMMANDS_FINISHED.of(same_state[0].outcome.state.as_str()).increment(same_state.len() as u64);
        }
        self.outbox.update_quietly(|outbox| outbox.end_batch(&tenant, batch));
    }

    fn build_request(&self, tenant: &Tenant, batch: &[FinishedCommand], notifies: bool) -> PipelineRequest {
        let caller = Caller::internal(tenant, &self.base_url);
        let mut request = ProcessingOptions::skipping_full_topics().into_request();
        let mut unreported = Vec::new();
        for FinishedCommand { command, outcome, rule_result } in batch {
            if rule_result.is_none() {
                unreported.push(command.id);
            }
            let Some(operation) = to_operation(command, outcome) else { continue };
            request.change.statements.push(storage::update_statement(&operation));
            if notifies {
                request.messages.extend(notification(&self.app, &caller, &operation, Action::Update));
            }
        }
        request.change.statements.extend(delete_statements(unreported));
        request.change.effect = WriteEffect::Bookkeeping;
        let is_urgent = batch.iter().any(FinishedCommand::is_urgent);
        request.change.defer_until = (!is_urgent).then(|| self.app.writer.deferred_commit_at());
        request
    }

    async fn submit_results(
        &self,
        tenant: &Tenant,
        request: PipelineRequest,
        expedite: &CancellationToken,
        stop: &CancellationToken,
    ) -> Result<(), WriteError> {
        let app = &self.app;
        if request.change.statements.is_empty() {
            return Ok(());
        }
        if !app.auth.has_tenant(tenant) {
            return app.writer.commit_bookkeeping(request.change.statements).await;
        }
        let replies = app.pipeline.queue_all(tenant, [request]).await;
        let mut outcomes = pin!(replies.outcomes());
        let outcomes = tokio::select! {
            outcomes = &mut outcomes => outcomes,
            _ = stop.run_until_cancelled(expedite.cancelled()) => {
                app.pipeline.expedite(tenant).await;
                outcomes.await
            }
        };
        outcomes.into_iter().collect()
    }

    /// Waits until `check` returns a value. It is called again whenever there are new results.
    async fn wait_until<T>(&self, check: impl Fn() -> Option<T>) -> T {
        let mut new_results = self.outbox.new_results.subscribe();
        loop {
            if let Some(found) = check() {
                return found;
            }
            new_results.changed().await.expect("invariant: `self` owns the sender");
        }
    }

    /// Waits for results of rules' commands, and takes them. Cancel-safe.
    pub async fn rule_results(&self) -> Vec<RuleResult> {
        let take = || {
            let results = std::mem::take(&mut self.outbox.state.lock().rule_results);
            (!results.is_empty()).then(|| results.into())
        };
        self.wait_until(take).await
    }

    /// Waits until these commands have ended, and the results of stored ones are committed. Returns false if that takes
    /// longer than `timeout`.
    pub async fn wait_for_results(&self, ids: &[u64], timeout: Duration) -> bool {
        let all_stored = || {
            let outbox = self.outbox.state.lock();
            ids.iter().all(|id| !outbox.is_open(*id)).then_some(())
        };
        tokio::time::timeout(timeout, self.wait_until(all_stored)).await.is_ok()
    }

    /// Returns the command that an operation records. The reason of a pending one says what it waits for.
    pub fn view(&self, operation: &Operation) -> Option<CommandView> {
        let mut view = CommandView::from_operation(operation)?;
        view.reason = self.waiting_reason(operation.id).or(view.reason);
        Some(view)
    }

    /// The operation of a command that was not stored, while it is pending or among the latest of users.
    pub fn find_unstored(&self, tenant: &Tenant, id: u64) -> Option<Operation> {
        let outbox = self.outbox.state.lock();
        let (command, outcome) = outbox.find_unstored(id).filter(|(command, _)| command.tenant == *tenant)?;
        to_operation(command, &outcome)
    }

    /// The pending commands of a device other than buttons, sorted by name.
    pub fn pending_values(&self, tenant: &Tenant, device: u64) -> Vec<PendingValue> {
        let outbox = self.outbox.state.lock();
        let commands = outbox.pending_of(device).filter(|command| command.tenant == *tenant);
        let mut values: Vec<_> = commands.filter_map(PendingValue::from_command).collect();
        values.sort_by(|left, right| left.name.cmp(&right.name));
        values
    }

    /// What a command waits for, if it is pending.
    fn waiting_reason(&self, id: u64) -> Option<String> {
        let mut state = self.outbox.state.lock();
        let pending = state.get_mut(id)?;
        Some(pending.progress().waiting_reason().to_owned())
    }

    /// The state and the reason of those commands that have an operation.
    pub async fn states(
        &self,
        tenant: &Tenant,
        ids: &[u64],
    ) -> Result<HashMap<u64, (CommandState, Option<String>)>, ApiError> {
        let mut store = self.app.store.acquire().await?;
        let mut operations: Vec<Operation> =
            list::load_matching(&mut store, tenant.as_str(), &ObjectFilter::default(), ids, usize::MAX).await?;
        operations.extend(ids.iter().filter_map(|id| self.find_unstored(tenant, *id)));
        let states = operations.iter().filter_map(|operation| {
            let outcome = recorded_outcome(operation)?;
            let reason = self.waiting_reason(operation.id).or(outcome.reason);
            Some((operation.id, (outcome.state, reason)))
        });
        Ok(states.collect())
    }
}

fn is_caused_by_messages(error: &WriteError) -> bool {
    !matches!(error, WriteError::Unwritable | WriteError::Locked | WriteError::Failed | WriteError::Stopping)
}
