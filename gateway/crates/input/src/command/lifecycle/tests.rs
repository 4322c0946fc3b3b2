//! Tests of the decisions about one command.

use proptest::prelude::*;
use tidegate_plugin::TimerRequest;

use super::*;

const ON: DeviceValue = DeviceValue::OnOff(true);
const OFF: DeviceValue = DeviceValue::OnOff(false);
/// A time after all reports.
const NOW_MS: i64 = 100_000;

/// What the receiver does during one step.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Receiver {
    Absent,
    Offline,
    ReadsOnly,
    /// Its connection ends before the acknowledgement.
    Loses,
    /// It subscribes to `#`, and acknowledges.
    Logs,
    Acknowledges,
}

struct Simulation {
    lifecycle: Lifecycle,
    /// The times at which the message reached the receiver.
    deliveries: Vec<i64>,
    finished_ms: i64,
    outcome: CommandOutcome,
}

/// Runs a command that is never confirmed. The last behaviour of the receiver continues.
fn simulate(policy: SendPolicy, script: &[Receiver]) -> Simulation {
    let start = Instant::now();
    let mut now = start;
    let mut lifecycle = Lifecycle::new(policy, start, 0).with_value(Some(ON));
    let mut state = TransmissionState::default();
    let mut deliveries = Vec::new();
    for index in 0..1000 {
        let receiver = script[index.min(script.len() - 1)];
        let now_ms = (now - start).as_millis() as i64;
        match lifecycle.step(now) {
            NextStep::Finish(outcome) => return Simulation { lifecycle, deliveries, finished_ms: now_ms, outcome },
            NextStep::Send => {
                let has_direct_receiver = receiver != Receiver::Logs;
                state = TransmissionState { is_queued: true, has_direct_receiver, ..TransmissionState::default() };
                lifecycle.record_attempt(now, (receiver == Receiver::Absent).then(|| "no client".to_owned()));
            }
            NextStep::Wait => {}
        }
        let is_reading = !matches!(receiver, Receiver::Absent | Receiver::Offline);
        if is_reading && state.is_queued && state.sent_ms.is_none() {
            state.sent_ms = Some(now_ms);
            deliveries.push(now_ms);
        }
        let is_in_flight = state.is_queued && state.sent_ms.is_some();
        state.awaits_acknowledgement = is_in_flight && receiver == Receiver::ReadsOnly;
        state.is_delivered |= is_in_flight && matches!(receiver, Receiver::Logs | Receiver::Acknowledges);
        state.is_queued &= matches!(receiver, Receiver::Offline | Receiver::ReadsOnly);
        lifecycle.record_transmission(state);
        now = lifecycle.next_step(now);
    }
    panic!("the command never finished");
}

fn policy(at_most_once: bool, confirmation: Confirmation, deadline_ms: i64) -> SendPolicy {
    SendPolicy { at_most_once, ..SendPolicy::new(confirmation, 0, deadline_ms) }
}

fn policies() -> impl Strategy<Value = SendPolicy> {
    let confirmations = vec![Confirmation::Report, Confirmation::Acknowledgement, Confirmation::Sending];
    (any::<bool>(), prop::sample::select(confirmations), 0..60_000i64)
        .prop_map(|(at_most_once, confirmation, deadline_ms)| policy(at_most_once, confirmation, deadline_ms))
}

fn scripts() -> impl Strategy<Value = Vec<Receiver>> {
    let receivers = vec![
        Receiver::Absent,
        Receiver::Offline,
        Receiver::ReadsOnly,
        Receiver::Loses,
        Receiver::Logs,
        Receiver::Acknowledges,
    ];
    prop::collection::vec(prop::sample::select(receivers), 1..20)
}

/// A command for "on" that was delivered at 10 s, to a receiver that is direct or not.
fn delivered(policy: SendPolicy, device: DeviceState, history: &ValueHistory, is_direct: bool) -> Lifecycle {
    delivered_value(ON, policy, device, history, is_direct)
}

