//! Runs the checks behind `tidegate status`, for what the viewer may see.

use std::time::Instant;

use tidegate_base::problems::Component;
use tidegate_base::telemetry::refusal_summaries;
use tidegate_broker::TenantStatistics;
use tidegate_core::metrics::OBJECTS_EVICTED;
use tidegate_engine::backlog::TopicStatistics;
use tidegate_feature::Gateway;
use tidegate_feature::status::{StatusProblem, StatusSection, Viewer};
use tidegate_maintenance::backups::Backups;
use tidegate_maintenance::retention::last_eviction::time_since_eviction;
use tidegate_server::access::limits::offenders;
use tidegate_server::access::{Principal, Role};

use super::bridge_checks::check_bridges;
use super::connection_checks::{RecentRefusals, check_connections};
use super::disk_checks::{check_disk, eviction_problem};
use super::display_names::DisplayNames;
use super::gateway_checks::check_gateway;
use super::identity_checks::check_identities;
use super::input_checks::check_inputs;
use super::loss_checks::check_losses;
use super::mqtt_checks::{check_anonymous_user, check_broker};
use super::output_checks::check_endpoints;
use super::plugin_checks::check_plugins;
use super::publication_checks::check_publications;
use super::replay_checks::{check_refills, check_replays};
use super::rule_checks::check_rules;
use super::tls_checks::check_tls;
use super::topic_checks::{
    check_consumers, check_dead_letters, check_topics, check_unfed_consumers, subscription_argument,
};
use crate::endpoint_health::EndpointHealth;
use crate::store_forecast::StoreUsage;

/// Asks for the checks of what all tenants share: the stored data, the streams, Kafka and the disk.
#[derive(Clone, Copy)]
pub struct SharedChecks {
    /// `None` if it could not be read.
    pub usage: Option<StoreUsage>,
}

/// Whether a user may read the statistics of the whole gateway.
pub fn sees_all_tenants(principal: &Principal) -> bool {
    principal.allows(Role::TidegateMetricsRead) || principal.allows(Role::TidegateOperator)
}

/// Whether a user may read the status, and the statistics of their tenant's topics.
pub fn reads_statistics(principal: &Principal) -> bool {
    sees_all_tenants(principal) || principal.allows(Role::TenantStatisticsRead)
}

pub(super) fn collect_status(
    app: &Gateway,
    principal: &Principal,
    shared: Option<SharedChecks>,
    topic_stats: &[TopicStatistics],
    endpoints: &EndpointHealth,
    mut broker_stats: Vec<TenantStatistics>,
    logins: &RecentRefusals<'_>,
) -> Vec<StatusSection> {
    let (own_tenant, sees_all_tenants) = (&principal.tenant, sees_all_tenants(principal));
    let tenant_filter = (!sees_all_tenants).then_some(own_tenant);
    let names = DisplayNames { own_tenant, subscriptions: &endpoints.subscriptions };
    let viewer = Viewer { principal, tenant_filter, sees_shared: shared.is_some() };
    let mut of_features: Vec<_> = app.features.iter().flat_map(|feature| feature.problems(app, viewer)).collect();
    let of_gateway = of_features.extract_if(.., |section| section.name == Component::Gateway);
    let of_gateway = of_gateway.flat_map(|section| section.problems).collect();
    let mut sections = vec![StatusSection::new(Component::Gateway, check_gateway(app, of_gateway, viewer.sees_shared))];
    if shared.is_some() {
        sections.push(StatusSection::new(Component::Tls, check_tls(app)));
    }
    sections.push(StatusSection::new(Component::Logins, logins.check()));
    sections.push(StatusSection::new(
        Component::Connections,
        check_connections(&offenders(), principal, sees_all_tenants, Instant::now()),
    ));
    let mut refusals = refusal_summaries();
    refusals.retain(|summary| sees_all_tenants || summary.tenant.as_ref() == Some(own_tenant));
    sections.push(StatusSection::new(
        Component::Publications,
        check_publications(refusals, principal, &names, Instant::now()),
    ));
    broker_stats.retain(|statistics| sees_all_tenants || statistics.tenant == *own_tenant);
    let (summary, mut problems) = check_broker(&broker_stats, &app.config.mqtt, principal, Instant::now());
    problems.extend(check_anonymous_user(&app.config.mqtt, &app.auth, tenant_filter));
    sections.push(StatusSection::new(Component::Mqtt, (summary, problems)));
    sections
        .push(StatusSection::new(Component::Bridges, check_bridges(&app.bridges.summaries(tenant_filter), principal)));
    let inputs = app.inputs.list(tenant_filter);
    let (summary, mut problems) = check_inputs(app, &inputs, principal);
    problems.extend(check_identities(app, &inputs, principal).into_iter().map(StatusProblem::from));
    sections.push(StatusSection::new(Component::Inputs, (summary, problems)));
    sections.push(StatusSection::new(Component::Rules, check_rules(app, principal)));
    let (queues, topics): (Vec<_>, Vec<_>) = topic_stats.iter().partition(|topic| topic.key.owning_output().is_some());
    let argument = |topic: &_, id| subscription_argument(app, topic, id);
    if !topics.is_empty() || queues.is_empty() {
        sections.push(StatusSection::new(Component::Topics, check_topics(topics, &names, argument)));
    }
    if !queues.is_empty() {
        sections.push(StatusSection::new(Component::Queues, check_topics(queues, &names, argument)));
    }
    let mut stalled = endpoints.failing_consumers();
    stalled.extend(endpoints.paused_consumers());
    let (summary, mut problems) = check_consumers(topic_stats, &stalled, &names);
    let mut dead_letters = app.dead_letters.non_empty();
    dead_letters.retain(|list| sees_all_tenants || list.topic.key().tenant == *own_tenant);
    problems.extend(dead_letters.iter().filter_map(|list| check_dead_letters(list, &names)));
    problems.extend(check_unfed_consumers(app, topic_stats, &names));
    sections.push(StatusSection::new(Component::Consumers, (summary, problems)));
    sections.push(StatusSection::new(Component::Endpoints, check_endpoints(app, endpoints, principal, &names)));
    sections.push(StatusSection::new(Component::Losses, check_losses(app, principal, &names)));
    let (running, mut replay_problems) = check_replays(app, tenant_filter, &endpoints.outputs, &names);
    replay_problems.extend(check_refills(app, topic_stats, &names));
    sections.push(StatusSection::new(Component::Replays, (running, replay_problems)));
    sections.push(StatusSection::new(Component::Plugins, check_plugins(app, tenant_filter, topic_stats, &names)));
    sections.extend(of_features);
    if let Some(SharedChecks { usage }) = shared {
        let (summary, mut problems) = check_disk(usage, &app.config, OBJECTS_EVICTED.total());
        if let Some(elapsed) = time_since_eviction(app).filter(|_| usage.is_some()) {
            problems.push(eviction_problem(elapsed, &summary));
        }
        sections.push(StatusSection::new(Component::Disk, (summary, problems)));
        sections
            .push(StatusSection::new(Component::Backup, app.state::<Backups>().check(&app.config.backup, &app.clock)));
    }
    sections
}
