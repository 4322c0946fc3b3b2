//! Commands: setting a value of a device through its input, and the publications of rules.
//!
//! ```text
//! API, operation, ─▶ stage ─▶ commit ─▶ activate ─▶ encode ─▶ send, and repeat ─▶ result ─▶ commit ─▶ rule
//! uplink or rule
//! ```
//!
//! A command has a row in the table `command`, the only durable copy of what is still to be sent. One that sets a value
//! also has an operation, which records who asked for it and what became of it. An *unstored* command has
//! neither, and exists only in memory. It is for a failing store, and for what a rule sends again and again.
//!
//! This module delivers one command; see [`lifecycle`]. Whether a new one follows is up to the rules.
//!
//! # Invariants
//!
//! - A stored command is not sent before its commit, and nothing is written between that commit and sending. So the row
//!   of an at-most-once command also marks it as sent: if a start finds one, its result is unknown. Such a command is
//!   never unstored.
//! - A command is sent and finished under the lock of the outbox, and finishing withdraws it from all queues. So it has
//!   one result, and does not leave afterwards.
//! - The result of a stored command is shown only after its commit, except to the rules while that commit fails.
//! - A tenant's results are committed in order. So if a start finds a replaced command without a result, it also finds
//!   the newer one, which replaces it again, unless that one was unstored.
//! - Deadlines run on the monotonic clock. The wall clock only carries them over a restart, if it can be trusted.

mod batch_queues;
pub(crate) mod declarations;
mod device_memory;
mod dispatcher;
mod encoding;
pub mod lifecycle;
mod limits;
pub mod link;
mod model;
mod operations;
mod outbox;
mod record;
pub(crate) mod remote_outbox;
mod results;
pub(crate) mod rights;
mod route_loss;
pub(crate) mod routes;
pub(crate) mod served_devices;
mod staging;
mod startup;
#[cfg(test)]
mod tests;
mod units;
mod values;
pub(crate) mod withdrawn;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::devices::replacement::Replacement;
use tidegate_core::error::ApiError;
use tidegate_core::exchange_statements;
use tidegate_core::reported::ValueReport;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_plugin::DeviceValue;
use tidegate_server::http::caller::Caller;
use tokio::sync::{Notify, watch};

use self::limits::CommandLimits;
use self::model::CommandOutcome;
pub use self::model::{
    CommandAction, CommandIssuer, CommandOptions, CommandRequest, CommandState, MAX_TIMEOUT_MS, RequestUnit,
    RuleResult, delete_statements,
};
pub use self::operations::parse_set_request;
use self::outbox::Outbox;
pub use self::record::{CommandView, PendingValue};
pub use self::route_loss::{ClosedTargets, CommandTarget, InputLoss, RouteLoss, RouteOutlook};
pub use self::staging::{StagedCommands, convert_value};
pub use self::units::{NumberUnits, ShownSettable};
use crate::Inputs;

const TENANT_DELETED: &str = "the tenant was deleted";
const DEVICE_REPLACED: &str = "its device was replaced";
const RULE_CHANGED: &str = "its rule was changed or deleted";

/// The commands of all tenants.
pub struct Commands {
    app: Arc<App>,
    inputs: Arc<Inputs>,
    /// The prefix of `self` links in the notifications about operations.
    base_url: String,
    limits: CommandLimits,
    outbox: Arc<SharedOutbox>,
    /// Object ids would need a write from time to time.
    next_unstored_id: AtomicU64,
}

#[derive(Default)]
struct SharedOutbox {
    state: Mutex<Outbox>,
    /// Lets the path of a message skip the lock.
    awaits_reports: AtomicBool,
    /// Wakes the dispatcher.
    has_work: Notify,
    /// Changes whenever users or rules can see new results.
    new_results: watch::Sender<()>,
    /// See [`ClosedTargets`].
    closed: Mutex<Vec<Weak<BTreeSet<CommandTarget>>>>,
}

impl SharedOutbox {
    /// Changes the outbox without waking the dispatcher.
    fn update_quietly<T>(&self, change: impl FnOnce(&mut Outbox) -> T) -> T {
        let mut outbox = self.state.lock();
        let result = change(&mut outbox);
        self.awaits_reports.store(outbox.awaits_reports(), Ordering::Release);
        if std::mem::take(&mut outbox.has_new_results) {
            self.new_results.send_replace(());
        }
        result
    }

