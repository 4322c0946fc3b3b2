//! The lines of the status about topics, the queues of outputs, and consumers that lag.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::problems::Condition;
use tidegate_base::text::{format_bytes, pluralize};
use tidegate_base::time::timestamps::format_duration;
use tidegate_core::subscriptions::lookup::find_route;
use tidegate_engine::backlog::{ConsumerStatistics, OnFull, TopicKey, TopicStatistics};
use tidegate_engine::dead_letters::ConsumerList;
use tidegate_feature::Gateway;
use tidegate_feature::status::{NEARLY_FULL_PERCENT, StatusProblem, percent};

use super::display_names::{DisplayNames, topic_subject};
use super::output_checks::dead_letter_problem;
use super::replay_checks::describe_gap;

/// Says that a consumer will get no messages.
pub const UNFED_QUEUE: &str = "no subscription feeds its queue, so it gets no messages; check the queue's name and \
                               persistence, or delete the consumer";
/// A consumer is behind when its oldest message is older than this, or than a quarter of the topic's TTL.
const BEHIND_THRESHOLD_MS: u64 = 3_600_000;

/// Whether a topic's share of the store is less than its own quota.
fn is_limited_by_store(topic: &TopicStatistics) -> bool {
    topic.quota_bytes < topic.policy.max_bytes()
}

/// Whether a topic will soon refuse messages, or drop them earlier than its settings say.
fn is_filling(topic: &TopicStatistics) -> bool {
    // Topics with other policies, and non-persistent topics, drop old messages instead of refusing new ones.
    let refuses_when_full = topic.policy.on_full == OnFull::Reject && !topic.key.non_persistent;
    let drops_early = topic.policy.on_full != OnFull::Refill && is_limited_by_store(topic);
    (refuses_when_full || drops_early) && percent(topic.bytes, topic.quota_bytes) >= NEARLY_FULL_PERCENT
}

/// The state of a topic's most severe problem, if it has one.
pub fn topic_state(topic: &TopicStatistics) -> Option<Condition> {
    if is_filling(topic) {
        Some(Condition::Filling)
    } else if topic.held.values().any(|held| held.is_waiting) {
        Some(Condition::Behind)
    } else if topic.held.values().any(|held| held.messages > 0) {
        Some(Condition::Held)
    } else {
        is_forgotten(topic).then_some(Condition::Behind)
    }
}

/// Whether nobody reads a topic that has waited long for its first consumer, or has become full meanwhile.
fn is_forgotten(topic: &TopicStatistics) -> bool {
    let is_unread = topic.awaits_first_consumer && topic.consumers.is_empty();
    is_unread && (topic.first_catching_up.is_some() || topic.oldest_age_ms >= Some(BEHIND_THRESHOLD_MS))
}

/// The number of messages that a topic keeps for its first consumer, in its queue and in history.
pub fn unread_messages(topic: &TopicStatistics) -> u64 {
    topic.messages + topic.first_catching_up.as_ref().map_or(0, |gap| gap.messages)
}

/// How a command refers to a subscription of this topic: by its name, or by its id if the name is ambiguous.
pub(super) fn subscription_argument(app: &Gateway, topic: &TopicKey, id: u64) -> String {
    if let Some(subscription) = app.routes.topic_owner(topic) {
        return subscription.name().to_owned();
    }
    let is_unambiguous = find_route(app, &topic.tenant, &topic.name).is_ok_and(|route| route.id == id);
    if is_unambiguous { topic.name.to_string() } else { id.to_string() }
}

/// The state of a consumer that lags.
pub fn consumer_state(topic: &TopicStatistics, consumer: &ConsumerStatistics) -> Option<Condition> {
    classify_lag(consumer, topic.policy.ttl_ms(), topic.key.non_persistent).map(ConsumerLag::state)
}

