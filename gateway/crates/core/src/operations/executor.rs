//! The interface to commands: the operations that the gateway executes itself, through an input.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_engine::writer::WriteError;
use tidegate_store::Statement;

use super::operation::Operation;
use crate::App;
use crate::error::ApiError;

/// The fragment with which a new operation asks to set a value.
pub const SET_VALUE_FRAGMENT: &str = "tidegate_SetValue";
/// The fragment in which the gateway records a command. Clients cannot write it.
pub const COMMAND_FRAGMENT: &str = "tidegate_Command";

/// The sender of an operation, which is known to have the right to set values.
pub enum Requester {
    /// The name of a local user.
    User(String),
    /// The operation has waited in the cloud for `age_ms`, which counts towards its timeout.
    Uplink {
        /// Identifies the uplink as the command's issuer.
        name: String,
        /// The time since the cloud created the operation.
        age_ms: i64,
    },
}

/// The types of external id, besides the serial number, by which inputs find devices and send them commands.
#[derive(Default)]
pub struct InputIdTypes {
    /// Those that the definitions of the inputs name.
    pub named: BTreeSet<String>,
    /// Whether an input has an uploaded plugin, whose code can use any type.
    pub includes_unknown: bool,
}

/// Executes commands. It checks no roles.
pub trait CommandExecutor: Send + Sync {
    /// Stores an operation that has [`SET_VALUE_FRAGMENT`] as a command, in one commit with `statements`. Returns the
    /// operation as it was stored. The future must run to completion. If the store fails, a user's command is handled as
    /// by [`CommandExecutor::create_unstored`].
    fn create<'a>(
        &'a self,
        tenant: &'a Tenant,
        operation: &'a Operation,
        requester: Requester,
        statements: Vec<Statement>,
    ) -> BoxFuture<'a, Result<Operation, ApiError>>;

    /// Sends a user's command that `cause` keeps from being stored, and returns its operation, which has a new id.
    /// Fails with `cause` if the command is sent at most once.
    fn create_unstored<'a>(
        &'a self,
        tenant: &'a Tenant,
        operation: &'a Operation,
        requester: Requester,
        cause: WriteError,
    ) -> BoxFuture<'a, Result<Operation, ApiError>>;

    /// Cancels those of the commands that are pending, and waits until that is stored. Returns whether there were any.
    /// `by` names the canceller.
    fn cancel<'a>(&'a self, ids: &'a [u64], by: &'a str) -> BoxFuture<'a, Result<bool, ApiError>>;

    /// Whether an input can send commands to `device`.
    fn has_settable_values<'a>(&'a self, tenant: &'a Tenant, device: u64) -> BoxFuture<'a, Result<bool, ApiError>>;

    /// The types of external id that the tenant's inputs can use, even while they are disabled.
    fn id_types(&self, tenant: &Tenant) -> InputIdTypes;

    /// The tenant's commands that have not ended yet.
    fn pending_ids(&self, tenant: &Tenant) -> Vec<u64>;

    /// Ends a pending command of `device` with the device's answer.
    fn acknowledge(&self, device: u64, id: u64, failure: Option<&str>);
}

/// Returns the executor, unless the gateway is starting or stopping.
pub fn executor(app: &App) -> Result<Arc<dyn CommandExecutor>, WriteError> {
    app.commands.get().and_then(Weak::upgrade).ok_or(WriteError::Stopping)
}
