#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeSet, HashMap};

use proptest::prelude::*;
use tidegate_base::message::SourceId;

use super::*;
use crate::consumer::{Cursor, slot_of};

const NONE: [u64; 0] = [];
const MESSAGE: MessageRef = MessageRef { id: 0, slot: 0, len: 10, origin: MessageOrigin::Backlog };
const LIMITS: GroupLimits = GroupLimits { window: 2, max_members: 4 };

/// Messages with ids 1, 2, 3 … from the given sources, each of ten bytes.
fn topic(sources: &[&str]) -> Vec<MessageRef> {
    (1..)
        .zip(sources)
        .map(|(id, source)| MessageRef { id, slot: slot_of(&SourceId::from(*source)), ..MESSAGE })
        .collect()
}

fn list_from(topic: &[MessageRef]) -> impl FnOnce(u64) -> std::vec::IntoIter<MessageRef> {
    |next| topic.iter().copied().filter(|message| message.id >= next).collect::<Vec<_>>().into_iter()
}

fn group(kind: ConsumerKind, members: &[&str]) -> (ConsumerGroup, Vec<MemberId>) {
    let mut group = ConsumerGroup::new(kind, LIMITS, 1);
    let members = members.iter().map(|name| group.join(kind, name).unwrap()).collect();
    (group, members)
}

/// Finds a source that belongs to the `nth` member of a group with these names.
fn source_of(names: &[&str], nth: usize) -> String {
    let (mut group, members) = group(ConsumerKind::Shared, names);
    (1000..)
        .map(|id: u64| id.to_string())
        .find(|id| group.owner(slot_of(&SourceId::from(id.as_str()))) == Some(members[nth]))
        .unwrap()
}

#[test]
fn full_window_blocks_until_an_ack() {
    let topic = topic(&["1", "2", "1", "2"]);
    let (mut group, members) = group(ConsumerKind::Exclusive, &["a"]);
    let a = members[0];
    assert_eq!(group.claim(a, 10, 1000, list_from(&topic)), [1, 2]);
    assert_eq!(group.claim(a, 10, 1000, list_from(&topic)), NONE);
    assert_eq!(group.acknowledge(a, 2), AckOutcome::Done { wake_others: false });
    assert_eq!(group.acknowledge(a, 2), AckOutcome::Unknown);
    assert_eq!(group.acknowledge(a, 77), AckOutcome::Unknown);
    assert_eq!(group.acknowledge(a + 1, 1), AckOutcome::Unknown);
    assert_eq!(group.claim(a, 10, 1000, list_from(&topic)), [3]);
}

#[test]
fn a_message_wakes_at_most_one_of_a_hundred_members() {
    let topic = Vec::from_iter((1..=2_000).map(|id: u64| MessageRef { id, slot: (id % 400) as u16, ..MESSAGE }));
    for is_pipelined in [true, false] {
        let mut group = ConsumerGroup::new(ConsumerKind::Shared, GroupLimits { window: 4, max_members: 100 }, 1);
        // Every acknowledgement then makes space for another message.
        group.max_open = 50;
        if !is_pipelined {
            group.disable_pipelining(std::iter::empty());
        }
        for number in 0..100 {
            group.join(ConsumerKind::Shared, &number.to_string()).unwrap();
        }
        let unread = |next: u64| topic[next as usize - 1..].iter().copied();
        let mut wakeups = 0;
        let mut delivered = 0;
        group.read_for_idle(unread(1));
        while let Some(member) = group.pop_woken() {
            wakeups += 1;
            while let [id] = group.claim(member, 1, 1000, unread)[..] {
                delivered += 1;
                group.acknowledge(member, id);
                read_successors(&mut group, &topic);
                group.read_for_idle(unread(group.next_id()));
            }
        }
        assert_eq!(delivered, topic.len());
        assert!(wakeups <= delivered, "{wakeups}");
    }
}

#[test]
fn holes_come_first_and_claims_are_bounded() {
    let topic = topic(&["1"; 9]);
    let limits = GroupLimits { window: 9, ..LIMITS };
    let mut group = ConsumerGroup::new(ConsumerKind::Exclusive, limits, 8);
    group.offer(topic[2]);
    group.offer(topic[6]);
    let a = group.join(ConsumerKind::Exclusive, "a").unwrap();
    assert_eq!(group.claim(a, 1, 1000, list_from(&topic)), [3]);
    assert_eq!(group.claim(a, 9, 29, list_from(&topic)), [7, 8]);
    assert_eq!(group.claim(a, 9, 0, list_from(&topic)), [9], "the first message always fits");
}

