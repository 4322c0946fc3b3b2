//! The checks behind `tidegate status`.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::clock::Clock;
use tidegate_base::config::{Config, FullStorePolicy};
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::{RefusalReason, RefusalSummary, objects_evicted, refusal_summaries};
use tidegate_base::time::timestamps;
use tidegate_base::time::timestamps::format_duration;
use tidegate_broker::TenantStatistics;
use tidegate_client::failure::without_response_body;
use tidegate_dsh::live::LatestUsage;
use tidegate_engine::backlog::{ConsumerStatistics, OnFull, TopicKey, TopicStatistics};
use tidegate_ngsi::subscriptions::NgsiSubscription;
use tidegate_plugin::{PluginId, QuarantineEntry};
use tidegate_server::access::limits::offenders;
use tidegate_server::access::{Principal, Role};

use super::bridge_checks::check_bridges;
use super::connection_checks::{RecentRefusals, check_connections};
use super::identity_checks::check_identities;
use super::input_checks::check_inputs;
use super::kafka_checks::check_kafka;
use super::mqtt_checks::{check_anonymous_user, check_broker};
use super::output_checks::{ENDPOINT_STATES, check_output, describe_queue_drops, summarize_outputs};
use super::rule_checks::check_rules;
use super::section::{MAX_LISTED_ITEMS, StatusProblem, StatusProblems, StatusSection};
use super::storage_checks::check_storage;
use crate::AdminState;
use crate::monitoring::endpoint_health::{EndpointHealth, FailingEndpoint};
use crate::monitoring::health;
use crate::monitoring::store_forecast::StoreUsage;

pub(super) const NEARLY_FULL_PERCENT: u64 = 80;
/// The warning threshold with `delete-oldest`. Eviction starts at 90 %, so this level means that nothing is left to
/// delete.
const EVICTION_FAILING_PERCENT: u64 = 93;
/// Report a store that will be full within this time, which leaves operators time to react after a weekend.
const FULL_WARNING_HORIZON: Duration = Duration::from_secs(7 * 86_400);
/// How long a refused publication or a dropped message or record counts as a problem: long enough for a check that runs
/// every few minutes to see it.
pub(super) const REFUSAL_WARNING_PERIOD: Duration = Duration::from_secs(15 * 60);
/// A consumer is behind when its oldest message is older than this, or than a quarter of the topic's TTL.
const BEHIND_THRESHOLD_MS: u64 = 3_600_000;
/// How long after startup a data loss counts as a problem. It cannot be repaired, so the warning has to expire.
const DATA_LOSS_WARNING_MS: i64 = 24 * 3_600_000;

/// The subject of the publications that a full topic has refused.
pub(crate) const TOPIC_FULL_SUBJECT: &str = "publications topic_full";

/// Asks for the checks of what all tenants share: the stored data, the streams, Kafka and the disk.
#[derive(Clone, Copy)]
pub(crate) struct SharedChecks {
    /// `None` if it could not be read.
    pub(crate) usage: Option<StoreUsage>,
}

/// Whether a user may read the statistics of the whole gateway.
pub(crate) fn sees_all_tenants(principal: &Principal) -> bool {
    principal.allows(Role::TidegateMetricsRead) || principal.allows(Role::TidegateOperator)
}

/// Whether a user may read the status, and the statistics of their tenant's topics.
pub(crate) fn reads_statistics(principal: &Principal) -> bool {
    sees_all_tenants(principal) || principal.allows(Role::TenantStatisticsRead)
}

