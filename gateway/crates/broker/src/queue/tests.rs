#![allow(clippy::unwrap_used, reason = "tests")]
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;
use tidegate_base::clock::Clock;
use tidegate_server::mqtt::transmission::Outbound;

use super::*;
use crate::commit::released_rows::SharedReleasedRows;
use crate::topics::subscriptions::SessionId;

const MAX_IN_FLIGHT: usize = 5;

/// A persistent session, its disk, and a client that follows the protocol. A message's topic is its id.
struct Model {
    queue: SessionQueue,
    released: SharedReleasedRows,
    /// The stored messages with their QoS, and the stored progress.
    rows: BTreeMap<i64, u8>,
    progress: (i64, Vec<InFlightRecord>),
    /// The QoS of each published message.
    published: Vec<u8>,
    received: Vec<i64>,
    /// The live messages whose commit has not ended, and those that their publisher must send again.
    pending: Vec<i64>,
    unconfirmed: BTreeSet<i64>,
    awaiting_release: BTreeSet<u16>,
    /// Acknowledgements that have not reached the broker yet.
    acks: VecDeque<PacketAck>,
}

fn contents(id: i64) -> Arc<ApplicationMessage> {
    Arc::new(ApplicationMessage { topic: id.to_string(), ..ApplicationMessage::default() })
}

fn row(id: i64) -> RowSummary {
    RowSummary { id, time_ms: 0, message_bytes: 1, disk_bytes: 100, receiver_count: 1 }
}

fn options(qos: u8) -> DeliveryOptions {
    DeliveryOptions { qos, ..Default::default() }
}

fn new_queue(released: &SharedReleasedRows, (sent_through, in_flight): &(i64, Vec<InFlightRecord>)) -> SessionQueue {
    SessionQueue::new(WaitingMessages::new(SessionId(1), released.clone(), 1 << 20, *sent_through), in_flight)
}

impl Default for Model {
    fn default() -> Self {
        let released = SharedReleasedRows::default();
        Self {
            queue: new_queue(&released, &(0, Vec::new())),
            released,
            rows: BTreeMap::new(),
            progress: (0, Vec::new()),
            published: Vec::new(),
            received: Vec::new(),
            pending: Vec::new(),
            unconfirmed: BTreeSet::new(),
            awaiting_release: BTreeSet::new(),
            acks: VecDeque::new(),
        }
    }
}

impl Model {
    fn publish(&mut self, qos: u8) {
        self.publish_while(qos, true);
    }

    fn publish_while(&mut self, qos: u8, is_connected: bool) {
        self.published.push(qos);
        let id = self.published.len() as i64;
        self.rows.insert(id, qos);
        let stored = StoredMessage::new(row(id), self.released.clone());
        self.queue.push(&contents(id), Some(&stored), options(qos), is_connected);
    }

    fn publish_live(&mut self) {
        self.published.push(1);
        let id = self.published.len() as i64;
        self.pending.push(id);
        self.queue.push_pending(id, &contents(id), options(1));
    }

    /// Ends the commit of a live message. Those of different publishers end in any order.
    fn commit(&mut self, is_oldest: bool, is_stored: bool) {
        let Some(newest) = self.pending.len().checked_sub(1) else { return };
        let id = self.pending.remove(if is_oldest { 0 } else { newest });
        assert!(self.queue.has_pending(id) || self.received.contains(&id));
        if is_stored {
            self.rows.insert(id, 1);
            let stored = StoredMessage::new(row(id), self.released.clone());
            self.queue.resolve(id, RowOutcome::Stored(&stored), id % 2 == 0);
        } else {
            self.unconfirmed.insert(id);
            self.queue.resolve(id, RowOutcome::Withdrawn, id % 2 == 0);
        }
    }

    /// Deletes the released rows, as the commit task does.
    fn delete_unreferenced(&mut self) {
        let mut released = std::mem::take(&mut *self.released.lock());
        for (id, _) in released.handed_over {
            released.to_sweep.insert(id..=id);
        }
        let swept = released.to_sweep.take();
        self.rows.retain(|id, _| {
            let is_unneeded = swept.iter().any(|range| range.contains(id)) && !self.queue.needs_row(*id);
            !is_unneeded && !released.unneeded.iter().any(|(unneeded, _)| unneeded == id)
        });
    }

    fn rows_of(&self, span: Span) -> Vec<SpanRow> {
        self.rows.range(span.first_id..=span.last_id).map(|(id, qos)| (row(*id), options(*qos))).collect()
    }

