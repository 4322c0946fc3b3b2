//! Which values can no longer be set after a change of devices or inputs. Rules switch them off before that change.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use tidegate_base::message::Tenant;
use tidegate_store::StoreError;

use super::Commands;
use super::model::{CommandIssuer, CommandOutcome, CommandState};
use crate::spec::ActiveInput;
use crate::{CommandRoute, Inputs};

/// Why a rule's command for a closed target is cancelled or refused.
pub(super) const TARGET_CLOSED: &str = "its device, command or input is being deleted or disabled";

/// The id of a device, and the name of one of its values.
pub type CommandTarget = (u64, String);

/// A change that takes away routes of commands.
pub enum RouteLoss {
    /// These devices are deleted.
    Devices(BTreeSet<u64>),
    /// These inputs are changed or deleted.
    Inputs(Vec<InputLoss>),
}

/// The commands that one input will no longer send.
pub struct InputLoss {
    input: Arc<str>,
    kind: InputLossKind,
}

enum InputLossKind {
    Disabled,
    AllCommands,
    Commands(Vec<String>),
}

impl InputLoss {
    /// `after` is `None` for a deletion. What a decoder or driver declares for single devices is not known in advance.
    pub(crate) fn of(input: &Arc<str>, before: &ActiveInput, after: Option<&ActiveInput>) -> Option<Self> {
        if !before.spec.enabled {
            return None;
        }
        let kind = match after {
            None => InputLossKind::AllCommands,
            Some(after) if !after.spec.enabled => InputLossKind::Disabled,
            Some(after) if before.sends_commands() && !after.sends_commands() => InputLossKind::AllCommands,
            Some(after) => {
                let kept = after.decoder.default_settables();
                let names = before.decoder.default_settables().iter().map(|settable| &settable.name);
                let removed: Vec<_> = names.filter(|name| kept.iter().all(|it| it.name != **name)).cloned().collect();
                if removed.is_empty() {
                    return None;
                }
                InputLossKind::Commands(removed)
            }
        };
        Some(Self { input: input.clone(), kind })
    }

    fn covers(&self, route: &CommandRoute) -> bool {
        let has_name = match &self.kind {
            InputLossKind::Disabled | InputLossKind::AllCommands => true,
            InputLossKind::Commands(names) => names.contains(&route.settable.name),
        };
        has_name && !route.leads_to_site() && *route.input_name() == self.input
    }
}

impl RouteLoss {
    /// Whether the change leaves all routes.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Devices(devices) => devices.is_empty(),
            Self::Inputs(inputs) => inputs.is_empty(),
        }
    }
}

impl Inputs {
    /// Whether no command can reach the value `name` of `device` after the change.
    pub async fn loses_route(
        &self,
        tenant: &Tenant,
        loss: &RouteLoss,
        device: u64,
        name: &str,
    ) -> Result<bool, StoreError> {
        let losses = match loss {
            RouteLoss::Devices(devices) => return Ok(devices.contains(&device)),
            RouteLoss::Inputs(losses) => losses,
        };
        // The next input that offers the value takes over if it is enabled, but not from one that is only disabled.
        let routes = self.find_routes(tenant, device, Some(name)).await?;
        for (index, route) in routes.iter().enumerate() {
            match losses.iter().find(|loss| loss.covers(route)).map(|loss| &loss.kind) {
                None => return Ok(index > 0 && route.check_enabled().is_err()),
                Some(InputLossKind::Disabled) => return Ok(true),
                Some(_) => {}
            }
        }
        Ok(!routes.is_empty())
    }
}

/// Until this is dropped, rules can send only safe commands to these targets. Otherwise a reading could switch one on
/// again, just before its route is gone.
#[derive(Default)]
#[must_use]
pub struct ClosedTargets(Arc<BTreeSet<CommandTarget>>);

impl ClosedTargets {
    fn contains(&self, (device, name): (u64, &str)) -> bool {
        self.0.contains(&(device, name.to_owned()))
    }
}

impl Commands {
    /// Also cancels the pending commands with which rules switch these targets on.
    pub fn close_targets(&self, tenant: &Tenant, targets: BTreeSet<CommandTarget>) -> ClosedTargets {
        let closed = ClosedTargets(Arc::new(targets));
        self.outbox.closed.lock().push(Arc::downgrade(&closed.0));
        self.outbox.update(|outbox| {
            for id in outbox.pending_ids(tenant) {
                let Some(pending) = outbox.get_mut(id) else { continue };
                let command = &pending.command;
                let is_of_rule = matches!(command.body.origin, CommandIssuer::Rule { .. });
                let is_closed = command.target().is_some_and(|target| closed.contains(target));
                if is_of_rule && is_closed && !command.body.policy.is_safe && command.switches_on() {
                    outbox.finish(id, CommandOutcome::new(CommandState::Cancelled, TARGET_CLOSED));
                }
            }
        });
        closed
    }

    /// Waits, for a limited time, until these targets have no pending command for a safe state.
    pub async fn wait_until_safe(&self, tenant: &Tenant, closed: &ClosedTargets) {
        self.wait_for_safe(tenant, |command| command.target().is_some_and(|target| closed.contains(target))).await;
    }

    pub(super) fn is_closed(&self, device: u64, name: &str) -> bool {
        let mut closed = self.outbox.closed.lock();
        closed.retain(|targets| targets.strong_count() > 0);
        closed.iter().filter_map(Weak::upgrade).any(|targets| ClosedTargets(targets).contains((device, name)))
    }
}
