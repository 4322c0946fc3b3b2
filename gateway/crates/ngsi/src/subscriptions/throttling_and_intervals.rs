//! Timer-driven notifications: periodic ones, and those delayed by throttling.
//!
//! After a restart, a `timeInterval` resumes from the last notification, so schedules need no writes of their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::message::{Action, Message};
use tidegate_engine::pipeline::PipelineRequest;
use tokio::time::sleep;

use super::spec::SubscriptionSpec;
use super::{NgsiSubscription, payload};
use crate::NgsiApp;
use crate::entities::StoredEntity;
use crate::entities::listing::{EntityPageRequest, find};
use crate::entities::query_conditions::candidates;
use crate::entities::scan::{EntityFilter, EntitySearch};
use crate::error::Error;

/// Maximum number of entities per subscription that can have a delayed message. Further messages are sent at once.
const MAX_THROTTLED_ENTITIES: usize = 1_000;
/// The longest sleep between two passes over the subscriptions.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(3_600);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The throttling and periodic state of one subscription. Times are from [`tidegate_base::clock::Clock::monotonic_ms`].
#[derive(Debug, Default)]
pub(crate) struct NotificationSchedule {
    /// When the last notification was queued.
    last_ms: Option<i64>,
    /// The latest delayed message for each entity.
    throttled: BTreeMap<Box<str>, Arc<Message>>,
    /// Set while delayed messages are being queued, so that newer ones do not overtake them.
    is_releasing: bool,
    /// The start of the current period. The next periodic notification is due at its end.
    period_start_ms: Option<i64>,
}

impl NotificationSchedule {
    /// When the delayed messages may be sent.
    fn release_ms(&self, spec: &SubscriptionSpec) -> Option<i64> {
        let throttling_ms = spec.throttling.map_or(0, to_millis);
        self.last_ms.filter(|_| !self.throttled.is_empty()).map(|last_ms| last_ms + throttling_ms)
    }

    /// When the next periodic notification is due.
    fn due_ms(&self, spec: &SubscriptionSpec) -> Option<i64> {
        Some(self.period_start_ms? + to_millis(spec.interval?))
    }
}

/// Messages for a throttled subscription, from an entity change that is not committed yet.
pub(crate) struct ThrottledMessages {
    subscription: Arc<NgsiSubscription>,
    messages: Vec<Arc<Message>>,
    /// Whether the messages are delayed because the last notification is too recent.
    pub(crate) is_delayed: bool,
    /// Older delayed messages about the same entities. They are restored if the commit fails.
    superseded: Vec<Arc<Message>>,
}

impl ThrottledMessages {
    /// Decides whether to delay the messages. Returns `None` if the subscription has no throttling and no delayed
    /// messages.
    pub(crate) fn new(
        subscription: &Arc<NgsiSubscription>,
        now_ms: i64,
        messages: impl Iterator<Item = Arc<Message>>,
    ) -> Option<Self> {
        let throttling_ms = subscription.settings().spec.throttling.map(to_millis);
        let mut schedule = subscription.schedule();
        if throttling_ms.is_none() && schedule.throttled.is_empty() && !schedule.is_releasing {
            return None;
        }
        let messages: Vec<_> = messages.collect();
        // Remove older messages about the same entities, so that they are not sent after these.
        let superseded =
            messages.iter().filter_map(|message| schedule.throttled.remove(message.source.as_str())).collect();
        let is_early = schedule
            .last_ms
            .zip(throttling_ms)
            .is_some_and(|(last_ms, throttling_ms)| now_ms < last_ms + throttling_ms);
        let is_delayed =
            schedule.is_releasing || is_early && schedule.throttled.len() + messages.len() <= MAX_THROTTLED_ENTITIES;
        // Messages that are sent early because of the limit do not postpone the delayed ones.
        if !is_delayed && !is_early {
            schedule.last_ms = Some(now_ms);
        }
        drop(schedule);
        Some(Self { subscription: subscription.clone(), messages, is_delayed, superseded })
    }

    /// Records the messages if their change was committed, and otherwise restores the superseded ones.
    pub(crate) fn settle(self, is_committed: bool) {
        let mut schedule = self.subscription.schedule();
        if !is_committed {
            for old in self.superseded {
                schedule.throttled.entry(old.source.as_str().into()).or_insert(old);
            }
            return;
        }
        for message in self.messages {
            let source = Box::from(message.source.as_str());
            if self.is_delayed {
                drop(schedule.throttled.insert(source, message));
            } else {
                drop(schedule.throttled.remove(&source));
            }
        }
    }
}

fn to_millis(duration: Duration) -> i64 {
    duration.as_millis().try_into().unwrap_or(i64::MAX / 2)
}

/// Continues the period that was running when the gateway stopped. The downtime counts.
///
/// The period began with the last notification, or with the creation of the subscription. Both times are stored anyway,
/// so a schedule costs no extra writes.
pub(super) fn resume(app: &NgsiApp, subscription: &NgsiSubscription) {
    let Some(interval_ms) = subscription.settings().spec.interval.map(to_millis) else { return };
    let period_start_ms = subscription.status().last_attempt_ms().unwrap_or(subscription.created_ms);
    let elapsed_ms = app.clock.now_ms().saturating_sub(period_start_ms);
    // After the clock was set back, the elapsed time is unknown. One early notification is better than none.
    let elapsed_ms = if elapsed_ms < 0 { interval_ms } else { elapsed_ms };
    subscription.schedule().period_start_ms = Some(app.clock.monotonic_ms() - elapsed_ms);
}

