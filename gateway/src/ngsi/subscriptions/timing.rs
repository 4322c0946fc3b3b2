//! Timer-driven notifications: periodic ones, and those delayed by throttling.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::subscription::Meaning;
use super::{Subscription, notice};
use crate::base::message::{Action, Message};
use crate::engine::pipeline::PipelineRequest;
use crate::ngsi::App;
use crate::ngsi::entities::Stored;
use crate::ngsi::entities::listing::{Page, find};
use crate::ngsi::entities::scan::{Filter, Search};
use crate::ngsi::entities::selection::candidates;
use crate::ngsi::error::Error;

/// The limit on entities with a delayed message per subscription. Further messages are sent at once.
const HELD_BACK: usize = 1_000;
/// The longest sleep between two passes over the subscriptions.
const LONGEST: Duration = Duration::from_secs(3_600);
const SHORTEST: Duration = Duration::from_millis(10);

/// The throttling and periodic state of one subscription. Times are from [`crate::base::clock::Clock::running_ms`].
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// When the last notification was queued.
    last_ms: Option<i64>,
    /// The latest delayed message for each entity.
    news: BTreeMap<Box<str>, Arc<Message>>,
    /// Set while delayed messages are being queued, so that newer ones do not overtake them.
    is_telling: bool,
    /// The start of the current period. The next periodic notification is due at its end.
    period_ms: Option<i64>,
}

impl Waiting {
    /// When the delayed messages may be sent.
    fn release_ms(&self, meaning: &Meaning) -> Option<i64> {
        let pause = meaning.throttling.map_or(0, millis);
        self.last_ms.filter(|_| !self.news.is_empty()).map(|last_ms| last_ms + pause)
    }

    /// When the next periodic notification is due.
    fn due_ms(&self, meaning: &Meaning) -> Option<i64> {
        Some(self.period_ms? + millis(meaning.interval?))
    }
}

/// Messages for a throttled subscription whose change is not committed yet.
pub(crate) struct Throttled {
    subscription: Arc<Subscription>,
    news: Vec<Arc<Message>>,
    /// Whether the messages are delayed because the last notification is too recent.
    pub(crate) is_held: bool,
    /// Older delayed messages about the same entities. They are restored if the commit fails.
    superseded: Vec<Arc<Message>>,
}

impl Throttled {
    /// Decides whether to delay the messages. Returns `None` if the subscription has no throttling and no delayed
    /// messages.
    pub(crate) fn new(
        subscription: &Arc<Subscription>,
        now_ms: i64,
        news: impl Iterator<Item = Arc<Message>>,
    ) -> Option<Self> {
        let pause = subscription.terms().meaning.throttling.map(millis);
        let mut waiting = subscription.waiting();
        if pause.is_none() && waiting.news.is_empty() && !waiting.is_telling {
            return None;
        }
        let news: Vec<_> = news.collect();
        // Remove older messages about the same entities, so that they are not sent after these.
        let superseded = news.iter().filter_map(|news| waiting.news.remove(news.source.as_str())).collect();
        let is_early = waiting.last_ms.zip(pause).is_some_and(|(last_ms, pause)| now_ms < last_ms + pause);
        let is_held = waiting.is_telling || is_early && waiting.news.len() + news.len() <= HELD_BACK;
        // Messages that are sent early because of the limit do not postpone the delayed ones.
        if !is_held && !is_early {
            waiting.last_ms = Some(now_ms);
        }
        drop(waiting);
        Some(Self { subscription: subscription.clone(), news, is_held, superseded })
    }

    /// Records the messages if their change was committed, and otherwise restores the superseded ones.
    pub(crate) fn settle(self, is_stored: bool) {
        let mut waiting = self.subscription.waiting();
        if !is_stored {
            for old in self.superseded {
                waiting.news.entry(old.source.as_str().into()).or_insert(old);
            }
            return;
        }
        for news in self.news {
            let source = Box::from(news.source.as_str());
            if self.is_held { drop(waiting.news.insert(source, news)) } else { drop(waiting.news.remove(&source)) }
        }
    }
}

fn millis(duration: Duration) -> i64 {
    duration.as_millis().try_into().unwrap_or(i64::MAX / 2)
}

/// Continues the period that was running when the gateway stopped. The downtime counts.
///
/// The period began with the last notification, or with the creation of the subscription. Both times are stored anyway,
/// so a schedule costs no extra writes.
pub(super) fn resume(app: &App, subscription: &Subscription) {
    let Some(interval_ms) = subscription.terms().meaning.interval.map(millis) else { return };
    let began_ms = subscription.status().last_attempt_ms().unwrap_or(subscription.created_ms);
    let elapsed_ms = app.clock.now_ms().saturating_sub(began_ms);
    // After the clock was set back, the elapsed time is unknown. One early notification is better than none.
    let elapsed_ms = if elapsed_ms < 0 { interval_ms } else { elapsed_ms };
    subscription.waiting().period_ms = Some(app.clock.running_ms() - elapsed_ms);
}

