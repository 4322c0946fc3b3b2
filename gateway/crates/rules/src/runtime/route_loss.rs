//! Leaves equipment in a safe state before a change takes away the route of its commands.
//!
//! A route outlives the last safe command that needs it: the change is made only once the devices have confirmed those
//! commands. Otherwise it is refused, and the rules go on as before. [`TargetLossPolicy`] has the exceptions.
//! A device that withdraws a command cannot be refused, so its input keeps the old route open instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_base::text::shorten;
use tidegate_core::devices::address::candidates;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::store_reaction;
use tidegate_core::reported::{TARGET_UNCONFIRMED, TargetLossPolicy};
use tidegate_input::command::{ClosedTargets, CommandTarget, RouteLoss, RouteOutlook};
use tidegate_server::http::problem::Problem;
use tokio::time::{Instant, sleep};

use super::live::LiveRules;
use super::registry::Rules;
use super::tenant::{Notification, TenantRules, own_request};
use crate::logic::{Event, RuleEngine};
use crate::spec::{ActionKind, Name, Rule, ValueRef};

/// How long a request waits for the devices.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// After a start, the devices must first connect again.
const UNATTENDED_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_NAMES_CHARS: usize = 300;

/// The values that a change may take from the rules, as the rules name them.
type LostTargets = BTreeMap<ValueRef, LostTarget>;

#[derive(Clone)]
struct LostTarget {
    target: CommandTarget,
    outlook: RouteOutlook,
    rules: BTreeSet<Name>,
}

/// Keeps rules from switching the secured targets on. If it is dropped without [`SecuredTargets::finish`], the change
/// has failed, and the rules restore their values at once.
#[derive(Default)]
#[must_use]
pub struct SecuredTargets {
    /// The reconciler refuses new requests, and the outbox the repetitions of earlier ones.
    closed: Vec<(Arc<BTreeSet<ValueRef>>, ClosedTargets)>,
    rules: Option<Arc<TenantRules>>,
    may_keep_routes: bool,
}

impl SecuredTargets {
    /// Call this once the change is active.
    pub fn finish(mut self) {
        if !self.may_keep_routes {
            self.rules = None;
        }
    }

    /// Sends the safe commands, and returns the targets that have yet to confirm one.
    async fn switch_off(&mut self, rules: &Arc<TenantRules>, mut lost: LostTargets) -> Result<LostTargets, ApiError> {
        let values: Arc<BTreeSet<_>> = Arc::new(lost.keys().cloned().collect());
        let targets = lost.values().map(|lost| lost.target.clone()).collect();
        self.rules = Some(rules.clone());
        self.closed.push((values.clone(), rules.context.commands.close_targets(rules.tenant(), targets)));
        rules.commit_step(|live| live.events.push(Event::TargetsClosing(values))).await?;
        // A setpoint has no "off", and stays.
        rules.inspect(|engine| lost.retain(|value, _| !engine.is_running(value))).await?;
        rules.retain_unconfirmed(&mut lost).await?;
        Ok(lost)
    }
}

impl Drop for SecuredTargets {
    fn drop(&mut self) {
        self.closed.clear();
        if let Some(rules) = &self.rules {
            rules.notify(Notification::Event(Event::TargetsReopened));
        }
    }
}