pub(super) fn collect_status(
    app: &AdminState,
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
    let mut sections = vec![StatusSection::new("gateway", check_gateway(app, shared.is_some()))];
    sections.push(StatusSection::new("logins", logins.check()));
    sections.push(StatusSection::new(
        "connections",
        check_connections(&offenders(), principal, sees_all_tenants, Instant::now()),
    ));
    let mut refusals = refusal_summaries();
    refusals.retain(|summary| sees_all_tenants || summary.tenant.as_ref() == Some(own_tenant));
    sections.push(StatusSection::new("publications", check_publications(refusals, principal, &names, Instant::now())));
    broker_stats.retain(|statistics| sees_all_tenants || statistics.tenant == *own_tenant);
    let (summary, mut problems) = check_broker(&broker_stats, &app.config.mqtt, principal, Instant::now());
    problems.extend(check_anonymous_user(&app.config.mqtt, &app.auth, tenant_filter));
    sections.push(StatusSection::new("mqtt", (summary, problems)));
    sections.push(StatusSection::new("bridges", check_bridges(&app.bridges.summaries(tenant_filter), principal)));
    let inputs = app.inputs.list(tenant_filter);
    let (summary, mut problems) = check_inputs(&inputs, principal, app.clock.now_ms());
    problems.extend(check_identities(app, &inputs, principal).into_iter().map(StatusProblem::from));
    sections.push(StatusSection::new("inputs", (summary, problems)));
    sections.push(StatusSection::new("rules", check_rules(app, principal)));
    let (queues, topics): (Vec<_>, Vec<_>) = topic_stats.iter().partition(|topic| topic.key.owning_output().is_some());
    if !topics.is_empty() || queues.is_empty() {
        sections.push(StatusSection::new("topics", check_topics(topics, &names)));
    }
    if !queues.is_empty() {
        sections.push(StatusSection::new("queues", check_topics(queues, &names)));
    }
    let mut stalled = endpoints.failing_consumers();
    stalled.extend(endpoints.paused_consumers());
    sections.push(StatusSection::new("consumers", check_consumers(topic_stats, &stalled, &names)));
    sections.push(StatusSection::new("endpoints", check_endpoints(endpoints, principal, &names)));
    sections.push(StatusSection::new("plugins", check_plugins(&app.plugins.quarantine().list(tenant_filter), &names)));
    if let Some(SharedChecks { usage }) = shared {
        let usages =
            app.dsh.streams.list().iter().map(|stream| (stream.name.clone(), stream.live.latest_usage())).collect();
        let (summary, mut problems) = check_streams(usages, app.config.dsh.latest_bytes as u64);
        problems.extend(check_open_streams(app));
        sections.push(StatusSection::new("streams", (summary, problems)));
        if let Some(status) = app.dsh.streams.kafka_status() {
            sections.push(StatusSection::new("kafka", check_kafka(&status, Instant::now())));
        }
        sections.push(StatusSection::new("disk", check_disk(usage, &app.config, objects_evicted())));
    }
    sections
}

/// The subject of a topic's problems. An output and its own queue are one subject.
pub(crate) fn topic_subject(key: &TopicKey) -> String {
    match key.owning_output() {
        Some(output) => format!("output {output}"),
        None => format!("queue {}", key.name),
    }
}

/// The subject of the problems of a consumer, which may be an output.
pub(crate) fn consumer_subject(key: &TopicKey, consumer: &str) -> String {
    if key.owning_output().is_some() { topic_subject(key) } else { format!("consumer {consumer} of {}", key.name) }
}

/// Formats the names of topics and consumers for the report.
struct DisplayNames<'a> {
    /// The caller's tenant, which is omitted from names.
    own_tenant: &'a Tenant,
    subscriptions: &'a HashMap<Arc<TopicKey>, Arc<NgsiSubscription>>,
}

impl DisplayNames<'_> {
    fn qualify(&self, tenant: &Tenant, name: &str) -> String {
        if tenant == self.own_tenant { name.to_owned() } else { format!("{name} of tenant {tenant}") }
    }

    fn topic(&self, key: &TopicKey) -> String {
        match key.owning_output() {
            Some(output) => self.qualify(&key.tenant, &format!("output {output}")),
            None => self.qualify(&key.tenant, &key.name),
        }
    }

    /// NGSI-LD consumers are named after their subscription.
    fn consumer(&self, key: &TopicKey, consumer: &str) -> String {
        match self.subscriptions.get(key) {
            Some(subscription) => self.qualify(&key.tenant, &subscription.id),
            None if key.owning_output().is_some() => self.topic(key),
            None => format!("{consumer} of {}", self.topic(key)),
        }
    }

    fn consumer_problem(&self, key: &TopicKey, consumer: &str, state: &'static str, text: &str) -> StatusProblem {
        let subject = match self.subscriptions.get(key) {
            Some(subscription) => format!("subscription {}", subscription.id),
            None => consumer_subject(key, consumer),
        };
        StatusProblem::about(subject, state, format!("{}: {text}", self.consumer(key, consumer)))
    }
}