/// `topics` are either the own queues of outputs, or other topics.
pub(super) fn check_topics<'a>(
    topics: impl IntoIterator<Item = &'a TopicStatistics>,
    names: &DisplayNames<'_>,
    subscription_argument: impl Fn(&TopicKey, u64) -> String,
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
            problems.push((Reverse(percent), Condition::Filling, description, &topic.key));
        }
        if is_forgotten(topic) {
            let mut description = format!("{}: {}", names.topic(&topic.key), format_pending(unread_messages(topic)));
            if let Some(age_ms) = topic.oldest_age_ms.filter(|age_ms| *age_ms >= BEHIND_THRESHOLD_MS) {
                description += &format!(" for {}", format_duration(age_ms / 1000));
            }
            description += &format!(
                ", and no consumer has connected yet; start one, or run `tidegate subscription delete --queue {}`",
                topic.key.name
            );
            if let Some(gap) = &topic.first_catching_up {
                description += &format!("; {}", describe_gap(gap));
            }
            problems.push((Reverse(0), Condition::Behind, description, &topic.key));
        }
        // Messages that wait for a slow plugin are a problem of that plugin.
        let held: u64 = topic.held.values().filter(|held| !held.is_waiting).map(|held| held.messages).sum();
        if held > 0 {
            let is_all_set_aside = topic.held.values().all(|held| held.set_aside == held.messages);
            let cause = if is_all_set_aside {
                format!("{} set aside because a plugin failed", pluralize(held as usize, "message"))
            } else {
                format!("{} because a plugin is failing", format_pending(held))
            };
            let mut description = format!("{}: {cause}", names.topic(&topic.key));
            if let Some(output) = topic.key.owning_output() {
                description += &format!("; see `tidegate output held {output}`");
            } else if let Some((id, _)) = topic.held.iter().find(|(_, held)| held.messages > 0) {
                let command = if is_all_set_aside { "subscription held" } else { "plugin usage" };
                description += &format!("; see `tidegate {command} {}`", subscription_argument(&topic.key, *id));
            }
            problems.push((Reverse(0), Condition::Held, description, &topic.key));
        }
    }
    problems.sort_by(|left, right| (left.0, left.1, &left.2).cmp(&(right.0, right.1, &right.2)));
    let (messages, bytes): (u64, u64) =
        (topics.iter().map(|topic| topic.messages).sum(), topics.iter().map(|topic| topic.bytes).sum());
    let consumers: usize = topics.iter().map(|topic| topic.consumers.len()).sum();
    let counts = if are_own_queues {
        pluralize(topics.len(), "queue")
    } else {
        format!("{}, {}", pluralize(topics.len(), "queue"), pluralize(consumers, "consumer"))
    };
    let summary = format!("{counts}, {} ({})", format_pending(messages), format_bytes(bytes));
    let to_problem = |(_, state, description, key): (_, _, _, &Arc<TopicKey>)| {
        StatusProblem::about(topic_subject(key), &names.of_tenant(&key.tenant), state, description)
    };
    (summary, problems.into_iter().map(to_problem).collect())
}

/// Reports lagging consumers. The `stalled` ones, which are paused or have a failing endpoint, are reported elsewhere,
/// unless their messages are about to expire.
pub(super) fn check_consumers(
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
    lagging.sort_by_key(|(lag, _, consumer)| {
        (*lag, consumer.expires_in_ms.unwrap_or(u64::MAX), Reverse(consumer.oldest_age_ms))
    });
    let to_problem = |(lag, key, consumer): (ConsumerLag, &Arc<TopicKey>, &ConsumerStatistics)| {
        names.consumer_problem(key, &consumer.name, lag.state(), &lag.describe(consumer))
    };
    (String::new(), lagging.into_iter().map(to_problem).collect())
}

/// Reports the consumers that wait on a queue which no subscription feeds, as after a mistake in its name.
pub(super) fn check_unfed_consumers(
    app: &Gateway,
    topics: &[TopicStatistics],
    names: &DisplayNames<'_>,
) -> Vec<StatusProblem> {
    let tenants: HashSet<_> = topics.iter().map(|topic| &topic.key.tenant).collect();
    let routes = tenants.into_iter().flat_map(|tenant| app.routes.list(tenant));
    let fed: HashSet<_> = routes.map(|route| route.topic.clone()).collect();
    let mut problems = Vec::new();
    for TopicStatistics { key, consumers, .. } in topics {
        if fed.contains(key) || !needs_subscription(app, key) {
            continue;
        }
        for consumer in consumers.iter().filter(|consumer| consumer.waiting_messages() == 0) {
            problems.push(names.consumer_problem(key, &consumer.name, Condition::Missing, UNFED_QUEUE));
        }
    }
    problems.sort_by(|left, right| left.description.cmp(&right.description));
    problems
}

/// Whether it is a mistake if no subscription feeds this queue. The queues that belong to an output or to a protocol's
/// subscription have names that nobody has typed, and a removed tenant has no subscriptions.
pub fn needs_subscription(app: &Gateway, key: &TopicKey) -> bool {
    key.owning_output().is_none() && !key.is_subscription_owned() && app.auth.has_tenant(&key.tenant)
}

