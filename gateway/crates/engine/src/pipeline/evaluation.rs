//! The messages of one batch as they pass through the plugins, with the state that these have changed.
//!
//! Each plugin gets the whole batch before the next one gets any of it. These rules make the outcome the same as for
//! one message after the other:
//!
//! - As soon as a message is held, so are the later ones of its source, and no further plugin sees them.
//! - Filters are never repeated. A held message is stored with the number of filters that it has passed, in the same
//!   commit as their state.
//! - Transforms and processors are repeated from the original, so their state changes are undone if the message is
//!   held. Keys are shared between sources, so a message that may have read undone keys is held too.
//! - Nothing is undone for a message that is set aside, because the later ones build on its changes. A retry starts
//!   after the last processor, and reuses the results of the transforms that have state.
//! - What a transform keeps in its instance cannot be undone. Its result is stored instead (`remembered_results.rs`).

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use tidegate_base::text::shorten;
use tidegate_plugin::{PluginFault, PluginInstance, World};

use super::remembered_results::RememberedResults;
use super::{PipelineState, RouteOutcome, RoutedMessage};
use crate::backlog::{HeldMetadata, SetAside, TopicKey};
use crate::consumer::{self, Slot};
use crate::subscription_state::{
    CallContext, CallStore, StateScope, StateTransaction, SubscriptionState, TransactionKind, WriteOrigin,
};

const MAX_ERROR_CHARS: usize = 500;

pub(super) struct Evaluation {
    pub(super) routed: Vec<RoutedMessage>,
    pub(super) transactions: Transactions,
    pub(super) remembered: RememberedResults,
}

/// The state changes of a batch, by commit. A transaction is created when a plugin first needs it.
pub(super) struct Transactions {
    /// One for each request, or one for all.
    entries: Vec<(TransactionKind, Option<StateTransaction>)>,
    replay: Option<ReplayContext>,
}

/// What replaces the subscriptions' states and the clock in a replay.
#[derive(Clone)]
pub(super) struct ReplayContext {
    /// By subscription.
    pub(super) states: Arc<BTreeMap<u64, Arc<SubscriptionState>>>,
    /// By [`RoutedMessage::request_index`].
    pub(super) times_ms: Arc<[i64]>,
}

impl Transactions {
    /// For requests, each of which succeeds or fails on its own.
    pub(super) fn per_request(kinds: impl Iterator<Item = TransactionKind>) -> Self {
        Self { entries: kinds.map(|kind| (kind, None)).collect(), replay: None }
    }

    /// For releases and timers, which are one commit.
    pub(super) fn single() -> Self {
        Self { entries: vec![(TransactionKind::Internal, None)], replay: None }
    }

    pub(super) fn for_replay(context: ReplayContext) -> Self {
        Self { replay: Some(context), ..Self::single() }
    }

    /// In a replay, the time at which the message counts as arriving.
    pub(super) fn replay_time_ms(&self, routed: &RoutedMessage) -> Option<i64> {
        Some(self.replay.as_ref()?.times_ms[routed.request_index])
    }

    fn of(&mut self, routed: &RoutedMessage) -> &StateTransaction {
        let index = if self.entries.len() == 1 { 0 } else { routed.request_index };
        let (kind, transaction) = &mut self.entries[index];
        transaction.get_or_insert_with(|| StateTransaction::new(*kind))
    }

    fn iter(&self) -> impl Iterator<Item = &StateTransaction> {
        self.entries.iter().filter_map(|(_, transaction)| transaction.as_ref())
    }

    pub(super) fn has_writes(&self) -> bool {
        self.iter().any(StateTransaction::has_writes)
    }

    /// Takes the transaction of a request, or with 0 the single one.
    pub(super) fn take(&mut self, index: usize) -> Option<StateTransaction> {
        self.entries[index].1.take()
    }

    pub(super) fn undo(&self, is_undone: impl Fn(WriteOrigin) -> bool) {
        self.iter().for_each(|transaction| transaction.undo(&is_undone));
    }
}

/// The topics and slots in which this batch holds messages. Later messages of these slots must be held too.
#[derive(Default)]
pub(super) struct NewlyHeld(pub(super) HashSet<(Arc<TopicKey>, Slot)>);

impl NewlyHeld {
    /// Records the slot of a held message, and holds a message that is not dropped if its slot is already recorded.
    pub(super) fn track(&mut self, routed: &mut RoutedMessage) {
        match routed.outcome {
            RouteOutcome::Held => self.insert(routed),
            RouteOutcome::Passed | RouteOutcome::SetAside(_) if self.contains(routed) => {
                routed.outcome = RouteOutcome::Held;
            }
            RouteOutcome::Passed | RouteOutcome::SetAside(_) | RouteOutcome::Dropped | RouteOutcome::Discarded => {}
        }
    }

    pub(super) fn insert(&mut self, routed: &RoutedMessage) {
        self.0.insert(Self::queue_of(routed));
    }

    pub(super) fn contains(&self, routed: &RoutedMessage) -> bool {
        !self.0.is_empty() && self.0.contains(&Self::queue_of(routed))
    }

    pub(super) fn queue_of(routed: &RoutedMessage) -> (Arc<TopicKey>, Slot) {
        (routed.route.topic.clone(), consumer::slot_of(&routed.original.source))
    }
}

