//! Random line protocol, from the days around two changes of Berlin's clocks.

use crate::harness::SeededRng;

pub(super) const SECOND: i64 = 1_000_000_000;
pub(super) const HOUR: i64 = 3_600 * SECOND;
/// 2025-03-29 and 2025-10-25.
pub(super) const PERIOD_STARTS: [i64; 2] = [1_743_206_400 * SECOND, 1_761_350_400 * SECOND];
pub(super) const PERIOD_HOURS: u64 = 72;
/// The series of `cpu` share times. Those of the other measurement never do, so the order of their points is defined.
const SERIES: [&str; 8] = [
    "cpu,host=a,region=eu",
    "cpu,region=eu,host=b",
    "cpu,host=ab,region=us",
    "cpu,host=c",
    r"°C\ in\,door,host=a,region=eu",
    r"°C\ in\,door,host=b,region=us",
    r"°C\ in\,door,host=Küche\ 1\,\=<x>,odd\ key=it's",
    r"°C\ in\,door",
];
const TEXTS: [&str; 6] = ["on", "off", "", r#"say \"hi\", a=b"#, r"C:\\é & <ü>", " 12"];
const EXTREME_FLOATS: [&str; 6] = ["1e300", "-2.5e-9", "0.1", "123456789012345680000", "0.30000000000000004", "3"];
const EXTREME_INTEGERS: [i64; 4] = [i64::MAX, i64::MIN, 9_007_199_254_740_993, 0];

pub(super) struct RandomPoints {
    rng: SeededRng,
    /// The series and time of each line so far.
    pub(super) written: Vec<(usize, i64)>,
}

impl RandomPoints {
    pub(super) fn new(rng: SeededRng) -> Self {
        Self { rng, written: Vec::new() }
    }

    /// Lines in no order. One in `repeat_odds` has the series and time of an earlier one.
    pub(super) fn batch(&mut self, count: usize, repeat_odds: u64) -> String {
        let mut lines = String::new();
        for _ in 0..count {
            let is_repeated = !self.written.is_empty() && self.rng.one_in(repeat_odds);
            let (series, time) = if is_repeated { *self.rng.choose(&self.written) } else { self.new_point() };
            self.written.push((series, time));
            lines += &format!("{} {} {time}\n", SERIES[series], self.fields(series).join(","));
        }
        lines
    }

    fn new_point(&mut self) -> (usize, i64) {
        let rng = &mut self.rng;
        if !self.written.is_empty() && rng.one_in(8) {
            // Another point in the same millisecond, before or after the first.
            let (series, time) = *rng.choose(&self.written);
            return (series, time - time % 1_000_000 + rng.below(1_000) as i64 * 1_000 + time % 1_000);
        }
        let series = rng.below(SERIES.len() as u64) as usize;
        let time = rng.choose(&PERIOD_STARTS) + rng.below(PERIOD_HOURS * 4) as i64 * HOUR / 4;
        if SERIES[series].starts_with("cpu") {
            return (series, time);
        }
        (series, time + rng.below(900_000_000) as i64 * 1_000 + series as i64)
    }

    fn fields(&mut self, series: usize) -> Vec<String> {
        let rng = &mut self.rng;
        // Sums of these floats are exact in any order.
        let mut fields = vec![
            format!("value={}", (rng.below(2_000_000) as f64 - 500_000.0) / 64.0),
            format!("n={}i", rng.below(40) as i64 - 10),
            format!("state=\"{}\"", rng.choose(&TEXTS)),
            format!("ok={}", rng.one_in(2)),
        ];
        fields.retain(|_| !rng.one_in(5));
        if series.is_multiple_of(2) && rng.one_in(4) {
            fields.push(format!(r"rare\ %.é={}", rng.below(6) as f64 / 2.0));
        }
        if fields.is_empty() || rng.one_in(20) {
            fields.push(format!("x_float={}", rng.choose(&EXTREME_FLOATS)));
            fields.push(format!("x_integer={}i", rng.choose(&EXTREME_INTEGERS)));
        }
        fields
    }
}