pub(super) fn check_dead_letters(list: &ConsumerList, names: &DisplayNames<'_>) -> Option<StatusProblem> {
    let key = list.topic.key();
    let command = format!("consumer dead-letters {} --queue {}", list.consumer, key.name);
    let (state, text) = dead_letter_problem(list.letters.totals(), &command)?;
    if list.letters.is_full() {
        let text = format!("its list of dead letters is full, so a failed message blocks its device; {text}");
        return Some(names.consumer_problem(key, &list.consumer, Condition::Failing, &text));
    }
    Some(names.consumer_problem(key, &list.consumer, state, &text))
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
    fn state(self) -> Condition {
        match self {
            Self::Expiring => Condition::Expiring,
            Self::OversizedMessage => Condition::Refusing,
            Self::Parked => Condition::Parked,
            Self::Behind => Condition::Behind,
        }
    }

    fn describe(self, consumer: &ConsumerStatistics) -> String {
        let ConsumerStatistics { clients, oversized_bytes, .. } = consumer;
        let format_ms = |ms: u64| format_duration(ms / 1000);
        match self {
            Self::Expiring | Self::Behind => format!(
                "{}; the oldest is {} old{}; {}",
                format_pending(consumer.waiting_messages()),
                format_ms(consumer.oldest_age_ms.unwrap_or_default()),
                consumer.expires_in_ms.map(|ms| format!(" and expires in {}", format_ms(ms))).unwrap_or_default(),
                if *clients == 0 { "no client is connected" } else { "a client is connected" }
            ),
            Self::OversizedMessage => {
                format!(
                    "the client disconnects when it is sent a message of {} bytes",
                    oversized_bytes.unwrap_or_default()
                )
            }
            Self::Parked => "messages were skipped because the queue was full".to_owned(),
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

fn format_pending(messages: u64) -> String {
    if messages == 1 { "1 message pending".to_owned() } else { format!("{messages} messages pending") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidegate_base::problems::{ItemKind, Subject};
    use tidegate_engine::backlog::{CatchingUp, HeldStatistics, TopicPolicy};

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn topic(name: &str, on_full: OnFull, consumers: Vec<ConsumerStatistics>) -> TopicStatistics {
        TopicStatistics {
            key: TopicKey { tenant: "edge".into(), name: name.into(), non_persistent: name.starts_with("Live") }.into(),
            policy: TopicPolicy { on_full, ..TopicPolicy::cumulocity(1_000, 36 * 3_600) },
            awaits_first_consumer: false,
            first_catching_up: None,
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
            catching_up: None,
        }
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
            let (_, problems) = check_consumers(&topics, failing, &DisplayNames::for_tests());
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
        let (_, problems) = check_consumers(&topics, &HashSet::new(), &DisplayNames::for_tests());
        let expected =
            "gone of pumps: 5 messages pending; the oldest is 1 d 3 h old and expires in 9 h; no client is connected";
        assert_eq!(
            problems[0],
            StatusProblem::about(
                Subject::item(ItemKind::Consumer, "gone of pumps"),
                "",
                Condition::Expiring,
                expected.into()
            )
        );
    }

    fn check(topics: &[TopicStatistics]) -> (String, Vec<StatusProblem>) {
        check_topics(topics, &DisplayNames::for_tests(), |_, id| id.to_string())
    }

    #[test]
    fn forgotten_subscription_is_named_even_if_all_its_messages_are_in_history() {
        let forgotten = TopicStatistics {
            awaits_first_consumer: true,
            first_catching_up: Some(CatchingUp { messages: 9, arrivals: 0..=1_000 }),
            messages: 0,
            bytes: 0,
            ..topic("hot", OnFull::Refill, Vec::new())
        };
        assert_eq!(topic_state(&forgotten), Some(Condition::Behind));
        let description = &check(&[forgotten]).1[0].description;
        assert!(description.starts_with("hot: 9 messages pending, and no consumer has connected yet"), "{description}");
        assert!(description.contains("the queue is full, so 9 messages from 1970"), "{description}");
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
        let (summary, problems) = check(&topics);
        assert_eq!(summary, "4 queues, 0 consumers, 20 messages pending (2.3 KiB)");
        assert!(check(&topics[..1]).0.starts_with("1 queue, "));
        let expected = [
            ("queue full", Condition::Filling, "full uses 80 % of its quota; new messages are refused at 100 %"),
            (
                "queue held",
                Condition::Held,
                "held: 7 messages pending because a plugin is failing; see `tidegate plugin usage 1`",
            ),
        ];
        let expected = expected.map(|(subject, state, text)| {
            StatusProblem::about(Subject::from_key(subject, &[]).expect("a problem"), "", state, text.into())
        });
        assert_eq!(problems, expected);
    }
}
