//! The connections of a consumer: which messages each has in flight, and which it gets next.
//!
//! The window is per connection, so a client that stops acknowledging does not stall the other clients of a shared
//! consumer.

mod slot_queues;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use tidegate_base::fast_hash::FastHashMap;

use self::slot_queues::SlotQueues;
use super::source_slot::{Slot, hash, mix_bits};
use crate::id_map::IdMap;

/// Limit on open messages: those that the group has read from the topic and that are not acknowledged. At this limit, a
/// member with a full window blocks the others. It also bounds the holes of a `Cursor`.
pub(crate) const MAX_OPEN_MESSAGES: usize = 10_000;

/// The properties of a message that a group needs to assign it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MessageRef {
    /// The message id.
    pub(crate) id: u64,
    /// The hash of the message's source.
    pub(crate) slot: Slot,
    /// Size of the stored message in bytes.
    pub(crate) len: u32,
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
    /// All messages below this id have been read from the topic: each is in `open` or acknowledged.
    next_id: u64,
    members: BTreeMap<MemberId, Member>,
    last_member_id: MemberId,
    open: IdMap<OpenMessage>,
    /// The slots with messages in flight. Always empty for an exclusive consumer.
    in_flight_slots: FastHashMap<Slot, InFlightSlot>,
    /// Cached results of the rendezvous hash. Cleared when a member joins or leaves.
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
}

/// A message that the group has read from the topic and that is not acknowledged.
#[derive(Clone, Debug)]
struct OpenMessage {
    slot: Slot,
    len: u32,
    /// The member to which the message is in flight.
    delivered_to: Option<MemberId>,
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
    /// Creates an empty group that needs `holes` and every message from `next` on.
    #[must_use]
    pub(crate) fn new(
        kind: ConsumerKind,
        limits: GroupLimits,
        next_id: u64,
        holes: impl Iterator<Item = MessageRef>,
    ) -> Self {
        let mut open = IdMap::new();
        holes.for_each(|MessageRef { id, slot, len }| open.insert(id, OpenMessage { slot, len, delivered_to: None }));
        Self {
            kind,
            limits,
            max_open: MAX_OPEN_MESSAGES,
            next_id,
            members: BTreeMap::new(),
            last_member_id: 0,
            open,
            in_flight_slots: FastHashMap::default(),
            owners: FastHashMap::default(),
            slot_queues: None,
        }
    }

    /// Makes a group without members send one message of each source at a time. The `delayed` messages wait for
    /// [`ConsumerGroup::resume`].
    pub(crate) fn disable_pipelining(&mut self, delayed: impl Iterator<Item = u64>) {
        let mut queues = SlotQueues::default();
        queues.delayed.extend(delayed);
        for (id, open) in self.open.iter() {
            queues.insert(id, open.slot);
        }
        self.slot_queues = Some(queues);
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

    /// The next id to read from the topic. Every unacknowledged message below it is open.
    #[must_use]
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id
    }