    fn send(&mut self, receive_maximum: usize) {
        assert!(!self.queue.all_await_client || self.queue.in_flight.iter().all(InFlightMessage::awaits_client));
        if let Some(span) = self.queue.span_to_read() {
            self.queue.expand(span, self.rows_of(span));
        }
        let ids = self.queue.ids_to_read();
        self.queue.cache(&ids.iter().map(|id| (*id, self.rows.contains_key(id).then(|| contents(*id)))).collect());
        let quota = receive_maximum.saturating_sub(self.queue.used_quota());
        let (window, mut events) =
            (SendWindow { quota, max_in_flight: MAX_IN_FLIGHT, awaits_retained: false }, Vec::new());
        let can_send = self.queue.can_send(window);
        self.queue.send(window, true, 0, |_| true, &mut events);
        assert_eq!(can_send, !events.is_empty());
        assert!(self.queue.used_quota() <= receive_maximum && self.queue.in_flight_count() <= MAX_IN_FLIGHT);
        for event in events {
            let (kind, packet_id) = match event {
                SessionEvent::Release(packet_id) => {
                    self.awaiting_release.remove(&packet_id);
                    (AckType::PubComp, packet_id)
                }
                SessionEvent::Delivery(MessageDelivery { message, options, packet_id, .. }) => {
                    if options.qos == 1 || self.awaiting_release.insert(packet_id) {
                        self.received.push(message.topic.parse().unwrap());
                    }
                    (if options.qos == 1 { AckType::PubAck } else { AckType::PubRec }, packet_id)
                }
                _ => unreachable!("a queue produces no other events"),
            };
            if kind != AckType::PubAck {
                self.progress = self.queue.progress();
            }
            self.acks.push_back(PacketAck { kind, packet_id, is_error: false });
        }
    }

    fn acknowledge_one(&mut self) {
        if let Some(ack) = self.acks.pop_front() {
            assert_ne!(self.queue.acknowledge(ack).unwrap(), AckEffect::Unknown);
        }
    }

    fn reconnect(&mut self) {
        self.acks.clear();
        self.queue.disconnect();
    }

