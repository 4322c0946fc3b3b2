//! What holds for any sequence of readings.

use proptest::prelude::*;

use super::site::{DAY, LIMITS, Site, ms, report};
use crate::logic::{Effect, Event, Freshness, Limits, Report, TimedEvent};
use crate::spec::is_off;
use crate::spec::tests::{fields, guide_rules};

/// Values of the guide's rules, each with a range around its thresholds.
const VALUES: [(&str, i32, i32); 10] = [
    ("inside/temperature", 15, 35),
    ("outside/temperature", 5, 25),
    ("a/battery", 5, 40),
    ("b/battery", 5, 40),
    ("bed/moisture", 10, 25),
    ("hall/occupancy", 0, 2),
    ("meter/energy", 50, 100),
    ("freezer/temperature", -20, -5),
    ("bath/humidity", 60, 80),
    ("extractor/POWER", 0, 2),
];

/// Readings with their minutes, and whether to interrupt before each.
fn readings(values: usize, origins: &'static [Freshness]) -> impl Strategy<Value = Vec<(i64, Report, bool)>> {
    let gap = prop_oneof![4 => 0..2i64, 1 => 0..60i64];
    let reading = (gap, 0..values, 0..1000, prop::sample::select(origins), prop::bool::weighted(0.2));
    prop::collection::vec(reading, 1..200).prop_map(|steps| {
        let mut minute = 0;
        let mut readings = Vec::new();
        for (gap, index, number, origin, interrupts) in steps {
            minute += gap;
            let (address, min, max) = VALUES[index];
            readings.push((minute, report(minute, address, min + number % (max - min), origin), interrupts));
        }
        readings
    })
}

fn whole_guide() -> Site {
    let mut site = Site::from_guide(&guide_rules().keys().map(String::as_str).collect::<Vec<_>>());
    site.put(
        0,
        "chained",
        &fields("values.d = '*/difference'; when = 'd > 9'; for = '3m'; then = [{ alarm = '{d}' }]"),
    );
    site.put(0, "plugin", &fields("values.x = '*/battery'; plugin.plugin = 'count'; actions.report.store = '*/count'"));
    site
}

const MIXED: &[Freshness] = &[Freshness::Live, Freshness::Live, Freshness::Live, Freshness::Late, Freshness::Retained];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn batch_boundaries_change_nothing(readings in readings(VALUES.len(), MIXED)) {
        let end_ms = ms(readings.last().unwrap().0 + DAY);
        let mut singly = whole_guide();
        let mut inputs = Vec::new();
        for (minute, report, ticks) in readings {
            if ticks {
                singly.process(&[], ms(minute) - 1);
            }
            inputs.push(TimedEvent { at_ms: ms(minute), event: Event::Report(report.clone()) });
            singly.deliver(minute, report);
        }
        singly.process(&[], end_ms);
        let mut batched = whole_guide();
        batched.process(&inputs, end_ms);
        prop_assert_eq!(batched.firings, singly.firings);
        prop_assert_eq!(batched.stored, singly.stored);
    }

    #[test]
    fn slow_calls_that_take_no_time_change_nothing(readings in readings(VALUES.len(), MIXED)) {
        let mut quick = whole_guide();
        let mut slow = whole_guide();
        slow.evaluator.slow_rules = vec!["heat", "humid", "hall", "battery", "dry", "ventilate", "chained", "plugin"];
        for (minute, report, _) in readings {
            while let Some(wake_ms) = slow.engine.next_wake_ms().filter(|wake_ms| *wake_ms <= ms(minute)) {
                slow.process(&[], wake_ms);
                slow.finish_slow_calls(wake_ms, usize::MAX);
            }
            quick.deliver(minute, report.clone());
            slow.deliver(minute, report);
            slow.finish_slow_calls(ms(minute), usize::MAX);
        }
        for site in [&mut quick, &mut slow] {
            site.firings.sort_by_key(|firing| (firing.rule.clone(), firing.instance.clone()));
        }
        prop_assert_eq!(slow.firings, quick.firings);
        prop_assert_eq!(slow.stored, quick.stored);
        prop_assert!(slow.waiting.is_empty());
    }

    #[test]
    fn a_heater_whose_rule_lags_and_restarts_alternates_and_ends_off(readings in readings(1, MIXED)) {
        let end_ms = ms(readings.last().unwrap().0 + 31);
        let mut site = Site::from_guide(&["heat"]);
        site.evaluator.slow_rules = vec!["heat"];
        for (index, (minute, report, restarts)) in readings.into_iter().enumerate() {
            if restarts {
                site.restart(minute);
            }
            site.deliver(minute, report);
            site.finish_slow_calls(ms(minute), index % 2);
        }
        site.process(&[], end_ms);
        site.finish_slow_calls(end_ms, usize::MAX);
        let commands: Vec<_> = site.firings.iter().flat_map(|firing| &firing.effects).collect();
        for pair in commands.windows(2) {
            prop_assert_ne!(pair[0], pair[1]);
        }
        prop_assert!(commands.last().unwrap().switches_off());
    }

    // The other rules wait for a reading after a restart, on purpose.
    #[test]
    fn restarts_without_downtime_change_nothing(readings in readings(VALUES.len() - 1, &[Freshness::Live])) {
        let rules = ["battery", "dry", "morning", "evening", "hall", "difference", "energy", "humid", "republish"];
        let mut steady = Site::from_guide(&rules);
        let mut restarted = Site::from_guide(&rules);
        for (minute, report, restarts) in readings {
            if restarts {
                restarted.process(&[], ms(minute));
                restarted.restart(minute);
            }
            steady.deliver(minute, report.clone());
            restarted.deliver(minute, report);
        }
        prop_assert_eq!(restarted.firings, steady.firings);
        prop_assert_eq!(restarted.stored, steady.stored);
    }

    #[test]
    fn a_heater_alternates_keeps_its_off_time_and_ends_off(readings in readings(1, MIXED)) {
        let end_ms = ms(readings.last().unwrap().0 + 31);
        let mut site = Site::from_guide(&["heat"]);
        for (minute, report, restarts) in readings {
            if restarts {
                site.restart(minute);
            }
            site.engine.set_limits(Limits { firings_per_minute: 1, ..LIMITS });
            site.deliver(minute, report);
        }
        site.process(&[], end_ms);
        let switches_off = |effects: &[Effect]| matches!(effects, [Effect::Set { to, .. }] if is_off(to));
        for pair in site.firings.windows(2) {
            prop_assert_ne!(&pair[0].effects, &pair[1].effects);
            prop_assert!(switches_off(&pair[1].effects) || pair[1].time_ms - pair[0].time_ms >= 600_000);
        }
        prop_assert!(switches_off(&site.firings.last().unwrap().effects));
    }
}

#[test]
fn a_large_batch_needs_few_calls_of_the_sandbox() {
    let mut site = Site::from_guide(&["ventilate", "window"]);
    let reading =
        |minute| report(minute, "inside/temperature", 28.0 + 5.0 * (minute as f64 / 9.0).sin(), Freshness::Live);
    let inputs: Vec<_> =
        (0..8000).map(|minute| TimedEvent { at_ms: ms(minute), event: Event::Report(reading(minute)) }).collect();
    site.process(&inputs, ms(8000));
    assert!(site.firings.len() > 100);
    assert!((2..=3).contains(&site.evaluator.calls), "{}", site.evaluator.calls);
}
