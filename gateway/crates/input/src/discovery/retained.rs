//! Reads retained announcements and states, a page at a time.
//!
//! They bypass the input's queue. The broker has already stored them, each start reads them again, and in the queue one
//! could end up behind a newer message of its topic.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::raw_message::RawMessage;
use tidegate_broker::{OWN_CLIENT_ID, RetainedSummary};
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, ParsedObject, store_objects};
use tidegate_core::reported::Arrival;
use tidegate_engine::plugin_state::{StateChanges, StateTable};
use tidegate_engine::stateful_calls::call_stateful;
use tidegate_engine::writer::{Change, WriteError};
use tidegate_plugin::{Binding, PluginFault, PluginInstance, StatefulEvent, StatefulInput};
use tidegate_server::mqtt::topics::TopicFilter;

use super::availability::AvailabilityTracker;
use super::entry::{EntryState, has_wildcard};
use super::sessions::DecodedMessage;
use super::shared::Discovery;
use crate::worker::commit::BatchCommitter;
use crate::worker::devices::parse_objects;

/// A page takes a few commits, during which new messages wait.
pub(super) const PAGE_SIZE: usize = 1_000;
/// Of the retained states that a topic with wildcards matches, only the newest are read.
const MAX_STATES_PER_FILTER: usize = 16;

type BoundMessage = (Arc<RawMessage>, Arc<[Binding]>);

/// What remains to be read.
#[derive(Default)]
pub(super) struct RetainedScan {
    /// The filters of announcements, each with the topic after which it continues.
    filters: Vec<(String, Option<String>)>,
    /// The keys of the entries whose states have not been read.
    pub(super) unread_entries: BTreeSet<String>,
    /// The keys of the entries whose rights have to be checked again. That comes first.
    pub(super) unreviewed_entries: BTreeSet<String>,
}