    /// The messages that were read from the topic and are not acknowledged, in ascending order.
    pub(crate) fn open_messages(&self) -> impl Iterator<Item = MessageRef> + '_ {
        self.open.iter().map(|(id, OpenMessage { slot, len, .. })| MessageRef { id, slot: *slot, len: *len })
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
        let member = Member { name: name.into(), hash: hash(name), ready: IdMap::new(), in_flight: 0 };
        self.members.insert(self.last_member_id, member);
        self.rebalance();
        Ok(self.last_member_id)
    }

    /// Removes a member. Its unacknowledged messages are reassigned to the others, oldest first, and their ids are
    /// returned.
    pub(crate) fn leave(&mut self, member: MemberId) -> Vec<u64> {
        let mut returned = Vec::new();
        if self.members.remove(&member).is_none() {
            return returned;
        }
        for (id, open) in self.open.iter_mut().filter(|(_, open)| open.delivered_to == Some(member)) {
            open.delivered_to = None;
            returned.push(id);
        }
        self.in_flight_slots.retain(|_, slot_state| slot_state.member != member);
        self.rebalance();
        returned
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
        {
            let open = self.open.get_mut(id).expect("invariant: ready messages are open");
            if !claimed.is_empty() && budget < open.len as usize {
                break;
            }
            budget = budget.saturating_sub(open.len as usize);
            ready.remove(id);
            open.delivered_to = Some(member);
            *in_flight += 1;
            if self.kind == ConsumerKind::Shared {
                self.in_flight_slots
                    .entry(open.slot)
                    .or_insert_with(|| InFlightSlot { member, count: 0, waiting: IdMap::new() })
                    .count += 1;
            }
            claimed.push(id);
        }
        claimed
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

    /// Takes a message back from `member`. It and the later messages of its source wait for [`ConsumerGroup::resume`].
    /// Returns false if it is not in flight there, or the group is pipelined.
    pub(crate) fn delay(&mut self, member: MemberId, id: u64) -> bool {
        let open = self.open.get_mut(id).filter(|open| open.delivered_to == Some(member));
        let (Some(open), Some(queues)) = (open, &mut self.slot_queues) else { return false };
        open.delivered_to = None;
        queues.delayed.insert(id);
        let slot = open.slot;
        self.finish_delivery(member, slot);
        true
    }

    /// Lets a delayed message be sent again.
    pub(crate) fn resume(&mut self, id: u64) {
        if self.slot_queues.as_mut().is_some_and(|queues| queues.delayed.remove(&id)) {
            self.assign_unless_delivered(id);
        }
    }

    /// Without pipelining, queues the message that has waited for the removed message `id`. Returns whether there is one.
    fn assign_successor(&mut self, id: u64, slot: Slot) -> bool {
        let Some(successor) = self.slot_queues.as_mut().and_then(|queues| queues.remove(id, slot)) else {
            return false;
        };
        self.assign_unless_delivered(successor);
        true
    }

    fn assign_unless_delivered(&mut self, id: u64) {
        if let Some(&OpenMessage { slot, delivered_to: None, .. }) = self.open.get(id) {
            self.assign(id, slot);
        }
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

    /// Whether message `id` was read from the topic and is not acknowledged.
    pub(crate) fn is_open(&self, id: u64) -> bool {
        self.open.get(id).is_some()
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

    /// Adds a message whose id is below `next`, and assigns it by its slot.
    pub(crate) fn offer(&mut self, MessageRef { id, slot, len }: MessageRef) {
        self.open.insert(id, OpenMessage { slot, len, delivered_to: None });
        if let Some(queues) = &mut self.slot_queues {
            queues.insert(id, slot);
        }
        self.assign(id, slot);
    }

    /// Discards the messages below `below`, including those in flight, unless `keep` returns true. Afterwards any
    /// member may be able to claim more.
    pub(crate) fn discard_below(&mut self, below: u64, keep: impl Fn(u64) -> bool) {
        self.next_id = self.next_id.max(below);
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
        if let Some(slot_state) = self.in_flight_slots.get_mut(&slot) {
            slot_state.waiting.remove(id);
        }
        for member in self.members.values_mut() {
            member.ready.remove(id);
        }
        self.assign_successor(id, slot);
        true
    }

    /// Reassigns all messages that are not in flight.
    fn rebalance(&mut self) {
        self.owners.clear();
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
        if self.slot_queues.as_ref().is_some_and(|queues| !queues.may_send(id, slot)) {
            return;
        }
        // Without members, the message waits for the first one to join.
        let Some(owner) = self.owner(slot) else { return };
        match self.in_flight_slots.get_mut(&slot) {
            Some(slot_state) if slot_state.member != owner => &mut slot_state.waiting,
            _ => &mut self.members.get_mut(&owner).expect("invariant: owners are members").ready,
        }
        .insert(id, ());
    }

    /// Rendezvous hashing: the member whose name gives the highest hash with the slot.
    fn owner(&mut self, slot: Slot) -> Option<MemberId> {
        if self.kind == ConsumerKind::Exclusive {
            return self.members.keys().next().copied();
        }
        if let Some(owner) = self.owners.get(&slot) {
            return Some(*owner);
        }
        let rank = |member: &Member| mix_bits(member.hash ^ mix_bits(u64::from(slot) + 1));
        let (owner, _) = self.members.iter().max_by_key(|(_, member)| (rank(member), &member.name))?;
        self.owners.insert(slot, *owner);
        Some(*owner)
    }
}
