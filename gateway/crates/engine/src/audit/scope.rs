//! Carries the actor and the pending entries of a task to its commits.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_store::{Statement, WriteEffect, audit_rows};

use super::entry::{Actor, PendingEntry};
use crate::writer::Writer;

tokio::task_local! {
    static SCOPE: Option<AuditScope>;
}

/// The work of one actor. Clones share their state.
#[derive(Clone)]
pub struct AuditScope(Arc<Mutex<ScopeState>>);

struct ScopeState {
    actor: Actor,
    clock: Clock,
    /// The entries that wait for the next commit.
    pending: Vec<PendingEntry>,
    /// Recorded unless the work describes itself.
    default: Option<PendingEntry>,
    has_entries: bool,
}

impl AuditScope {
    /// Creates a scope that records only what is described in it.
    pub fn new(actor: Actor, clock: &Clock) -> Self {
        let state = ScopeState { actor, clock: clock.clone(), pending: Vec::new(), default: None, has_entries: false };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Sets the entry for a request that describes nothing. For a deletion, it is stored with the first commit that
    /// deletes rows.
    pub fn set_default(&self, action: &'static str, path: &str) {
        self.0.lock().default = Some(PendingEntry::new(action, "request", path, Vec::new()));
    }

    /// The scope of the current task.
    pub fn current() -> Option<Self> {
        SCOPE.try_with(Option::clone).ok().flatten()
    }

    /// Lets work that is about to be spawned continue in the current scope.
    pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
        SCOPE.scope(Self::current(), work)
    }

    /// Runs `work` in this scope.
    pub fn enter<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        SCOPE.scope(Some(self.clone()), work)
    }

    pub(super) fn add(&self, entry: PendingEntry) {
        let mut state = self.0.lock();
        state.default = None;
        state.pending.push(entry);
    }

    /// Takes the entries that no commit has taken yet.
    pub fn take_remaining(&self) -> Vec<Statement> {
        self.take(|_| true)
    }

    fn take(&self, includes_default: impl FnOnce(&mut PendingEntry) -> bool) -> Vec<Statement> {
        let ScopeState { actor, clock, pending, default, has_entries } = &mut *self.0.lock();
        pending.extend(default.take_if(includes_default));
        *has_entries |= !pending.is_empty();
        pending.drain(..).map(|entry| entry.into_statement(actor, clock.now_ms())).collect()
    }

    /// Ends the scope. The work is already done, so a store that refuses the remaining entries does not fail it.
    pub fn finish(self, writer: &Writer, has_succeeded: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let remaining = if has_succeeded { self.take_remaining() } else { Vec::new() };
            if !remaining.is_empty() && writer.commit_bookkeeping(remaining.clone()).await.is_err() {
                audit_rows::report_lost(&remaining);
            }
            if self.0.lock().has_entries {
                writer.audit_entries.notify_one();
            }
        })
    }
}

/// Names the actor, once the request is authenticated.
pub fn identify(tenant: &Tenant, user: &str) {
    if let Some(scope) = AuditScope::current() {
        let actor = &mut scope.0.lock().actor;
        actor.tenant = tenant.clone();
        user.clone_into(&mut actor.user);
    }
}

/// Drops the pending and the default entry, because the request changes nothing, as in a dry run.
pub fn skip() {
    if let Some(scope) = AuditScope::current() {
        let mut state = scope.0.lock();
        state.pending.clear();
        state.default = None;
    }
}

/// Runs a preparation or cleanup, whose commits neither make entries nor take the pending ones.
pub fn suspended<F: Future>(work: F) -> impl Future<Output = F::Output> {
    SCOPE.scope(None, work)
}

/// Adds the pending entries to a commit. The writer and the pipeline call this.
pub fn attach(statements: &mut Vec<Statement>, effect: WriteEffect) {
    if let Some(scope) = AuditScope::current() {
        statements.extend(scope.take(|default| default.action == "delete" && effect == WriteEffect::Frees));
    }
}
