//! The connections of a consumer: which messages each has in flight, and which it gets next.
//!
//! The window is per connection, so a client that stops acknowledging does not stall the other clients of a shared
//! consumer.
//!
//! If every member of a shared consumer looked for itself, each message would cost a claim by all of them. So the group
//! reads ahead for its idle members, and only those that have got a message are woken.

mod slot_queues;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use tidegate_base::fast_hash::FastHashMap;

use self::slot_queues::SlotQueues;
use super::source_slot::{Slot, hash, mix_bits};
use crate::id_map::IdMap;

/// Limit on open messages: those that the group has read from the topic and that are not acknowledged. At this limit, a
/// member with a full window blocks the others, unless the group is not pipelined; see `slot_queues.rs`.
pub(crate) const MAX_OPEN_MESSAGES: usize = 10_000;
/// Above this fraction of the open messages, a group without pipelining opens only the next message of each source.
const CROWDED_FRACTION: usize = 10;

/// The properties of a message that a group needs to assign it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MessageRef {
    /// The message id.
    pub(crate) id: u64,
    /// The hash of the message's source.
    pub(crate) slot: Slot,
    /// Size of the stored message in bytes.
    pub(crate) len: u32,
    /// Where the message comes from.
    pub(crate) origin: MessageOrigin,
}

/// Decides whether a group can read a message again, and which messages a retry of it holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageOrigin {
    /// A persistent topic, in which the group can find the message again.
    Backlog,
    /// Any other message that keeps its order with those of the topic, such as a gap message or a dead letter.
    Other,
    /// A replay that a person has started. Its messages keep their order, but do not hold back live ones.
    Replay,
}

/// Whether a consumer has one connection or several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerKind {
    /// A single connection.
    Exclusive,
    /// Several connections, each of which gets a share of the sources.
    Shared,
}

/// Limits of a consumer group.
#[derive(Clone, Copy, Debug)]
pub struct GroupLimits {
    /// Limit on unacknowledged messages per member.
    pub window: usize,
    /// Limit on connections.
    pub max_members: usize,
}

/// Why a client cannot join a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The exclusive consumer already has a connection.
    #[error("the consumer is already connected")]
    Exclusive,
    /// Shared and exclusive connections cannot be mixed.
    #[error("shared and exclusive clients cannot connect to the same consumer")]
    KindMismatch,
    /// One member wants one message of each source at a time, and another does not.
    #[error("all clients of a shared consumer must use the same format and the same value of pipeline")]
    PipeliningMismatch,
    /// Another member has the same name.
    #[error("a client with this name is already connected")]
    DuplicateName,
    /// The group has reached its member limit.
    #[error("the consumer has reached its maximum number of clients (limits.clients_per_consumer)")]
    Full,
}

/// The outcome of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckOutcome {
    /// The message is not in flight at this member.
    Unknown,
    /// The message is now acknowledged.
    Done {
        /// Whether other members may now be able to claim messages.
        wake_others: bool,
    },
}

/// Identifies a member within its group.
pub(crate) type MemberId = u64;

/// Assigns a consumer's messages to its connections, which are the members of the group.
///
/// A rendezvous hash assigns each source to a member, so a member that joins or leaves moves only its own sources. A
/// source moves to a new member only when none of its messages is in flight at the old one. Until then its next
/// messages wait, while those of other sources continue.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerGroup {
    kind: ConsumerKind,
    limits: GroupLimits,
    max_open: usize,
    /// All messages below this id have been read from the topic: each is in `open`, acknowledged, or
    /// left unread by `slot_queues`.
    next_id: u64,
    members: BTreeMap<MemberId, Member>,
    /// The members that had nothing left to claim, and have got no message since.
    idle: BTreeSet<MemberId>,
    /// The members that have ceased to be idle since [`ConsumerGroup::pop_woken`].
    woken: BTreeSet<MemberId>,
    last_member_id: MemberId,
    peak_members: usize,
    open: IdMap<OpenMessage>,
    /// The number of messages that were claimed so far.
    claim_count: u64,
    /// No message from this id on has been claimed.
    claimed_below: u64,
    /// No message from this id on may be claimed for now.
    withheld_from: Option<u64>,
    /// The messages that wait for their retry.
    delayed: BTreeSet<u64>,
    /// The messages below this id are discarded, also the unread ones that the topic keeps for other consumers.
    discarded_below: u64,
    /// The slots with messages in flight. Always empty for an exclusive consumer.
    in_flight_slots: FastHashMap<Slot, InFlightSlot>,
    /// Cached results of the rendezvous hash, and the exceptions of [`ConsumerGroup::decline`]. Cleared when a member joins or leaves.
    owners: FastHashMap<Slot, MemberId>,
    /// Present if the group sends one message of each source at a time.
    slot_queues: Option<SlotQueues>,
}

