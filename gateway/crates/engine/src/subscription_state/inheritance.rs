//! Passes the state of a filter or transform on to another version with the same settings.
//!
//! The state is copied, because a canary runs beside the current version, and both change their state for the same
//! message. The scope that a route no longer has is deleted when the route becomes active.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_plugin::{PluginInstance, World};

use super::{StateScope, StateTransaction, SubscriptionState};
use crate::canary::ActiveCanary;
use crate::consumer::slot_of;
use crate::plugin_state::{SourceState, StateKey, StateTable};
use crate::routing_table::SubscriptionRoute;

/// A plugin of the new route that continues with the state of one of the old route.
struct Succession<'a> {
    from: StateScope,
    to: StateScope,
    /// Set if the successor has been a canary. It keeps its own keys, and its state for the sources that it covered.
    old_canary: Option<&'a ActiveCanary>,
    /// Set if the successor is a canary, which needs state only for the sources that it covers.
    new_canary: Option<&'a ActiveCanary>,
}

impl SubscriptionState {
    /// Adds the state that the plugins of `new` inherit from those of `old`. No other transaction may be open.
    pub(crate) fn inherit_across_versions(
        self: &Arc<Self>,
        transaction: &StateTransaction,
        old: &SubscriptionRoute,
        new: &SubscriptionRoute,
    ) {
        for succession in successions(old, new) {
            let changes = succession.changes(&self.entries.lock().table);
            self.write(transaction.handle(), None, changes, None).expect("invariant: no limits apply");
        }
    }

    /// By how much the state grows if the canary of `new` starts with its copy, and any canary of `old` ends.
    #[must_use]
    pub fn canary_growth_bytes(&self, old: &SubscriptionRoute, new: &SubscriptionRoute) -> usize {
        let entries = self.entries.lock();
        let canaries = successions(old, new).into_iter().filter(|succession| succession.new_canary.is_some());
        let copies = canaries.flat_map(|succession| succession.changes(&entries.table));
        let copied: isize = copies.map(|(key, value)| value.usage(&key).bytes).sum();
        let ended = StateScope::of_canary(old).filter(|scope| scope.is_derived());
        (copied - ended.map_or(0, |scope| entries.usage(scope).bytes)).max(0).cast_unsigned()
    }
}

impl Succession<'_> {
    fn changes(&self, table: &StateTable) -> Vec<(StateKey, SourceState)> {
        let in_scope = |scope| table.iter_latest().filter(move |(key, _)| StateScope::from_stored(key.0).0 == scope);
        let mut changes = HashMap::new();
        for (key, value) in in_scope(self.to) {
            changes.insert(key.clone(), if self.is_kept(key) { value.clone() } else { SourceState::default() });
        }
        for ((stored, name), value) in in_scope(self.from) {
            let (_, is_key) = StateScope::from_stored(*stored);
            let key = (self.to.stored(is_key), name.clone());
            let has_own = self.is_kept(&key) && (!is_key || changes.contains_key(&key));
            if !has_own && self.new_canary.is_none_or(|canary| is_key || canary.covers(slot_of(name))) {
                changes.insert(key, value.clone());
            }
        }
        changes.into_iter().collect()
    }

    /// Whether the successor's own entry is current.
    fn is_kept(&self, (stored, name): &StateKey) -> bool {
        let (_, is_key) = StateScope::from_stored(*stored);
        self.old_canary.is_some_and(|canary| is_key || canary.covers(slot_of(name)))
    }
}

fn successions<'a>(old: &'a SubscriptionRoute, new: &'a SubscriptionRoute) -> Vec<Succession<'a>> {
    let succession = |from, to, new_canary| {
        let old_canary = old.canary.as_ref().filter(|_| StateScope::of_canary(old) == Some(to));
        Succession { from, to, old_canary, new_canary }
    };
    let mut found = Vec::new();
    for world in [World::Filter, World::Transform] {
        let mut removed = plugins_only_in(old, new, world);
        for (instance, to) in plugins_only_in(new, old, world) {
            if let Some(index) = removed.iter().position(|(other, _)| other.is_version_of(instance)) {
                found.push(succession(removed.remove(index).1, to, None));
            }
        }
    }
    if let Some((canary, to)) = new.canary.as_ref().zip(StateScope::of_canary(new))
        && to.is_derived()
        && canary.instance.is_version_of(&new.instances(canary.world)[canary.step])
    {
        found.push(succession(StateScope::of_step(new, canary.world, canary.step), to, Some(canary)));
    }
    found
}

/// The filters or transforms of `route` whose scopes `other` does not have, except perhaps for its canary.
fn plugins_only_in<'a>(
    route: &'a SubscriptionRoute,
    other: &SubscriptionRoute,
    world: World,
) -> Vec<(&'a PluginInstance, StateScope)> {
    let scopes = |route: &SubscriptionRoute| -> Vec<StateScope> {
        (0..route.instances(world).len()).map(|step| StateScope::of_step(route, world, step)).collect()
    };
    let other_scopes = scopes(other);
    let plugins = route.instances(world).iter().zip(scopes(route));
    plugins.filter(|(_, scope)| scope.is_derived() && !other_scopes.contains(scope)).collect()
}