impl Rules {
    /// Switches off the targets that rules may lose by the change, as deleting those rules would, and waits for the
    /// devices. After an error, the change must not be made. The caller must hold no object lock, and must run to
    /// completion.
    pub fn secure_before<'a>(
        &'a self,
        tenant: &'a Tenant,
        loss: &'a RouteLoss,
        policy: TargetLossPolicy,
    ) -> BoxFuture<'a, Result<SecuredTargets, ApiError>> {
        Box::pin(async move {
            let mut secured = SecuredTargets::default();
            let Some(rules) = self.of_tenant(tenant) else { return Ok(secured) };
            let lost = rules.lost_targets(loss).await?;
            if lost.is_empty() {
                return Ok(secured);
            }
            if policy == TargetLossPolicy::Ask {
                return Err(in_use_error(&lost));
            }
            secured.may_keep_routes = lost.values().any(|lost| lost.outlook == RouteOutlook::Uncertain);
            if !self.has_started() {
                let needs_device = |engine: &RuleEngine| {
                    lost.keys().any(|value| engine.is_running(value) || engine.is_unconfirmed(value))
                };
                if rules.inspect(needs_device).await? || !secured.switch_off(&rules, lost).await?.is_empty() {
                    let message = "Rules must first switch equipment off, and devices cannot connect yet.";
                    return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, TARGET_UNCONFIRMED, message));
                }
                return Ok(secured);
            }

            // The devices that already owe an answer come first, so that repeating a change that one of them holds up
            // does not switch the others off and on each time. Without a person, they get no further command either.
            let is_unattended = policy == TargetLossPolicy::Unattended;
            let mut silent = lost.clone();
            silent.retain(|_, lost| lost.needs_confirmation(policy));
            rules.retain_unconfirmed(&mut silent).await?;
            if !silent.is_empty() && !is_unattended {
                silent = secured.switch_off(&rules, silent).await?;
            }
            rules.await_confirmation(silent, policy, CONFIRMATION_TIMEOUT).await?;

            let awaited = secured.switch_off(&rules, lost).await?;
            let timeout = if is_unattended { UNATTENDED_TIMEOUT } else { CONFIRMATION_TIMEOUT };
            rules.await_confirmation(awaited, policy, timeout).await?;
            Ok(secured)
        })
    }

    /// Sends the commands that deleting all of a tenant's rules would send, waits for them like
    /// [`Rules::secure_before`], and then runs `removal`.
    pub fn secure_removal<'a>(
        &'a self,
        tenant: &'a Tenant,
        policy: TargetLossPolicy,
        removal: BoxFuture<'a, Result<(), ApiError>>,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let Some(rules) = self.of_tenant(tenant) else { return removal.await };
            let _edit_guard = rules.edit_lock.lock().await;
            let secured = self.secure_before(tenant, &RouteLoss::Tenant, policy).await?;
            // A rule cannot restore a publication, so these rules end only once the devices have confirmed.
            let set = rules.committed();
            let publishers: Vec<_> = set.active().filter(|rule| publishes(rule)).map(|rule| &rule.name).collect();
            let mut result = rules.end_publishers(&publishers, policy).await;
            if result.is_ok() {
                result = removal.await;
            }
            if result.is_ok() {
                secured.finish();
            } else if !publishers.is_empty() {
                // The next step loads the rules again, and those that have ended start afresh.
                rules.steps.lock().await.live = None;
            }
            result
        })
    }

    /// Switches off the targets that these devices have withdrawn, and then drops their old `routes`.
    pub(super) fn secure_withdrawn(&self, tenant: &Tenant, devices: BTreeSet<u64>, routes: Box<dyn Send>) {
        let Some(rules) = self.of_tenant(tenant) else { return };
        self.tasks.spawn(supervised("withdrawn commands", async move {
            // Dropping it makes the rules ask again, so they show a problem until the command is back.
            let mut secured = SecuredTargets::default();
            let securing = async {
                let lost = rules.lost_targets(&RouteLoss::Withdrawn(devices)).await?;
                if lost.is_empty() {
                    return Ok(());
                }
                let awaited = secured.switch_off(&rules, lost).await?;
                rules.await_confirmation(awaited, TargetLossPolicy::IgnoreUnconfirmed, UNATTENDED_TIMEOUT).await
            };
            if let Err(error) = securing.await {
                tracing::warn!(tenant = %rules.tenant(), %error, "a withdrawn command may have left equipment on");
            }
            drop(routes);
        }));
    }
}

fn publishes(rule: &Rule) -> bool {
    rule.actions.iter().any(|action| matches!(action.kind, ActionKind::Publish { .. }))
}

impl LostTarget {
    fn needs_confirmation(&self, policy: TargetLossPolicy) -> bool {
        match policy {
            TargetLossPolicy::Ask | TargetLossPolicy::RequireConfirmation => true,
            TargetLossPolicy::Unattended => self.outlook == RouteOutlook::Lost,
            TargetLossPolicy::IgnoreUnconfirmed => false,
        }
    }
}

impl TenantRules {
    async fn inspect<T>(&self, read: impl FnOnce(&RuleEngine) -> T) -> Result<T, ApiError> {
        let mut steps = self.steps.lock().await;
        let live = self.begin_step(&mut steps).await?;
        let result = read(&live.engine);
        steps.live = Some(live);
        Ok(result)
    }

    async fn lost_targets(&self, loss: &RouteLoss) -> Result<LostTargets, ApiError> {
        let mut lost = LostTargets::new();
        if loss.is_empty() {
            return Ok(lost);
        }
        for (value, rule) in self.inspect(RuleEngine::set_targets).await? {
            let [device] = candidates(&self.context.app, self.tenant(), &value.device).await?[..] else { continue };
            let outlook = self.context.inputs.route_outlook(self.tenant(), loss, device, &value.value).await?;
            if outlook != RouteOutlook::Kept {
                let target = (device, value.value.to_string());
                let entry = lost.entry(value).or_insert_with(|| LostTarget { target, outlook, rules: BTreeSet::new() });
                entry.rules.insert(rule);
            }
        }
        Ok(lost)
    }

