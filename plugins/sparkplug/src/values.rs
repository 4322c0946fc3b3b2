//! Groups the metrics of a message by time, and turns them into measurements and reports.

use readings::measurement::{Budget, MAX_OBJECTS, MAX_SERIES, Measurement, event};
use readings::time::plausibility::MAX_SKEW_MS;

use crate::outcome::{Outcome, Report};
use crate::protocol::datatype::{self, Reading};
use crate::protocol::payload::{MAX_METRICS, Metric};
use crate::table::Definition;
use crate::wit::{DiscreteValue, NamedValue};

/// The default of the decoder `json`.
const LIVE_TYPE: &str = "telemetry";
/// The gateway takes no current values from such a measurement, and does not show it to rules.
const HISTORICAL_TYPE: &str = "tidegate_Historical";
/// Leaves enough objects for the values that share a time.
const MAX_LIVE_TIMES: usize = MAX_OBJECTS - MAX_METRICS.div_ceil(MAX_SERIES);
/// 2001-02-01 to 2200. Other times come from a clock that is not set, or are not in milliseconds.
const PLAUSIBLE_TIMES: std::ops::Range<i64> = 980_985_600_000..7_258_118_400_000;
/// A reading that is further ahead was dated before the gateway's clock was set back.
const MAX_LEAD_MS: i64 = 1_000;

struct Sample<'a> {
    time: i64,
    is_member: bool,
    name: String,
    reading: Reading,
    unit: Option<&'a str>,
}

impl<'a> Sample<'a> {
    fn new(definition: &Definition<'a>, time: i64, reading: Reading) -> Self {
        Self { time, is_member: definition.is_member(), name: definition.value_name(), reading, unit: definition.unit }
    }
}

/// The values of one message.
pub(crate) struct MessageValues<'a> {
    outcome: &'a mut Outcome,
    device: &'a str,
    /// For metrics without a time of their own.
    time: i64,
    arrival: i64,
    live: Vec<Sample<'a>>,
    historical: Vec<Sample<'a>>,
    budget: Budget,
    /// How many more members null instances can make unavailable. A message could repeat a large one thousands of times.
    remaining_members: usize,
}

pub(crate) fn limit_lead(time: i64, arrival: i64) -> i64 {
    if time > arrival + MAX_LEAD_MS { arrival } else { time }
}

fn plausible(timestamp: Option<u64>) -> Option<i64> {
    timestamp.map(u64::cast_signed).filter(|time| PLAUSIBLE_TIMES.contains(time))
}

impl<'a> MessageValues<'a> {
    pub(crate) fn new(outcome: &'a mut Outcome, device: &'a str, sent: Option<u64>, arrival: i64) -> Self {
        if sent.is_some_and(|sent| sent.cast_signed().abs_diff(arrival) > MAX_SKEW_MS.cast_unsigned()) {
            outcome.notice("time", device, "its time is over ten minutes from the gateway's; check both clocks");
        }
        let time = plausible(sent).unwrap_or(arrival);
        Self {
            outcome,
            device,
            time,
            arrival,
            live: Vec::new(),
            historical: Vec::new(),
            budget: Budget::default(),
            remaining_members: MAX_METRICS,
        }
    }

    pub(crate) fn add(&mut self, metric: &Metric<'_>, definition: &Definition<'a>) {
        let own_time = plausible(metric.timestamp);
        if metric.is_historical && metric.timestamp.is_some() && own_time.is_none() {
            return self.outcome.notice(
                "dropped:history",
                self.device,
                "historical values with an invalid time are left out",
            );
        }
        let time = own_time.unwrap_or(self.time);
        if definition.is_instance() {
            if metric.is_unavailable && !metric.is_historical {
                self.add_unavailable_members(definition, time);
            }
            return;
        }
        let value = metric.value.filter(|_| !metric.is_unavailable);
        let reading = value.and_then(|value| datatype::read(definition.datatype, value));
        if value.is_some() && reading.is_none() {
            let text = format!("the value of `{}` does not fit the type in its birth", definition.label());
            self.outcome.notice("dropped:type", self.device, &text);
        }
        let reading = reading.unwrap_or(Reading::Unavailable);
        let samples = if metric.is_historical { &mut self.historical } else { &mut self.live };
        samples.push(Sample::new(definition, time, reading));
    }

    /// An instance that is null or has a bad quality need not list its members.
    fn add_unavailable_members(&mut self, instance: &Definition<'a>, time: i64) {
        for member in instance.members() {
            let Some(remaining) = self.remaining_members.checked_sub(1) else {
                let text = format!("a message can make only {MAX_METRICS} members unavailable; send smaller messages");
                return self.outcome.notice("dropped:limit", self.device, &text);
            };
            self.remaining_members = remaining;
            if let Some(member) = member.filter(|member| !member.is_instance()) {
                self.live.push(Sample::new(&member, time, Reading::Unavailable));
            }
        }
    }

