//! Lists the messages that were dropped or refused, and those that are held, by origin and reason.

use std::cmp::Reverse;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::{RefusalReason, refusal_summaries};
use tidegate_broker::TenantStatistics;
use tidegate_core::metrics::OBJECTS_EVICTED;
use tidegate_engine::backlog::TopicStatistics;
use tidegate_engine::dead_letters::ConsumerList;
use tidegate_engine::metrics::{MESSAGES_DROPPED, REQUESTS_REFUSED};
use tidegate_engine::output::Output;
use tidegate_input::{Input, InputStatistics};
use tidegate_monitoring::status::{reads_statistics, sees_all_tenants};
use tidegate_server::access::{Principal, Role};

use super::counters::{CounterId, CounterReading, Series};
use super::history::Rates;
use crate::topics::round_to_hundredths;

const MAX_LISTED_LOSSES: usize = 20;
/// The only count that survives a restart.
pub(super) const DEAD_LETTERS_FULL: &str = "dead_letters_full";

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct LossList {
    total: usize,
    #[schemars(length(max = MAX_LISTED_LOSSES))]
    items: Vec<OverviewLoss>,
}

#[derive(Serialize, JsonSchema)]
struct OverviewLoss {
    /// `sessions` are those of the MQTT broker. `consumers`, `requests` and `store` cover the whole gateway.
    #[schemars(extend("enum" = [
        "input", "topic", "output", "sessions", "publications", "consumers", "requests", "store"
    ]))]
    origin: &'static str,
    /// Of the input, queue or output.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    /// Of the output.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    kind: LossKind,
    /// The label of the matching metric. For dead letters: `dead_letter` or `dead_letters_full`. For outputs also `skipped`.
    reason: &'static str,
    count: u64,
    /// Missing for held messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    rate: Option<f64>,
}

/// Held messages are still stored.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum LossKind {
    Held,
    Dropped,
    Refused,
}

/// The part of the gateway that counts a loss.
#[derive(Clone, Hash)]
enum LossOrigin {
    Input(Arc<str>),
    /// Only persistent topics hold messages.
    Topic(Box<str>),
    Output(u64, Box<str>),
    Sessions,
    Publications,
    Consumers,
    Requests,
    Store,
}

/// The messages of one origin and reason.
pub(super) struct Loss {
    /// `None` if the count covers the whole gateway.
    pub(super) tenant: Option<Tenant>,
    origin: LossOrigin,
    kind: LossKind,
    /// As in the metrics, where there is one.
    pub(super) reason: &'static str,
    count: u64,
}

impl Loss {
    /// `None` for held messages, which are part of the backlog.
    pub(super) fn counter(&self) -> Option<CounterReading> {
        let series = match self.kind {
            LossKind::Held => return None,
            LossKind::Dropped => Series::Dropped,
            LossKind::Refused => Series::Refused,
        };
        let id = CounterId::new(series, (&self.tenant, &self.origin, self.reason));
        Some(CounterReading { tenant: self.tenant.clone(), id, value: self.count })
    }

    fn is_visible_to(&self, user: &Principal) -> bool {
        match self.origin {
            LossOrigin::Input(_) => user.allows(Role::TidegateInputAdmin) || sees_all_tenants(user),
            LossOrigin::Output(..) => user.allows(Role::Notification2Admin) || reads_statistics(user),
            _ => reads_statistics(user),
        }
    }
}