fn check_gateway(app: &AdminState, has_shared_checks: bool) -> (String, StatusProblems) {
    let mut problems: StatusProblems =
        health::unready_reason(app).map(|reason| ("unready", reason)).into_iter().collect();
    problems.extend(check_clock(&app.clock));
    if let Some(loss) = app.data_loss.as_ref().filter(|_| app.clock.monotonic_ms() < DATA_LOSS_WARNING_MS) {
        problems.push(("lost", loss.to_string()));
    }
    let mut summary = "accepting requests".to_owned();
    if has_shared_checks {
        problems.extend(check_storage(app));
        let uptime = format_duration(app.clock.monotonic_ms().unsigned_abs() / 1000);
        let version = env!("CARGO_PKG_VERSION");
        summary += &format!(": {}; version {version}, started {uptime} ago", app.listeners);
    }
    // An estimate is normal for a machine without a network, so it does not fail the status by itself.
    match describe_estimated_clock(&app.clock) {
        Some(estimate) if problems.is_empty() => summary += &format!("; {estimate}"),
        // Problems replace the summary.
        Some(estimate) => problems.push(("clock", estimate)),
        None => {}
    }
    (summary, problems)
}

/// Describes a system clock that looks plausible, but may have stood still while the power was off.
fn describe_estimated_clock(clock: &Clock) -> Option<String> {
    if clock.is_trusted() || clock.unset_system_ms().is_some() {
        return None;
    }
    Some(format!(
        "the clock says {}, but may be behind by the time that the machine was off; schedules follow this estimate \
         until the clock is set",
        timestamps::format_ms(clock.now_ms())
    ))
}

fn check_clock(clock: &Clock) -> Option<(&'static str, String)> {
    let system_time = timestamps::format_ms(clock.unset_system_ms()?);
    let own_time = timestamps::format_ms(clock.now_ms());
    let description = format!(
        "the system clock says {system_time}, which is before the gateway's last run or its release, so the gateway \
         uses {own_time}, and schedules follow this estimate: set the correct time; if the system clock is correct, \
         stop the gateway and delete clock.json in its data directory"
    );
    Some(("clock", description))
}

/// Reports refused MQTT publications. Recent refusals are problems, and older ones appear only in the summary.
fn check_publications(
    mut refusals: Vec<RefusalSummary>,
    principal: &Principal,
    names: &DisplayNames<'_>,
    now: Instant,
) -> (String, Vec<StatusProblem>) {
    refusals.sort_by_key(|summary| Reverse(summary.latest_at));
    let age = |summary: &RefusalSummary| now.saturating_duration_since(summary.latest_at);
    let label = |RefusalSummary { tenant, reason, count, .. }: &RefusalSummary| {
        names.qualify(tenant.as_ref().unwrap_or(names.own_tenant), &format!("{count} {}", reason.as_str()))
    };
    let describe_latest = |summary: &RefusalSummary| {
        // The example contains message data, which the metrics and statistics roles may not read.
        let reads_messages =
            summary.tenant.as_ref() == Some(names.own_tenant) && principal.allows(Role::Notification2Admin);
        let age_text = format!("most recently {} ago", format_duration(age(summary).as_secs()));
        if reads_messages || principal.allows(Role::TidegateOperator) {
            format!("{age_text}: {}", summary.example)
        } else {
            age_text
        }
    };
    // A warning is not a problem, because its row was stored.
    let is_problem = |summary: &&RefusalSummary| {
        age(summary) < REFUSAL_WARNING_PERIOD && summary.reason != RefusalReason::RowWarning
    };
    let to_problem = |summary: &RefusalSummary| {
        let subject = (summary.reason == RefusalReason::TopicFull).then(|| TOPIC_FULL_SUBJECT.to_owned());
        let description = format!("{} since startup, {}", label(summary), describe_latest(summary));
        StatusProblem { state: "refused", subject, description }
    };
    let summary = refusals.first().map(|newest| {
        let counts: Vec<_> = refusals.iter().map(label).collect();
        format!("{} since startup, {}", abbreviate_list(&counts), describe_latest(newest))
    });
    (summary.unwrap_or_default(), refusals.iter().filter(is_problem).map(to_problem).collect())
}

