//! Says which entries of a subscription's state belong to which of its plugins.

use tidegate_plugin::{PluginInstance, World};

use crate::plugin_state::{FIRST_DERIVED_SCOPE, KEY_SCOPE_FLAG};
use crate::routing_table::SubscriptionRoute;

/// The entries of one plugin. Scopes are stored, so how they are computed must not change.
///
/// A processor's scope is its index among the transforms, and its state moves when that changes. The scope of a filter
/// or transform is derived from its name, version and settings. So its state stays while its neighbours change, and a
/// canary has its own. Another version with the same settings starts with a copy (`inheritance.rs`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct StateScope(usize);

impl StateScope {
    /// The scope of the decoder in an input's table. The other scopes there belong to discovery.
    pub const DECODER: Self = Self(0);

    /// The scope of the filter, transform or processor at `step`.
    #[must_use]
    pub fn of_step(route: &SubscriptionRoute, world: World, step: usize) -> Self {
        let instances = route.instances(world);
        if instances[step].plugin().world() == World::Processor {
            return Self::of_processor(step);
        }
        Self::derived(&instances[step], &instances[..step])
    }

    /// The scope of the route's canary. That of a processor shares the current version's state.
    #[must_use]
    pub fn of_canary(route: &SubscriptionRoute) -> Option<Self> {
        let canary = route.canary.as_ref()?;
        if canary.instance.plugin().world() == World::Processor {
            return Some(Self::of_processor(canary.step));
        }
        Some(Self::derived(&canary.instance, route.instances(canary.world)))
    }

    pub(crate) fn of_processor(step: usize) -> Self {
        Self(step)
    }

    /// Equal plugins get different scopes, because they are counted among `others`.
    fn derived(instance: &PluginInstance, others: &[PluginInstance]) -> Self {
        let equal_count = others.iter().filter(|other| other.fingerprint() == instance.fingerprint()).count();
        let number = (instance.fingerprint() as usize).wrapping_add(equal_count);
        Self(FIRST_DERIVED_SCOPE + number % FIRST_DERIVED_SCOPE)
    }

    /// The plugins of the route with their scopes. The canary comes last.
    pub(super) fn of_plugins(route: &SubscriptionRoute) -> Vec<(Self, &PluginInstance)> {
        let mut plugins = Vec::new();
        for world in [World::Filter, World::Transform] {
            let steps = route.instances(world).iter().enumerate();
            plugins.extend(steps.map(|(step, instance)| (Self::of_step(route, world, step), instance)));
        }
        plugins.extend(Self::of_canary(route).zip(route.canary.as_ref().map(|canary| &canary.instance)));
        plugins
    }

    /// The scope that an entry with this stored number belongs to, and whether it is a key.
    pub(super) fn from_stored(number: usize) -> (Self, bool) {
        (Self(number & !KEY_SCOPE_FLAG), number & KEY_SCOPE_FLAG != 0)
    }

    /// The stored number for the states of sources, or for keys.
    pub(crate) fn stored(self, is_key: bool) -> usize {
        if is_key { self.0 | KEY_SCOPE_FLAG } else { self.0 }
    }

    pub(super) fn is_derived(self) -> bool {
        self.0 >= FIRST_DERIVED_SCOPE
    }
}
