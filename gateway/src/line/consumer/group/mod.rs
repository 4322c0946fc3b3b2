//! Who is connected as a consumer, what each was handed, and what comes next.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::slot::{Slot, hash, mixed};
use crate::base::quick_hash::QuickMap;
use crate::line::id_map::IdMap;

/// Messages that a group has looked at and that are not acknowledged. Beyond that a member whose window is full holds up the
/// others. It bounds the holes of a [`Cursor`] as well.
pub const LOOK_AHEAD: usize = 10_000;

/// A message of the topic, as far as the rules need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its id.
    pub id: u64,
    /// See [`slot`].
    pub slot: Slot,
    /// Bytes of its stored form.
    pub len: u32,
}

/// Whether a consumer has one connection or several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One.
    Exclusive,
    /// Any number, each with a share of the sources.
    Shared,
}

/// What the members of a group may have.
#[derive(Clone, Copy, Debug)]
pub struct GroupLimits {
    /// Messages that a member may have unacknowledged.
    pub window: usize,
    /// Members.
    pub members: usize,
}

/// Why nobody can join a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Busy {
    /// It has its one member.
    #[error("the consumer is connected already")]
    Exclusive,
    /// Shared and exclusive do not mix.
    #[error("clients are connected with tokens of the other kind, shared or exclusive")]
    Kind,
    /// A member has the name.
    #[error("a client of this name is connected already")]
    Name,
    /// There is no room for more members.
    #[error("as many clients share the consumer as may (limits.clients_per_consumer)")]
    Full,
}

/// What became of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledged {
    /// The member was not handed this message, or has acknowledged it before.
    Unknown,
    /// It is acknowledged.
    Done {
        /// Whether other members may find something to do now.
        others: bool,
    },
}

/// Tells the members of a group apart.
pub type MemberId = u64;

/// The connected half of a consumer.
///
/// Each source belongs to the member that a rendezvous hash chooses, so that a member that comes or goes moves no source that
/// is not its own. A source moves to a new member only when nothing of it is in flight at the old one; until then its next
/// messages are held, and those of other sources pass.
#[derive(Clone, Debug)]
pub struct Group {
    kind: Kind,
    limits: GroupLimits,
    look_ahead: usize,
    /// Everything below was looked at: it is in `open`, or acknowledged.
    next: u64,
    members: BTreeMap<MemberId, Member>,
    joined: MemberId,
    open: IdMap<Open>,
    /// The slots with messages in flight; none where there is one member at a time.
    flights: QuickMap<Slot, Flight>,
    /// What the rendezvous hash said, until members change.
    owners: QuickMap<Slot, MemberId>,
}

#[derive(Clone, Debug)]
struct Member {
    name: Box<str>,
    hash: u64,
    /// Messages that it may be handed, ascending.
    ready: IdMap<()>,
    in_flight: usize,
}

/// A message that was looked at and is not acknowledged.
#[derive(Clone, Debug)]
struct Open {
    slot: Slot,
    len: u32,
    /// The member that was handed it.
    at: Option<MemberId>,
}

#[derive(Clone, Debug)]
struct Flight {
    /// The one member that has messages of the slot.
    member: MemberId,
    /// How many; at least one.
    count: usize,
    /// Messages of this slot for its new member, sent once the old one has acknowledged.
    waiting: IdMap<()>,
}

impl Group {
    /// A group without members that is owed `holes` and everything from `next` on.
    #[must_use]
    pub fn new(kind: Kind, limits: GroupLimits, next: u64, holes: impl Iterator<Item = Listed>) -> Self {
        let mut open = IdMap::new();
        holes.for_each(|Listed { id, slot, len }| open.insert(id, Open { slot, len, at: None }));
        Self {
            kind,
            limits,
            look_ahead: LOOK_AHEAD,
            next,
            members: BTreeMap::new(),
            joined: 0,
            open,
            flights: QuickMap::default(),
            owners: QuickMap::default(),
        }
    }

