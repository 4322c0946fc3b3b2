//! Finds the current problems of a tenant, except those for which another job raises an alarm.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use tidegate_base::message::{Action, Tenant};
use tidegate_base::problems::{Condition, Subject};
use tidegate_base::reading::Quality;
use tidegate_core::api::Api;
use tidegate_core::current_values::checks::{DegradedValue, degraded_values, offline_and_awake};
use tidegate_core::devices::connections::UnreachableCause;
use tidegate_core::devices::descriptions;
use tidegate_core::devices::status::offline_ids;
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::subscription::Subscription;
use tidegate_core::{App, current_values};
use tidegate_engine::backlog::{TopicKey, TopicStatistics};
use tidegate_feature::Gateway;
use tidegate_feature::sites::SiteRegistry;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::problem::Problem;

use super::planner::OpenAlarms;
use super::problem::{AlarmSubject, Cause, SiteProblem};
use super::rule_problems;
use crate::endpoint_health::EndpointHealth;
use crate::full_topic_alarms::topics_with_alarms;
use crate::queue_statistics::monitored_statistics;
use crate::status::{ProblemViewer, SharedChecks, TenantProblem, consumer_subject, tenant_problems, topic_subject};

/// An alarm stores the names of its values.
const MAX_VALUES_PER_DEVICE: usize = 20;

/// The result of one check.
pub(super) struct Observation {
    pub(super) problems: BTreeSet<SiteProblem>,
    /// The problems of devices that only the `maxAge` of a rule shows.
    pub(super) found_by_rules: BTreeSet<SiteProblem>,
    /// The outputs that send alarms, if all of them are failing or paused and no other consumer reads alarms.
    pub(super) blocked_outputs: BTreeSet<AlarmSubject>,
}

pub(super) async fn observe(
    app: &Arc<Gateway>,
    tenant: &Tenant,
    shared: Option<SharedChecks>,
    open: &OpenAlarms,
) -> Result<Observation, ApiError> {
    let mut full_topics = topics_with_alarms(&app.store).await?;
    full_topics.retain(|topic| topic.tenant == *tenant);
    let (state, own_tenant) = (app.clone(), tenant.clone());
    let check = tokio::task::spawn_blocking(move || observe_status(&state, &own_tenant, shared, &full_topics));
    let mut observation = check.await.map_err(|_| Problem::internal("failed to collect the status"))?;
    observation.problems.extend(device_problems(app, tenant).await?);
    observation.problems.extend(still_stale(app, tenant, open).await?);
    observation.found_by_rules = rule_problems::attribute(app, tenant, &mut observation.problems, open).await?;
    // A device that its site has deleted is offline on purpose.
    let is_withdrawn = |id| app.device_connections.unreachable_cause(id) == Some(UnreachableCause::Withdrawn);
    observation.problems.retain(|problem| !problem.subject.device().is_some_and(is_withdrawn));
    // A silent site or hub has one alarm. Nothing is known about its devices, so their alarms neither begin nor end.
    let mut behind_hubs = HashSet::new();
    for input in app.inputs.list(Some(tenant)) {
        behind_hubs.extend(input.offline_hubs().into_iter().flat_map(|hub| hub.devices));
    }
    let is_unreachable = |subject: &AlarmSubject| match subject {
        AlarmSubject::Device(id) => {
            let cause = app.device_connections.unreachable_cause(*id);
            cause == Some(UnreachableCause::SiteUnavailable) || behind_hubs.contains(id)
        }
        AlarmSubject::Part(_) => false,
    };
    observation.problems.retain(|problem| !is_unreachable(&problem.subject) || open.reports(problem));
    for (subject, causes) in open.causes.iter().filter(|(subject, _)| is_unreachable(subject)) {
        let kept = causes.iter().map(|cause| SiteProblem { subject: subject.clone(), cause: cause.clone() });
        observation.problems.extend(kept);
    }
    Ok(observation)
}

/// Like [`observe`], for a central gateway without the setting.
pub(super) fn observe_sites(app: &Gateway, tenant: &Tenant) -> Observation {
    let problems = app.sites().into_iter().flat_map(SiteRegistry::problems);
    let problems = problems.map(|(subject, condition)| SiteProblem {
        subject: AlarmSubject::part(subject),
        cause: Cause::Status(condition),
    });
    let problems = problems.filter(|_| tenant.as_str() == DEFAULT_TENANT).collect();
    let topics = monitored_statistics(app, Some(tenant));
    let endpoints = EndpointHealth::collect(app, &topics);
    let blocked_outputs = blocked_outputs(app, tenant, &topics, &endpoints);
    Observation { problems, found_by_rules: BTreeSet::new(), blocked_outputs }
}