#[derive(Clone, Debug)]
struct Member {
    name: Box<str>,
    hash: u64,
    /// Messages that this member can claim, in ascending order.
    ready: IdMap<()>,
    in_flight: usize,
    /// The size of the smallest message that was too large for this member.
    declined_len: u32,
}

/// A message that the group has read from the topic and that is not acknowledged.
#[derive(Clone, Debug)]
struct OpenMessage {
    slot: Slot,
    len: u32,
    /// The member to which the message is in flight.
    delivered_to: Option<MemberId>,
    /// The group's `claim_count` when the message was last claimed.
    claim_number: u64,
}

#[derive(Clone, Debug)]
struct InFlightSlot {
    /// The only member that has messages of this slot in flight.
    member: MemberId,
    /// Number of messages in flight. At least 1.
    count: usize,
    /// Messages of this slot for its new member. They are sent once the old member has acknowledged its messages.
    waiting: IdMap<()>,
}

impl ConsumerGroup {
    /// Creates an empty group that needs every message from `next_id` on. [`ConsumerGroup::offer`] adds older ones.
    #[must_use]
    pub(crate) fn new(kind: ConsumerKind, limits: GroupLimits, next_id: u64) -> Self {
        Self {
            kind,
            limits,
            max_open: MAX_OPEN_MESSAGES,
            next_id,
            members: BTreeMap::new(),
            idle: BTreeSet::new(),
            woken: BTreeSet::new(),
            last_member_id: 0,
            peak_members: 0,
            open: IdMap::new(),
            claim_count: 0,
            claimed_below: 0,
            withheld_from: None,
            delayed: BTreeSet::new(),
            discarded_below: 0,
            in_flight_slots: FastHashMap::default(),
            owners: FastHashMap::default(),
            slot_queues: None,
        }
    }

    /// Makes a new group send one message of each source at a time. The `delayed` messages wait for
    /// [`ConsumerGroup::resume`].
    pub(crate) fn disable_pipelining(&mut self, delayed: impl Iterator<Item = u64>) {
        self.delayed.extend(delayed);
        self.slot_queues = Some(SlotQueues::default());
    }

    pub(crate) fn kind(&self) -> ConsumerKind {
        self.kind
    }

    /// Whether several messages of a source can be in flight.
    pub(crate) fn is_pipelined(&self) -> bool {
        self.slot_queues.is_none()
    }

