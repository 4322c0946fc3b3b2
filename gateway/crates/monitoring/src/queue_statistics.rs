//! The statistics of queues as operators see them.

use tidegate_base::message::Tenant;
use tidegate_engine::backlog::TopicStatistics;
use tidegate_feature::Gateway;

use crate::plugin_uses::waits_for_slow_plugin;

/// A message for a processor or a slow plugin is held until it is processed. Beyond this age, that is a problem.
const MAX_PROCESSING_MS: u64 = 5_000;

/// The statistics of one tenant's topics or of all, in which messages count as held only if a plugin is failing or
/// does not keep up.
pub fn monitored_statistics(app: &Gateway, tenant: Option<&Tenant>) -> Vec<TopicStatistics> {
    let mut topics = app.topics.statistics(tenant);
    for TopicStatistics { key, held, .. } in &mut topics {
        let is_waiting = waits_for_slow_plugin(app, &key.tenant, held);
        held.retain(|subscription, held| {
            held.is_waiting = is_waiting;
            let has_processors = app.routes.get(&key.tenant, *subscription).is_some_and(|route| route.has_processors());
            !(has_processors || is_waiting) || held.oldest_age_ms.is_some_and(|age_ms| age_ms >= MAX_PROCESSING_MS)
        });
    }
    topics
}
