//! Leaves equipment in a safe state before its device, its command or its input is deleted or disabled.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_core::devices::address::candidates;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::store_reaction;
use tidegate_input::command::{ClosedTargets, CommandTarget, RouteLoss};

use super::registry::Rules;
use super::tenant::{Notification, TenantRules, own_request};
use crate::logic::Event;
use crate::spec::{Name, ValueRef};

/// The values that rules set, and that a change takes from them.
#[derive(Default)]
struct LostTargets {
    rules: BTreeSet<Name>,
    /// As the rules name them.
    values: BTreeSet<ValueRef>,
    targets: BTreeSet<CommandTarget>,
}

/// Keeps rules from switching the secured targets on. If it is dropped without [`SecuredTargets::finish`], the change
/// has failed, and the rules restore their values at once.
#[derive(Default)]
#[must_use]
pub struct SecuredTargets {
    closed: ClosedTargets,
    rules: Option<Arc<TenantRules>>,
}

impl SecuredTargets {
    /// Call this once the change is active.
    pub fn finish(mut self) {
        self.rules = None;
    }
}

impl Drop for SecuredTargets {
    fn drop(&mut self) {
        drop(std::mem::take(&mut self.closed));
        if let Some(rules) = &self.rules {
            rules.notify(Notification::Event(Event::TargetsReopened));
        }
    }
}

impl Rules {
    /// The running rules that could no longer set a value after the change.
    pub async fn affected_by(&self, tenant: &Tenant, loss: &RouteLoss) -> Result<BTreeSet<Name>, ApiError> {
        match self.of_tenant(tenant) {
            Some(rules) => Ok(rules.lost_targets(loss).await?.rules),
            None => Ok(BTreeSet::new()),
        }
    }

    /// Switches off the targets that rules lose by the change, as deleting those rules would, and waits for the devices.
    /// The caller must hold no object lock, and must run to completion.
    pub fn secure_before<'a>(
        &'a self,
        tenant: &'a Tenant,
        loss: &'a RouteLoss,
    ) -> BoxFuture<'a, Result<SecuredTargets, ApiError>> {
        Box::pin(async move {
            let Some(rules) = self.of_tenant(tenant) else { return Ok(SecuredTargets::default()) };
            let LostTargets { values, targets, .. } = rules.lost_targets(loss).await?;
            if targets.is_empty() {
                return Ok(SecuredTargets::default());
            }
            let closed = self.context.commands.close_targets(tenant, targets);
            let secured = SecuredTargets { closed, rules: Some(rules.clone()) };
            rules.secure(values).await?;
            // This fails only during the start, when no device can answer. The rules then report the unsent commands.
            if self.release_commands(tenant).await.is_ok() {
                self.context.commands.wait_until_safe(tenant, &secured.closed).await;
            }
            Ok(secured)
        })
    }
}

impl TenantRules {
    /// Whether any running rule has a `set`.
    pub(super) fn sets_values(&self) -> bool {
        self.committed().active().any(|rule| rule.set_targets().next().is_some())
    }

    async fn lost_targets(&self, loss: &RouteLoss) -> Result<LostTargets, ApiError> {
        let mut lost = LostTargets::default();
        if loss.is_empty() || !self.sets_values() {
            return Ok(lost);
        }
        let mut steps = self.steps.lock().await;
        let live = self.begin_step(&mut steps).await?;
        let set_targets = live.engine.set_targets();
        steps.live = Some(live);
        drop(steps);
        for (value, rule) in set_targets {
            let [device] = candidates(&self.context.app, self.tenant(), &value.device).await?[..] else { continue };
            if self.context.inputs.loses_route(self.tenant(), loss, device, &value.value).await? {
                lost.rules.insert(rule);
                lost.targets.insert((device, value.value.to_string()));
                lost.values.insert(value);
            }
        }
        Ok(lost)
    }

    async fn secure(&self, values: BTreeSet<ValueRef>) -> Result<(), ApiError> {
        let mut steps = self.steps.clone().lock_owned().await;
        let mut live = self.begin_step(&mut steps).await?;
        live.events.push(Event::TargetsClosing(values));
        let set = self.committed();
        let mut request = own_request();
        let mut reaction = self.finish_step(&mut steps, live, &set, Vec::new(), &mut request, Vec::new()).await?;
        if request.change.link.is_some() {
            reaction.order_guard = Some(Box::new(steps));
            store_reaction(&self.context.app, &self.caller, request, reaction).await?;
        }
        Ok(())
    }
}