fn delivered_value(
    value: DeviceValue,
    policy: SendPolicy,
    device: DeviceState,
    history: &ValueHistory,
    has_direct_receiver: bool,
) -> Lifecycle {
    let mut lifecycle = Lifecycle::new(policy, Instant::now(), 0).with_value(Some(value));
    lifecycle.record_device(device, history.clone());
    lifecycle.record_attempt(Instant::now(), None);
    let state =
        TransmissionState { sent_ms: Some(10_000), is_delivered: true, has_direct_receiver, ..Default::default() };
    lifecycle.record_transmission(state);
    lifecycle
}

fn plain() -> SendPolicy {
    policy(false, Confirmation::Report, 600_000)
}

fn reported_on(time_ms: i64, is_replay: bool) -> DeviceState {
    DeviceState { is_online: None, availability_ms: 0, report: Some(LastReport { value: ON, time_ms, is_replay }) }
}

/// The step when a repetition would be due.
fn later_step(lifecycle: &Lifecycle) -> NextStep {
    lifecycle.step(Instant::now() + FIRST_RESEND_DELAY)
}

/// An "off" was sent at 10 s, and then replaced.
fn after_off(policy: SendPolicy) -> ValueHistory {
    let mut history = ValueHistory::default();
    let off = delivered_value(OFF, policy, DeviceState::default(), &history, true);
    history.record(&off, &CommandOutcome::replaced(), Instant::now());
    history
}

#[test]
fn value_is_repeated_only_if_it_may_be_lost_or_is_safe() {
    let repeated = [0, 2_000, 6_000, 11_000, 16_000, 21_000, 26_000];
    let policy = policy(false, Confirmation::Report, 30_000);
    for receiver in [Receiver::Logs, Receiver::Loses] {
        assert_eq!(simulate(policy, &[receiver]).deliveries, repeated);
    }
    for receiver in [Receiver::ReadsOnly, Receiver::Acknowledges] {
        assert_eq!(simulate(policy, &[receiver]).deliveries, [0]);
        assert_eq!(simulate(SendPolicy { is_safe: true, ..policy }, &[receiver]).deliveries, repeated);
    }
    let for_driver = SendPolicy { is_safe: true, is_for_driver: true, ..policy };
    assert_eq!(simulate(for_driver, &[Receiver::Loses]).deliveries, [0]);
}

#[test]
fn safe_command_with_a_long_timeout_is_repeated_within_a_minute() {
    let now = Instant::now();
    let policy = SendPolicy { is_safe: true, deadline_ms: 86_400_000, ..plain() };
    let mut lifecycle = Lifecycle::new(policy, now, 0);
    for _ in 0..20 {
        lifecycle.record_attempt(now, None);
    }
    assert_eq!(lifecycle.next_attempt, Some(now + MAX_SAFE_RESEND_DELAY));
}

#[test]
fn availability_counts_as_it_was_before_sending() {
    for (is_online, is_direct, offline_ms, expected) in [
        (Some(true), false, 10_000, NextStep::Wait),
        (Some(true), true, 9_999, NextStep::Send),
        (Some(false), true, 10_001, NextStep::Send),
        (None, true, 10_001, NextStep::Wait),
        (None, false, 10_001, NextStep::Send),
    ] {
        let device = DeviceState { is_online, availability_ms: 0, report: None };
        let mut lifecycle = delivered(plain(), device, &ValueHistory::default(), is_direct);
        lifecycle.observe_availability(false, offline_ms, NOW_MS);
        assert_eq!(later_step(&lifecycle), expected, "{is_online:?}, offline at {offline_ms}");
    }
}