/// Reports the memory used by each stream's latest values.
fn check_streams(mut usages: Vec<(Arc<str>, LatestUsage)>, limit: u64) -> (String, StatusProblems) {
    if usages.is_empty() {
        return (String::new(), Vec::new());
    }
    usages.sort_by_key(|(_, usage)| Reverse(usage.bytes));
    let used_percent = |usage: &LatestUsage| percent(usage.bytes as u64, limit);
    let to_problem = |(name, usage): &(Arc<str>, LatestUsage)| {
        let description = format!(
            "stream {name} uses {} % of its latest-value limit of {} ({}); new topics are refused at the limit: \
             clear some values, or raise dsh.latest_bytes",
            used_percent(usage),
            format_bytes(limit),
            pluralize(usage.values, "topic")
        );
        ("filling", description)
    };
    let percentages: Vec<_> = usages.iter().map(|(name, usage)| format!("{name} {} %", used_percent(usage))).collect();
    let summary =
        format!("latest-value memory (limit {} per stream): {}", format_bytes(limit), abbreviate_list(&percentages));
    (summary, usages.iter().filter(|(_, usage)| used_percent(usage) >= NEARLY_FULL_PERCENT).map(to_problem).collect())
}

/// Whether a topic's share of the store is less than its own quota.
fn is_limited_by_store(topic: &TopicStatistics) -> bool {
    topic.quota_bytes < topic.policy.quota_bytes
}

/// Whether a topic will soon refuse messages, or drop them earlier than its settings say.
fn is_filling(topic: &TopicStatistics) -> bool {
    // Topics with other policies, and non-persistent topics, drop old messages instead of refusing new ones.
    let refuses_when_full = topic.policy.on_full == OnFull::Reject && !topic.key.non_persistent;
    (refuses_when_full || is_limited_by_store(topic)) && percent(topic.bytes, topic.quota_bytes) >= NEARLY_FULL_PERCENT
}

/// The state of a topic's most severe problem, if it has one.
pub(crate) fn topic_state(topic: &TopicStatistics) -> Option<&'static str> {
    is_filling(topic).then_some("filling").or(topic.held.values().any(|held| held.messages > 0).then_some("held"))
}

/// The state of a consumer that lags.
pub(crate) fn consumer_state(topic: &TopicStatistics, consumer: &ConsumerStatistics) -> Option<&'static str> {
    classify_lag(consumer, topic.policy.ttl_ms(), topic.key.non_persistent).map(ConsumerLag::state)
}

/// `topics` are either the own queues of outputs, or other topics.
fn check_topics<'a>(
    topics: impl IntoIterator<Item = &'a TopicStatistics>,
    names: &DisplayNames<'_>,
) -> (String, Vec<StatusProblem>) {
    let topics: Vec<_> = topics.into_iter().collect();
    let are_own_queues = topics.iter().any(|topic| topic.key.owning_output().is_some());
    let remedy = if are_own_queues { "repair or delete the output" } else { "start or remove its consumers" };
    let mut problems = Vec::new();
    for topic in &topics {
        if is_filling(topic) {
            let percent = percent(topic.bytes, topic.quota_bytes);
            let name = names.topic(&topic.key);
            let description = if is_limited_by_store(topic) {
                format!(
                    "{name} uses {percent} % of the {} that the store has for it, and is full at 100 % (onFull is {}); \
                     {remedy}, or raise store.max_bytes",
                    format_bytes(topic.quota_bytes),
                    topic.policy.on_full.as_str()
                )
            } else {
                format!("{name} uses {percent} % of its quota; new messages are refused at 100 %")
            };
            problems.push((Reverse(percent), "filling", description, topic_subject(&topic.key)));
        }
        if let Some(drops) = describe_queue_drops(topic) {
            let description = format!("{}: {drops}", names.topic(&topic.key));
            problems.push((Reverse(100), "dropped", description, topic_subject(&topic.key)));
        }
        let held: u64 = topic.held.values().map(|held| held.messages).sum();
        if held > 0 {
            let mut description =
                format!("{}: {} because a plugin is failing", names.topic(&topic.key), format_pending(held));
            if let Some(output) = topic.key.owning_output() {
                description += &format!("; see `tidegate output held {output}`");
            }
            problems.push((Reverse(0), "held", description, topic_subject(&topic.key)));
        }
    }
    problems.sort();
    let (messages, bytes): (u64, u64) =
        (topics.iter().map(|topic| topic.messages).sum(), topics.iter().map(|topic| topic.bytes).sum());
    let consumers: usize = topics.iter().map(|topic| topic.consumers.len()).sum();
    let counts = if are_own_queues {
        pluralize(topics.len(), "queue")
    } else {
        format!("{}, {}", pluralize(topics.len(), "topic"), pluralize(consumers, "consumer"))
    };
    let summary = format!("{counts}, {} ({})", format_pending(messages), format_bytes(bytes));
    let to_problem = |(_, state, description, subject)| StatusProblem::about(subject, state, description);
    (summary, problems.into_iter().map(to_problem).collect())
}