#[test]
fn join_checks_kind_name_and_member_limit() {
    let (mut exclusive, _) = group(ConsumerKind::Exclusive, &["a"]);
    assert_eq!(exclusive.join(ConsumerKind::Exclusive, "b"), Err(JoinError::Exclusive));
    assert_eq!(exclusive.join(ConsumerKind::Shared, "b"), Err(JoinError::KindMismatch));
    let (mut shared, members) = group(ConsumerKind::Shared, &["a", "b", "c"]);
    assert_eq!(shared.join(ConsumerKind::Exclusive, "d"), Err(JoinError::KindMismatch));
    assert_eq!(shared.join(ConsumerKind::Shared, "b"), Err(JoinError::DuplicateName));
    shared.join(ConsumerKind::Shared, "d").unwrap();
    assert_eq!(shared.join(ConsumerKind::Shared, "e"), Err(JoinError::Full));
    shared.leave(members[1]);
    assert_ne!(shared.join(ConsumerKind::Shared, "b"), Ok(members[1]), "a new connection gets a new id");
}

#[test]
fn source_moves_once_nothing_is_in_flight() {
    let moving = source_of(&["a", "b"], 1);
    let staying = source_of(&["a", "b"], 0);
    let topic = topic(&[&moving, &moving, &staying, &moving]);
    let (mut group, members) = group(ConsumerKind::Shared, &["a"]);
    let a = members[0];
    assert_eq!(group.claim(a, 1, 1000, list_from(&topic)), [1]);
    let b = group.join(ConsumerKind::Shared, "b").unwrap();
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic)), [3], "the other source continues");
    assert_eq!(group.claim(b, 9, 1000, list_from(&topic)), NONE);
    assert_eq!(group.acknowledge(a, 3), AckOutcome::Done { wake_others: false });
    assert_eq!(group.acknowledge(a, 1), AckOutcome::Done { wake_others: true });
    assert_eq!(group.claim(b, 9, 1000, list_from(&topic)), [2, 4]);
}

#[test]
fn returned_messages_precede_newer_ones() {
    let source = source_of(&["a", "b"], 1);
    let topic = topic(&[source.as_str(); 5]);
    let (mut group, members) = group(ConsumerKind::Shared, &["a", "b"]);
    let [a, b] = members[..] else { unreachable!() };
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic)), NONE);
    assert_eq!(group.claim(b, 9, 1000, list_from(&topic)), [1, 2]);
    assert_eq!(group.acknowledge(b, 2), AckOutcome::Done { wake_others: false });
    group.leave(b);
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic)), [1, 3]);
    assert_eq!(group.acknowledge(b, 1), AckOutcome::Unknown, "gone");
}

#[test]
fn slow_member_blocks_others_only_at_the_open_limit() {
    let (slow, fast) = (source_of(&["a", "b"], 0), source_of(&["a", "b"], 1));
    let sources: Vec<_> = (0..30).map(|n| if n % 2 == 0 { slow.as_str() } else { &fast }).collect();
    let topic = topic(&sources);
    let (mut group, members) = group(ConsumerKind::Shared, &["a", "b"]);
    let [a, b] = members[..] else { unreachable!() };
    group.max_open = 10;
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic)), [1, 3]);
    let mut done = Vec::new();
    while let Some(id) = group.claim(b, 1, 1000, list_from(&topic)).first() {
        done.push(*id);
        group.acknowledge(b, *id);
    }
    // Ten messages are open, all for the slow member: 1, 3, … 19.
    assert_eq!(done, [2, 4, 6, 8, 10, 12, 14, 16, 18]);
    assert_eq!(group.acknowledge(a, 1), AckOutcome::Done { wake_others: true });
    assert_eq!(group.claim(b, 1, 1000, list_from(&topic)), [20]);
}

#[test]
fn discarded_message_is_not_delivered() {
    let topic = topic(&["1"; 6]);
    let (mut group, members) = group(ConsumerKind::Exclusive, &["a"]);
    let a = members[0];
    assert_eq!(group.claim(a, 9, 1, list_from(&topic)), [1]);
    assert!(!group.discard(1), "already delivered");
    assert!(group.discard(2), "read, but not delivered");
    assert!(!group.discard(2));
    assert!(group.discard(3), "not read yet");
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic[3..])), [4]);
    assert_eq!(group.acknowledge(a, 1), AckOutcome::Done { wake_others: false });
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic[3..])), [5]);
}

