#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeSet, HashMap};

use proptest::prelude::*;

use super::*;
use crate::base::message::SourceId;
use crate::line::consumer::{Cursor, slot};

const NONE: [u64; 0] = [];
const LIMITS: GroupLimits = GroupLimits { window: 2, members: 4 };

/// Messages with ids 1, 2, 3 … from the given sources, each of ten bytes.
fn topic(sources: &[&str]) -> Vec<Listed> {
    (1..).zip(sources).map(|(id, source)| Listed { id, slot: slot(&SourceId::from(*source)), len: 10 }).collect()
}

fn from(topic: &[Listed]) -> impl FnOnce(u64) -> std::vec::IntoIter<Listed> {
    |next| topic.iter().copied().filter(|listed| listed.id >= next).collect::<Vec<_>>().into_iter()
}

fn group(kind: Kind, members: &[&str]) -> (Group, Vec<MemberId>) {
    let mut group = Group::new(kind, LIMITS, 1, std::iter::empty());
    let members = members.iter().map(|name| group.join(kind, name).unwrap()).collect();
    (group, members)
}

/// Finds a source that belongs to the `nth` member of a group with these names.
fn source_of(names: &[&str], nth: usize) -> String {
    let (mut group, members) = group(Kind::Shared, names);
    (1000..)
        .map(|id: u64| id.to_string())
        .find(|id| group.owner(slot(&SourceId::from(id.as_str()))) == Some(members[nth]))
        .unwrap()
}

#[test]
fn the_window_stops_delivery_until_an_acknowledgement() {
    let topic = topic(&["1", "2", "1", "2"]);
    let (mut group, members) = group(Kind::Exclusive, &["a"]);
    let a = members[0];
    assert_eq!(group.claim(a, 10, 1000, from(&topic)), [1, 2]);
    assert_eq!(group.claim(a, 10, 1000, from(&topic)), NONE);
    assert_eq!(group.acknowledge(a, 2), Acknowledged::Done { others: false });
    assert_eq!(group.acknowledge(a, 2), Acknowledged::Unknown);
    assert_eq!(group.acknowledge(a, 77), Acknowledged::Unknown);
    assert_eq!(group.acknowledge(a + 1, 1), Acknowledged::Unknown);
    assert_eq!(group.claim(a, 10, 1000, from(&topic)), [3]);
}

#[test]
fn holes_come_first_and_a_page_is_bounded_in_messages_and_bytes() {
    let topic = topic(&["1"; 9]);
    let holes = [topic[2], topic[6]];
    let limits = GroupLimits { window: 9, ..LIMITS };
    let mut group = Group::new(Kind::Exclusive, limits, 8, holes.into_iter());
    let a = group.join(Kind::Exclusive, "a").unwrap();
    assert_eq!(group.claim(a, 1, 1000, from(&topic)), [3]);
    assert_eq!(group.claim(a, 9, 29, from(&topic)), [7, 8]);
    assert_eq!(group.claim(a, 9, 0, from(&topic)), [9], "the first message always fits");
}

#[test]
fn an_exclusive_group_has_one_member_and_a_shared_one_no_two_of_a_name() {
    let (mut exclusive, _) = group(Kind::Exclusive, &["a"]);
    assert_eq!(exclusive.join(Kind::Exclusive, "b"), Err(Busy::Exclusive));
    assert_eq!(exclusive.join(Kind::Shared, "b"), Err(Busy::Kind));
    let (mut shared, members) = group(Kind::Shared, &["a", "b", "c"]);
    assert_eq!(shared.join(Kind::Exclusive, "d"), Err(Busy::Kind));
    assert_eq!(shared.join(Kind::Shared, "b"), Err(Busy::Name));
    shared.join(Kind::Shared, "d").unwrap();
    assert_eq!(shared.join(Kind::Shared, "e"), Err(Busy::Full));
    shared.leave(members[1]);
    assert_ne!(shared.join(Kind::Shared, "b"), Ok(members[1]), "a new connection gets a new id");
}

