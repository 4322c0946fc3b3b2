//! Deletes the state of a subscription's plugins on request. That happens between two batches, so that no call
//! writes back what it has read before.

use tidegate_base::message::Tenant;
use tidegate_store::{Statement, WriteEffect};
use tokio::sync::oneshot;

use super::{Pipeline, PipelineState, SubscriptionChange};
use crate::audit;
use crate::subscription_state::{StateScope, StateSelection, StateTransaction, TransactionKind};
use crate::writer::{Change, CommitReply, WriteError};

pub(super) struct StateReset {
    tenant: Tenant,
    subscription: u64,
    scopes: Vec<StateScope>,
    selection: StateSelection,
    audit_statements: Vec<Statement>,
}

pub(super) type QueuedReset = (StateReset, CommitReply);

impl Pipeline {
    /// Deletes the selected state in each of these scopes, and returns once that is on disk.
    ///
    /// # Errors
    /// If the commit fails. Plugins no longer see the state even then, and the writer tries again.
    pub async fn reset_state(
        &self,
        tenant: &Tenant,
        subscription: u64,
        scopes: Vec<StateScope>,
        selection: StateSelection,
    ) -> Result<(), WriteError> {
        let mut audit_statements = Vec::new();
        audit::attach(&mut audit_statements, WriteEffect::Frees);
        let reset = StateReset { tenant: tenant.clone(), subscription, scopes, selection, audit_statements };
        let (reply, result) = oneshot::channel();
        let changes = self.queue(tenant).changes.clone();
        // If the queue is closed, dropping the request also drops its reply channel.
        drop(changes.send(SubscriptionChange::ResetState((reset, reply))).await);
        result.await.unwrap_or(Err(WriteError::Stopping))
    }
}

impl PipelineState {
    pub(super) async fn apply_reset(&self, reset: StateReset) -> Result<(), WriteError> {
        self.writer.wait_until_written().await;
        if let Some(state) = self.routes.existing_state(&reset.tenant, reset.subscription) {
            reset.scopes.iter().for_each(|scope| state.reset(*scope, &reset.selection));
        }
        let states = Some(StateTransaction::new(TransactionKind::Internal));
        self.writer.commit(Change { states, ..Change::deleting_rows(reset.audit_statements) }).await
    }
}