#[test]
fn discarded_messages_leave_the_window() {
    let topic = topic(&["1"; 9]);
    let (mut group, members) = group(ConsumerKind::Exclusive, &["a"]);
    let a = members[0];
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic)), [1, 2]);
    group.discard_below(2, |_| false);
    assert!(!group.is_in_flight(a, 1) && group.is_in_flight(a, 2) && !group.is_in_flight(a, 3));
    assert_eq!(group.acknowledge(a, 1), AckOutcome::Unknown, "a late acknowledgement");
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic)), [3], "the window has space again");
    group.discard_below(8, |_| false);
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic)), [8, 9]);
    group.offer(MessageRef { id: 7, ..MESSAGE });
    group.discard_below(9, |id| id == 7);
    assert_eq!(group.claim(a, 9, 1000, list_from(&topic)), [7], "9 is still in flight");
}

#[test]
fn sources_spread_evenly_and_move_minimally() {
    let names = ["instance1", "instance2", "instance3", "instance4"];
    let (mut group, members) = group(ConsumerKind::Shared, &names);
    let slots: Vec<_> = (1000..9000).map(|id: u32| slot_of(&SourceId::from(id.to_string().as_str()))).collect();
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
    let rejoined = group.join(ConsumerKind::Shared, names[2]).unwrap();
    for (slot, before) in slots.iter().zip(&before) {
        let now = group.owner(*slot).unwrap();
        assert_eq!(now == rejoined, *before == members[2]);
    }
}

#[derive(Clone, Copy, Debug)]
enum GroupStep {
    Append(u8),
    Join(u8),
    Leave(prop::sample::Index),
    Claim(prop::sample::Index, usize),
    Acknowledge(prop::sample::Index, prop::sample::Index),
    Discard(prop::sample::Index),
    Restart,
}

fn step() -> impl Strategy<Value = GroupStep> {
    let any = any::<prop::sample::Index>;
    prop_oneof![
        6 => (0u8..8).prop_map(GroupStep::Append),
        2 => (0u8..5).prop_map(GroupStep::Join),
        1 => any().prop_map(GroupStep::Leave),
        8 => (any(), 1usize..4).prop_map(|(member, max_messages)| GroupStep::Claim(member, max_messages)),
        8 => (any(), any()).prop_map(|(member, message)| GroupStep::Acknowledge(member, message)),
        1 => any().prop_map(GroupStep::Discard),
        1 => Just(GroupStep::Restart),
    ]
}

/// A topic, its only consumer, and what the consumer's connections have received.
struct Simulation {
    topic: Vec<MessageRef>,
    cursor: Cursor,
    group: ConsumerGroup,
    limits: GroupLimits,
    is_pipelined: bool,
    /// For each connection: its messages in flight, and the newest id that it received from each slot.
    connections: BTreeMap<MemberId, (BTreeSet<u64>, HashMap<Slot, u64>)>,
    /// Messages that were acknowledged, or dropped by the topic.
    acknowledged: BTreeSet<u64>,
    /// Members that were woken since their last empty claim.
    woken: BTreeSet<MemberId>,
}

const MAX_OPEN: usize = 12;

impl Simulation {
    fn new(window: usize, is_pipelined: bool) -> Self {
        let limits = GroupLimits { window, max_members: 4 };
        let cursor = Cursor::starting_at(1);
        let group = ConsumerGroup::new(ConsumerKind::Shared, limits, 1);
        let mut simulation = Self {
            topic: Vec::new(),
            cursor,
            group,
            limits,
            is_pipelined,
            connections: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            woken: BTreeSet::new(),
        };
        simulation.restart();
        simulation
    }

    fn restart(&mut self) {
        self.group = ConsumerGroup::new(ConsumerKind::Shared, self.limits, self.cursor.hi);
        self.group.max_open = MAX_OPEN;
        if !self.is_pipelined {
            self.group.disable_pipelining(std::iter::empty());
        }
        offer_holes(&mut self.group, &self.cursor, &self.topic);
        self.connections.clear();
    }

