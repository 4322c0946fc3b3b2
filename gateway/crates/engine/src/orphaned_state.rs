//! Deletes the state and timers that waiting messages have brought back after their device was deleted.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tidegate_base::message::{SourceId, Tenant};
use tokio::time::sleep;

use crate::backlog::{TopicKey, TopicRegistry};
use crate::consumer::slot_of;
use crate::plugin_state::StateKey;
use crate::routing_table::RoutingTable;
use crate::subscription_state::SubscriptionState;

/// A new device becomes known just after the commit that may store its first state, so the check has to wait.
const CHECK_DELAY: Duration = Duration::from_secs(2);

/// Entries of one subscription whose sources may have been deleted.
struct UncheckedEntries {
    topic: Arc<TopicKey>,
    state: Weak<SubscriptionState>,
    keys: Vec<StateKey>,
}

/// Checks the source of each new entry. It never returns, and sleeps while no source gets its first state.
pub async fn delete_orphaned_state(
    routes: Arc<RoutingTable>,
    topics: TopicRegistry,
    is_deleted: impl Fn(&Tenant, &SourceId) -> bool,
) {
    let mut unchecked = Vec::new();
    loop {
        if unchecked.is_empty() {
            routes.wait_for_new_sources().await;
        }
        for (route, state) in routes.all_states() {
            let keys = state.take_new_sources();
            if !keys.is_empty() {
                unchecked.push(UncheckedEntries { topic: route.topic.clone(), state: Arc::downgrade(&state), keys });
            }
        }
        sleep(CHECK_DELAY).await;
        unchecked.retain_mut(|entries| {
            let Some(state) = entries.state.upgrade() else { return false };
            let mut orphans = std::mem::take(&mut entries.keys);
            orphans.retain(|(_, source)| is_deleted(&entries.topic.tenant, source));
            let topic = topics.get(&entries.topic);
            let has_messages =
                |source: &SourceId| topic.as_ref().is_some_and(|topic| topic.has_held_messages(slot_of(source)));
            entries.keys = state.delete_orphans(orphans, has_messages);
            !entries.keys.is_empty()
        });
    }
}