/// Reports lagging consumers. The `stalled` ones, which are paused or have a failing endpoint, are reported elsewhere,
/// unless their messages are about to expire.
fn check_consumers(
    topics: &[TopicStatistics],
    stalled: &HashSet<(&TopicKey, &str)>,
    names: &DisplayNames<'_>,
) -> (String, Vec<StatusProblem>) {
    let mut lagging = Vec::new();
    for TopicStatistics { key, consumers, policy, .. } in topics {
        for consumer in consumers {
            let is_stalled = stalled.contains(&(&**key, &*consumer.name));
            let lag = classify_lag(consumer, policy.ttl_ms(), key.non_persistent);
            lagging
                .extend(lag.filter(|lag| *lag == ConsumerLag::Expiring || !is_stalled).map(|lag| (lag, key, consumer)));
        }
    }
    lagging.sort_by_key(|(lag, _, consumer)| (*lag, consumer.expires_in_ms));
    let to_problem = |(lag, key, consumer): (ConsumerLag, &Arc<TopicKey>, &ConsumerStatistics)| {
        names.consumer_problem(key, &consumer.name, lag.state(), &lag.describe(consumer))
    };
    (String::new(), lagging.into_iter().map(to_problem).collect())
}

/// The kinds of consumer lag, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ConsumerLag {
    /// The consumer's messages will expire soon.
    Expiring,
    /// The consumer's client rejects a message as too large.
    OversizedMessage,
    /// The consumer skipped messages because the topic was full.
    Parked,
    /// The consumer has not acknowledged messages for a long time.
    Behind,
}

impl ConsumerLag {
    fn state(self) -> &'static str {
        match self {
            Self::Expiring => "expiring",
            Self::OversizedMessage => "refusing",
            Self::Parked => "parked",
            Self::Behind => "behind",
        }
    }

    fn describe(self, consumer: &ConsumerStatistics) -> String {
        let ConsumerStatistics { clients, backlog_messages, oversized_bytes, .. } = consumer;
        let format_ms = |ms: Option<u64>| format_duration(ms.unwrap_or_default() / 1000);
        match self {
            Self::Expiring | Self::Behind => format!(
                "{}; the oldest is {} old and expires in {}; {}",
                format_pending(*backlog_messages),
                format_ms(consumer.oldest_age_ms),
                format_ms(consumer.expires_in_ms),
                if *clients == 0 { "no client is connected" } else { "a client is connected" }
            ),
            Self::OversizedMessage => {
                format!(
                    "the client disconnects when it is sent a message of {} bytes",
                    oversized_bytes.unwrap_or_default()
                )
            }
            Self::Parked => "messages were skipped because the topic was full".to_owned(),
        }
    }
}

/// Classifies a consumer's lag, if any. Message age is ignored for non-persistent topics.
fn classify_lag(consumer: &ConsumerStatistics, ttl_ms: u64, non_persistent: bool) -> Option<ConsumerLag> {
    if consumer.oversized_bytes.is_some() {
        return Some(ConsumerLag::OversizedMessage);
    }
    if consumer.parked {
        return Some(ConsumerLag::Parked);
    }
    let age_ms = consumer.oldest_age_ms.filter(|_| !non_persistent)?;
    match age_ms {
        _ if age_ms >= ttl_ms / 4 * 3 => Some(ConsumerLag::Expiring),
        _ if age_ms >= BEHIND_THRESHOLD_MS.min(ttl_ms / 4) => Some(ConsumerLag::Behind),
        _ => None,
    }
}

fn check_endpoints(
    endpoints: &EndpointHealth,
    viewer: &Principal,
    names: &DisplayNames<'_>,
) -> (String, Vec<StatusProblem>) {
    // An endpoint's response can quote a message, which the metrics and statistics roles may not read.
    let sees_errors = |topic: &TopicKey| {
        (topic.tenant == viewer.tenant && viewer.allows(Role::Notification2Admin))
            || viewer.allows(Role::TidegateOperator)
    };
    let to_problem = |FailingEndpoint { topic, consumer, description }: &FailingEndpoint| {
        let description = if sees_errors(topic) { description } else { without_response_body(description) };
        names.consumer_problem(topic, consumer, "failing", description)
    };
    let EndpointHealth { outputs, subscriptions, failing } = endpoints;
    let mut problems: Vec<_> = failing.iter().map(to_problem).collect();
    for output in outputs {
        let found = check_output(output, sees_errors(&output.topic)).into_iter();
        problems
            .extend(found.map(|(state, text)| names.consumer_problem(&output.topic, &output.consumer, state, &text)));
    }
    problems.sort_by_key(|problem| ENDPOINT_STATES.iter().position(|known| *known == problem.state));
    let all_own_queues = !outputs.is_empty() && outputs.iter().all(|output| output.topic.owning_output().is_some());
    let counts = if all_own_queues && subscriptions.is_empty() {
        pluralize(outputs.len(), "output")
    } else {
        format!(
            "{}, {}",
            pluralize(outputs.len(), "push consumer"),
            pluralize(subscriptions.len(), "NGSI-LD subscription")
        )
    };
    (counts + &summarize_outputs(outputs), problems)
}

