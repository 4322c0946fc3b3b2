//! Runs senders, inputs and the writer on a simulated clock.

use std::collections::VecDeque;

use super::*;

/// In one tick, a sender can send a message, and an input can decode one.
const TICK: Duration = Duration::from_micros(25);
const TICKS_PER_MS: u32 = 40;
const SIMULATED_FLUSHES: u32 = 60;
/// Messages that arrive earlier are not measured.
const WARM_UP_FLUSHES: u32 = 10;

/// An input with its senders. Times are in ticks, and a message is the time of its arrival.
#[derive(Clone, Default)]
struct SimulatedInput {
    /// If set, each acknowledgement releases a message after this time.
    round_trip: Option<u32>,
    /// How long each message of a commit delays all its acknowledgements.
    follow_up_time: u32,
    /// From the submission of a batch until it reaches the writer.
    pipeline_time: u32,
    upcoming: VecDeque<u32>,
    open: Vec<u32>,
    submitted: Vec<u32>,
    at_writer_from: u32,
    is_flushing: bool,
    latencies: Vec<u32>,
}

impl SimulatedInput {
    fn with_window(messages: u32, round_trip_ms: u32, pipeline_ms: u32) -> Self {
        Self {
            round_trip: Some(round_trip_ms * TICKS_PER_MS),
            pipeline_time: pipeline_ms * TICKS_PER_MS,
            upcoming: (0..messages).collect(),
            ..Self::default()
        }
    }

    fn periodic(interval_ms: u32) -> Self {
        Self { upcoming: (0..2000).map(|index| index * interval_ms * TICKS_PER_MS).collect(), ..Self::default() }
    }

    fn step(&mut self, gathering: &Gathering, tick: u32, now: Instant) {
        if self.upcoming.pop_front_if(|due| *due <= tick).is_some() {
            gathering.record_arrivals(1, now);
            self.open.push(tick);
        }
        if self.submitted.is_empty() && gathering.producer_waits_until(false, now).is_none() {
            self.submitted = mem::take(&mut self.open);
            self.at_writer_from = tick + self.pipeline_time;
        }
        if tick == self.at_writer_from {
            gathering.record_submission(self.submitted.len());
        }
    }

    fn count_at_writer(&self, tick: u32) -> usize {
        if self.at_writer_from <= tick { self.submitted.len() } else { 0 }
    }

    fn acknowledge(&mut self, tick: u32, measures_from: u32) {
        let replied = tick + self.follow_up_time * self.submitted.len() as u32;
        for arrival in self.submitted.drain(..) {
            self.upcoming.extend(self.round_trip.map(|round_trip| replied + round_trip));
            if arrival >= measures_from {
                self.latencies.push(tick - arrival);
            }
        }
    }
}

/// Returns each input's mean time from arrival to acknowledgement, in flush times.
fn simulate(inputs: &[SimulatedInput], flush_ms: u32, gathers: bool) -> Vec<f64> {
    let mut inputs = inputs.to_vec();
    let flush_ticks = flush_ms * TICKS_PER_MS;
    let gathering = Gathering::default();
    let origin = Instant::now();
    let mut flush = None;
    for tick in 0..SIMULATED_FLUSHES * flush_ticks {
        let now = origin + TICK * tick;
        if let Some((_, count)) = flush.take_if(|(end, _)| *end == tick) {
            if gathers {
                gathering.end_commit(count, TICK * flush_ticks, now);
            }
            for input in inputs.iter_mut().filter(|input| input.is_flushing) {
                input.acknowledge(tick, WARM_UP_FLUSHES * flush_ticks);
            }
        }
        for input in &mut inputs {
            input.step(&gathering, tick, now);
        }
        let count = inputs.iter().map(|input| input.count_at_writer(tick)).sum();
        if flush.is_none() && count > 0 && gathering.writer_waits_until(count, now).is_none() {
            gathering.start_commit();
            flush = Some((tick + flush_ticks, count));
            for input in &mut inputs {
                input.is_flushing = input.count_at_writer(tick) > 0;
            }
        }
    }
    let mean = |ticks: &[u32]| f64::from(ticks.iter().sum::<u32>()) / ticks.len() as f64;
    inputs.iter().map(|input| mean(&input.latencies) / f64::from(flush_ticks)).collect()
}