    fn member(&self, index: prop::sample::Index) -> Option<MemberId> {
        let members: Vec<_> = self.connections.keys().copied().collect();
        (!members.is_empty()).then(|| members[index.index(members.len())])
    }

    fn claim(&mut self, member: MemberId, max_messages: usize) -> Result<usize, TestCaseError> {
        read_successors(&mut self.group, &self.topic);
        let claimed = self.group.claim(member, max_messages, 25, list_from(&self.topic));
        prop_assert!(claimed.len() <= max_messages.min(2));
        if claimed.is_empty() {
            self.woken.remove(&member);
        }
        self.woken.extend(std::iter::from_fn(|| self.group.pop_woken()));
        for id in &claimed {
            let slot = self.topic.iter().find(|message| message.id == *id).unwrap().slot;
            prop_assert!(!self.acknowledged.contains(id), "an acknowledged message was redelivered");
            prop_assert!(
                self.connections.values().all(|(in_flight, _)| !in_flight.contains(id)),
                "in flight at two members"
            );
            let (in_flight, seen) = self.connections.get_mut(&member).unwrap();
            prop_assert!(
                seen.insert(slot, *id).is_none_or(|before| before < *id),
                "a connection received a source's messages out of order"
            );
            in_flight.insert(*id);
            // Every older message of the source is acknowledged or in flight at the same member.
            let older = self.topic.iter().filter(|message| message.slot == slot && message.id < *id);
            for older in older.filter(|older| !self.acknowledged.contains(&older.id)) {
                prop_assert!(self.is_pipelined && self.connections[&member].0.contains(&older.id), "out of order");
            }
        }
        prop_assert!(self.connections[&member].0.len() <= self.limits.window);
        Ok(claimed.len())
    }

    fn acknowledge(&mut self, member: MemberId, id: u64) -> Result<(), TestCaseError> {
        prop_assert!(self.connections.get_mut(&member).unwrap().0.remove(&id));
        self.woken.insert(member);
        match self.group.acknowledge(member, id) {
            AckOutcome::Unknown => prop_assert!(false, "the message was in flight at the member"),
            AckOutcome::Done { wake_others: true } => self.serve_idle(),
            AckOutcome::Done { wake_others: false } => {}
        }
        prop_assert_eq!(self.group.acknowledge(member, id), AckOutcome::Unknown);
        acknowledge_in_cursor(&mut self.cursor, id, &self.topic);
        prop_assert!(!self.is_pipelined || self.cursor.holes.len() <= MAX_OPEN, "too many holes");
        self.acknowledged.insert(id);
        Ok(())
    }

    fn serve_idle(&mut self) {
        read_successors(&mut self.group, &self.topic);
        self.group.read_for_idle(list_from(&self.topic)(self.group.next_id()));
        self.woken.extend(std::iter::from_fn(|| self.group.pop_woken()));
    }

    fn wake(&mut self) {
        self.woken.extend(self.connections.keys());
    }

    fn run(&mut self, step: GroupStep) -> Result<(), TestCaseError> {
        match step {
            GroupStep::Append(source) => {
                let id = self.topic.last().map_or(1, |message| message.id) + u64::from(source) + 1;
                self.topic.push(MessageRef { id, slot: u16::from(source), ..MESSAGE });
                self.serve_idle();
            }
            GroupStep::Join(name) => match self.group.join(ConsumerKind::Shared, &format!("member{name}")) {
                Ok(member) => {
                    prop_assert!(self.connections.insert(member, Default::default()).is_none());
                    self.wake();
                }
                Err(error) => prop_assert!(matches!(error, JoinError::DuplicateName | JoinError::Full)),
            },
            GroupStep::Leave(index) => {
                if let Some(member) = self.member(index) {
                    self.group.leave(member);
                    self.connections.remove(&member);
                    self.wake();
                }
            }
            GroupStep::Claim(index, max_messages) => {
                if let Some(member) = self.member(index) {
                    self.claim(member, max_messages)?;
                }
            }
            GroupStep::Acknowledge(index, message) => {
                if let Some(member) = self.member(index)
                    && !self.connections[&member].0.is_empty()
                {
                    let in_flight: Vec<_> = self.connections[&member].0.iter().copied().collect();
                    self.acknowledge(member, in_flight[message.index(in_flight.len())])?;
                }
            }
            GroupStep::Discard(index) if !self.topic.is_empty() => {
                let below = self.topic[index.index(self.topic.len())].id;
                self.group.discard_below(below, |_| false);
                self.cursor = self.cursor.skip_below(below);
                self.acknowledged.extend(self.topic.iter().map(|message| message.id).filter(|id| *id < below));
                for (in_flight, _) in self.connections.values_mut() {
                    in_flight.retain(|id| *id >= below);
                }
                self.wake();
            }
            GroupStep::Discard(_) => {}
            GroupStep::Restart => self.restart(),
        }
        for message in &self.topic {
            prop_assert_eq!(self.cursor.needs(message.id, message.slot), !self.acknowledged.contains(&message.id));
        }
        for member in self.connections.keys().filter(|member| !self.woken.contains(member)) {
            let mut group = self.group.clone();
            read_successors(&mut group, &self.topic);
            let found = group.claim(*member, 1, 1, list_from(&self.topic));
            prop_assert!(found.is_empty(), "{found:?} is ready, but the member was not woken");
        }
        Ok(())
    }