fn observe_status(
    app: &Gateway,
    tenant: &Tenant,
    shared: Option<SharedChecks>,
    full_topics: &[Arc<TopicKey>],
) -> Observation {
    let topics = monitored_statistics(app, Some(tenant));
    let endpoints = EndpointHealth::collect(app, &topics);
    let full_subjects: HashSet<_> = full_topics.iter().map(|topic| topic_subject(topic)).collect();
    let mut problems = BTreeSet::new();
    for TenantProblem { subject, condition: state, .. } in
        tenant_problems(app, tenant, ProblemViewer::Anybody, shared, &topics, &endpoints)
    {
        let has_quota_alarm =
            subject == Subject::MissedPublications || (state == Condition::Filling && full_subjects.contains(&subject));
        if !has_quota_alarm {
            problems.insert(SiteProblem { subject: AlarmSubject::part(subject), cause: Cause::Status(state) });
        }
    }
    let blocked_outputs = blocked_outputs(app, tenant, &topics, &endpoints);
    Observation { problems, found_by_rules: BTreeSet::new(), blocked_outputs }
}

fn blocked_outputs(
    app: &App,
    tenant: &Tenant,
    topics: &[TopicStatistics],
    endpoints: &EndpointHealth,
) -> BTreeSet<AlarmSubject> {
    let subscriptions = app.subscription_index.list(tenant, selects_all_alarms);
    let alarm_topics: HashSet<_> = subscriptions.iter().map(|found| found.subscription.as_str()).collect();
    let mut stalled = endpoints.failing_consumers();
    stalled.extend(endpoints.paused_consumers());
    let mut blocked = BTreeSet::new();
    for topic in topics.iter().filter(|topic| alarm_topics.contains(&*topic.key.name)) {
        for consumer in &topic.consumers {
            if stalled.contains(&(&*topic.key, &*consumer.name)) {
                blocked.insert(AlarmSubject::part(consumer_subject(&topic.key, &consumer.name)));
            } else if consumer.clients > 0 {
                return BTreeSet::new();
            }
        }
    }
    blocked
}

fn selects_all_alarms(subscription: &Subscription) -> bool {
    subscription.source.is_none()
        && subscription.device.is_none()
        && subscription.frame_types(Api::Alarms, Action::Create, true).next().is_some()
}

async fn device_problems(app: &App, tenant: &Tenant) -> Result<Vec<SiteProblem>, ApiError> {
    let mut causes = Vec::new();
    let offline = Vec::from_iter(offline_ids(app, tenant).await?);
    for device in offline_and_awake(app, &offline).await? {
        // A device that misses its required interval has the alarm `c8y_UnavailabilityAlarm`.
        if !app.availability.is_unavailable(device, &app.clock) {
            causes.push((device, Cause::Offline));
        }
    }
    causes.extend(value_causes(degraded_values(app, tenant).await?));
    causes.retain(|(device, _)| !app.availability.is_in_maintenance(*device));
    Ok(causes.into_iter().map(|(device, cause)| SiteProblem { subject: AlarmSubject::Device(device), cause }).collect())
}

/// After a restart, an on/off or text value counts as good for one `maxAge`. If it already has an alarm, that would
/// send a false all-clear, so its alarm needs a new reading to end.
async fn still_stale(app: &App, tenant: &Tenant, open: &OpenAlarms) -> Result<Vec<SiteProblem>, ApiError> {
    let mut problems = Vec::new();
    for (subject, causes) in &open.causes {
        let AlarmSubject::Device(device) = *subject else { continue };
        if !causes.iter().any(|cause| matches!(cause, Cause::Stale(_))) || app.availability.is_in_maintenance(device) {
            continue;
        }
        let description = descriptions::load(app, tenant, &[device]).await?.remove(&device).unwrap_or_default();
        for value in current_values::get(app, &[device]).await?.into_iter().flatten() {
            let name = value.name().to_string();
            let shown = description.values.get(&name).filter(|described| !described.is_hidden);
            let Some(max_age_seconds) = shown.and_then(|described| described.max_age_seconds) else { continue };
            let cause = Cause::Stale(name);
            if causes.contains(&cause) && value.time_ms < app.clock.expiry_cutoff_ms(i64::from(max_age_seconds) * 1000)
            {
                problems.push(SiteProblem { subject: subject.clone(), cause });
            }
        }
    }
    Ok(problems)
}

/// Keeps the newest causes of each device, so that old ones cannot hide a new one.
fn value_causes(mut values: Vec<DegradedValue>) -> Vec<(u64, Cause)> {
    values.sort_by_key(|value| (value.device, Reverse(value.since_ms)));
    let by_device = values.chunk_by(|left, right| left.device == right.device);
    let newest = by_device.flat_map(|values| values.iter().take(MAX_VALUES_PER_DEVICE));
    let to_cause = |value: &DegradedValue| match value.quality {
        Quality::Stale => Some((value.device, Cause::Stale(value.name.clone()))),
        Quality::Unavailable => Some((value.device, Cause::Unavailable(value.name.clone()))),
        Quality::Good => None,
    };
    newest.filter_map(to_cause).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_keeps_its_newest_values() {
        let stale = |device, since_ms: i64| DegradedValue {
            device,
            name: since_ms.to_string(),
            quality: Quality::Stale,
            since_ms,
        };
        let causes = value_causes((0..30).map(|since_ms| stale(1, since_ms)).chain([stale(2, 0)]).collect());
        assert_eq!(causes.len(), MAX_VALUES_PER_DEVICE + 1);
        assert_eq!(causes[0], (1, Cause::Stale("29".into())));
        assert_eq!(causes[MAX_VALUES_PER_DEVICE], (2, Cause::Stale("0".into())));
    }
}