#[test]
fn full_window_waits_for_one_flush_instead_of_two() {
    let window = SimulatedInput::with_window;
    for (case, inputs, limit) in [
        ("one input", vec![window(256, 1, 1)], 1.2),
        ("a bridge's small window", vec![window(20, 1, 1)], 1.1),
        ("two inputs", vec![window(128, 1, 1), window(128, 2, 4)], 1.3),
        ("beside sensors", vec![window(256, 1, 1), SimulatedInput::periodic(7)], 1.45),
    ] {
        let [without, with] = [false, true].map(|gathers| simulate(&inputs, 30, gathers)[0]);
        assert!(without > 1.8 && with < limit, "{case}: {without} without gathering, {with} with it");
    }
}

#[test]
fn window_stays_whole_if_its_commands_delay_the_acknowledgements() {
    let input = SimulatedInput { follow_up_time: 2, ..SimulatedInput::with_window(256, 1, 1) };
    let flushes = simulate(&[input], 30, true)[0];
    assert!(flushes < 1.2, "{flushes}");
}

#[test]
fn lone_message_after_a_burst_waits_for_a_quarter_of_a_flush_at_most() {
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    for arrival_ms in 0..50 {
        let gathering = Gathering::default();
        for _ in 0..2 {
            gathering.end_commit(256, Duration::from_millis(40), start);
        }
        gathering.record_arrivals(1, at(arrival_ms));
        assert_eq!(gathering.producer_waits_until(false, at(arrival_ms + 10)), None, "at {arrival_ms}");
        assert_eq!(gathering.writer_waits_until(1, at(arrival_ms + 10)), None, "at {arrival_ms}");
    }
}

#[test]
fn nothing_waits_without_load_or_on_a_fast_disk() {
    for (case, input, flush_ms) in [
        ("lone readings", SimulatedInput::periodic(100), 30),
        ("100 readings a second", SimulatedInput::periodic(10), 30),
        ("one in flight", SimulatedInput::with_window(1, 1, 1), 30),
        ("a fast disk", SimulatedInput::with_window(256, 1, 1), 5),
        ("a backlog", SimulatedInput::with_window(4000, 1, 1), 30),
    ] {
        let inputs = [input];
        assert_eq!(simulate(&inputs, flush_ms, true), simulate(&inputs, flush_ms, false), "{case}");
    }
}

#[test]
fn senders_that_do_not_follow_acknowledgements_closely_lose_little() {
    for input in [SimulatedInput::periodic(1), SimulatedInput::with_window(256, 20, 1)] {
        let inputs = [input];
        let [without, with] = [false, true].map(|gathers| simulate(&inputs, 30, gathers)[0]);
        assert!(with < 1.05 * without, "{without} without gathering, {with} with it");
    }
}

#[test]
fn stuck_messages_and_stalls_cause_limited_waits() {
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    let stall = Duration::from_secs(5);
    let gathering = Gathering::default();
    gathering.end_commit(100, stall, start);
    assert_eq!(gathering.writer_waits_until(1, start), None, "after a single stall");

    gathering.end_commit(100, stall, start);
    gathering.record_arrivals(100, start);
    let writer_wait_ms = |awaited| (0..999).find(|ms| gathering.writer_waits_until(awaited, at(*ms)).is_none());
    assert_eq!([100, 99, 80, 1, 0].map(writer_wait_ms), [0, 2, 25, 100, 200].map(Some));
    let producer_wait_ms = |is_busy| (0..999).find(|ms| gathering.producer_waits_until(is_busy, at(*ms)).is_none());
    assert_eq!([false, true].map(producer_wait_ms), [0, 100].map(Some));
}