impl RetainedScan {
    pub(super) fn of_everything(discovery: &Discovery, decoder: &PluginInstance) -> Self {
        let mut reviewed = discovery.entries(EntryState::Active);
        reviewed.retain(|entry| entry.has_commands() || entry.state_topics().any(has_wildcard));
        reviewed.extend(discovery.entries(EntryState::Waiting).into_iter().filter(|entry| entry.publisher.is_some()));
        Self {
            unreviewed_entries: reviewed.iter().map(|entry| entry.key().to_owned()).collect(),
            filters: decoder.announcement_filters().iter().map(|filter| (filter.clone(), None)).collect(),
            unread_entries: discovery.entries(EntryState::Active).iter().map(|entry| entry.key().to_owned()).collect(),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.filters.is_empty() && self.unread_entries.is_empty() && self.unreviewed_entries.is_empty()
    }

    pub(super) fn next_page(&mut self, input: &BatchCommitter, discovery: &Discovery) -> Vec<BoundMessage> {
        let Some((filter, after)) = self.filters.pop() else { return self.next_states(input, discovery) };
        let (messages, next) = read(input, &filter, after.as_deref());
        if next.is_some() {
            self.filters.push((filter, next));
        }
        messages.into_iter().map(|message| (message, Arc::default())).collect()
    }

    /// Binds only the unread entries, because thousands of others may share their availability topic.
    fn next_states(&mut self, input: &BatchCommitter, discovery: &Discovery) -> Vec<BoundMessage> {
        let mut by_filter = BTreeMap::<String, Vec<_>>::new();
        for key in std::iter::from_fn(|| self.unread_entries.pop_first()).take(PAGE_SIZE) {
            let Some(entry) = discovery.catalog.read().get(EntryState::Active, &key).cloned() else { continue };
            for filter in entry.state_topics().collect::<BTreeSet<_>>() {
                by_filter.entry(filter.to_owned()).or_default().push(entry.clone());
            }
        }
        let mut by_topic = BTreeMap::new();
        for (filter, entries) in by_filter {
            for message in read_states(input, &filter) {
                let (_, bindings) = by_topic.entry(message.topic.clone()).or_insert((message.clone(), BTreeSet::new()));
                // The values with a rank are presses, and a retained press is long over.
                bindings
                    .extend(entries.iter().flat_map(|entry| entry.bindings(&message.topic, |_, rank| rank.is_none())));
            }
        }
        let mut page: Vec<BoundMessage> =
            by_topic.into_values().map(|(message, bindings)| (message, bindings.into_iter().collect())).collect();
        // If several topics have the same value, the newest must come last.
        page.sort_by_key(|(message, _)| message.time_ms);
        page
    }
}

fn read_states(input: &BatchCommitter, filter: &str) -> Vec<Arc<RawMessage>> {
    let (mut messages, _) = read(input, filter, None);
    // The input does not get these when they are published either.
    messages.retain(|message| !(has_wildcard(filter) && message.topic.starts_with('$')));
    messages.sort_by_key(|message| Reverse(message.time_ms));
    messages.truncate(MAX_STATES_PER_FILTER);
    messages
}

/// Returns a page of retained messages, and the `after` of the next one.
fn read(input: &BatchCommitter, filter: &str, after: Option<&str>) -> (Vec<Arc<RawMessage>>, Option<String>) {
    // A retained message belongs to no session.
    if input.queue.sessions().is_some() {
        return (Vec::new(), None);
    }
    let Ok(filter) = TopicFilter::parse(filter) else { return (Vec::new(), None) };
    let (mut page, next) = input.context.app.broker.retained(&input.queue.tenant, &filter, after, PAGE_SIZE);
    // Inputs do not receive what the gateway itself publishes.
    page.retain(|retained| {
        let is_own = retained.publisher.as_ref().is_some_and(|publisher| *publisher.user == *OWN_CLIENT_ID);
        !is_own && !input.queue.is_own_topic(&retained.message.topic)
    });
    let to_raw = |RetainedSummary { message, time_ms, publisher }| RawMessage {
        topic: message.topic.clone(),
        client_id: publisher.as_ref().map(|publisher| publisher.client_id.to_string()).unwrap_or_default(),
        payload: message.payload.clone(),
        time_ms,
        properties: Vec::new(),
        transport: "mqtt".to_owned(),
        user: publisher.map(|publisher| publisher.user.to_string()),
        is_replay: true,
        is_resent: false,
        max_delay_ms: 0,
    };
    (page.into_iter().map(to_raw).map(Arc::new).collect(), next)
}

/// Leaves out the messages on which the decoder fails, and reports them as a notice.
pub(super) async fn decode(
    input: &BatchCommitter,
    decoder: &PluginInstance,
    mut page: &[BoundMessage],
) -> Result<Vec<DecodedMessage>, WriteError> {
    let to_input = |(message, bindings): &BoundMessage| StatefulInput {
        source: message.topic.as_str().into(),
        state: Bytes::new(),
        now_ms: message.time_ms,
        event: StatefulEvent::Bound(message.clone(), bindings.clone()),
    };
    let mut decoded = Vec::with_capacity(page.len());
    // The pool ends a decoder's batch when it takes long.
    while !page.is_empty() {
        let inputs = page.iter().map(to_input).collect();
        let results = call_stateful(&input.context.app.plugins, decoder, None, inputs, |_| Ok(())).await;
        let mut evaluated = 0;
        for ((message, _), result) in page.iter().zip(results) {
            match result {
                Ok(outcome) => decoded.push((message.clone(), outcome)),
                Err(PluginFault::Stopped | PluginFault::Loading) => break,
                Err(fault) => report_fault(input, message, &fault),
            }
            evaluated += 1;
        }
        if evaluated == 0 {
            return Err(WriteError::Stopping);
        }
        page = &page[evaluated..];
    }
    Ok(decoded)
}

fn report_fault(input: &BatchCommitter, message: &RawMessage, fault: &PluginFault) {
    let text = format!("the retained message on '{}' is left out: {fault}", message.topic);
    input.queue.notices.report("discovery:retained", &text, input.context.app.clock.now_ms());
}

/// Stores current values without history. A retained state creates no device, because it may have outlived its own.
///
/// What availability topics have said joins the input's next commit. Until then, the broker has it on disk.
pub(super) async fn store_values(
    input: &BatchCommitter,
    states: &mut StateTable,
    decoded: &[DecodedMessage],
) -> Result<(), ApiError> {
    let app = &input.context.app;
    let find = |kind: &str, value: &str| app.inventory.find_external_id(&input.queue.tenant, kind, value);
    let mut objects = Vec::new();
    let mut reports = Vec::new();
    let mut changes = StateChanges::default();
    for (message, outcome) in decoded {
        let arrival =
            Arrival { received_ms: message.time_ms, is_retained: true, skips_history: true, ..Arrival::default() };
        let parsed = parse_objects(outcome, message.time_ms, &app.config);
        for (id, object) in parsed.inspect_err(|fault| report_fault(input, message, fault)).unwrap_or_default() {
            if let (Some(device), ParsedObject::Measurement(_)) = (find(&id.kind, &id.value), &object) {
                objects.push((device, object.with_arrival(arrival)));
            }
        }
        let tracker = AvailabilityTracker { app, queue: &input.queue, states };
        let availability = tracker.track(&mut changes, message, outcome, true);
        for reported in outcome.values.iter().chain(&availability) {
            let kind = reported.external_id_type.as_deref().unwrap_or(SERIAL_TYPE);
            let Some(device) = find(kind, &reported.external_id) else { continue };
            let values = reported.values.clone();
            reports.push((device, DiscreteReport { time_ms: reported.time_ms, values, has_objects: false, arrival }));
        }
    }
    states.add_uncommitted(changes);
    if !objects.is_empty() || !reports.is_empty() {
        let now_ms = app.clock.now_ms();
        store_objects(app, &input.caller, objects, &mut reports, Change::default(), BatchOrigin::Decoded, now_ms)
            .await?;
    }
    Ok(())
}