    /// Runs a step after `change`, and waits until its commands are released.
    async fn commit_step(&self, change: impl FnOnce(&mut LiveRules)) -> Result<(), ApiError> {
        let mut steps = self.steps.clone().lock_owned().await;
        let mut live = self.begin_step(&mut steps).await?;
        change(&mut live);
        let set = self.committed();
        let mut request = own_request();
        let mut reaction = self.finish_step(&mut steps, live, &set, Vec::new(), &mut request, Vec::new()).await?;
        if request.change.link.is_some() {
            reaction.order_guard = Some(Box::new(steps));
            store_reaction(&self.context.app, &self.caller, request, reaction).await?;
        } else {
            drop(steps);
        }
        self.settle().await;
        Ok(())
    }

    /// Ends these rules in memory, and waits until subscribers have received all safe publications.
    async fn end_publishers(&self, names: &[&Name], policy: TargetLossPolicy) -> Result<(), ApiError> {
        self.commit_step(|live| {
            for name in names {
                live.end_rule(name);
                self.context.commands.cancel_of_rule(self.tenant(), name);
            }
        })
        .await?;
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        let mut topics = self.inspect(RuleEngine::unconfirmed_topics).await?;
        while !topics.is_empty() && Instant::now() < deadline {
            self.wait_for_next_poll().await?;
            topics = self.inspect(RuleEngine::unconfirmed_topics).await?;
        }
        if topics.is_empty() {
            return Ok(());
        }
        let topics = list(topics);
        if policy != TargetLossPolicy::IgnoreUnconfirmed {
            let message = format!(
                "The equipment may still be on, because no subscriber has received the last message on {topics}."
            );
            return Err(ApiError::new(StatusCode::CONFLICT, TARGET_UNCONFIRMED, message));
        }
        tracing::warn!(tenant = %self.tenant(), topics, "no subscriber has received a safe publication");
        Ok(())
    }

    async fn wait_for_next_poll(&self) -> Result<(), ApiError> {
        let slept = self.stop.run_until_cancelled(sleep(POLL_INTERVAL)).await;
        slept.ok_or_else(|| Problem::unavailable("The gateway is stopping.").into())
    }

    /// A periodic report can settle an "off" that has yet to follow an "on" to the device, so the outbox counts too.
    async fn retain_unconfirmed(&self, targets: &mut LostTargets) -> Result<(), ApiError> {
        let pending = self.context.commands.pending_safe_targets(self.tenant());
        self.inspect(|engine| {
            targets.retain(|value, lost| engine.is_unconfirmed(value) || pending.contains(&lost.target));
        })
        .await
    }

    async fn await_confirmation(
        &self,
        mut awaited: LostTargets,
        policy: TargetLossPolicy,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let deadline = Instant::now() + timeout;
        while !awaited.is_empty() && Instant::now() < deadline {
            self.wait_for_next_poll().await?;
            self.retain_unconfirmed(&mut awaited).await?;
        }
        if awaited.is_empty() {
            return Ok(());
        }
        let values = list(awaited.keys());
        if awaited.values().any(|lost| lost.needs_confirmation(policy)) {
            let message = format!("The equipment may still be on, because no device has confirmed switching {values}.");
            return Err(ApiError::new(StatusCode::CONFLICT, TARGET_UNCONFIRMED, message));
        }
        tracing::warn!(tenant = %self.tenant(), values, "a device has not confirmed its safe command, and may stay on");
        Ok(())
    }
}

fn in_use_error(lost: &LostTargets) -> ApiError {
    let rules: BTreeSet<_> = lost.values().flat_map(|lost| &lost.rules).collect();
    let rules = list(rules);
    let message = if lost.values().any(|lost| lost.outlook == RouteOutlook::Lost) {
        format!(
            "These rules could no longer set their values: {rules}. What they have switched on is switched off first, \
             if they have an action for that."
        )
    } else {
        format!(
            "These rules might no longer reach their devices: {rules}. What they have switched on is switched off \
             first, if they have an action for that. They take over again if the changed input works."
        )
    };
    ApiError::new(StatusCode::CONFLICT, "rule/TargetInUse", message)
}

fn list(names: impl IntoIterator<Item = impl ToString>) -> String {
    let names: Vec<_> = names.into_iter().map(|name| name.to_string()).collect();
    shorten(&names.join(", "), MAX_NAMES_CHARS).into_owned()
}