    /// Whether nobody is connected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// How many are connected.
    #[must_use]
    pub fn members(&self) -> usize {
        self.members.len()
    }

    /// Below it, everything that is not acknowledged is open.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// What was looked at and is not acknowledged, ascending.
    pub fn open(&self) -> impl Iterator<Item = Listed> + '_ {
        self.open.iter().map(|(id, Open { slot, len, .. })| Listed { id, slot: *slot, len: *len })
    }

    /// A client connects with a token of `kind` under a name that is its own. Sources may move to it.
    pub fn join(&mut self, kind: Kind, name: &str) -> Result<MemberId, Busy> {
        if kind != self.kind {
            return Err(Busy::Kind);
        }
        if kind == Kind::Exclusive && !self.members.is_empty() {
            return Err(Busy::Exclusive);
        }
        if self.members.values().any(|member| *member.name == *name) {
            return Err(Busy::Name);
        }
        if self.members.len() >= self.limits.members {
            return Err(Busy::Full);
        }
        self.joined += 1;
        let member = Member { name: name.into(), hash: hash(name), ready: IdMap::new(), in_flight: 0 };
        self.members.insert(self.joined, member);
        self.deal();
        Ok(self.joined)
    }

    /// A client is gone: what it has not acknowledged goes to the others, older messages first. Returns that.
    pub fn leave(&mut self, member: MemberId) -> Vec<u64> {
        let mut returned = Vec::new();
        if self.members.remove(&member).is_none() {
            return returned;
        }
        for (id, open) in self.open.iter_mut().filter(|(_, open)| open.at == Some(member)) {
            open.at = None;
            returned.push(id);
        }
        self.flights.retain(|_, flight| flight.member != member);
        self.deal();
        returned
    }

    /// Hands `member` its next messages, ascending: at most `most`, as its window allows, and `bytes` (but at least one).
    /// `list` lists the topic from an id on; what is found there for other members waits for them.
    pub fn claim<I>(&mut self, member: MemberId, most: usize, bytes: usize, list: impl FnOnce(u64) -> I) -> Vec<u64>
    where
        I: Iterator<Item = Listed>,
    {
        let Some(Member { in_flight, .. }) = self.members.get(&member) else { return Vec::new() };
        let most = most.min(self.limits.window - in_flight);
        self.look(member, most, list(self.next));
        let mut claimed = Vec::new();
        let mut room = bytes;
        let Some(Member { ready, in_flight, .. }) = self.members.get_mut(&member) else { return claimed };
        while claimed.len() < most
            && let Some((id, ())) = ready.first()
        {
            let open = self.open.get_mut(id).expect("invariant: what is ready is open");
            if !claimed.is_empty() && room < open.len as usize {
                break;
            }
            room = room.saturating_sub(open.len as usize);
            ready.remove(id);
            open.at = Some(member);
            *in_flight += 1;
            if self.kind == Kind::Shared {
                self.flights
                    .entry(open.slot)
                    .or_insert_with(|| Flight { member, count: 0, waiting: IdMap::new() })
                    .count += 1;
            }
            claimed.push(id);
        }
        claimed
    }

    /// Looks at new messages until `member` has `most` to take or too many are open.
    fn look(&mut self, member: MemberId, most: usize, mut list: impl Iterator<Item = Listed>) {
        while self.open.len() < self.look_ahead
            && self.members.get(&member).is_some_and(|member| member.ready.len() < most)
            && let Some(Listed { id, slot, len }) = list.next()
        {
            self.next = id + 1;
            self.open.insert(id, Open { slot, len, at: None });
            self.place(id, slot);
        }
    }

    /// `member` has acknowledged message `id`.
    pub fn acknowledge(&mut self, member: MemberId, id: u64) -> Acknowledged {
        let Some(&Open { slot, at: Some(at), .. }) = self.open.get(id) else { return Acknowledged::Unknown };
        if at != member {
            return Acknowledged::Unknown;
        }
        let full = self.open.len() >= self.look_ahead;
        self.open.remove(id);
        let moved = self.land(member, slot);
        Acknowledged::Done { others: full || moved }
    }

    /// Whether message `id` is in flight at `member`.
    #[must_use]
    pub fn holds(&self, member: MemberId, id: u64) -> bool {
        self.open.get(id).is_some_and(|open| open.at == Some(member))
    }

    /// A message of `slot` is not in flight at `member` any more. True if that lets others have theirs.
    fn land(&mut self, member: MemberId, slot: Slot) -> bool {
        self.members.get_mut(&member).expect("invariant: what is in flight is at a member").in_flight -= 1;
        if self.kind == Kind::Exclusive {
            return false;
        }
        let flight = self.flights.get_mut(&slot).expect("invariant: the message was in flight");
        flight.count -= 1;
        if flight.count > 0 {
            return false;
        }
        let waiting = self.flights.remove(&slot).map_or_else(IdMap::new, |flight| flight.waiting);
        for (id, ()) in waiting.iter() {
            self.place(id, slot);
        }
        !waiting.is_empty()
    }

    /// Something comes below what was looked at: it goes where its slot goes.
    pub fn offer(&mut self, Listed { id, slot, len }: Listed) {
        self.open.insert(id, Open { slot, len, at: None });
        self.place(id, slot);
    }

    /// The topic has given up all messages below `below` but those to `keep`, and those in flight, too: nobody waits for their
    /// acknowledgements. All members may find something to do now.
    pub fn give_up_below(&mut self, below: u64, keep: impl Fn(u64) -> bool) {
        self.next = self.next.max(below);
        let gone = self
            .open
            .iter()
            .take_while(|(id, _)| *id < below)
            .filter(|(id, _)| !keep(*id))
            .map(|(id, open)| (id, open.at));
        let gone: Vec<_> = gone.collect();
        for (id, at) in gone {
            match at {
                Some(member) => drop(self.acknowledge(member, id)),
                None => drop(self.give_up(id)),
            }
        }
    }

    /// The topic has given up message `id`. True if no member was handed it.
    pub fn give_up(&mut self, id: u64) -> bool {
        if id >= self.next {
            return true;
        }
        let Some(&Open { slot, at: None, .. }) = self.open.get(id) else { return false };
        self.open.remove(id);
        if let Some(flight) = self.flights.get_mut(&slot) {
            flight.waiting.remove(id);
        }
        for member in self.members.values_mut() {
            member.ready.remove(id);
        }
        true
    }

    /// Gives everything that is not in flight to the members anew.
    fn deal(&mut self) {
        self.owners.clear();
        self.members.values_mut().for_each(|member| member.ready = IdMap::new());
        self.flights.values_mut().for_each(|flight| flight.waiting = IdMap::new());
        let waiting: Vec<_> =
            self.open.iter().filter(|(_, open)| open.at.is_none()).map(|(id, open)| (id, open.slot)).collect();
        for (id, slot) in waiting {
            self.place(id, slot);
        }
    }

    /// Puts an open message where its source belongs.
    fn place(&mut self, id: u64, slot: Slot) {
        // Without members it waits for the first one to join.
        let Some(owner) = self.owner(slot) else { return };
        match self.flights.get_mut(&slot) {
            Some(flight) if flight.member != owner => &mut flight.waiting,
            _ => &mut self.members.get_mut(&owner).expect("invariant: owners are members").ready,
        }
        .insert(id, ());
    }

    /// The member whose name and the slot have the highest common hash.
    fn owner(&mut self, slot: Slot) -> Option<MemberId> {
        if self.kind == Kind::Exclusive {
            return self.members.keys().next().copied();
        }
        if let Some(owner) = self.owners.get(&slot) {
            return Some(*owner);
        }
        let rank = |member: &Member| mixed(member.hash ^ mixed(u64::from(slot) + 1));
        let (owner, _) = self.members.iter().max_by_key(|(_, member)| (rank(member), &member.name))?;
        self.owners.insert(slot, *owner);
        Some(*owner)
    }
}
