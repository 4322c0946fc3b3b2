//! Replaces the plugins of a subscription, and carries over its held messages and the state of its plugins.
//!
//! Both refer to plugins by position: a held message has the number of filters that it has passed, and a state has the
//! index of its processor. The change therefore runs in the tenant's task, between two batches, and renumbers them in
//! the commit that stores the subscription. Several routes can share that commit with the tables that they read.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_plugin::PluginInstance;
use tidegate_store::{Statement, Value};
use tokio::sync::oneshot;

use super::{Pipeline, PipelineState, SubscriptionChange};
use crate::audit;
use crate::routing_table::SubscriptionRoute;
use crate::store_admission::StoreAdmission;
use crate::subscription_extension::PluginRef;
use crate::subscription_state::{StateTransaction, TransactionKind};
use crate::writer::{Change, WriteError};

/// What to do if a change removes a processor that has state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OrphanedState {
    /// Refuse the change.
    Refuse,
    /// Delete the state, including open windows.
    Discard,
}

/// A request to replace a subscription's route.
pub struct RouteChange {
    /// The new route, with the id and topic of the old one.
    pub route: Arc<SubscriptionRoute>,
    /// Stores the changed subscription.
    pub statements: Vec<Statement>,
    /// See [`OrphanedState`].
    pub orphaned_state: OrphanedState,
    /// Updates the selector. It is called after the commit, before the next message is routed.
    pub update_selector: Box<dyn FnOnce() + Send>,
}

/// Changes of one tenant that share a commit, and take effect between the same two messages.
pub struct JointChange {
    /// The routes to replace.
    pub routes: Vec<RouteChange>,
    /// The other rows, such as those of tables.
    pub rows: Change,
    /// Activates those rows. It is called after the routes are replaced, and before the next message is evaluated.
    pub activate: Box<dyn FnOnce() + Send>,
}

/// Why a route was not replaced. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum RouteChangeError {
    /// The subscription has been deleted.
    #[error("the subscription does not exist")]
    Deleted,
    /// The change would delete a processor's state.
    #[error("the change removes the processor '{plugin}', which has state such as open windows (sources: {sources})")]
    OrphanedState {
        /// The name of the processor.
        plugin: String,
        /// The number of sources for which it has state.
        sources: usize,
    },
    /// The commit failed.
    #[error(transparent)]
    Refused(#[from] WriteError),
}

pub(super) type QueuedRouteChange = (JointChange, StoreAdmission, oneshot::Sender<Result<(), RouteChangeError>>);

impl Pipeline {
    /// Stores a changed subscription and activates its route. Each message takes either the old or the new route. The
    /// caller must prevent other changes to the subscription until this returns.
    ///
    /// # Errors
    /// See [`RouteChangeError`].
    pub async fn change_route(&self, change: RouteChange) -> Result<(), RouteChangeError> {
        let tenant = change.route.topic.tenant.clone();
        let joint = JointChange { routes: vec![change], rows: Change::default(), activate: Box::new(|| ()) };
        self.change_jointly(&tenant, joint).await
    }

    /// Like [`Pipeline::change_route`], for several routes and what they depend on.
    ///
    /// # Errors
    /// See [`RouteChangeError`].
    pub async fn change_jointly(&self, tenant: &Tenant, mut change: JointChange) -> Result<(), RouteChangeError> {
        for route in &mut change.routes {
            change.rows.join_rows(Change::writing_rows(std::mem::take(&mut route.statements)));
        }
        audit::attach(&mut change.rows.statements, change.rows.effect);
        let (reply, result) = oneshot::channel();
        let changes = self.queue(tenant).changes.clone();
        // If the queue is closed, dropping the request also drops its reply channel.
        drop(changes.send(SubscriptionChange::Route(Box::new((change, StoreAdmission::current(), reply)))).await);
        result.await.unwrap_or(Err(WriteError::Stopping.into()))
    }