    fn update<T>(&self, change: impl FnOnce(&mut Outbox) -> T) -> T {
        let result = self.update_quietly(change);
        self.has_work.notify_one();
        result
    }
}

impl Commands {
    /// Whether any device has a pending command.
    pub(crate) fn awaits_reports(&self) -> bool {
        self.outbox.awaits_reports.load(Ordering::Acquire)
    }

    /// Whether this device has a pending command.
    pub fn awaits(&self, device: u64) -> bool {
        self.awaits_reports() && self.outbox.state.lock().awaits(device)
    }

    /// Passes a report to the device's pending commands. It must not be a retained one. `received_ms` is when it
    /// arrived at the gateway.
    pub fn observe(&self, device: u64, name: &str, value: &DeviceValue, received_ms: i64) {
        let has_finished = self.outbox.update_quietly(|outbox| {
            let ended = outbox.observe(device, name, value, received_ms, self.app.clock.now_ms());
            ended.is_some_and(|(id, outcome)| outbox.finish(id, outcome))
        });
        if has_finished {
            self.outbox.has_work.notify_one();
        }
    }

    /// Call this for a report that is replayed or cannot be stored. The device's values up to then confirm nothing.
    pub fn note_unreliable_report(&self, device: u64, received_ms: i64) {
        self.outbox.state.lock().note_unreliable_report(device, received_ms);
    }

    /// Call this after [`Commands::observe`] for a value that cannot be stored. A device may report it only once.
    pub fn note_unstored_report(&self, device: u64, name: &str, value: &DeviceValue, received_ms: i64) {
        self.outbox.state.lock().memory.note_unstored_report(device, name, value, received_ms);
    }

    /// Cancels the pending commands of a rule that switch something on, and are not safe.
    pub fn cancel_of_rule(&self, tenant: &Tenant, rule: &str) {
        self.outbox.update(|outbox| {
            for id in outbox.pending_ids(tenant) {
                let Some(pending) = outbox.get_mut(id) else { continue };
                let command = &pending.command;
                let is_of_rule = matches!(&command.body.origin, CommandIssuer::Rule { name, .. } if name == rule);
                if is_of_rule && !command.body.policy.is_safe && command.switches_on() {
                    outbox.finish(id, CommandOutcome::new(CommandState::Cancelled, RULE_CHANGED));
                }
            }
        });
    }

    /// The values whose device has refused to start its timer, each with the id of that device. It covers all tenants.
    pub fn refused_timers(&self) -> Vec<(u64, String)> {
        self.outbox.state.lock().memory.refused_timers()
    }

    /// Commits the replacement of a device together with `request`, and moves what the inputs know about its hardware.
    /// Pending commands of both devices are discarded, because the wrong hardware would get or confirm them. Returns the
    /// reports that the rules must see. It must run to completion.
    pub async fn replace_device(
        &self,
        caller: &Caller,
        replacement: &Replacement,
        mut request: PipelineRequest,
    ) -> Result<Vec<ValueReport>, ApiError> {
        let devices = replacement.devices;
        self.outbox.update(|outbox| {
            for id in outbox.pending_ids(&caller.principal.tenant) {
                let target = outbox.get_mut(id).and_then(|pending| Some(pending.command.target()?.0));
                if target.is_some_and(|device| devices.both().contains(&device)) {
                    outbox.finish(id, CommandOutcome::new(CommandState::Discarded, DEVICE_REPLACED));
                }
            }
        });
        let statements = &mut request.change.statements;
        statements.extend(exchange_statements!("input_device", devices));
        statements.extend(exchange_statements!("device_claim", devices));
        statements.extend(exchange_statements!("value_origin", devices));
        let reports = replacement.commit(&self.app, caller, request).await?;
        self.inputs.served.exchange(devices);
        self.inputs.origins.exchange(devices);
        self.outbox.state.lock().memory.exchange(devices, self.app.clock.now_ms());
        Ok(reports)
    }

    /// Cancels the commands of a tenant that was deleted.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        self.outbox.update(|outbox| {
            for id in outbox.pending_ids(tenant) {
                outbox.finish(id, CommandOutcome::new(CommandState::Cancelled, TENANT_DELETED));
            }
        });
        self.limits.remove_tenant(tenant);
    }
}
