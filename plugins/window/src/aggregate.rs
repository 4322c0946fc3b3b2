//! The statistics of an open window, and the measurement that they become.

use std::borrow::Cow;

use readings::text::{push_number, push_string};
use readings::time;

use crate::Host;

/// The fragment that describes the window.
pub(crate) const WINDOW_FRAGMENT: &str = "tidegate_Window";
/// 2^64. Dividing by a power of two is exact.
const SUM_SCALE: f64 = 18_446_744_073_709_551_616.0;

/// The measurement for a closed window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Aggregate {
    /// The measurement's type.
    pub kind: String,
    /// The start of the window.
    pub time: String,
    /// The measurement as JSON.
    pub body: String,
}

/// The statistics of one or more readings.
#[derive(Debug)]
pub(crate) struct Series<'a> {
    pub(crate) fragment: Cow<'a, str>,
    pub(crate) name: Cow<'a, str>,
    /// Empty if there is none.
    pub(crate) unit: Cow<'a, str>,
    pub(crate) count: u64,
    pub(crate) sum: f64,
    /// Whether `sum` is divided by [`SUM_SCALE`], because it would otherwise overflow.
    pub(crate) is_scaled: bool,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl<'a> Series<'a> {
    pub(crate) fn reading(fragment: Cow<'a, str>, name: Cow<'a, str>, unit: Cow<'a, str>, value: f64) -> Self {
        Self { fragment, name, unit, count: 1, sum: value, is_scaled: false, min: value, max: value }
    }

    fn add(&mut self, value: f64) {
        if !self.is_scaled && (self.sum + value).is_infinite() {
            (self.sum, self.is_scaled) = (self.sum / SUM_SCALE, true);
        }
        self.sum += if self.is_scaled { value / SUM_SCALE } else { value };
        self.count += 1;
        self.min = self.min.min(value);
        self.max = self.max.max(value);
    }

    fn mean(&self) -> f64 {
        let mean = self.sum / self.count as f64 * if self.is_scaled { SUM_SCALE } else { 1.0 };
        // Rounding can push the mean of equal readings just beyond them.
        mean.max(self.min).min(self.max)
    }

    fn render(&self, body: &mut String) {
        push_string(&self.name, body);
        for (prefix, number) in [(":{\"value\":", self.mean()), (",\"min\":", self.min), (",\"max\":", self.max)] {
            body.push_str(prefix);
            push_number(number, body);
        }
        body.extend([",\"count\":", &self.count.to_string()]);
        if !self.unit.is_empty() {
            body.push_str(",\"unit\":");
            push_string(&self.unit, body);
        }
        body.push('}');
    }
}

/// A window that has not been emitted. `start` and `end` are in the device's time, the deadlines in the gateway's.
#[derive(Debug)]
pub(crate) struct OpenWindow<'a> {
    pub(crate) kind: &'a str,
    pub(crate) start: i64,
    pub(crate) end: i64,
    pub(crate) is_late: bool,
    pub(crate) deadline: i64,
    /// Messages cannot renew `deadline` beyond this.
    pub(crate) last_deadline: i64,
    /// Sorted by fragment and name.
    pub(crate) series: Vec<Series<'a>>,
}

impl<'a> OpenWindow<'a> {
    fn search(&self, reading: &Series<'_>) -> Result<usize, usize> {
        self.series.binary_search_by(|series| (&series.fragment, &series.name).cmp(&(&reading.fragment, &reading.name)))
    }

    /// Converts the readings to the units that their series have had so far. Returns false, and changes nothing, if
    /// that is impossible for one of them. A missing unit stands for any unit, as it does for the gateway's readers.
    pub(crate) fn convert(&self, readings: &mut [Series<'a>], host: Host) -> bool {
        let mut converted = Vec::new();
        for (index, reading) in readings.iter().enumerate() {
            let unit = self.search(reading).ok().map(|position| &self.series[position].unit);
            let Some(unit) = unit.filter(|unit| **unit != reading.unit) else { continue };
            if unit.is_empty() || reading.unit.is_empty() {
                continue;
            }
            let Some(value) = (host.convert)(reading.sum, &reading.unit, unit) else { return false };
            converted
                .push((index, Series::reading(reading.fragment.clone(), reading.name.clone(), unit.clone(), value)));
        }
        for (index, reading) in converted {
            readings[index] = reading;
        }
        true
    }

    pub(crate) fn add(&mut self, readings: Vec<Series<'a>>) {
        for reading in readings {
            match self.search(&reading) {
                Ok(index) => {
                    let series = &mut self.series[index];
                    series.add(reading.sum);
                    if series.unit.is_empty() {
                        series.unit = reading.unit;
                    }
                }
                Err(index) => self.series.insert(index, reading),
            }
        }
    }

    pub(crate) fn render(&self, source: &str, is_early: bool) -> Aggregate {
        let time = time::format(self.start.max(time::RANGE.start));
        let mut body = "{\"source\":{\"id\":".to_owned();
        push_string(source, &mut body);
        body.push_str("},\"type\":");
        push_string(self.kind, &mut body);
        body.extend([",\"time\":\"", &time, "\","]);
        for fragment in self.series.chunk_by(|left, right| left.fragment == right.fragment) {
            push_string(&fragment[0].fragment, &mut body);
            for (index, series) in fragment.iter().enumerate() {
                body.push_str(if index == 0 { ":{" } else { "," });
                series.render(&mut body);
            }
            body.push_str("},");
        }
        let (seconds, late) = ((self.end - self.start) / 1000, self.is_late);
        let early = if is_early { ",\"early\":true" } else { "" };
        body.push_str(&format!("\"{WINDOW_FRAGMENT}\":{{\"seconds\":{seconds},\"late\":{late}{early}}}}}"));
        Aggregate { kind: self.kind.to_owned(), time, body }
    }
}