fn check_plugins(
    quarantined: &[(Tenant, PluginId, QuarantineEntry)],
    names: &DisplayNames<'_>,
) -> (String, Vec<StatusProblem>) {
    // Omit the reason, which may contain message data.
    let to_problem = |(tenant, plugin, quarantine): &(Tenant, PluginId, QuarantineEntry)| {
        let name = names.qualify(tenant, &plugin.to_string());
        let description = format!("{name} since {}", timestamps::format_ms(quarantine.since_ms));
        StatusProblem::about(format!("plugin {plugin}"), "quarantined", description)
    };
    ("no plugins quarantined".to_owned(), quarantined.iter().map(to_problem).collect())
}

/// Reports streams without a list of tenants. Once there are several tenants, each tenant's services can use those
/// streams.
fn check_open_streams(app: &AdminState) -> Option<(&'static str, String)> {
    let open_streams: Vec<_> = app.dsh.streams.open_to_all_tenants().iter().map(ToString::to_string).collect();
    (!open_streams.is_empty() && app.auth.has_several_tenants()).then(|| {
        (
            "open",
            format!(
                "services of all tenants can read and write {}: set `tenants` in each stream",
                abbreviate_list(&open_streams)
            ),
        )
    })
}

/// Reports the store's usage. `evicted` is the number of objects deleted early to free space.
fn check_disk(usage: Option<StoreUsage>, config: &Config, evicted: u64) -> (String, StatusProblems) {
    let Some(StoreUsage { size, used, capacity, full_in, .. }) = usage else {
        return (String::new(), vec![("silent", "the database did not report its size in time".to_owned())]);
    };
    let (limit, percent) = (config.store.max_bytes, percent(used, capacity));
    let mut description = format!("the database uses {} of {}", format_bytes(used), format_bytes(limit));
    if let Some(available) = size.available {
        description += &format!(", the disk has {} free", format_bytes(available));
    }
    description += &format!("; {percent} % full");
    if let Some(time) = full_in {
        description += &format!(", and full in about {} at the current growth", format_duration(time.as_secs()));
    }
    if evicted > 0 {
        description += &format!("; {evicted} of the oldest measurements and events were deleted to free space");
    }
    let capacity_advice = if capacity < limit { "free space on the disk" } else { "raise store.max_bytes" };
    let mut problems = Vec::new();
    if config.retention.when_full == FullStorePolicy::DeleteOldest {
        if percent >= EVICTION_FAILING_PERCENT {
            problems.push((
                "filling",
                format!(
                    "{description}: deleting the oldest data does not free enough space; remove abandoned consumers, \
                     or {capacity_advice}"
                ),
            ));
        }
        return (description, problems);
    }
    if size.available.is_some_and(|available| available < limit.saturating_sub(size.database)) {
        problems.push((
            "scarce",
            format!("{description}: the disk will fill up before the database reaches store.max_bytes"),
        ));
    }
    if percent >= NEARLY_FULL_PERCENT || full_in.is_some_and(|time| time <= FULL_WARNING_HORIZON) {
        let remedies = "remove unused MQTT sessions, keep less history with 'tidegate retention set', or set \
                        retention.when_full = \"delete-oldest\"";
        problems.push(("filling", format!("{description}: {capacity_advice}, {remedies}")));
    }
    (description, problems)
}

/// Names the tenant, unless it is the viewer's.
pub(super) fn tenant_suffix(tenant: &Tenant, viewer: &Principal) -> String {
    if *tenant == viewer.tenant { String::new() } else { format!(" of tenant {tenant}") }
}

pub(super) fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100) / whole.max(1)
}