/// Holds the messages that are behind a held one, so that no further plugin sees them before it.
pub(super) fn hold_followers(routed: &mut [RoutedMessage]) {
    let mut newly_held = NewlyHeld::default();
    routed.iter_mut().filter(|routed| !routed.is_only_watched).for_each(|routed| newly_held.track(routed));
}

/// A plugin's position in a route, and the scope of its state there.
#[derive(Clone, Copy)]
pub(super) struct StatefulStep {
    pub(super) world: World,
    pub(super) step: usize,
    pub(super) scope: StateScope,
}

impl PipelineState {
    /// Returns the store for calling `instance` with these messages, which all have the same route. There is none if
    /// their subscription has been deleted.
    pub(super) fn call_store<'a>(
        &self,
        instance: &PluginInstance,
        StatefulStep { world, step, scope }: StatefulStep,
        messages: impl Iterator<Item = &'a RoutedMessage>,
        transactions: &mut Transactions,
    ) -> Option<CallStore> {
        let mut messages = messages.peekable();
        let route = &messages.peek()?.route;
        let state = match &transactions.replay {
            Some(replay) => replay.states.get(&route.id)?.clone(),
            None => self.routes.state(&route.topic.tenant, route.id)?,
        };
        let now_ms = self.topics.now_ms();
        let to_call = |routed: &RoutedMessage| CallContext {
            transaction: Arc::clone(transactions.of(routed).handle()),
            origin: WriteOrigin { message: routed.number, world, step },
            now_ms: transactions.replay_time_ms(routed).or(routed.arrived_ms).unwrap_or(now_ms),
            is_read_only: routed.is_late || routed.is_only_watched,
        };
        let calls = messages.map(to_call).collect();
        Some(CallStore { state, scope, instance: instance.clone(), limits: self.limits.state, calls })
    }
}

impl Evaluation {
    pub(super) fn new(mut routed: Vec<RoutedMessage>, transactions: Transactions) -> Self {
        for (number, routed) in routed.iter_mut().enumerate() {
            routed.number = number;
        }
        Self { routed, transactions, remembered: RememberedResults::default() }
    }

    /// The number of plugins of this world in the longest route.
    pub(super) fn step_count(&self, world: World) -> usize {
        self.routed.iter().map(|routed| routed.route.instances(world).len()).max().unwrap_or_default()
    }

    /// Ends the evaluation. Afterwards either all results of a message are held or none, and no state remains of the
    /// transforms of held messages.
    pub(super) fn settle(&mut self) {
        if !self.routed.iter().any(|routed| routed.outcome == RouteOutcome::Held) {
            return;
        }
        let key_writers = self.transactions.iter().flat_map(StateTransaction::key_writers);
        let key_writers: HashSet<usize> =
            key_writers.filter(|origin| origin.world == World::Transform).map(|origin| origin.message).collect();
        let mut held_queues = NewlyHeld::default();
        let mut routes_with_undone_keys = HashSet::new();
        let mut undone = HashSet::new();
        for results in self.routed.chunk_by_mut(|result, next| result.number == next.number) {
            let first = &results[0];
            let is_held = results.iter().any(|result| result.outcome == RouteOutcome::Held);
            if first.is_only_watched || !(is_held || first.has_passed_filters()) {
                continue;
            }
            let has_read_undone_keys = first.has_passed_filters() && routes_with_undone_keys.contains(&first.route.id);
            if !is_held && !has_read_undone_keys && !held_queues.contains(first) {
                continue;
            }
            held_queues.insert(first);
            undone.insert(first.number);
            if key_writers.contains(&first.number) {
                routes_with_undone_keys.insert(first.route.id);
            }
            for result in results {
                result.outcome = RouteOutcome::Held;
                result.has_read_undone_keys = has_read_undone_keys;
            }
        }
        self.transactions.undo(|origin| origin.world == World::Transform && undone.contains(&origin.message));
    }
}

impl PipelineState {
    /// What is stored with a message that is held or set aside.
    pub(super) fn held_metadata(&self, routed: &RoutedMessage, remembered: &RememberedResults) -> HeldMetadata {
        let (message, first_transform) = routed.retry_start();
        let set_aside =
            |position| SetAside { plugins: routed.route.plugins_fingerprint(), position, is_overtaken: routed.is_late };
        HeldMetadata {
            subscription: routed.route.id,
            step: plugin_index(routed.step),
            processors: plugin_index(routed.route.processors_before(first_transform)),
            api: message.api.clone(),
            kind: message.kind.clone(),
            time: message.time.clone(),
            record: routed.original.record,
            arrived_ms: Some(routed.arrived_ms.unwrap_or_else(|| self.topics.now_ms())),
            results: remembered.to_store(routed),
            error: routed.error(),
            set_aside: if let RouteOutcome::SetAside(position) = routed.outcome {
                Some(set_aside(position))
            } else {
                None
            },
        }
    }
}

impl RoutedMessage {
    /// Why a plugin has failed on this message, unless it has only not been evaluated yet.
    pub(super) fn error(&self) -> Option<String> {
        let fault =
            self.fault.as_deref().filter(|fault| !matches!(fault, PluginFault::Stopped | PluginFault::Loading))?;
        Some(shorten(&fault.to_string(), MAX_ERROR_CHARS).into_owned())
    }
}

/// An index or a count of a route's plugins in its stored size.
pub(super) fn plugin_index(index: usize) -> u8 {
    u8::try_from(index).expect("invariant: a subscription has few plugins")
}