    fn crash(&mut self) {
        self.unconfirmed.extend(self.pending.drain(..));
        self.released = Arc::default();
        self.queue = new_queue(&self.released, &self.progress);
        self.queue.restore_packet_id(0, true);
        self.rows.retain(|id, qos| self.queue.restore_row(&self.progress.1, &row(*id), options(*qos)));
        self.reconnect();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn qos_2_arrives_once_and_qos_1_at_least_once(
        steps in prop::collection::vec(0..23u8, 0..150),
        receive_maximum in 1..8usize,
    ) {
        let mut model = Model::default();
        for step in steps {
            match step {
                0 | 1 => model.publish(step + 1),
                2..=4 => model.send(receive_maximum),
                5..=8 => model.acknowledge_one(),
                9 => model.progress = model.queue.progress(),
                10 => model.delete_unreferenced(),
                11 => model.reconnect(),
                12..=14 => model.publish_while(1 + step % 2, false),
                15 => assert_eq!(model.queue.waiting.compact(|_| true), 0),
                16..=18 => model.publish_live(),
                19 | 20 => model.commit(step == 19, true),
                21 => model.commit(true, false),
                _ => model.crash(),
            }
        }
        for _ in 0..4 * model.published.len() {
            model.send(receive_maximum);
            model.acknowledge_one();
        }
        let mut first_arrivals = Vec::new();
        for id in &model.received {
            if first_arrivals.contains(id) {
                prop_assert_eq!(model.published[*id as usize - 1], 1, "message {} arrived twice", id);
            } else {
                first_arrivals.push(*id);
            }
        }
        let is_expected = |id: &i64| !model.unconfirmed.contains(id) || model.received.contains(id);
        prop_assert_eq!(first_arrivals, (1..=model.published.len() as i64).filter(is_expected).collect::<Vec<_>>());
        model.delete_unreferenced();
        prop_assert!(model.rows.is_empty() && model.awaiting_release.is_empty() && model.queue.waiting_bytes() == 0);
    }
}

#[test]
fn packet_id_is_not_reused_while_in_flight() {
    let mut model = Model::default();
    model.publish(1);
    model.send(10);
    let oldest = model.acks.pop_front().unwrap();
    for _ in 0..MAX_SESSION_PACKET_ID {
        model.publish(1);
        model.send(10);
        model.acknowledge_one();
    }
    assert_eq!(model.queue.waiting_count(), 1, "the last message waits for the id of the first");
    assert_eq!(model.queue.acknowledge(oldest), Ok(AckEffect::Applied));
    model.send(10);
    assert_eq!(model.acks[0].packet_id, oldest.packet_id);
}

#[test]
fn unreadable_messages_are_skipped() {
    let mut model = Model::default();
    (0..4).for_each(|_| model.publish(1));
    model.reconnect();
    model.rows.retain(|id, _| id % 2 == 0);
    for _ in 0..4 {
        let span = model.queue.span_to_read().unwrap();
        if model.queue.expand(span, model.rows_of(span)) == 0 {
            model.send(10);
        }
    }
    assert_eq!(model.received, [2, 4]);

    // The row can also be lost after its entry was created.
    (0..2).for_each(|_| model.publish(1));
    model.queue.upcoming().for_each(QueuedMessage::uncache);
    model.rows.remove(&5);
    model.send(10);
    assert_eq!(model.received, [2, 4, 6]);
}

#[test]
fn a_long_offline_queue_has_few_entries_and_drops_little_more_than_its_excess() {
    let mut model = Model::default();
    let mut dropped = 0;
    for _ in 0..50_000 {
        model.publish_while(1, false);
        dropped += model.queue.drop_excess();
        assert!(model.queue.waiting.entries().len() <= 64);
        assert!(dropped == 0 || ((1 << 20) * 31 / 32..=1 << 20).contains(&model.queue.waiting_bytes()));
    }
    assert_eq!(dropped + model.queue.waiting_count(), 50_000);
    assert_eq!(model.queue.disk_share(), 100 * model.queue.waiting_count());
    assert!(!model.queue.needs_row(dropped as i64) && model.queue.needs_row(dropped as i64 + 1));
}

#[test]
fn a_live_message_changes_the_stored_progress_only_if_it_gets_a_row() {
    let mut model = Model::default();
    model.publish_live();
    model.send(10);
    model.acknowledge_one();
    assert!(!model.queue.take_has_progressed());
    model.commit(true, true);
    assert!(model.queue.take_has_progressed());
}

#[test]
fn a_puback_from_before_a_crash_is_ignored_if_a_qos_2_message_has_its_id() {
    let mut model = Model::default();
    model.crash();
    model.publish(2);
    model.send(10);
    let stale = PacketAck { kind: AckType::PubAck, ..model.acks[0] };
    assert_eq!(model.queue.acknowledge(stale), Ok(AckEffect::Unknown));
    assert_eq!(model.queue.in_flight_count(), 1);
}

fn push_own(queue: &mut SessionQueue, id: i64, seconds: u64, at_most_once: bool) -> Arc<Ticket> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(seconds);
    let outbound = Outbound { topic: id.to_string(), payload: "".into(), qos: 1, deadline, at_most_once };
    let ticket = Ticket::new(&outbound, &Clock::system());
    queue.push(&contents(id), None, DeliveryOptions { ticket: Some(ticket.clone()), ..options(1) }, true);
    ticket
}

#[test]
fn own_message_is_sent_only_as_its_ticket_allows() {
    let send = |queue: &mut SessionQueue| {
        let mut events = Vec::new();
        let window = SendWindow { quota: 10, max_in_flight: 10, awaits_retained: false };
        let overdue = queue.send(window, true, 0, |_| true, &mut events);
        let topics = events.into_iter().filter_map(|event| match event {
            SessionEvent::Delivery(delivery) => Some(delivery.message.topic.clone()),
            _ => None,
        });
        (topics.collect::<String>(), overdue)
    };
    let mut queue = Model::default().queue;
    push_own(&mut queue, 1, 60, false);
    push_own(&mut queue, 2, 60, true);
    push_own(&mut queue, 3, 60, false);
    let in_flight = push_own(&mut queue, 4, 60, false);
    assert_eq!(send(&mut queue), ("1234".to_owned(), 0));

    queue.disconnect();
    let expired = push_own(&mut queue, 5, 0, false);
    // The deadline of message 3 passes.
    queue.in_flight[1].message.as_mut().unwrap().options.ticket = Some(expired);
    let waiting = push_own(&mut queue, 6, 60, false);
    queue.push_pending(7, &contents(7), options(1));
    let in_tail = push_own(&mut queue, 8, 60, false);
    assert_eq!([in_flight, waiting, in_tail].map(|ticket| queue.withdraw(&ticket)), [false, true, true]);
    assert_eq!(send(&mut queue), ("17".to_owned(), 1));
    assert_eq!((queue.waiting_bytes(), queue.in_flight_count()), (0, 2));
}
