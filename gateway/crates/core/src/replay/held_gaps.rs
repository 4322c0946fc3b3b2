//! Brings back the held messages that wait in history, once their queue has space for them.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::message::Message;
use tidegate_engine::backlog::{GapRecords, HeldGap, Topic};
use tidegate_engine::held_retries::drop_held;
use tidegate_engine::losses::{Loss, LossReason};
use tidegate_engine::writer::Change;
use tidegate_server::http::caller::Caller;
use tidegate_store::{StoreError, WriteEffect};
use tokio::time::sleep;

use super::background::run_at_low_priority;
use super::history_page::{HistorySelection, Record, position_before};
use super::history_reader::{BatchLimits, HistoryReader, to_messages};
use super::plan::{ALL_TIMES, ReplaySubject};
use crate::App;
use crate::error::ApiError;

const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after the store has failed.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Runs until the gateway stops. `base_url` starts the links in the bodies.
pub async fn restore_held_messages(app: Arc<App>, base_url: String) {
    let restore_all = async {
        loop {
            let mut delay = SCAN_INTERVAL;
            for (topic, subscription) in app.topics.with_held_gaps() {
                match restore_oldest(&app, &base_url, &topic, subscription).await {
                    Ok(true) => delay = Duration::ZERO,
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(%error, subscription, "cannot bring held messages back from history");
                        sleep(RETRY_DELAY).await;
                    }
                }
            }
            sleep(delay).await;
        }
    };
    app.stopping.run_until_cancelled(restore_all).await;
}

/// Holds the messages of a subscription's oldest gap again, and retries them. Returns whether it has done so.
async fn restore_oldest(app: &Arc<App>, base_url: &str, topic: &Arc<Topic>, id: u64) -> Result<bool, ApiError> {
    let tenant = &topic.key().tenant;
    let subject = ReplaySubject::of_ids(app, tenant, std::iter::once(id));
    let Some(route) = subject.routes.first() else {
        if app.routes.get(tenant, id).is_none() {
            drop_held(&app.writer, topic, &[id], "subscription_deleted").await?;
        }
        return Ok(false);
    };
    let Some(held) = HeldGap::oldest(&app.store, id).await? else {
        topic.count_held_in_history(id, i64::MIN);
        return Ok(false);
    };
    if !topic.has_space_for(&held) || subject.waits_for_plugin(app) {
        return Ok(false);
    }
    let reading = {
        let app = app.clone();
        let caller = Caller::internal(tenant, base_url);
        let selection = subject.history_selection(&app);
        let records = held.gap.records.clone();
        async move || read_messages(&app, &caller, selection, &records)
    };
    let selector = subject.selector(app);
    let mut messages = Vec::new();
    for message in run_at_low_priority(app, reading).await?? {
        // A message whose subscriptions cannot be determined counts as lacking.
        let selected = selector(&message, &|_, _| false).unwrap_or_default();
        messages.extend(selected.into_iter().map(|(_, kind)| held.hold_again(&app.topics, route, &message, kind)));
    }
    let lacking = held.gap.messages.saturating_sub(messages.len() as u64);
    let change = Change {
        effect: WriteEffect::Bookkeeping,
        statements: vec![held.delete_statement()],
        messages,
        losses: vec![Loss::of_queue(topic.key(), LossReason::NotInHistory, lacking, held.gap.arrivals.clone())],
        ..Change::default()
    };
    app.writer.commit(change).await?;
    topic.count_held_in_history(id, -held.gap.messages.cast_signed());
    app.pipeline.release_due(tenant, id).await;
    Ok(true)
}

fn read_messages(
    app: &App,
    caller: &Caller,
    selection: HistorySelection,
    GapRecords { ids, times, .. }: &GapRecords,
) -> Result<Vec<Arc<Message>>, StoreError> {
    let whole_page = BatchLimits { records: usize::MAX, end_ms: i64::MAX, has_one_timestamp_per_device: false };
    let mut reader = HistoryReader::new(selection, position_before(ALL_TIMES.start), times.iter());
    let mut messages = Vec::new();
    while !reader.is_at_end() {
        reader.next_time_ms(app)?;
        for together in reader.take(&whole_page).chunk_by(Record::is_continued_by) {
            if together.iter().any(|record| ids.contains(record.position.id)) {
                messages.extend(to_messages(app, caller, together).into_iter().map(|past| past.message));
            }
        }
    }
    messages.retain(|message| message.record.is_some_and(|record| ids.contains(record.id)));
    Ok(messages)
}