#[test]
fn a_source_moves_to_a_new_member_when_nothing_of_it_is_in_flight() {
    let moving = source_of(&["a", "b"], 1);
    let staying = source_of(&["a", "b"], 0);
    let topic = topic(&[&moving, &moving, &staying, &moving]);
    let (mut group, members) = group(Kind::Shared, &["a"]);
    let a = members[0];
    assert_eq!(group.claim(a, 1, 1000, from(&topic)), [1]);
    let b = group.join(Kind::Shared, "b").unwrap();
    assert_eq!(group.claim(a, 9, 1000, from(&topic)), [3], "the other source continues");
    assert_eq!(group.claim(b, 9, 1000, from(&topic)), NONE);
    assert_eq!(group.acknowledge(a, 3), Acknowledged::Done { others: false });
    assert_eq!(group.acknowledge(a, 1), Acknowledged::Done { others: true });
    assert_eq!(group.claim(b, 9, 1000, from(&topic)), [2, 4]);
}

#[test]
fn what_a_member_leaves_behind_comes_before_what_is_newer() {
    let source = source_of(&["a", "b"], 1);
    let topic = topic(&[source.as_str(); 5]);
    let (mut group, members) = group(Kind::Shared, &["a", "b"]);
    let [a, b] = members[..] else { unreachable!() };
    assert_eq!(group.claim(a, 9, 1000, from(&topic)), NONE);
    assert_eq!(group.claim(b, 9, 1000, from(&topic)), [1, 2]);
    assert_eq!(group.acknowledge(b, 2), Acknowledged::Done { others: false });
    group.leave(b);
    assert_eq!(group.claim(a, 9, 1000, from(&topic)), [1, 3]);
    assert_eq!(group.acknowledge(b, 1), Acknowledged::Unknown, "gone");
}

#[test]
fn a_silent_member_harms_no_other_until_too_much_is_open() {
    let (slow, fast) = (source_of(&["a", "b"], 0), source_of(&["a", "b"], 1));
    let sources: Vec<_> = (0..30).map(|n| if n % 2 == 0 { slow.as_str() } else { &fast }).collect();
    let topic = topic(&sources);
    let (mut group, members) = group(Kind::Shared, &["a", "b"]);
    let [a, b] = members[..] else { unreachable!() };
    group.look_ahead = 10;
    assert_eq!(group.claim(a, 9, 1000, from(&topic)), [1, 3]);
    let mut done = Vec::new();
    while let Some(id) = group.claim(b, 1, 1000, from(&topic)).first() {
        done.push(*id);
        group.acknowledge(b, *id);
    }
    // Ten messages are open, all for the slow member: 1, 3, … 19.
    assert_eq!(done, [2, 4, 6, 8, 10, 12, 14, 16, 18]);
    assert_eq!(group.acknowledge(a, 1), Acknowledged::Done { others: true });
    assert_eq!(group.claim(b, 1, 1000, from(&topic)), [20]);
}

#[test]
fn a_message_that_the_topic_gave_up_is_not_handed_out() {
    let topic = topic(&["1"; 6]);
    let (mut group, members) = group(Kind::Exclusive, &["a"]);
    let a = members[0];
    assert_eq!(group.claim(a, 9, 1, from(&topic)), [1]);
    assert!(!group.give_up(1), "already delivered");
    assert!(group.give_up(2), "read, but not delivered");
    assert!(!group.give_up(2));
    assert!(group.give_up(3), "not read yet");
    assert_eq!(group.claim(a, 9, 1000, from(&topic[3..])), [4]);
    assert_eq!(group.acknowledge(a, 1), Acknowledged::Done { others: false });
    assert_eq!(group.claim(a, 9, 1000, from(&topic[3..])), [5]);
}