    /// Checks that `route` could replace the subscription's route now, without deleting state.
    ///
    /// # Errors
    /// See [`RouteChangeError`].
    pub fn check_state_is_kept(&self, route: &SubscriptionRoute) -> Result<(), RouteChangeError> {
        let old = self.0.routes.get(&route.topic.tenant, route.id).ok_or(RouteChangeError::Deleted)?;
        self.0.check_state_is_kept(&old, &transform_positions(&old.extension.transforms, &route.extension.transforms))
    }
}

impl PipelineState {
    pub(super) async fn apply_route_change(&self, change: JointChange) -> Result<(), RouteChangeError> {
        let JointChange { routes, mut rows, activate } = change;
        // Messages held by earlier batches only appear in memory once they are committed.
        self.writer.wait_until_written().await;
        let mut predecessors = Vec::new();
        for RouteChange { route, orphaned_state, .. } in &routes {
            let old = self.routes.get(&route.topic.tenant, route.id).ok_or(RouteChangeError::Deleted)?;
            let positions = transform_positions(&old.extension.transforms, &route.extension.transforms);
            if *orphaned_state == OrphanedState::Refuse {
                self.check_state_is_kept(&old, &positions)?;
            }
            predecessors.push((old, positions));
        }
        let moves = StateTransaction::new(TransactionKind::Internal);
        for (RouteChange { route, .. }, (old, positions)) in routes.iter().zip(predecessors) {
            if self.topics.held_statistics(&route.topic, route.id).messages > 0 {
                rows.statements.extend(renumber_held_messages(&old, route));
            }
            if let Some(state) = self.routes.existing_state(&route.topic.tenant, route.id) {
                state.move_processors(&moves, |step| positions.get(step).copied().flatten());
                state.inherit_across_versions(&moves, &old, route);
            }
        }
        self.writer.commit(Change { states: Some(moves), ..rows }).await?;
        let mut result = Ok(());
        for RouteChange { route, update_selector, .. } in routes {
            update_selector();
            if !self.routes.replace(route) {
                result = Err(RouteChangeError::Deleted);
            }
        }
        activate();
        result
    }

    fn check_state_is_kept(
        &self,
        old: &SubscriptionRoute,
        positions: &[Option<usize>],
    ) -> Result<(), RouteChangeError> {
        let Some(state) = self.routes.existing_state(&old.topic.tenant, old.id) else { return Ok(()) };
        for (step, removed) in
            old.extension.transforms.iter().enumerate().filter(|(step, _)| positions[*step].is_none())
        {
            let sources = state.processor_source_count(step);
            if sources > 0 {
                return Err(RouteChangeError::OrphanedState { plugin: removed.plugin.clone(), sources });
            }
        }
        Ok(())
    }
}

/// Returns the new index of each old transform, or `None` if it is removed. Like a promoted canary, a processor keeps
/// its state under another version or other settings. If a plugin occurs several times, equal settings pair up first.
fn transform_positions(old: &[PluginRef], new: &[PluginRef]) -> Vec<Option<usize>> {
    let mut positions = vec![None; old.len()];
    let mut unpaired: BTreeSet<usize> = (0..new.len()).collect();
    for needs_equal_settings in [true, false] {
        for (position, old) in positions.iter_mut().zip(old).filter(|(position, _)| position.is_none()) {
            let is_pair =
                |new: &PluginRef| new.plugin == old.plugin && (!needs_equal_settings || new.settings == old.settings);
            *position = unpaired.iter().copied().find(|index| is_pair(&new[*index]));
            unpaired.retain(|index| Some(*index) != *position);
        }
    }
    positions
}

/// The filters of a route: how many are implicit, and the named ones that follow them.
type FilterChain<'a> = (usize, &'a [PluginRef]);

/// Returns where a held message that has passed `step` of the old filters continues among the new ones. A message that
/// has passed all filters, or all implicit ones, is never dropped by their replacements.
fn resume_step(step: usize, (old_implicit, old): FilterChain<'_>, (new_implicit, new): FilterChain<'_>) -> usize {
    let Some(passed) = step.checked_sub(old_implicit) else { return 0 };
    if passed >= old.len() {
        return new_implicit + new.len();
    }
    let is_unchanged = |(old, new): &(&PluginRef, &PluginRef)| old == new;
    new_implicit + old.iter().zip(new).take(passed).take_while(is_unchanged).count()
}