#[test]
fn delivery_confirms_only_a_value_that_the_device_surely_has() {
    let is_confirmed =
        |lifecycle: &Lifecycle| later_step(lifecycle) == NextStep::Finish(CommandState::Confirmed.into());
    let none = ValueHistory::default();
    let live = || reported_on(9_000, false);
    let mut lifecycle = delivered(plain(), live(), &none, true);
    assert!(is_confirmed(&lifecycle));
    lifecycle.note_unreliable_report(9_000);
    assert!(!is_confirmed(&lifecycle));

    let mut restarted = delivered(plain(), live(), &none, true);
    restarted.observe_availability(false, 9_500, NOW_MS);
    restarted.observe_availability(true, 10_500, NOW_MS);
    for unconfirmed in [
        restarted,
        delivered(plain(), reported_on(9_000, true), &none, true),
        delivered(plain(), live(), &after_off(plain()), true),
        delivered(plain(), DeviceState { is_online: Some(false), ..live() }, &none, true),
        delivered(SendPolicy { at_most_once: true, ..plain() }, live(), &none, true),
        delivered(SendPolicy { is_for_driver: true, ..plain() }, live(), &none, true),
    ] {
        assert!(!is_confirmed(&unconfirmed));
    }
}

#[test]
fn command_gives_way_to_a_change_that_no_command_explains() {
    let none = ValueHistory::default();
    let observe_off =
        |policy, device, history, at_ms| delivered(policy, device, history, false).observe(&OFF, at_ms, NOW_MS);
    let replayed = || reported_on(9_000, true);
    let off = after_off(plain());
    assert_eq!(observe_off(plain(), replayed(), &none, 11_000), Some(CommandOutcome::overridden()));
    assert_eq!(observe_off(plain(), reported_on(60_000, true), &off, 61_000), Some(CommandOutcome::overridden()));
    assert_eq!(observe_off(plain(), replayed(), &none, 9_500), None);
    assert_eq!(observe_off(plain(), replayed(), &off, 11_000), None);
    assert_eq!(observe_off(plain(), DeviceState::default(), &none, 11_000), None);
    assert_eq!(observe_off(SendPolicy { is_safe: true, ..plain() }, replayed(), &none, 11_000), None);
}

#[test]
fn command_gives_way_although_the_store_has_missed_the_previous_report() {
    let mut history = ValueHistory::default();
    let earlier = delivered(plain(), DeviceState::default(), &history, true);
    history.record(&earlier, &CommandState::Confirmed.into(), Instant::now());
    history.note_unstored_report(&ON, 9_000);
    let stored_off = |time_ms| LastReport { value: OFF, time_ms, is_replay: false };
    let report = history.unstored_report_after(Some(&stored_off(8_000)), NOW_MS);
    let mut renewal = delivered(plain(), DeviceState { report, ..DeviceState::default() }, &history, false);
    assert_eq!(later_step(&renewal), NextStep::Send);
    assert_eq!(renewal.observe(&OFF, 11_000, NOW_MS), Some(CommandOutcome::overridden()));

    // A stored report is newer, also after the clock was set back. So is a confirmation.
    assert!(history.unstored_report_after(Some(&stored_off(9_500)), NOW_MS).is_none());
    assert!(history.unstored_report_after(Some(&stored_off(2_000)), 2_001).is_none());
    history.record(&earlier, &CommandState::Confirmed.into(), Instant::now());
    assert!(history.unstored_report_after(None, NOW_MS).is_none());
}

#[test]
fn reports_keep_their_order_when_the_clock_is_set_back_after_sending() {
    let none = ValueHistory::default();
    let sent = |device| delivered(plain(), device, &none, false);
    let confirmed = Some(CommandState::Confirmed.into());
    assert_eq!(sent(DeviceState::default()).observe(&ON, 2_000, 2_001), confirmed);
    assert_eq!(sent(DeviceState::default()).observe(&ON, 10_500, 2_001), confirmed);
    assert_eq!(sent(DeviceState::default()).observe(&ON, 9_500, 2_001), None);
    assert_eq!(sent(DeviceState::default()).observe(&ON, 9_990, 9_999), None);
    assert_eq!(sent(reported_on(9_000, true)).observe(&OFF, 2_000, 2_001), Some(CommandOutcome::overridden()));

    let mut restarted = sent(DeviceState { is_online: Some(true), ..DeviceState::default() });
    restarted.observe_availability(false, 2_000, 2_001);
    assert_eq!(later_step(&restarted), NextStep::Wait);
}