#[test]
fn what_the_topic_gave_up_is_not_waited_for() {
    let topic = topic(&["1"; 9]);
    let (mut group, members) = group(Kind::Exclusive, &["a"]);
    let a = members[0];
    assert_eq!(group.claim(a, 9, 1000, from(&topic)), [1, 2]);
    group.give_up_below(2, |_| false);
    assert!(!group.holds(a, 1) && group.holds(a, 2) && !group.holds(a, 3));
    assert_eq!(group.acknowledge(a, 1), Acknowledged::Unknown, "a late acknowledgement");
    assert_eq!(group.claim(a, 9, 1000, from(&topic)), [3], "the window has space again");
    group.give_up_below(8, |_| false);
    assert_eq!(group.claim(a, 9, 1000, from(&topic)), [8, 9]);
    group.offer(Listed { id: 7, slot: 0, len: 0 });
    group.give_up_below(9, |id| id == 7);
    assert_eq!(group.claim(a, 9, 1000, from(&topic)), [7], "9 is still in flight");
}

#[test]
fn sources_are_spread_evenly_and_only_those_of_a_member_that_goes_move() {
    let names = ["instance1", "instance2", "instance3", "instance4"];
    let (mut group, members) = group(Kind::Shared, &names);
    let slots: Vec<_> = (1000..9000).map(|id: u32| slot(&SourceId::from(id.to_string().as_str()))).collect();
    let before: Vec<_> = slots.iter().map(|slot| group.owner(*slot).unwrap()).collect();
    for member in &members {
        let share = before.iter().filter(|owner| *owner == member).count();
        assert!((1800..2200).contains(&share), "{share} of 8000 in four shares");
    }
    group.leave(members[2]);
    for (slot, before) in slots.iter().zip(&before) {
        let now = group.owner(*slot).unwrap();
        assert!(now == *before || *before == members[2]);
    }
    // The same name gets the same sources.
    let again = group.join(Kind::Shared, names[2]).unwrap();
    for (slot, before) in slots.iter().zip(&before) {
        let now = group.owner(*slot).unwrap();
        assert_eq!(now == again, *before == members[2]);
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Append(u8),
    Join(u8),
    Leave(prop::sample::Index),
    Claim(prop::sample::Index, usize),
    Acknowledge(prop::sample::Index, prop::sample::Index),
    GiveUp(prop::sample::Index),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let any = any::<prop::sample::Index>;
    prop_oneof![
        6 => (0u8..8).prop_map(Step::Append),
        2 => (0u8..5).prop_map(Step::Join),
        1 => any().prop_map(Step::Leave),
        8 => (any(), 1usize..4).prop_map(|(member, most)| Step::Claim(member, most)),
        8 => (any(), any()).prop_map(|(member, message)| Step::Acknowledge(member, message)),
        1 => any().prop_map(Step::GiveUp),
        1 => Just(Step::Restart),
    ]
}

/// A topic, its only consumer, and what the consumer's connections have received.
struct Scene {
    topic: Vec<Listed>,
    cursor: Cursor,
    group: Group,
    limits: GroupLimits,
    /// For each connection: its messages in flight, and the newest id that it received from each slot.
    connections: BTreeMap<MemberId, (BTreeSet<u64>, HashMap<Slot, u64>)>,
    /// Messages that were acknowledged, or dropped by the topic.
    acknowledged: BTreeSet<u64>,
    /// Members that were woken since their last empty claim.
    woken: BTreeSet<MemberId>,
}

const BOUND: usize = 12;

impl Scene {
    fn new(window: usize) -> Self {
        let limits = GroupLimits { window, members: 4 };
        let cursor = Cursor::starting_at(1);
        let group = Group::new(Kind::Shared, limits, 1, std::iter::empty());
        let mut scene = Self {
            topic: Vec::new(),
            cursor,
            group,
            limits,
            connections: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            woken: BTreeSet::new(),
        };
        scene.restart();
        scene
    }

    fn restart(&mut self) {
        let holes = self.topic.iter().filter(|listed| self.cursor.holes.contains(&listed.id)).copied();
        self.group = Group::new(Kind::Shared, self.limits, self.cursor.hi, holes);
        self.group.look_ahead = BOUND;
        self.connections.clear();
    }

    fn member(&self, index: prop::sample::Index) -> Option<MemberId> {
        let members: Vec<_> = self.connections.keys().copied().collect();
        (!members.is_empty()).then(|| members[index.index(members.len())])
    }

    fn claim(&mut self, member: MemberId, most: usize) -> Result<usize, TestCaseError> {
        let claimed = self.group.claim(member, most, 25, from(&self.topic));
        prop_assert!(claimed.len() <= most.min(2));
        if claimed.is_empty() {
            self.woken.remove(&member);
        }
        for id in &claimed {
            let slot = self.topic.iter().find(|listed| listed.id == *id).unwrap().slot;
            prop_assert!(!self.acknowledged.contains(id), "an acknowledged message was redelivered");
            prop_assert!(self.connections.values().all(|(has, _)| !has.contains(id)), "in flight at two members");
            let (has, seen) = self.connections.get_mut(&member).unwrap();
            prop_assert!(
                seen.insert(slot, *id).is_none_or(|before| before < *id),
                "a connection received a source's messages out of order"
            );
            has.insert(*id);
            // Every older message of the source is acknowledged or in flight at the same member.
            let older = self.topic.iter().filter(|listed| listed.slot == slot && listed.id < *id);
            for older in older.filter(|older| !self.acknowledged.contains(&older.id)) {
                prop_assert!(self.connections[&member].0.contains(&older.id), "out of order");
            }
        }
        prop_assert!(self.connections[&member].0.len() <= self.limits.window);
        Ok(claimed.len())
    }

    fn acknowledge(&mut self, member: MemberId, id: u64) -> Result<(), TestCaseError> {
        prop_assert!(self.connections.get_mut(&member).unwrap().0.remove(&id));
        self.woken.insert(member);
        match self.group.acknowledge(member, id) {
            Acknowledged::Unknown => prop_assert!(false, "the message was in flight at the member"),
            Acknowledged::Done { others: true } => self.wake(),
            Acknowledged::Done { others: false } => {}
        }
        prop_assert_eq!(self.group.acknowledge(member, id), Acknowledged::Unknown);
        let ids: Vec<_> = self.topic.iter().map(|listed| listed.id).collect();
        self.cursor = settled(&self.cursor, &[id], &ids);
        prop_assert!(self.cursor.holes.len() <= BOUND, "too many holes");
        self.acknowledged.insert(id);
        Ok(())
    }

    fn wake(&mut self) {
        self.woken.extend(self.connections.keys());
    }

    fn run(&mut self, step: Step) -> Result<(), TestCaseError> {
        match step {
            Step::Append(source) => {
                let id = self.topic.last().map_or(1, |listed| listed.id) + u64::from(source) + 1;
                self.topic.push(Listed { id, slot: u16::from(source), len: 10 });
                self.wake();
            }
            Step::Join(name) => match self.group.join(Kind::Shared, &format!("member{name}")) {
                Ok(member) => {
                    prop_assert!(self.connections.insert(member, Default::default()).is_none());
                    self.wake();
                }
                Err(busy) => prop_assert!(matches!(busy, Busy::Name | Busy::Full)),
            },
            Step::Leave(index) => {
                if let Some(member) = self.member(index) {
                    self.group.leave(member);
                    self.connections.remove(&member);
                    self.wake();
                }
            }
            Step::Claim(index, most) => {
                if let Some(member) = self.member(index) {
                    self.claim(member, most)?;
                }
            }
            Step::Acknowledge(index, message) => {
                if let Some(member) = self.member(index)
                    && !self.connections[&member].0.is_empty()
                {
                    let has: Vec<_> = self.connections[&member].0.iter().copied().collect();
                    self.acknowledge(member, has[message.index(has.len())])?;
                }
            }
            Step::GiveUp(index) if !self.topic.is_empty() => {
                let below = self.topic[index.index(self.topic.len())].id;
                self.group.give_up_below(below, |_| false);
                self.cursor = self.cursor.cut(below);
                self.acknowledged.extend(self.topic.iter().map(|listed| listed.id).filter(|id| *id < below));
                for (has, _) in self.connections.values_mut() {
                    has.retain(|id| *id >= below);
                }
                self.wake();
            }
            Step::GiveUp(_) => {}
            Step::Restart => self.restart(),
        }
        for listed in &self.topic {
            prop_assert_eq!(self.cursor.needs(listed.id), !self.acknowledged.contains(&listed.id));
        }
        for member in self.connections.keys().filter(|member| !self.woken.contains(member)) {
            let found = self.group.clone().claim(*member, 1, 1, from(&self.topic));
            prop_assert!(found.is_empty(), "{found:?} is ready, but the member was not woken");
        }
        Ok(())
    }

    /// Claims and acknowledges until nothing is left. Then checks that every message is acknowledged and no window has
    /// leaked.
    fn finish(mut self) -> Result<(), TestCaseError> {
        self.run(Step::Join(0))?;
        loop {
            let mut idle = true;
            let members: Vec<_> = self.connections.keys().copied().collect();
            for member in &members {
                while self.claim(*member, 3)? > 0 {}
                for id in self.connections[member].0.clone() {
                    self.acknowledge(*member, id)?;
                    idle = false;
                }
            }
            if idle {
                break;
            }
        }
        prop_assert_eq!(self.acknowledged.len(), self.topic.len(), "lost");
        prop_assert!(self.group.open.is_empty() && self.group.flights.is_empty());
        prop_assert!(self.group.members.values().all(|member| member.in_flight == 0));
        prop_assert!(self.cursor.holes.is_empty());
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// Clients join, leave, claim and acknowledge in any order, with restarts. No message is lost or in flight twice,
    /// each source stays in order, windows and holes stay bounded, and no wakeup is missed.
    #[test]
    fn the_members_of_a_group_share_a_topic(
        steps in prop::collection::vec(step(), 1..150),
        window in 1usize..6,
    ) {
        let mut scene = Scene::new(window);
        for step in steps {
            scene.run(step)?;
        }
        scene.finish()?;
    }

    /// An exclusive consumer gets the whole topic in order. Unacknowledged messages are redelivered after each
    /// reconnect.
    #[test]
    fn an_exclusive_consumer_gets_everything_in_order(
        slots in prop::collection::vec(0u16..5, 1..60),
        steps in prop::collection::vec((0u8..3, any::<prop::sample::Index>()), 1..120),
        window in 1usize..8,
    ) {
        let topic: Vec<_> = (1..).zip(slots).map(|(id, slot)| Listed { id, slot, len: 10 }).collect();
        let ids: Vec<_> = topic.iter().map(|listed| listed.id).collect();
        let mut cursor = Cursor::starting_at(1);
        let connect = |cursor: &Cursor| {
            let holes = cursor.holes.iter().map(|id| topic[usize::try_from(*id).unwrap() - 1]);
            let limits = GroupLimits { window, members: 1 };
            let mut group = Group::new(Kind::Exclusive, limits, cursor.hi, holes.collect::<Vec<_>>().into_iter());
            let member = group.join(Kind::Exclusive, "").unwrap();
            (group, member)
        };
        let (mut group, mut member) = connect(&cursor);
        let mut sent: Vec<u64> = Vec::new();
        let mut newest = 0;
        for (step, index) in steps {
            match step {
                0 => {
                    let owed: Vec<_> = ids.iter().copied()
                        .filter(|id| cursor.needs(*id) && *id > newest).take(3.min(window - sent.len())).collect();
                    let claimed = group.claim(member, 3, 1000, from(&topic));
                    prop_assert_eq!(&claimed, &owed);
                    newest = claimed.last().copied().unwrap_or(newest);
                    sent.extend(claimed);
                }
                1 if !sent.is_empty() => {
                    let id = sent.remove(index.index(sent.len()));
                    prop_assert_eq!(group.acknowledge(member, id), Acknowledged::Done { others: false });
                    cursor = settled(&cursor, &[id], &ids);
                }
                _ => {
                    (group, member) = connect(&cursor);
                    sent.clear();
                    newest = 0;
                }
            }
        }
    }
}

fn settled(cursor: &Cursor, ids: &[u64], topic: &[u64]) -> Cursor {
    cursor.settled(ids, |from, to| topic.iter().copied().filter(move |id| (from..to).contains(id)))
}
