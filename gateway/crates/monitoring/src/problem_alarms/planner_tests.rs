//! Plays outages against the planner, and counts what a phone would get.

use std::collections::BTreeSet;
use std::ops::Range;

use tidegate_base::problems::{Condition, ItemKind, Subject};

use super::planner::{AlarmChange, AlarmPlanner, OpenAlarms};
use super::problem::{AlarmSubject, Cause, SiteProblem};

const CHECK_SECONDS: i64 = 15;
const MINUTE: i64 = 60;
const HOUR: i64 = 3_600;
const FREEZER: u64 = 9_000;

struct Site {
    planner: AlarmPlanner,
    seconds: i64,
    blocked_outputs: BTreeSet<AlarmSubject>,
}

impl Site {
    fn new(open: OpenAlarms) -> Self {
        Self { planner: AlarmPlanner::new(open, 0), seconds: 0, blocked_outputs: BTreeSet::new() }
    }

    /// Runs for `seconds`, with the problems that `present` returns for each time since the call.
    fn play(&mut self, seconds: i64, present: impl Fn(i64) -> Vec<SiteProblem>) -> Vec<AlarmChange> {
        let mut changes = Vec::new();
        for check in 0..seconds / CHECK_SECONDS {
            self.seconds += CHECK_SECONDS;
            let present = present(check * CHECK_SECONDS).into_iter().collect();
            self.planner.observe(present, &self.blocked_outputs, self.seconds * 1000);
            while let Some(change) = self.planner.next_change() {
                changes.push(change.clone());
                self.planner.confirm(change);
            }
        }
        changes
    }

    fn hold(&mut self, seconds: i64, present: &[SiteProblem]) -> Vec<AlarmChange> {
        self.play(seconds, |_| present.to_vec())
    }
}

fn new_site() -> Site {
    Site::new(OpenAlarms::default())
}

fn offline(devices: Range<u64>) -> Vec<SiteProblem> {
    devices.map(|id| SiteProblem { subject: AlarmSubject::Device(id), cause: Cause::Offline }).collect()
}

fn freezer(value: &str) -> Vec<SiteProblem> {
    vec![SiteProblem { subject: AlarmSubject::Device(FREEZER), cause: Cause::Unavailable(value.into()) }]
}

fn put(problems: &[SiteProblem]) -> AlarmChange {
    AlarmChange::Put(problems[0].subject.clone(), problems.iter().map(|problem| problem.cause.clone()).collect())
}

fn clear(device: u64) -> AlarmChange {
    AlarmChange::Clear(AlarmSubject::Device(device))
}

#[test]
fn lasting_problem_is_reported_within_a_minute_and_only_once() {
    let mut site = new_site();
    let probe = freezer("temperature");
    assert_eq!(site.hold(30, &probe), []);
    assert_eq!(site.hold(HOUR, &[]), []);
    assert_eq!(site.hold(45, &probe), [put(&probe)]);
    assert_eq!(site.hold(48 * HOUR, &probe), []);
    assert_eq!(site.hold(MINUTE, &[]), []);
    assert_eq!(site.hold(15, &[]), [clear(FREEZER)]);
}

#[test]
fn old_problem_does_not_hide_a_new_one_of_the_same_device() {
    let mut site = new_site();
    let harmless = freezer("action");
    let both = [freezer("action"), freezer("temperature")].concat();
    site.hold(HOUR, &harmless);
    assert_eq!(site.hold(MINUTE, &both), [put(&both)]);
    assert_eq!(site.hold(HOUR, &harmless), [put(&harmless)]);
    // A check does not find the values of an offline device.
    let dead = offline(FREEZER..FREEZER + 1);
    assert_eq!(site.hold(HOUR, &dead), [put(&[harmless, dead.clone()].concat())]);
}

#[test]
fn flapping_device_sends_few_messages_and_is_forgiven() {
    for (period, max_messages) in [(20, 0), (90, 3), (10 * MINUTE, 7), (2 * HOUR, 9), (5 * HOUR, 10)] {
        let mut site = new_site();
        let changes = site.play(24 * HOUR, |time| if time / period % 2 == 0 { offline(0..1) } else { Vec::new() });
        assert!(changes.len() <= max_messages, "{period}: {changes:?}");
        site.hold(7 * HOUR, &[]);
        assert_eq!(site.hold(45, &offline(0..1)), [put(&offline(0..1))], "{period}");
        assert_eq!(site.hold(75, &[]), [clear(0)], "{period}");
    }
}

