//! Sums, and the course of a series.

use super::samples::SampleRng;
use crate::chunk::statistics::{Point, SeriesStatistics};

fn summarize(numbers: &[f64]) -> SeriesStatistics {
    let mut points = numbers.iter().map(|&number| Point { time_ms: 0, number });
    let mut statistics = SeriesStatistics::new(points.next().unwrap());
    points.for_each(|point| statistics.add(point));
    statistics
}

#[test]
fn a_steady_rise_has_no_zero_and_no_fall() {
    let cases: [(&[f64], bool, bool); 6] = [
        (&[100.0, 100.0, 105.0], true, true),
        (&[100.0, 103.0, 102.0, 105.0], false, true),
        (&[100.0, 200.0, 110.0, 300.0], false, false),
        (&[100.0, 106.0, 105.0], false, false),
        (&[100.0, 99.0, 105.0], false, false),
        (&[0.0, 1.0, 2.0], false, false),
    ];
    for (numbers, with_course, without_course) in cases {
        let mut statistics = summarize(numbers);
        assert_eq!(statistics.rises_steadily(), with_course, "{numbers:?}");
        statistics.course = None;
        assert_eq!(statistics.rises_steadily(), without_course, "{numbers:?}");
    }
}

#[test]
fn the_course_holds_each_number_until_the_next() {
    let [mut first, mut second] =
        [(0, 2.0), (40, 1.0)].map(|(time_ms, number)| SeriesStatistics::new(Point { time_ms, number }));
    first.add(Point { time_ms: 10, number: 5.0 });
    second.add(Point { time_ms: 45, number: 9.0 });
    first.merge(&second);
    let course = first.course.unwrap();
    assert_eq!((course.area.total(), course.max_interval_ms), (175.0, 30));
}

#[test]
fn merging_gives_the_same_results_as_adding() {
    let results = |all: SeriesStatistics| (all.count, all.min, all.max, all.first, all.last, all.sum());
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