/// The timer loop. Runs until the gateway stops.
pub(crate) async fn run(app: Arc<NgsiApp>) {
    let mut delay = Duration::ZERO;
    loop {
        tokio::select! {
            () = app.stopping.cancelled() => return,
            () = app.timer_wakeup.notified() => {}
            () = sleep(delay) => {}
        }
        // Each pass visits all subscriptions, so limit the rate of passes however often the loop is woken.
        sleep(MIN_POLL_INTERVAL).await;
        let mut next_ms = app.clock.monotonic_ms() + to_millis(MAX_POLL_INTERVAL);
        for subscription in app.subscriptions.all() {
            next_ms = process_due(&app, &subscription).await.map_or(next_ms, |due_ms| due_ms.min(next_ms));
        }
        delay = Duration::from_millis((next_ms - app.clock.monotonic_ms()).try_into().unwrap_or_default());
    }
}

/// Queues all delayed messages at shutdown.
pub(crate) async fn flush(app: &NgsiApp) {
    for subscription in app.subscriptions.all() {
        let throttled = std::mem::take(&mut subscription.schedule().throttled);
        enqueue(app, &subscription, throttled.into_values().collect()).await;
    }
}

/// Adds messages to the subscription's topic.
async fn enqueue(app: &NgsiApp, subscription: &NgsiSubscription, messages: Vec<Arc<Message>>) {
    if messages.is_empty() {
        return;
    }
    let notifications = messages.into_iter().map(|message| (subscription.row_id, message)).collect();
    let request = PipelineRequest { notifications, ..PipelineRequest::default() };
    if let Err(error) = app.pipeline.submit(&subscription.topic.tenant, request).await {
        record_loss(app, subscription, &error.to_string()).await;
    }
}

/// Counts a notification that cannot be queued.
async fn record_loss(app: &NgsiApp, subscription: &NgsiSubscription, reason: &str) {
    subscription.record_loss(1, reason, app.clock.now_ms());
    store_status(app, subscription).await;
}

async fn store_status(app: &NgsiApp, subscription: &NgsiSubscription) {
    // If this write fails, the next status write includes the same counts.
    let _ = app.writer.commit_bookkeeping(vec![subscription.status_statement()]).await;
}

/// Queues the notifications that are due for a subscription. Returns the monotonic time of its next check, if any.
async fn process_due(app: &NgsiApp, subscription: &NgsiSubscription) -> Option<i64> {
    let settings = subscription.settings();
    let spec = &settings.spec;
    let now_ms = app.clock.monotonic_ms();
    let expiry_ms = spec.expires_ms.map(|expires_ms| now_ms + app.clock.until_deadline_ms(expires_ms));
    let has_backlog = || app.topics.get(&subscription.topic).is_some_and(|topic| topic.bytes() > 0);
    if expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms) {
        *subscription.schedule() = NotificationSchedule::default();
        if has_backlog() {
            // Wake the consumer so that it drops the backlog. It may be paused or in backoff.
            subscription.changed.notify_one();
        }
        return None;
    }
    if !spec.is_active {
        subscription.schedule().period_start_ms = None;
        return expiry_ms;
    }
    let (throttled, is_due) = {
        let mut schedule = subscription.schedule();
        schedule.is_releasing = schedule.release_ms(spec).is_some_and(|release_ms| release_ms <= now_ms);
        let throttled = if schedule.is_releasing {
            schedule.last_ms = Some(now_ms);
            std::mem::take(&mut schedule.throttled)
        } else {
            BTreeMap::new()
        };
        let due_ms = schedule.due_ms(spec);
        let is_due = due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        if is_due || due_ms.is_none() {
            schedule.period_start_ms = spec.interval.map(|_| now_ms);
        }
        (throttled, is_due)
    };
    let mut messages: Vec<_> = throttled.into_values().collect();
    // Skip the periodic notification while an earlier one is still undelivered.
    if is_due && !has_backlog() {
        match periodic_messages(app, subscription).await {
            Ok(periodic) => messages.extend(periodic),
            Err(error) => record_loss(app, subscription, error.detail()).await,
        }
    }
    enqueue(app, subscription, messages).await;
    let mut schedule = subscription.schedule();
    schedule.is_releasing = false;
    [schedule.release_ms(spec), schedule.due_ms(spec), expiry_ms].into_iter().flatten().min()
}

/// Builds messages with the current state of all matching entities.
async fn periodic_messages(app: &NgsiApp, subscription: &NgsiSubscription) -> Result<Vec<Arc<Message>>, Error> {
    let settings = subscription.settings();
    let selectors = settings.spec.selectors.as_deref().unwrap_or_default();
    let page = EntityPageRequest { offset: 0, limit: app.config.limits.bulk_count, with_count: false };
    let tenant = &subscription.topic.tenant;
    let visibility = settings.visibility(app, tenant);
    let filter: EntityFilter = {
        let settings = settings.clone();
        Arc::new(move |entity| settings.spec.matches(entity))
    };
    let candidates = candidates(selectors);
    let search =
        EntitySearch { tenant: tenant.clone(), visibility: visibility.clone(), candidates, filter: Some(filter) };
    let entity_page = find(app, &search, page).await?;
    if entity_page.total > page.limit {
        record_loss(app, subscription, "more entities match than limits.bulk_count; the newest are left out").await;
    }
    let mut messages = Vec::new();
    for StoredEntity { entity, .. } in &entity_page.entities {
        let related = payload::load_related(app, tenant, &visibility, &settings.spec, entity).await?;
        let content = (Action::Update, settings.render_state(entity, &related));
        let entity_messages = payload::build_messages(subscription, &settings, entity, content, &related);
        if payload::check_size(app, subscription, &entity_messages) {
            messages.extend(entity_messages);
        } else {
            store_status(app, subscription).await;
        }
    }
    Ok(messages)
}