/// The timer loop. Runs until the gateway stops.
pub(crate) async fn run(app: Arc<App>) {
    let mut pause = Duration::ZERO;
    loop {
        tokio::select! {
            () = app.stopping.cancelled() => return,
            () = app.timing.notified() => {}
            () = sleep(pause) => {}
        }
        // Each pass visits all subscriptions, so limit the rate of passes however often the loop is woken.
        sleep(SHORTEST).await;
        let mut next_ms = app.clock.running_ms() + millis(LONGEST);
        for subscription in app.subscriptions.all() {
            next_ms = look_after(&app, &subscription).await.map_or(next_ms, |own_ms| own_ms.min(next_ms));
        }
        pause = Duration::from_millis((next_ms - app.clock.running_ms()).try_into().unwrap_or_default());
    }
}

/// Queues all delayed messages at shutdown.
pub(crate) async fn settle(app: &App) {
    for subscription in app.subscriptions.all() {
        let news = std::mem::take(&mut subscription.waiting().news);
        tell(app, &subscription, news.into_values().collect()).await;
    }
}

/// Adds messages to the subscription's topic.
async fn tell(app: &App, subscription: &Subscription, messages: Vec<Arc<Message>>) {
    if messages.is_empty() {
        return;
    }
    let notices = messages.into_iter().map(|message| (subscription.row, message)).collect();
    let request = PipelineRequest { notifications: notices, ..PipelineRequest::default() };
    if let Err(error) = app.pipeline.submit(&subscription.topic.tenant, request).await {
        lose(app, subscription, &error.to_string()).await;
    }
}

/// Counts a notification that cannot be queued.
async fn lose(app: &App, subscription: &Subscription, reason: &str) {
    subscription.lose(1, reason, app.clock.now_ms());
    store_status(app, subscription).await;
}

async fn store_status(app: &App, subscription: &Subscription) {
    // If this write fails, the next status write includes the same counts.
    let _ = app.writer.commit_bookkeeping(vec![subscription.status_row()]).await;
}

/// Queues the notifications that are due for a subscription. Returns when to check it again.
async fn look_after(app: &App, subscription: &Subscription) -> Option<i64> {
    let terms = subscription.terms();
    let meaning = &terms.meaning;
    let now_ms = app.clock.running_ms();
    let end_ms = meaning.expires_ms.map(|expires_ms| now_ms + expires_ms - app.clock.now_ms());
    let has_queue = || app.topics.get(&subscription.topic).is_some_and(|topic| topic.bytes() > 0);
    if end_ms.is_some_and(|end_ms| end_ms <= now_ms) {
        *subscription.waiting() = Waiting::default();
        if has_queue() {
            // Wake the consumer so that it drops the backlog. It may be paused or in backoff.
            subscription.changed.notify_one();
        }
        return None;
    }
    if !meaning.is_active {
        subscription.waiting().period_ms = None;
        return end_ms;
    }
    let (news, is_due) = {
        let mut waiting = subscription.waiting();
        waiting.is_telling = waiting.release_ms(meaning).is_some_and(|release_ms| release_ms <= now_ms);
        let news = if waiting.is_telling {
            waiting.last_ms = Some(now_ms);
            std::mem::take(&mut waiting.news)
        } else {
            BTreeMap::new()
        };
        let due_ms = waiting.due_ms(meaning);
        let is_due = due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        if is_due || due_ms.is_none() {
            waiting.period_ms = meaning.interval.map(|_| now_ms);
        }
        (news, is_due)
    };
    let mut messages: Vec<_> = news.into_values().collect();
    // Skip the periodic notification while an earlier one is still undelivered.
    if is_due && !has_queue() {
        match periodic(app, subscription).await {
            Ok(more) => messages.extend(more),
            Err(error) => lose(app, subscription, error.detail()).await,
        }
    }
    tell(app, subscription, messages).await;
    let mut waiting = subscription.waiting();
    waiting.is_telling = false;
    [waiting.release_ms(meaning), waiting.due_ms(meaning), end_ms].into_iter().flatten().min()
}

/// Builds messages with the current state of all matching entities.
async fn periodic(app: &App, subscription: &Subscription) -> Result<Vec<Arc<Message>>, Error> {
    let terms = subscription.terms();
    let selectors = terms.meaning.selectors.as_deref().unwrap_or_default();
    let page = Page { offset: 0, limit: app.config.limits.bulk_count, counts: false };
    let tenant = &subscription.topic.tenant;
    let visibility = terms.visibility(app, tenant);
    let filter: Filter = {
        let terms = terms.clone();
        Arc::new(move |entity| terms.meaning.selects(entity))
    };
    let candidates = candidates(selectors);
    let search = Search { tenant: tenant.clone(), visibility: visibility.clone(), candidates, filter: Some(filter) };
    let found = find(app, &search, page).await?;
    if found.total > page.limit {
        lose(app, subscription, "more entities match than limits.bulk_count; the newest are left out").await;
    }
    let mut messages = Vec::new();
    for Stored { entity, .. } in &found.entities {
        let related = notice::related(app, tenant, &visibility, &terms.meaning, entity).await?;
        let news = (Action::Update, terms.state(entity, &related));
        let own = notice::messages(subscription, &terms, entity, news, &related);
        if notice::admit(app, subscription, &own) {
            messages.extend(own);
        } else {
            store_status(app, subscription).await;
        }
    }
    Ok(messages)
}
