//! Sums, and the increase of counters.

use super::samples::SampleRng;
use crate::chunk::statistics::{Point, SeriesStatistics};

fn summarize(numbers: &[f64]) -> SeriesStatistics {
    let mut points = numbers.iter().map(|&number| Point { time_ms: 0, number });
    let mut statistics = SeriesStatistics::new(points.next().unwrap());
    points.for_each(|point| statistics.add(point));
    statistics
}

#[test]
fn the_increase_survives_resets_and_ignores_jitter() {
    let cases: [(Option<f64>, &[f64], f64); 7] = [
        (None, &[100.0], 0.0),
        (Some(98.0), &[100.0, 105.0], 7.0),
        (None, &[100.0, 105.0, 2.0, 3.0], 8.0),
        (Some(100.0), &[2.0, 3.0], 3.0),
        (None, &[100.0, 99.5, 100.0, 99.5, 101.0], 1.0),
        (None, &[100.0, 90.0], -10.0),
        (None, &[1.0, -2.0, -5.0], -6.0),
    ];
    for (previous, numbers, increase) in cases {
        assert_eq!(summarize(numbers).increase(previous), increase, "{previous:?} {numbers:?}");
    }
}

#[test]
fn zeros_are_skipped_wherever_the_readings_are_split() {
    let numbers = [0.0, 0.0, 100.0, 0.0, 101.0, 0.0, -0.0, 103.0, 0.0, 2.0, 0.0];
    for (start, expected) in [(None, 105.0), (Some(99.0), 6.0)] {
        for length in 1..=numbers.len() {
            let parts = Vec::from_iter(numbers.chunks(length).map(summarize));
            let mut merged = parts[0];
            let mut total = merged.increase(start);
            for part in &parts[1..] {
                total += part.increase(Some(merged.counter_after(start)));
                merged.merge(part);
            }
            assert_eq!((total, merged.increase(start)), (expected, expected), "{length}");
        }
    }
}

#[test]
fn merging_gives_the_same_results_as_adding() {
    let results =
        |all: SeriesStatistics| (all.count, all.min, all.max, all.first, all.last, all.sum(), all.increase(None));
    let rng = &mut SampleRng(1);
    for _ in 0..200 {
        let numbers = Vec::from_iter((0..100).map(|_| rng.below(100_000) as f64 / 100.0 - 50.0));
        let mut parts = numbers.chunks(1 + rng.below(60)).map(summarize);
        let mut merged = parts.next().unwrap();
        parts.for_each(|part| merged.merge(&part));
        assert_eq!(results(merged), results(summarize(&numbers)));
    }
}

#[test]
fn rounding_errors_do_not_show() {
    assert_eq!(summarize(&[0.1; 10]).sum(), 1.0);
    assert_eq!(summarize(&[0.1; 3]).mean(), 0.1);
    assert_eq!(summarize(&[f64::MAX; 2]).mean(), f64::INFINITY);
}