/// The step after the last filter with state that a message has passed and that is still there, in any version. Such a
/// filter would take the message for a repeat, so the message skips it, and with it any changed filter before it.
fn step_after_stateful(passed: &[PluginInstance], new: &[PluginInstance]) -> usize {
    let stateful = passed.iter().filter(|filter| filter.uses_store() || filter.has_instance_state());
    let positions = stateful.filter_map(|filter| new.iter().position(|other| other.is_version_of(filter)));
    positions.max().map_or(0, |position| position + 1)
}

/// Returns the statements that update the steps of the subscription's held messages, unless they all stay the same.
fn renumber_held_messages(old: &SubscriptionRoute, new: &SubscriptionRoute) -> Vec<Statement> {
    let old_chain = (old.implicit_filters, &old.extension.filters[..]);
    let new_chain = (new.implicit_filters, &new.extension.filters[..]);
    let steps: Vec<usize> = (0..=old.filters.len())
        .map(|step| {
            resume_step(step, old_chain, new_chain).max(step_after_stateful(&old.filters[..step], &new.filters))
        })
        .collect();
    if steps.iter().enumerate().all(|(before, after)| before == *after) {
        return Vec::new();
    }
    let values = vec![Value::Int(new.id.cast_signed()), Value::Text(serde_json::json!(steps).to_string())];
    let updates = [
        "UPDATE msg INDEXED BY msg_held SET held = json_set(held, '$.step', ?2 ->> (held ->> 'step'))
         WHERE held IS NOT NULL AND held ->> 'subscription' = ?1 AND ?2 ->> (held ->> 'step') <> held ->> 'step'",
        "UPDATE held_gap SET step = ?2 ->> step WHERE subscription = ?1 AND ?2 ->> step <> step",
    ];
    updates.map(|sql| Statement { sql, values: values.clone() }).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::subscription_extension::PluginSettings;

    /// Parses plugins like `a1 b2`: a letter for the name, and a digit for the settings.
    fn plugins(text: &str) -> Vec<PluginRef> {
        let parse = |word: &str| {
            let (name, settings) = word.split_at(1);
            PluginRef { plugin: name.to_owned(), version: None, settings: PluginSettings::new(settings).unwrap() }
        };
        text.split_whitespace().map(parse).collect()
    }

    #[test]
    fn state_follows_its_processor() {
        for (old, new, expected) in [
            ("w1", "w2", &[Some(0)][..]),
            ("w1", "t1 w1", &[Some(1)]),
            ("w1 p1", "p1 w1", &[Some(1), Some(0)]),
            ("w1 w2", "w2", &[None, Some(0)]),
            ("w1 w2", "w3 w1", &[Some(1), Some(0)]),
            ("w1 w1", "w1 w1", &[Some(0), Some(1)]),
            ("w1", "p1", &[None]),
        ] {
            assert_eq!(transform_positions(&plugins(old), &plugins(new)), expected, "{old} to {new}");
        }
    }

    #[test]
    fn held_messages_resume_at_the_first_changed_filter() {
        for (old_implicit, old, new_implicit, new, expected) in [
            (1, "a1 b1", 1, "a1 b1", &[0, 1, 2, 3][..]),
            (1, "a1 b1", 0, "a1 b1", &[0, 0, 1, 2]),
            (0, "a1 b1", 1, "a1 b1", &[1, 2, 3]),
            (0, "a1 b1 c1", 0, "a1 b2 c1", &[0, 1, 1, 3]),
            (0, "a1 b1", 0, "b1", &[0, 0, 1]),
            (0, "", 1, "a1", &[2]),
            (1, "a1", 0, "", &[0, 0, 0]),
        ] {
            let (old, new) = (plugins(old), plugins(new));
            let resume = |step| resume_step(step, (old_implicit, &old), (new_implicit, &new));
            assert_eq!((0..=old_implicit + old.len()).map(resume).collect::<Vec<_>>(), expected, "{old:?} to {new:?}");
        }
    }
}