    /// Live values come first, so that a limit costs only history. They get at least `min_time`, and the result is the
    /// `min_time` for the device's next message.
    pub(crate) fn finish(mut self, min_time: i64) -> i64 {
        let mut live = std::mem::take(&mut self.live);
        let mut historical = std::mem::take(&mut self.historical);
        fit_times(&mut live, min_time, self.arrival);
        sort_and_dedup(&mut live);
        sort_and_dedup(&mut historical);
        self.merge_oldest_times(&mut live);
        if let Err(reason) = self.write(&live, LIVE_TYPE).and_then(|()| self.write(&historical, HISTORICAL_TYPE)) {
            let text = format!("values are left out, because {reason}; have the node send smaller messages");
            self.outcome.notice("dropped:size", self.device, &text);
        }
        // Only a newer number ends an outage.
        let next_time = |sample: &Sample<'_>| sample.time + i64::from(matches!(sample.reading, Reading::Unavailable));
        live.iter().map(next_time).max().unwrap_or(min_time)
    }

    /// Each time takes a measurement. Leaving out a live value instead would keep an outdated one current.
    fn merge_oldest_times(&mut self, samples: &mut Vec<Sample<'_>>) {
        let mut times = samples.chunk_by(|left, right| left.time == right.time).map(|same| same[0].time).rev();
        let Some(oldest) = times.nth(MAX_LIVE_TIMES - 1) else { return };
        if oldest == samples[0].time {
            return;
        }
        for sample in samples.iter_mut() {
            sample.time = sample.time.max(oldest);
        }
        let count = samples.len();
        sort_and_dedup(samples);
        let kind = if samples.len() < count { "dropped:merged" } else { "merged" };
        let text = format!("a message has more than {MAX_LIVE_TIMES} different times, so the oldest are merged");
        self.outcome.notice(kind, self.device, &text);
    }

    fn write(&mut self, samples: &[Sample<'_>], kind: &str) -> Result<(), String> {
        for same_time in samples.chunk_by(|left, right| left.time == right.time) {
            for part in same_time.chunks(MAX_SERIES) {
                if kind == LIVE_TYPE {
                    self.report_discrete(part);
                } else {
                    self.write_events(part)?;
                }
                self.write_measurement(part, kind)?;
            }
        }
        Ok(())
    }

    /// As in the other formats of discovery, an on/off value is also the number 1 or 0.
    fn write_measurement(&mut self, samples: &[Sample<'_>], kind: &str) -> Result<(), String> {
        let mut measurement = Measurement::default();
        for Sample { name, reading, unit, .. } in samples {
            let number = match reading {
                Reading::Number(number) => number,
                Reading::OnOff(true) => "1",
                Reading::OnOff(false) => "0",
                Reading::Text(_) | Reading::Unavailable => continue,
            };
            measurement.add(name.split_once('.').unwrap_or((name, name)), number, *unit, &mut self.budget)?;
        }
        if !measurement.is_empty() {
            self.budget.count_object(self.device.len())?;
            self.outcome.objects.push(measurement.finish(self.device.to_owned(), kind, Some(samples[0].time)));
        }
        Ok(())
    }

    fn report_discrete(&mut self, samples: &[Sample<'_>]) {
        let mut report = Report { device: self.device.to_owned(), time: samples[0].time, ..Report::default() };
        for Sample { name, reading, .. } in samples {
            let named = |value| NamedValue { name: name.clone(), value };
            match reading {
                Reading::Number(_) => {}
                Reading::OnOff(is_on) => report.values.push(named(DiscreteValue::OnOff(*is_on))),
                Reading::Text(text) => report.values.push(named(DiscreteValue::Text(text.clone()))),
                Reading::Unavailable => report.unavailable.push(name.clone()),
            }
        }
        if !report.values.is_empty() || !report.unavailable.is_empty() {
            self.outcome.reports.push(report);
        }
    }

    /// A reported text would become the current value, so a historical one is an event.
    fn write_events(&mut self, samples: &[Sample<'_>]) -> Result<(), String> {
        for Sample { time, name, reading, .. } in samples {
            if let Reading::Text(text) = reading
                && !text.trim().is_empty()
            {
                self.outcome.objects.push(event(self.device.to_owned(), name, Some(*time), text, &mut self.budget)?);
            }
        }
        Ok(())
    }
}

/// The reading with the latest time is current, so a node's wrong clock would keep an outdated value. If a time is
/// before `min_time` or after the arrival, all are shifted so that the latest is the arrival.
fn fit_times(samples: &mut [Sample<'_>], min_time: i64, arrival: i64) {
    let min_time = limit_lead(min_time, arrival);
    if samples.iter().all(|sample| (min_time..=arrival).contains(&sample.time)) {
        return;
    }
    let latest = samples.iter().map(|sample| sample.time).max().unwrap_or(arrival);
    for sample in samples {
        sample.time = min_time.max(sample.time - latest + arrival);
    }
}

/// Sorts by time and name, with the members of templates last, so that the gateway's limits cost those first. Of several
/// samples with the same time and name, the last one stays.
fn sort_and_dedup(samples: &mut Vec<Sample<'_>>) {
    samples.reverse();
    samples.sort_by(|left, right| {
        (left.time, left.is_member, &left.name).cmp(&(right.time, right.is_member, &right.name))
    });
    samples.dedup_by(|left, right| left.time == right.time && left.name == right.name);
}