/// Joins the first few items and counts the rest.
pub(super) fn abbreviate_list(items: &[String]) -> String {
    match items.split_at_checked(MAX_LISTED_ITEMS) {
        Some((first, more)) if !more.is_empty() => format!("{} and {} more", first.join(", "), more.len()),
        _ => items.join(", "),
    }
}

/// Formats a size with a binary unit.
pub fn format_bytes(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let Some((bits, unit)) = units.into_iter().find(|(bits, _)| bytes >> bits > 0) else {
        return format!("{bytes} bytes");
    };
    let tenths = (bytes >> (bits - 10)) * 10 / 1024;
    if tenths < 100 { format!("{}.{} {unit}", tenths / 10, tenths % 10) } else { format!("{} {unit}", tenths / 10) }
}

pub(super) fn pluralize(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn format_pending(messages: u64) -> String {
    if messages == 1 { "1 message pending".to_owned() } else { format!("{messages} messages pending") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidegate_engine::backlog::{HeldStatistics, TopicPolicy};
    use tidegate_server::access::Roles;
    use tidegate_server::http::caller::Caller;
    use tidegate_store::DatabaseSize;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn topic(name: &str, on_full: OnFull, consumers: Vec<ConsumerStatistics>) -> TopicStatistics {
        TopicStatistics {
            key: TopicKey { tenant: "edge".into(), name: name.into(), non_persistent: name.starts_with("Live") }.into(),
            policy: TopicPolicy { quota_bytes: 1_000, ttl_seconds: 36 * 3_600, on_full, gap_messages: false },
            quota_bytes: 1_000,
            messages: 5,
            bytes: 800,
            oldest_age_ms: None,
            expires_in_ms: None,
            held: BTreeMap::new(),
            appended: 0,
            delivered: 0,
            rate_in: 0.0,
            rate_out: 0.0,
            drops: Default::default(),
            consumers,
        }
    }

    fn consumer(name: &str, age_ms: u64) -> ConsumerStatistics {
        ConsumerStatistics {
            name: name.into(),
            clients: 0,
            backlog_messages: 5,
            backlog_bytes: 800,
            oldest_age_ms: Some(age_ms),
            expires_in_ms: Some((36 * HOUR_MS).saturating_sub(age_ms)),
            delivered: 0,
            redelivered: 0,
            acknowledged: 0,
            ack_rate: 0.0,
            last_ack_ms: None,
            parked: false,
            oversized_bytes: None,
        }
    }

    fn names() -> DisplayNames<'static> {
        static TENANT: std::sync::LazyLock<Tenant> = std::sync::LazyLock::new(|| "edge".into());
        static NONE: std::sync::LazyLock<HashMap<Arc<TopicKey>, Arc<NgsiSubscription>>> =
            std::sync::LazyLock::new(HashMap::new);
        DisplayNames { own_tenant: &TENANT, subscriptions: &NONE }
    }

    #[test]
    fn lagging_consumers_are_listed_by_urgency() {
        let oversized = ConsumerStatistics { oversized_bytes: Some(70_000), ..consumer("small", 0) };
        let parked = ConsumerStatistics { parked: true, ..consumer("left", 0) };
        let consumers = vec![
            consumer("new", HOUR_MS - 1),
            consumer("slow", HOUR_MS),
            consumer("gone", 27 * HOUR_MS),
            oversized,
            parked,
        ];
        let topics = [
            topic("pumps", OnFull::Reject, consumers),
            topic("Live", OnFull::Reject, vec![consumer("x", 30 * HOUR_MS)]),
        ];
        let states = |failing: &HashSet<_>| {
            let (_, problems) = check_consumers(&topics, failing, &names());
            problems
                .iter()
                .map(|problem| {
                    format!("{} {}", problem.state, problem.description.split(' ').next().unwrap_or_default())
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(states(&HashSet::new()), ["expiring gone", "refusing small", "parked left", "behind slow"]);
        // A failing endpoint is reported elsewhere, but expiring messages are still reported here.
        let failing = [(&*topics[0].key, "gone"), (&*topics[0].key, "slow")].into();
        assert_eq!(states(&failing), ["expiring gone", "refusing small", "parked left"]);
        let (_, problems) = check_consumers(&topics, &HashSet::new(), &names());
        let expected =
            "gone of pumps: 5 messages pending; the oldest is 1 d 3 h old and expires in 9 h; no client is connected";
        assert_eq!(problems[0], StatusProblem::about("consumer gone of pumps".into(), "expiring", expected.into()));
    }

    #[test]
    fn nearly_full_topics_and_held_messages_are_reported() {
        let held = HeldStatistics { messages: 7, ..HeldStatistics::default() };
        let holding =
            TopicStatistics { bytes: 0, held: [(1, held)].into(), ..topic("held", OnFull::Reject, Vec::new()) };
        let below_threshold = TopicStatistics { bytes: 799, ..topic("less", OnFull::Reject, Vec::new()) };
        let topics = [
            holding,
            topic("full", OnFull::Reject, Vec::new()),
            topic("ring", OnFull::EvictOldest, Vec::new()),
            below_threshold,
        ];
        let (summary, problems) = check_topics(&topics, &names());
        assert_eq!(summary, "4 topics, 0 consumers, 20 messages pending (2.3 KiB)");
        assert!(check_topics(&topics[..1], &names()).0.starts_with("1 topic, "));
        let expected = [
            ("queue full", "filling", "full uses 80 % of its quota; new messages are refused at 100 %"),
            ("queue held", "held", "held: 7 messages pending because a plugin is failing"),
        ];
        let expected = expected.map(|(subject, state, text)| StatusProblem::about(subject.into(), state, text.into()));
        assert_eq!(problems, expected);
    }

    #[test]
    fn nearly_full_or_fast_growing_store_is_reported() {
        let mut config = Config::default();
        config.store.max_bytes = 1 << 30;
        let usage = |database, available| {
            StoreUsage::new(DatabaseSize { database, free: 100 << 20, wal: 0, available: Some(available) }, &config)
        };
        let states = |usage, config: &Config| {
            check_disk(usage, config, 0).1.into_iter().map(|(state, _)| state).collect::<Vec<_>>()
        };
        let (mostly_free, nearly_full) = (usage(200 << 20, 5 << 40), usage(1_000 << 20, 1 << 30));
        assert_eq!(states(Some(mostly_free), &config), [""; 0]);
        assert_eq!(states(Some(usage(200 << 20, 800 << 20)), &config), ["scarce"]);
        assert_eq!(states(Some(usage(800 << 20, 20 << 20)), &config), ["scarce", "filling"]);
        assert_eq!(states(Some(nearly_full), &config), ["filling"]);
        assert_eq!(
            states(Some(StoreUsage { full_in: Some(FULL_WARNING_HORIZON), ..mostly_free }), &config),
            ["filling"]
        );
        assert_eq!(
            states(Some(StoreUsage { full_in: Some(FULL_WARNING_HORIZON * 2), ..mostly_free }), &config),
            [""; 0]
        );
        assert_eq!(states(None, &config), ["silent"]);
        let expected = "the database uses 100 MiB of 1.0 GiB, the disk has 5.0 TiB free; 9 % full";
        assert_eq!(check_disk(Some(mostly_free), &config, 0).0, expected);
        config.retention.when_full = FullStorePolicy::DeleteOldest;
        assert_eq!(states(Some(nearly_full), &config), [""; 0]);
        assert_eq!(states(Some(StoreUsage { used: 1 << 30, ..nearly_full }), &config), ["filling"]);
        assert!(check_disk(Some(nearly_full), &config, 7).0.contains("; 7 of the oldest measurements and events"));
    }

    #[test]
    fn old_refusals_move_to_the_summary() {
        let (start, tenant) = (Instant::now(), Tenant::from("edge"));
        let principal = Principal { roles: Roles::all_for_tenant(&tenant), ..Caller::internal(&tenant, "").principal };
        let status_after = |reason, after| {
            let (tenant, example) = (Some(tenant.clone()), "example".to_owned());
            let summary = RefusalSummary { tenant, reason, count: 3, latest_at: start, example };
            check_publications(vec![summary], &principal, &names(), start + after)
        };
        let description = "3 invalid_row since startup, most recently 5 s ago: example".to_owned();
        let expected = StatusProblem::from(("refused", description));
        assert_eq!(status_after(RefusalReason::InvalidRow, Duration::from_secs(5)).1, [expected]);
        let (summary, problems) = status_after(RefusalReason::InvalidRow, REFUSAL_WARNING_PERIOD);
        assert!(
            problems.is_empty() && summary.starts_with("3 invalid_row") && summary.ends_with("example"),
            "{summary}"
        );
        assert_eq!(status_after(RefusalReason::RowWarning, Duration::ZERO).1, []);
    }
}
