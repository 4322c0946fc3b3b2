//! Reads the statistics of the message path, and lists their counters in one form.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_broker::TenantStatistics;
use tidegate_engine::backlog::TopicStatistics;
use tidegate_engine::metrics::OBJECTS_STORED;
use tidegate_feature::Gateway;
use tidegate_input::{Input, InputStatistics};
use tidegate_monitoring::queue_statistics::monitored_statistics;
use tidegate_monitoring::status;
use tidegate_server::access::Principal;

use super::counters::{CounterId, CounterReading, Series};
use super::losses;
use super::losses::Loss;

/// The statistics of one tenant or of all.
pub(super) struct Readings {
    pub(super) inputs: Vec<(Arc<Input>, InputStatistics)>,
    pub(super) topics: Vec<TopicStatistics>,
    pub(super) brokers: Vec<TenantStatistics>,
    pub(super) losses: Vec<Loss>,
    objects_stored: u64,
}

impl Readings {
    /// Reads the user's tenant. Includes the counters of the whole gateway only if the user may read the metrics.
    pub(super) fn visible_to(app: &Gateway, user: &Principal) -> Self {
        let mut readings = Self::collect(app, Some(&user.tenant));
        if !status::sees_all_tenants(user) {
            readings.losses.retain(|loss| loss.tenant.is_some());
            readings.objects_stored = 0;
        }
        readings
    }

    /// Reads one tenant or all, and the counters of the whole gateway.
    pub(super) fn collect(app: &Gateway, tenant: Option<&Tenant>) -> Self {
        let with_statistics = |input: Arc<Input>| (input.clone(), input.queue.statistics());
        let inputs: Vec<_> = app.inputs.list(tenant).into_iter().map(with_statistics).collect();
        let topics = monitored_statistics(app, tenant);
        let mut brokers = app.broker.statistics();
        brokers.retain(|broker| tenant.is_none_or(|tenant| broker.tenant == *tenant));
        let mut losses = losses::of_gateway();
        losses.retain(|loss| tenant.zip(loss.tenant.as_ref()).is_none_or(|(wanted, owner)| wanted == owner));
        losses.extend(inputs.iter().flat_map(|(input, statistics)| losses::of_input(input, statistics)));
        let dead_letters = app.dead_letters.non_empty();
        losses.extend(topics.iter().flat_map(|topic| losses::of_topic(topic, &dead_letters)));
        losses.extend(brokers.iter().flat_map(losses::of_broker));
        for tenant in topics.iter().map(|topic| &topic.key.tenant).collect::<BTreeSet<_>>() {
            losses.extend(app.outputs.list(tenant).iter().flat_map(|output| losses::of_output(output)));
        }
        Self { inputs, topics, brokers, losses, objects_stored: OBJECTS_STORED.total() }
    }

    /// The counters that are not 0.
    pub(super) fn counters(&self) -> Vec<CounterReading> {
        let mut counters = Vec::new();
        let mut add = |tenant: Option<&Tenant>, id, value: u64| {
            if value > 0 {
                counters.push(CounterReading { tenant: tenant.cloned(), id, value });
            }
        };
        let backlog = CounterId::new(Series::Backlog, ());
        add(None, CounterId::new(Series::Stored, ()), self.objects_stored);
        for broker in &self.brokers {
            add(Some(&broker.tenant), CounterId::new(Series::Published, ()), broker.published);
            add(Some(&broker.tenant), backlog, broker.queued_messages as u64);
        }
        for (input, statistics) in &self.inputs {
            let tenant = Some(&input.queue.tenant);
            add(tenant, CounterId::new(Series::Received, input.queue.id), statistics.received);
            add(tenant, CounterId::new(Series::Decoded, input.queue.id), statistics.objects);
            add(tenant, backlog, (statistics.waiting_messages + statistics.held_messages) as u64);
        }
        for TopicStatistics { key, appended, messages, consumers, .. } in &self.topics {
            add(Some(&key.tenant), CounterId::new(Series::Appended, key), *appended);
            add(Some(&key.tenant), backlog, *messages);
            for consumer in consumers {
                let id = CounterId::new(Series::Acknowledged, (key, &consumer.name));
                add(Some(&key.tenant), id, consumer.acknowledged);
            }
        }
        counters.extend(self.losses.iter().filter_map(Loss::counter));
        counters
    }

    /// The counters that continue across restarts.
    pub(super) fn persistent_counters(&self) -> impl Iterator<Item = CounterReading> {
        self.losses.iter().filter(|loss| loss.reason == losses::DEAD_LETTERS_FULL).filter_map(Loss::counter)
    }
}