    /// Whether the group has no members.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Number of connected members.
    #[must_use]
    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.members.keys().copied()
    }

    /// The highest number of members that the group has had at a time.
    pub(crate) fn peak_members(&self) -> usize {
        self.peak_members
    }

    /// The next id to read from the topic.
    #[must_use]
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id
    }

    /// The id and size of each open message, in ascending order. A pipelined group and that of a non-persistent topic
    /// have no other unacknowledged messages below [`ConsumerGroup::next_id`].
    pub(crate) fn open_messages(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        self.open.iter().map(|(id, open)| (id, open.len))
    }

    /// No message from this id on has been sent to a member.
    pub(crate) fn claimed_below(&self) -> u64 {
        self.claimed_below
    }

    /// Keeps the members from claiming the messages from an id on, or ends that. Returns the previous id.
    pub(crate) fn withhold_from(&mut self, first_id: Option<u64>) -> Option<u64> {
        std::mem::replace(&mut self.withheld_from, first_id)
    }

    /// The slots with a message that waits for its retry.
    pub(crate) fn delayed_slots(&self) -> impl Iterator<Item = Slot> {
        self.delayed.iter().filter_map(|id| Some(self.open.get(*id)?.slot))
    }

    pub(crate) fn in_flight_count(&self, member: MemberId) -> usize {
        self.members.get(&member).map_or(0, |member| member.in_flight)
    }

    /// The messages in flight at `member`, in the order in which they were sent.
    pub(crate) fn in_flight_at(&self, member: MemberId) -> Vec<u64> {
        let mut in_flight: Vec<_> = self.open.iter().filter(|(_, open)| open.delivered_to == Some(member)).collect();
        in_flight.sort_unstable_by_key(|(_, open)| open.claim_number);
        in_flight.into_iter().map(|(id, _)| id).collect()
    }

    /// Adds a member with a unique name, and rebalances the sources.
    pub(crate) fn join(&mut self, kind: ConsumerKind, name: &str) -> Result<MemberId, JoinError> {
        if kind != self.kind {
            return Err(JoinError::KindMismatch);
        }
        if kind == ConsumerKind::Exclusive && !self.members.is_empty() {
            return Err(JoinError::Exclusive);
        }
        if self.members.values().any(|member| *member.name == *name) {
            return Err(JoinError::DuplicateName);
        }
        if self.members.len() >= self.limits.max_members {
            return Err(JoinError::Full);
        }
        self.last_member_id += 1;
        let member =
            Member { name: name.into(), hash: hash(name), ready: IdMap::new(), in_flight: 0, declined_len: u32::MAX };
        self.members.insert(self.last_member_id, member);
        self.idle.insert(self.last_member_id);
        self.peak_members = self.peak_members.max(self.members.len());
        self.rebalance();
        Ok(self.last_member_id)
    }

    /// Removes a member. Its unacknowledged messages are reassigned to the others, oldest first. Returns their ids in
    /// the order in which they were sent.
    pub(crate) fn leave(&mut self, member: MemberId) -> Vec<u64> {
        let returned = self.in_flight_at(member);
        self.members.remove(&member);
        self.idle.remove(&member);
        for (_, open) in self.open.iter_mut().filter(|(_, open)| open.delivered_to == Some(member)) {
            open.delivered_to = None;
        }
        self.in_flight_slots.retain(|_, slot_state| slot_state.member != member);
        self.rebalance();
        returned
    }

    /// Opens the unread messages that are now the next ones of their sources. Call it before each claim. `find` returns
    /// the first unacknowledged message of a slot in a range of ids.
    pub(crate) fn read_successors(&mut self, find: impl Fn(Slot, RangeInclusive<u64>) -> Option<MessageRef>) {
        while let Some(queues) = &mut self.slot_queues
            && let Some((slot, unread)) = queues.pop_to_read()
        {
            let (first, last) = unread.into_inner();
            let successor = find(slot, first.max(self.discarded_below)..=last);
            queues.mark_read(slot, successor.map_or(last, |message| message.id));
            match successor {
                Some(message) => self.open_message(message),
                None => drop(self.advance_slot(slot)),
            }
        }
    }

    /// Claims the next messages for `member`, in ascending order, limited by its window, `max_messages` and
    /// `max_bytes`. The first message may exceed `max_bytes`. `list` iterates over the topic from a given id. Messages
    /// that it yields for other members are queued for them.
    pub(crate) fn claim<I>(
        &mut self,
        member: MemberId,
        max_messages: usize,
        max_bytes: usize,
        messages_from: impl FnOnce(u64) -> I,
    ) -> Vec<u64>
    where
        I: Iterator<Item = MessageRef>,
    {
        let Some(Member { in_flight, .. }) = self.members.get(&member) else { return Vec::new() };
        let max_messages = max_messages.min(self.limits.window - in_flight);
        self.read_ahead(member, max_messages, messages_from(self.next_id));
        let mut claimed = Vec::new();
        let mut budget = max_bytes;
        let Some(Member { ready, in_flight, .. }) = self.members.get_mut(&member) else { return claimed };
        while claimed.len() < max_messages
            && let Some((id, ())) = ready.first()
            && self.withheld_from.is_none_or(|first_id| id < first_id)
        {
            let open = self.open.get_mut(id).expect("invariant: ready messages are open");
            if !claimed.is_empty() && budget < open.len as usize {
                break;
            }
            budget = budget.saturating_sub(open.len as usize);
            ready.remove(id);
            open.delivered_to = Some(member);
            open.claim_number = self.claim_count;
            self.claim_count += 1;
            self.claimed_below = self.claimed_below.max(id + 1);
            *in_flight += 1;
            if self.kind == ConsumerKind::Shared {
                self.in_flight_slots
                    .entry(open.slot)
                    .or_insert_with(|| InFlightSlot { member, count: 0, waiting: IdMap::new() })
                    .count += 1;
            }
            claimed.push(id);
        }
        if self.kind == ConsumerKind::Shared && (ready.first().is_none() || self.withheld_from.is_some()) {
            self.idle.insert(member);
        }
        self.woken.remove(&member);
        claimed
    }

    /// Reads new messages until no member is idle, or too many are open.
    pub(crate) fn read_for_idle(&mut self, mut messages: impl Iterator<Item = MessageRef>) {
        while self.open.len() < self.max_open
            && !self.idle.is_empty()
            && let Some(message) = messages.next()
        {
            self.next_id = message.id + 1;
            self.offer(message);
        }
    }

    /// Returns a member that was idle, and now has a message to claim.
    pub(crate) fn pop_woken(&mut self) -> Option<MemberId> {
        self.woken.pop_first()
    }

    /// Reads new messages until `member` has `max_messages` ready, or too many are open.
    fn read_ahead(&mut self, member: MemberId, max_messages: usize, mut messages: impl Iterator<Item = MessageRef>) {
        while self.open.len() < self.max_open
            && self.members.get(&member).is_some_and(|member| member.ready.len() < max_messages)
            && let Some(message) = messages.next()
        {
            self.next_id = message.id + 1;
            self.offer(message);
        }
    }

    /// Acknowledges message `id` for `member`.
    pub(crate) fn acknowledge(&mut self, member: MemberId, id: u64) -> AckOutcome {
        let Some(&OpenMessage { slot, delivered_to: Some(delivered_to), .. }) = self.open.get(id) else {
            return AckOutcome::Unknown;
        };
        if delivered_to != member {
            return AckOutcome::Unknown;
        }
        let was_full = self.open.len() >= self.max_open;
        self.open.remove(id);
        let has_moved = self.finish_delivery(member, slot);
        let has_successor = self.assign_successor(id, slot);
        AckOutcome::Done { wake_others: was_full || has_moved || has_successor }
    }

    /// Takes a message back from `member`. It waits for [`ConsumerGroup::resume`], and without pipelining so do the later
    /// messages of its source. Returns false if it is not in flight there.
    pub(crate) fn delay(&mut self, member: MemberId, id: u64) -> bool {
        let Some(open) = self.open.get_mut(id).filter(|open| open.delivered_to == Some(member)) else { return false };
        open.delivered_to = None;
        let slot = open.slot;
        self.delayed.insert(id);
        self.finish_delivery(member, slot);
        self.advance_slot(slot);
        true
    }

    /// Lets a delayed message be sent again.
    pub(crate) fn resume(&mut self, id: u64) {
        if self.delayed.remove(&id)
            && let Some(&OpenMessage { slot, delivered_to: None, .. }) = self.open.get(id)
        {
            self.enqueue(id, slot);
        }
    }

    /// Gives a message that is too large for `member`, and with it its source, to another member. Returns false, and
    /// leaves the message in flight, if all members have declined one of at most its size.
    pub(crate) fn decline(&mut self, member: MemberId, id: u64) -> bool {
        let open = self.open.get_mut(id).filter(|open| open.delivered_to == Some(member));
        let (Some(open), Some(Member { declined_len, .. })) = (open, self.members.get_mut(&member)) else {
            return false;
        };
        *declined_len = open.len.min(*declined_len);
        let candidates = self.members.iter().filter(|(_, other)| open.len < other.declined_len);
        let Some(owner) = highest_ranked(candidates, open.slot) else { return false };
        open.delivered_to = None;
        let slot = open.slot;
        self.owners.insert(slot, owner);
        self.finish_delivery(member, slot);
        self.reassign();
        true
    }

    /// Forgets a message that has left `open`. Returns whether another message of its source may be sent as a result.
    fn assign_successor(&mut self, id: u64, slot: Slot) -> bool {
        self.delayed.remove(&id);
        let has_unread_successor = self.slot_queues.as_mut().is_some_and(|queues| queues.remove(id, slot));
        self.advance_slot(slot) || has_unread_successor
    }

    /// Queues an open message that is not in flight, unless it must wait for another one of its source.
    fn enqueue(&mut self, id: u64, slot: Slot) {
        if self.is_pipelined() {
            self.assign(id, slot);
        } else {
            self.advance_slot(slot);
        }
    }

    /// Without pipelining, chooses the next message of a slot that has none in flight. Returns whether one was queued.
    fn advance_slot(&mut self, slot: Slot) -> bool {
        let Some(queues) = &mut self.slot_queues else { return false };
        let previous = queues.current(slot);
        if previous.and_then(|id| self.open.get(id)).is_some_and(|open| open.delivered_to.is_some()) {
            return false;
        }
        let next = queues.choose_current(slot, |id| self.delayed.contains(&id));
        if next == previous {
            return false;
        }
        if let Some(id) = previous {
            self.unassign(id, slot);
        }
        if let Some(id) = next {
            self.assign(id, slot);
        }
        next.is_some()
    }

    /// Whether message `id` is in flight at `member`.
    #[must_use]
    pub(crate) fn is_in_flight(&self, member: MemberId, id: u64) -> bool {
        self.receiver_of(id) == Some(member)
    }

    /// The member at which message `id` is in flight.
    pub(crate) fn receiver_of(&self, id: u64) -> Option<MemberId> {
        self.open.get(id)?.delivered_to
    }

    /// Whether message `id`, which is below [`ConsumerGroup::next_id`], is not acknowledged.
    pub(crate) fn needs(&self, id: u64, slot: Slot) -> bool {
        self.open.get(id).is_some() || self.slot_queues.as_ref().is_some_and(|queues| queues.is_unread(id, slot))
    }

    /// Records that a message of `slot` is no longer in flight at `member`. Returns true if the slot's waiting messages
    /// were reassigned as a result.
    fn finish_delivery(&mut self, member: MemberId, slot: Slot) -> bool {
        self.members.get_mut(&member).expect("invariant: messages in flight belong to a member").in_flight -= 1;
        if self.kind == ConsumerKind::Exclusive {
            return false;
        }
        let slot_state = self.in_flight_slots.get_mut(&slot).expect("invariant: the message was in flight");
        slot_state.count -= 1;
        if slot_state.count > 0 {
            return false;
        }
        let waiting = self.in_flight_slots.remove(&slot).map_or_else(IdMap::new, |slot_state| slot_state.waiting);
        for (id, ()) in waiting.iter() {
            self.assign(id, slot);
        }
        !waiting.is_empty()
    }

    /// Adds a message whose id is below `next_id`, and assigns it by its slot. Those of the backlog must be offered in
    /// ascending order.
    pub(crate) fn offer(&mut self, message: MessageRef) {
        let is_crowded = self.open.len() >= self.max_open / CROWDED_FRACTION;
        let queues = self.slot_queues.as_mut().filter(|_| message.origin == MessageOrigin::Backlog);
        if !queues.is_some_and(|queues| queues.leave_unread(message.id, message.slot, is_crowded)) {
            self.open_message(message);
        }
    }

    fn open_message(&mut self, message: MessageRef) {
        let MessageRef { id, slot, len, .. } = message;
        self.open.insert(id, OpenMessage { slot, len, delivered_to: None, claim_number: 0 });
        if let Some(queues) = &mut self.slot_queues {
            queues.insert(message);
        }
        self.enqueue(id, slot);
    }

    /// Discards the messages below `below`, including those in flight, unless `keep` returns true. Afterwards any
    /// member may be able to claim more.
    pub(crate) fn discard_below(&mut self, below: u64, keep: impl Fn(u64) -> bool) {
        self.next_id = self.next_id.max(below);
        self.discarded_below = self.discarded_below.max(below);
        let older = self.open.iter().map(|(id, _)| id).take_while(|id| *id < below);
        let discarded: Vec<u64> = older.filter(|id| !keep(*id)).collect();
        for id in discarded {
            self.remove(id);
        }
    }

    /// Discards an open message, even if it is in flight.
    pub(crate) fn remove(&mut self, id: u64) {
        match self.open.get(id).and_then(|open| open.delivered_to) {
            Some(member) => drop(self.acknowledge(member, id)),
            None => drop(self.discard(id)),
        }
    }

    /// Discards message `id` unless it has been delivered. Returns true if it had not been.
    pub(crate) fn discard(&mut self, id: u64) -> bool {
        if id >= self.next_id {
            return true;
        }
        let Some(&OpenMessage { slot, delivered_to: None, .. }) = self.open.get(id) else { return false };
        self.open.remove(id);
        self.unassign(id, slot);
        self.assign_successor(id, slot);
        true
    }

    fn unassign(&mut self, id: u64, slot: Slot) {
        if let Some(slot_state) = self.in_flight_slots.get_mut(&slot) {
            slot_state.waiting.remove(id);
        }
        for member in self.members.values_mut() {
            member.ready.remove(id);
        }
    }

    /// Divides the sources among the current members.
    fn rebalance(&mut self) {
        self.owners.clear();
        self.reassign();
    }

    /// Reassigns all messages that are not in flight.
    fn reassign(&mut self) {
        self.members.values_mut().for_each(|member| member.ready = IdMap::new());
        self.in_flight_slots.values_mut().for_each(|slot_state| slot_state.waiting = IdMap::new());
        let waiting: Vec<_> = self
            .open
            .iter()
            .filter(|(_, open)| open.delivered_to.is_none())
            .map(|(id, open)| (id, open.slot))
            .collect();
        for (id, slot) in waiting {
            self.assign(id, slot);
        }
    }

    /// Queues an open message for the owner of its slot.
    fn assign(&mut self, id: u64, slot: Slot) {
        let must_wait = self.slot_queues.as_ref().is_some_and(|queues| queues.current(slot) != Some(id));
        if must_wait || self.delayed.contains(&id) {
            return;
        }
        // Without members, the message waits for the first one to join.
        let Some(owner) = self.owner(slot) else { return };
        if let Some(slot_state) = self.in_flight_slots.get_mut(&slot).filter(|slot_state| slot_state.member != owner) {
            slot_state.waiting.insert(id, ());
            return;
        }
        self.members.get_mut(&owner).expect("invariant: owners are members").ready.insert(id, ());
        if self.idle.remove(&owner) {
            self.woken.insert(owner);
        }
    }

    fn owner(&mut self, slot: Slot) -> Option<MemberId> {
        if self.kind == ConsumerKind::Exclusive {
            return self.members.keys().next().copied();
        }
        if let Some(owner) = self.owners.get(&slot) {
            return Some(*owner);
        }
        let owner = highest_ranked(self.members.iter(), slot)?;
        self.owners.insert(slot, owner);
        Some(owner)
    }
}

/// Rendezvous hashing: the member whose name gives the highest hash with the slot.
fn highest_ranked<'a>(members: impl Iterator<Item = (&'a MemberId, &'a Member)>, slot: Slot) -> Option<MemberId> {
    let rank = |member: &Member| mix_bits(member.hash ^ mix_bits(u64::from(slot) + 1));
    members.max_by_key(|(_, member)| (rank(member), &member.name)).map(|(id, _)| *id)
}
