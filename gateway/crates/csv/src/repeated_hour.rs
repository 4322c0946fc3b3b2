//! Tells apart the two passes of the local hour that repeats when the clocks go back.
//!
//! Only the order of the rows shows where the second pass starts. So the rows of that hour are first read as the first
//! pass, and corrected once it is known whether the file runs forwards or backwards.

use std::collections::BTreeMap;
use std::ops::Range;

use tidegate_base::time::timestamps::DAY_MS;

use super::options::HourPass;
use super::sample::Sample;

struct RepeatedRow {
    line: usize,
    first_ms: i64,
    second_ms: i64,
    samples: Range<usize>,
    /// Equal for rows that follow each other within one such hour.
    run: usize,
}

#[derive(Default)]
pub(super) struct RepeatedHours {
    rows: Vec<RepeatedRow>,
    run: usize,
    /// The time of the last row of each sensor.
    previous_ms: Vec<Option<i64>>,
    /// The steps forwards minus those backwards.
    direction: i64,
}

impl RepeatedHours {
    /// Takes every row of the file. `second_ms` is set if its time repeats.
    pub(super) fn add(&mut self, line: usize, sensor: usize, times_ms: (i64, Option<i64>), samples: Range<usize>) {
        let (first_ms, second_ms) = times_ms;
        if self.previous_ms.len() <= sensor {
            self.previous_ms.resize(sensor + 1, None);
        }
        if let Some(previous_ms) = self.previous_ms[sensor].replace(first_ms) {
            self.direction += (first_ms - previous_ms).signum();
        }
        if second_ms.is_none() || self.rows.last().is_some_and(|last| (last.first_ms - first_ms).abs() > DAY_MS) {
            self.run += 1;
        }
        if let Some(second_ms) = second_ms {
            self.rows.push(RepeatedRow { line, first_ms, second_ms, samples, run: self.run });
        }
    }

    pub(super) fn row_count(&self) -> usize {
        self.rows.len()
    }

    /// Moves the samples of each second pass. `chosen` is for rows that may belong to either pass. Without it, they stay
    /// in the first, and the line of one is returned.
    pub(super) fn resolve(mut self, samples: &mut [Sample], chosen: Option<HourPass>) -> Result<Option<usize>, String> {
        if self.direction < 0 {
            self.rows.reverse();
        }
        let mut unsettled_line = None;
        for run in self.rows.chunk_by(|left, right| left.run == right.run) {
            let start = match (find_second_pass(run, samples)?, chosen) {
                (Some(start), _) => start,
                (None, Some(HourPass::First)) => continue,
                (None, Some(HourPass::Second)) => 0,
                (None, None) => {
                    let with_value = run.iter().find(|row| !row.samples.is_empty());
                    unsettled_line = unsettled_line.or(with_value.map(|row| row.line));
                    continue;
                }
            };
            for row in &run[start..] {
                samples[row.samples.clone()].iter_mut().for_each(|sample| sample.time_ms = row.second_ms);
            }
        }
        Ok(unsettled_line)
    }
}

/// Returns the index of the row at which the time goes back. In an hourly file it only repeats, with other values.
fn find_second_pass(run: &[RepeatedRow], samples: &[Sample]) -> Result<Option<usize>, String> {
    let mut steps_back = (1..run.len()).filter(|index| run[*index].first_ms < run[index - 1].first_ms);
    match (steps_back.next(), steps_back.next()) {
        (Some(start), None) => return Ok(Some(start)),
        (_, Some(index)) => {
            return Err(format!(
                "line {}: this hour occurs twice when the clocks go back, and its rows are out of order; keep the \
                 order of the export, or export the times in UTC",
                run[index].line
            ));
        }
        (None, None) => {}
    }
    let mut seen = BTreeMap::new();
    let mut first_repetition = None;
    for (index, row) in run.iter().enumerate() {
        for sample in &samples[row.samples.clone()] {
            let Some(earlier) = seen.insert((row.first_ms, sample.series), &sample.value) else { continue };
            first_repetition.get_or_insert(index);
            // With equal values, the row may be a duplicate.
            if *earlier != sample.value {
                return Ok(first_repetition);
            }
        }
    }
    Ok(None)
}