#[test]
fn hub_outage_is_one_message_and_does_not_hide_the_freezer() {
    let mut site = new_site();
    let probe = freezer("temperature");
    let changes = site.hold(HOUR, &[offline(0..100), probe.clone()].concat());
    assert_eq!(changes, [put(&probe), AlarmChange::PutSummary { added: offline(0..100), earlier: 0 }]);
    // One device does not come back.
    let changes = site.hold(HOUR, &offline(7..8));
    assert_eq!(changes, [clear(FREEZER), AlarmChange::ClearSummary, put(&offline(7..8))]);
}

#[test]
fn outage_that_spans_a_check_is_completed_by_the_next_one() {
    let mut site = new_site();
    let changes = site.play(MINUTE, |time| if time == 0 { offline(0..4) } else { offline(0..10) });
    let first = AlarmChange::PutSummary { added: offline(0..4), earlier: 0 };
    assert_eq!(changes, [first, AlarmChange::PutSummary { added: offline(4..10), earlier: 4 }]);
}

#[test]
fn slow_outage_is_rate_limited_and_leaves_nothing_unreported() {
    let mut site = new_site();
    let changes = site.play(HOUR, |time| offline(0..time.unsigned_abs() / 30));
    assert!(changes.len() <= 12 + 12, "{}", changes.len());
    let changes = site.hold(5 * MINUTE + 45, &[offline(0..120), freezer("temperature")].concat());
    let probe = &freezer("temperature")[0];
    let names_probe = |change: &AlarmChange| match change {
        AlarmChange::PutSummary { added, .. } => added.contains(probe),
        change => *change == put(&freezer("temperature")),
    };
    assert!(changes.iter().any(names_probe), "{changes:?}");
    site.hold(3 * HOUR, &[]);
    assert_eq!(site.planner.next_clearing(), None);
}

#[test]
fn clearing_leaves_tokens_for_new_problems() {
    let mut site = new_site();
    site.play(8 * MINUTE, |time| offline(0..1 + time.unsigned_abs() / 60));
    let changes = site.hold(2 * MINUTE, &[]);
    assert!((1..8).contains(&changes.len()), "{changes:?}");
    assert_eq!(site.hold(45, &freezer("temperature")), [put(&freezer("temperature"))]);
}

#[test]
fn open_alarms_are_limited_and_turning_off_clears_them_all() {
    let mut site = new_site();
    let changes = site.play(30 * HOUR, |time| offline(0..1 + time.unsigned_abs() / 3_600));
    assert_eq!(changes.len(), 30);
    assert_eq!(changes[29], AlarmChange::PutSummary { added: offline(29..30), earlier: 9 });
    let mut count = 0;
    while let Some(change) = site.planner.next_clearing() {
        site.planner.confirm(change);
        count += 1;
    }
    assert_eq!(count, 20 + 1);
}

#[test]
fn restart_repeats_nothing_and_clears_what_is_over() {
    let causes = [0, 1].map(|id| (AlarmSubject::Device(id), BTreeSet::from([Cause::Offline])));
    let mut site = Site::new(OpenAlarms { causes: causes.into(), summary: None });
    assert_eq!(site.hold(HOUR, &offline(0..1)), [clear(1)]);
}

#[test]
fn failing_phone_neither_feeds_itself_nor_collects_a_flood() {
    let mut site = new_site();
    let phone = SiteProblem {
        subject: AlarmSubject::Part(Subject::item(ItemKind::Output, "phone")),
        cause: Cause::Status(Condition::Failing),
    };
    site.blocked_outputs.insert(phone.subject.clone());
    assert_eq!(site.hold(HOUR, std::slice::from_ref(&phone)), []);
    // Another device fails every ten minutes.
    let queued = site.play(36 * HOUR, |time| {
        let device = time.unsigned_abs() / 600;
        [offline(device..device + 1), vec![phone.clone()]].concat()
    });
    assert_eq!(queued.len(), 12);
    let probe = freezer("temperature");
    assert_eq!(site.hold(HOUR, &probe), []);
    site.blocked_outputs.clear();
    assert_eq!(site.hold(15, &probe), [put(&probe)]);
    // Only the alarms that are still open remain to be cleared.
    assert!(site.hold(24 * HOUR, &probe).len() <= 4);
}

#[test]
fn cleared_alarm_returns_while_its_problem_lasts() {
    let mut site = new_site();
    let probe = freezer("temperature");
    let all = [offline(0..10), probe.clone()].concat();
    let raised = site.hold(MINUTE, &all);
    assert_eq!(raised.len(), 2);
    site.planner.retain_open(&OpenAlarms::default());
    assert_eq!(site.hold(15, &all), raised);
    site.planner.retain_open(&OpenAlarms::default());
    assert_eq!(site.hold(HOUR, &[]), []);
}