/// Turns the counts that are not 0 into losses.
fn nonzero(
    tenant: Option<&Tenant>,
    origin: impl Fn() -> LossOrigin,
    counts: impl IntoIterator<Item = (LossKind, &'static str, u64)>,
) -> Vec<Loss> {
    let counts = counts.into_iter().filter(|(.., count)| *count > 0);
    counts
        .map(|(kind, reason, count)| Loss { tenant: tenant.cloned(), origin: origin(), kind, reason, count })
        .collect()
}

pub(super) fn of_input(input: &Input, statistics: &InputStatistics) -> Vec<Loss> {
    let mut counts = vec![(LossKind::Held, "fault", statistics.held_messages as u64)];
    counts.extend(statistics.dropped().map(|(reason, count)| (LossKind::Dropped, reason, count)));
    counts.push((LossKind::Refused, "quota", statistics.refused));
    nonzero(Some(&input.queue.tenant), || LossOrigin::Input(input.queue.name.clone()), counts)
}

/// `dead_letters` are those of all consumers.
pub(super) fn of_topic(
    TopicStatistics { key, held, .. }: &TopicStatistics,
    dead_letters: &[ConsumerList],
) -> Vec<Loss> {
    let own_lists = dead_letters.iter().filter(|list| list.topic.key() == key);
    let totals: Vec<_> = own_lists.map(|list| list.letters.totals()).collect();
    let counts = [
        (LossKind::Held, "plugin_fault", held.values().map(|held| held.messages).sum()),
        (LossKind::Held, "dead_letter", totals.iter().map(|totals| totals.count).sum()),
        (LossKind::Dropped, DEAD_LETTERS_FULL, totals.iter().map(|totals| totals.dropped).sum()),
    ];
    nonzero(Some(&key.tenant), || LossOrigin::Topic(key.name.clone()), counts)
}

pub(super) fn of_output(output: &Output) -> Vec<Loss> {
    let dead_letters = output.dead_letters.totals();
    let counts = [
        (LossKind::Held, "dead_letter", dead_letters.count),
        (LossKind::Dropped, DEAD_LETTERS_FULL, dead_letters.dropped),
        (LossKind::Dropped, "skipped", output.skipped()),
    ];
    nonzero(Some(&output.topic.tenant), || LossOrigin::Output(output.id, output.consumer.clone()), counts)
}

pub(super) fn of_broker(broker: &TenantStatistics) -> Vec<Loss> {
    let counts = broker.drops.iter().map(|dropped| (LossKind::Dropped, dropped.reason.as_str(), dropped.count));
    nonzero(Some(&broker.tenant), || LossOrigin::Sessions, counts)
}

/// The losses that are counted for the whole gateway, and the refused publications of all tenants.
pub(super) fn of_gateway() -> Vec<Loss> {
    let with_kind = |kind| move |(reason, count)| (kind, reason, count);
    let dropped = MESSAGES_DROPPED.counts().into_iter().map(with_kind(LossKind::Dropped));
    let refused = REQUESTS_REFUSED.counts().into_iter().map(with_kind(LossKind::Refused));
    let mut losses = nonzero(None, || LossOrigin::Consumers, dropped);
    losses.extend(nonzero(None, || LossOrigin::Requests, refused));
    losses.extend(nonzero(None, || LossOrigin::Store, [(LossKind::Dropped, "evicted", OBJECTS_EVICTED.total())]));
    // A row with a warning was stored.
    for summary in refusal_summaries().into_iter().filter(|summary| summary.reason != RefusalReason::RowWarning) {
        let count = (LossKind::Refused, summary.reason.as_str(), summary.count);
        losses.extend(nonzero(summary.tenant.as_ref(), || LossOrigin::Publications, [count]));
    }
    losses
}

/// Lists held messages first, since they can still be saved, then growing counts, and then the largest.
pub(super) fn render(losses: &[Loss], user: &Principal, rates: &Rates) -> LossList {
    let with_rate = |loss| (loss, Loss::counter(loss).map(|counter| rates.of(counter.id)));
    let mut losses: Vec<_> = losses.iter().filter(|loss| loss.is_visible_to(user)).map(with_rate).collect();
    losses.sort_by_key(|(loss, rate)| {
        (Reverse((loss.kind == LossKind::Held, rate.is_some_and(|rate| rate > 0.0), loss.count)), loss.reason)
    });
    let items = losses.iter().take(MAX_LISTED_LOSSES).map(|(loss, rate)| render_loss(loss, *rate));
    LossList { total: losses.len(), items: items.collect() }
}

fn render_loss(loss: &Loss, rate: Option<f64>) -> OverviewLoss {
    let (origin, name, id) = match &loss.origin {
        LossOrigin::Input(name) => ("input", Some(name.to_string()), None),
        LossOrigin::Topic(name) => ("topic", Some(name.to_string()), None),
        LossOrigin::Output(id, name) => ("output", Some(name.to_string()), Some(id.to_string())),
        LossOrigin::Sessions => ("sessions", None, None),
        LossOrigin::Publications => ("publications", None, None),
        LossOrigin::Consumers => ("consumers", None, None),
        LossOrigin::Requests => ("requests", None, None),
        LossOrigin::Store => ("store", None, None),
    };
    let rate = rate.map(round_to_hundredths);
    OverviewLoss { origin, name, id, kind: loss.kind, reason: loss.reason, count: loss.count, rate }
}