#[test]
fn timer_is_cancelled_until_that_succeeds_or_the_timer_expires() {
    let lease = SendPolicy { lease_ms: Some(60_000), ..plain() };
    let mut history = after_off(lease);
    let now = Instant::now();
    assert_eq!(history.timer_request(lease, now), Some(TimerRequest::Start { duration_ms: 60_000 }));
    assert_eq!(history.timer_request(plain(), now + Duration::from_secs(70)), None);
    let cancelling = delivered(plain(), DeviceState::default(), &history, true);
    history.record(&cancelling, &CommandState::Failed.into(), now);
    assert_eq!(history.timer_request(plain(), now), Some(TimerRequest::Cancel));
    history.record(&cancelling, &CommandState::Confirmed.into(), now);
    assert_eq!(history.timer_request(plain(), now), None);
}

#[test]
fn failure_says_how_far_the_command_got() {
    for (receiver, reason) in [
        (Receiver::Absent, "timed out: no client"),
        (Receiver::Offline, "timed out: the subscriber of its topic is offline or not reading"),
        (Receiver::Acknowledges, "timed out: it was sent, but the device has not reported the value"),
    ] {
        let run = simulate(policy(false, Confirmation::Report, 5_000), &[receiver]);
        assert_eq!(run.outcome, CommandOutcome::failed(reason));
    }
}

proptest! {
    #[test]
    fn command_keeps_its_deadline_and_its_count(policy in policies(), script in scripts()) {
        let run = simulate(policy, &script);
        prop_assert!(run.deliveries.iter().all(|sent_ms| *sent_ms < policy.deadline_ms));
        prop_assert!(!policy.at_most_once || run.deliveries.len() <= 1);
        let is_done = run.lifecycle.latest.is_delivered || (policy.at_most_once && !run.deliveries.is_empty());
        if policy.confirmation == Confirmation::Sending && is_done {
            prop_assert_eq!(run.outcome.state, CommandState::Sent);
            prop_assert!(run.finished_ms <= policy.deadline_ms);
        } else {
            prop_assert_eq!((run.outcome.state, run.finished_ms), (CommandState::Failed, policy.deadline_ms));
        }
    }

    #[test]
    fn receiver_that_returns_in_time_gets_the_command(policy in policies(), mut script in scripts()) {
        script.retain(|receiver| matches!(receiver, Receiver::Absent | Receiver::Offline));
        let returned_ms = script.len() as i64 * 1000;
        script.push(Receiver::Acknowledges);
        let run = simulate(SendPolicy { deadline_ms: 30_000, ..policy }, &script);
        prop_assert!(run.deliveries[0] <= returned_ms + 5_000);
    }

    #[test]
    fn only_a_report_after_sending_confirms(policy in policies(), script in scripts(), at_ms in -500..5_000i64) {
        let run = simulate(policy, &script);
        let is_after_sending = run.deliveries.first().is_some_and(|sent_ms| *sent_ms <= at_ms);
        let expected = is_after_sending && policy.confirmation == Confirmation::Report;
        prop_assert_eq!(run.lifecycle.accepts_report(at_ms, NOW_MS), expected);
    }

    #[test]
    fn restart_resumes_only_what_is_safe(
        policy in policies(),
        has_trusted_times: bool,
        is_for_driver: bool,
        now_ms in prop::option::of(-20_000..80_000i64),
    ) {
        let policy = SendPolicy { has_trusted_times, is_for_driver, ..policy };
        let is_in_time = now_ms.is_some_and(|now_ms| (0..policy.deadline_ms).contains(&now_ms));
        let state = outcome_at_restart(policy, now_ms).map(|outcome| outcome.state);
        prop_assert_eq!(state.is_none(), is_in_time && has_trusted_times && !policy.at_most_once && !is_for_driver);
        prop_assert_eq!(state == Some(CommandState::Unknown), policy.at_most_once || is_for_driver);
    }
}