    /// Claims and acknowledges until nothing is left. Then checks that every message is acknowledged and no window has
    /// leaked.
    fn finish(mut self) -> Result<(), TestCaseError> {
        self.run(GroupStep::Join(0))?;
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
        prop_assert!(self.group.open.is_empty() && self.group.in_flight_slots.is_empty());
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
    fn shared_group_keeps_its_invariants(
        steps in prop::collection::vec(step(), 1..150),
        window in 1usize..6,
        is_pipelined in any::<bool>(),
    ) {
        let mut simulation = Simulation::new(window, is_pipelined);
        for step in steps {
            simulation.run(step)?;
        }
        simulation.finish()?;
    }

    /// An exclusive consumer gets the whole topic in order. Unacknowledged messages are redelivered after each
    /// reconnect.
    #[test]
    fn exclusive_consumer_gets_everything_in_order(
        slots in prop::collection::vec(0u16..5, 1..60),
        steps in prop::collection::vec((0u8..3, any::<prop::sample::Index>()), 1..120),
        window in 1usize..8,
    ) {
        let topic: Vec<_> = (1..).zip(slots).map(|(id, slot)| MessageRef { id, slot, ..MESSAGE }).collect();
        let mut cursor = Cursor::starting_at(1);
        let connect = |cursor: &Cursor| {
            let limits = GroupLimits { window, max_members: 1 };
            let mut group = ConsumerGroup::new(ConsumerKind::Exclusive, limits, cursor.hi);
            offer_holes(&mut group, cursor, &topic);
            let member = group.join(ConsumerKind::Exclusive, "").unwrap();
            (group, member)
        };
        let (mut group, mut member) = connect(&cursor);
        let mut sent: Vec<u64> = Vec::new();
        let mut newest = 0;
        for (step, index) in steps {
            match step {
                0 => {
                    let expected: Vec<_> = topic.iter()
                        .filter(|message| cursor.needs(message.id, message.slot) && message.id > newest)
                        .map(|message| message.id).take(3.min(window - sent.len())).collect();
                    let claimed = group.claim(member, 3, 1000, list_from(&topic));
                    prop_assert_eq!(&claimed, &expected);
                    newest = claimed.last().copied().unwrap_or(newest);
                    sent.extend(claimed);
                }
                1 if !sent.is_empty() => {
                    let id = sent.remove(index.index(sent.len()));
                    prop_assert_eq!(group.acknowledge(member, id), AckOutcome::Done { wake_others: false });
                    acknowledge_in_cursor(&mut cursor, id, &topic);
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

fn acknowledge_in_cursor(cursor: &mut Cursor, id: u64, topic: &[MessageRef]) {
    let between = |from, to| {
        topic.iter().filter(move |message| (from..to).contains(&message.id)).map(|message| (message.id, message.slot))
    };
    cursor.acknowledge(&Vec::from_iter(between(id, id + 1)), between);
}

fn offer_holes(group: &mut ConsumerGroup, cursor: &Cursor, topic: &[MessageRef]) {
    for message in topic.iter().filter(|message| message.id < cursor.hi && cursor.needs(message.id, message.slot)) {
        group.offer(*message);
    }
}

fn read_successors(group: &mut ConsumerGroup, topic: &[MessageRef]) {
    group.read_successors(|slot, ids| {
        topic.iter().copied().find(|message| message.slot == slot && ids.contains(&message.id))
    });
}

/// An exclusive consumer that gets one message of each source at a time, and its only member.
fn unpipelined_group(next_id: u64) -> (ConsumerGroup, MemberId) {
    let mut group = ConsumerGroup::new(ConsumerKind::Exclusive, LIMITS, next_id);
    group.disable_pipelining(std::iter::empty());
    let member = group.join(ConsumerKind::Exclusive, "a").unwrap();
    (group, member)
}

fn claim(group: &mut ConsumerGroup, member: MemberId, topic: &[MessageRef]) -> Vec<u64> {
    read_successors(group, topic);
    group.claim(member, 10, 1000, list_from(topic))
}

#[test]
fn without_pipelining_a_delayed_message_blocks_only_its_source() {
    let topic = topic(&["1", "1", "2", "2"]);
    let (mut group, a) = unpipelined_group(1);
    assert_eq!(claim(&mut group, a, &topic), [1, 3]);
    assert!(group.delay(a, 1));
    assert_eq!(group.acknowledge(a, 1), AckOutcome::Unknown);
    group.acknowledge(a, 3);
    assert_eq!(claim(&mut group, a, &topic), [4]);
    group.resume(1);
    assert_eq!(claim(&mut group, a, &topic), [1]);
    assert_eq!(group.in_flight_at(a), [4, 1]);
    group.remove(1);
    assert_eq!(claim(&mut group, a, &topic), [2]);
}

#[test]
fn any_number_of_messages_can_wait_behind_a_delayed_one() {
    let topic = topic(&[&["1"; 100][..], &["2"]].concat());
    let (mut group, a) = unpipelined_group(1);
    group.max_open = 20;
    assert_eq!(claim(&mut group, a, &topic), [1, 101]);
    assert!(group.delay(a, 1));
    assert_eq!(group.open.len(), 3);
    group.acknowledge(a, 101);
    group.discard_below(50, |_| false);
    for id in 50..=100 {
        assert_eq!(claim(&mut group, a, &topic), [id]);
        group.acknowledge(a, id);
    }
    assert_eq!(claim(&mut group, a, &topic), NONE);
}

#[test]
fn a_dead_letter_waits_for_the_answer_to_its_source() {
    let topic = topic(&["1"; 7]);
    let (mut group, a) = unpipelined_group(6);
    assert_eq!(claim(&mut group, a, &topic), [6]);
    group.offer(MessageRef { origin: MessageOrigin::Other, ..topic[1] });
    assert_eq!(claim(&mut group, a, &topic), NONE);
    group.acknowledge(a, 6);
    assert_eq!(claim(&mut group, a, &topic), [2]);
    group.acknowledge(a, 2);
    assert_eq!(claim(&mut group, a, &topic), [7]);
}

#[test]
fn a_delayed_message_of_a_replay_blocks_only_that_replay() {
    let mut topic = topic(&["1"; 4]);
    topic[0].origin = MessageOrigin::Replay;
    topic[1].origin = MessageOrigin::Replay;
    let (mut group, a) = unpipelined_group(1);
    assert_eq!(claim(&mut group, a, &topic), [1]);
    group.delay(a, 1);
    assert_eq!(claim(&mut group, a, &topic), [3]);
    group.resume(1);
    assert_eq!(claim(&mut group, a, &topic), NONE);
    for (answered, next) in [(3, 1), (1, 2), (2, 4)] {
        group.acknowledge(a, answered);
        assert_eq!(claim(&mut group, a, &topic), [next]);
    }
}

#[test]
fn an_oversized_message_takes_its_source_to_another_member() {
    let source = source_of(&["a", "b"], 0);
    let topic = topic(&[source.as_str(); 3]);
    let (mut group, members) = group(ConsumerKind::Shared, &["a", "b"]);
    let [a, b] = members[..] else { unreachable!() };
    assert_eq!(claim(&mut group, a, &topic), [1, 2]);
    assert!(group.decline(a, 1));
    assert_eq!(claim(&mut group, b, &topic), NONE, "the source has a message in flight");
    group.acknowledge(a, 2);
    assert_eq!((claim(&mut group, a, &topic), claim(&mut group, b, &topic)), (vec![], vec![1, 3]));
    assert!(!group.decline(b, 1) && group.is_in_flight(b, 1));
}
