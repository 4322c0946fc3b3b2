//! Keeps the traffic of the last hour, and computes current rates from it.
//!
//! Increases are taken for each counter and then summed, so that deleting a topic does not lower a series. A tenant
//! without traffic needs no memory, and one with traffic about 13 KB, plus two values for each counter.
//!
//! The history is a ring buffer in memory, so an idle gateway does not write to its disk.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;

use super::counters::{CounterId, CounterReading, Series};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// One hour.
pub(super) const MAX_SAMPLES: usize = 360;
/// Keeps the first messages after startup from showing as a huge rate.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(1);

/// For each [`Series`], its increase in one interval. For the backlog, its level at the end of the interval.
pub(super) type Sample = [u32; Series::ALL.len()];

pub(super) struct TrafficHistory {
    /// By tenant. `None` has the counters of the whole gateway.
    scopes: BTreeMap<Option<Tenant>, ScopeHistory>,
    /// When the sample before the last one was taken, and the last one.
    sampled_at: [Instant; 2],
    sample_count: usize,
}

#[derive(Default)]
struct ScopeHistory {
    /// Oldest first. It begins with the scope's first traffic.
    samples: VecDeque<Sample>,
    /// The values at `sampled_at`. A missing counter was 0.
    baselines: FastHashMap<CounterId, [u64; 2]>,
}

/// The values of counters, and their increases per second over the last one to two intervals.
#[derive(Default)]
pub(super) struct Rates {
    by_counter: FastHashMap<CounterId, f64>,
    totals: [(u64, f64); Series::ALL.len()],
}

impl Rates {
    pub(super) fn of(&self, id: CounterId) -> f64 {
        self.by_counter.get(&id).copied().unwrap_or_default()
    }

    /// The sums of the values and of the rates.
    pub(super) fn total(&self, series: Series) -> (u64, f64) {
        self.totals[series as usize]
    }
}

impl Default for TrafficHistory {
    fn default() -> Self {
        Self { scopes: BTreeMap::new(), sampled_at: [Instant::now(); 2], sample_count: 0 }
    }
}

impl TrafficHistory {
    /// Notes the counters that do not start at 0, so that their earlier counts do not show as traffic.
    pub(super) fn start(&mut self, counters: impl Iterator<Item = CounterReading>) {
        for CounterReading { tenant, id, value } in counters {
            self.scopes.entry(tenant).or_default().baselines.insert(id, [value; 2]);
        }
    }

    /// Ends the running interval. `counters` has the counters of all tenants.
    pub(super) fn record(&mut self, counters: &[CounterReading], now: Instant) {
        let mut by_scope = BTreeMap::<_, Vec<_>>::new();
        for counter in counters {
            by_scope.entry(&counter.tenant).or_default().push(counter);
        }
        for tenant in by_scope.keys() {
            self.scopes.entry((*tenant).clone()).or_default();
        }
        for (tenant, scope) in &mut self.scopes {
            scope.record(by_scope.get(tenant).map_or(&[], Vec::as_slice));
        }
        self.sampled_at = [self.sampled_at[1], now];
        self.sample_count = MAX_SAMPLES.min(self.sample_count + 1);
    }

    pub(super) fn retain_tenants(&mut self, exists: impl Fn(&Tenant) -> bool) {
        self.scopes.retain(|tenant, _| tenant.as_ref().is_none_or(&exists));
    }

    /// When the running interval began.
    pub(super) fn sampled_at(&self) -> Instant {
        self.sampled_at[1]
    }

    /// A tenant's samples, oldest first, followed by the running interval according to `counters`.
    pub(super) fn samples(&self, tenant: &Tenant, includes_gateway: bool, counters: &[CounterReading]) -> Vec<Sample> {
        let mut samples = vec![Sample::default(); self.sample_count];
        let scopes = [self.scopes.get(&Some(tenant.clone())), self.scopes.get(&None).filter(|_| includes_gateway)];
        for scope in scopes.into_iter().flatten() {
            for (sum, sample) in samples.iter_mut().rev().zip(scope.samples.iter().rev()) {
                Series::ALL.into_iter().for_each(|series| add(sum, series, sample[series as usize].into()));
            }
        }
        let running = samples.push_mut(Sample::default());
        for counter in counters {
            add(running, counter.id.series, increase(self.baselines(counter)[1], counter.value));
        }
        samples
    }

    /// The rates of `counters`, which belong to one tenant or to the gateway.
    pub(super) fn rates(&self, counters: &[CounterReading], now: Instant) -> Rates {
        let seconds = now.saturating_duration_since(self.sampled_at[0]).max(MIN_RATE_WINDOW).as_secs_f64();
        let mut rates = Rates::default();
        for counter in counters {
            let [older, newer] = self.baselines(counter);
            let rate = (increase(older, newer) + increase(newer, counter.value)) as f64 / seconds;
            rates.by_counter.insert(counter.id, rate);
            let total = &mut rates.totals[counter.id.series as usize];
            *total = (total.0 + counter.value, total.1 + rate);
        }
        rates
    }

    fn baselines(&self, counter: &CounterReading) -> [u64; 2] {
        self.scopes.get(&counter.tenant).and_then(|scope| scope.baselines.get(&counter.id)).copied().unwrap_or_default()
    }
}

impl ScopeHistory {
    fn record(&mut self, counters: &[&CounterReading]) {
        let (previous, mut sample) = (std::mem::take(&mut self.baselines), Sample::default());
        for CounterReading { id, value, .. } in counters {
            let last = previous.get(id).map_or(0, |values| values[1]);
            add(&mut sample, id.series, increase(last, *value));
            // Without a baseline, a level counts in full in each sample.
            if id.series != Series::Backlog {
                self.baselines.insert(*id, [last, *value]);
            }
        }
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.reserve_exact(MAX_SAMPLES - self.samples.len());
        self.samples.push_back(sample);
    }
}

/// A counter that has fallen has started again, as when a consumer is removed and comes back.
fn increase(before: u64, after: u64) -> u64 {
    after.checked_sub(before).unwrap_or(after)
}

fn add(sample: &mut Sample, series: Series, count: u64) {
    let sum = &mut sample[series as usize];
    *sum = sum.saturating_add(count.try_into().unwrap_or(u32::MAX));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counter(tenant: &str, series: Series, owner: &str, value: u64) -> CounterReading {
        CounterReading { tenant: (!tenant.is_empty()).then(|| tenant.into()), id: CounterId::new(series, owner), value }
    }

    fn appended(topic: &str, value: u64) -> CounterReading {
        counter("edge", Series::Appended, topic, value)
    }

    fn column(history: &TrafficHistory, series: Series, counters: &[CounterReading]) -> Vec<u32> {
        history.samples(&"edge".into(), false, counters).iter().map(|sample| sample[series as usize]).collect()
    }

    #[test]
    fn deleted_and_restarted_counters_do_not_distort_a_series() {
        let (mut history, now) = (TrafficHistory::default(), Instant::now());
        history.record(&[], now);
        assert!(history.scopes.is_empty(), "an idle gateway keeps nothing");
        history.record(&[appended("a", 100), appended("b", 10)], now);
        history.record(&[appended("b", 15)], now);
        history.record(&[appended("a", 1), appended("b", 2)], now);
        assert_eq!(column(&history, Series::Appended, &[appended("b", 9)]), [0, 110, 5, 3, 7]);
    }

    #[test]
    fn backlog_is_a_level() {
        let (mut history, now) = (TrafficHistory::default(), Instant::now());
        let backlog = |value| counter("edge", Series::Backlog, "", value);
        history.record(&[backlog(5), backlog(2)], now);
        history.record(&[backlog(8)], now);
        history.record(&[backlog(u64::MAX), backlog(1)], now);
        assert_eq!(column(&history, Series::Backlog, &[backlog(3)]), [7, 8, u32::MAX, 3]);
    }

    #[test]
    fn only_the_last_hour_is_kept() {
        let (mut history, now) = (TrafficHistory::default(), Instant::now());
        for step in 1..=400 {
            history.record(&[counter("edge", Series::Backlog, "", step)], now);
        }
        assert_eq!(column(&history, Series::Backlog, &[]), (41..=400).chain([0]).collect::<Vec<_>>());
        assert!(history.scopes.values().all(|scope| scope.samples.capacity() == MAX_SAMPLES));
    }

    #[test]
    fn tenants_and_the_gateway_are_kept_apart() {
        let mut history = TrafficHistory::default();
        let dropped = |tenant, value| counter(tenant, Series::Dropped, "", value);
        history.record(&[dropped("edge", 1), dropped("plant", 10), dropped("", 100)], Instant::now());
        let first = |history: &TrafficHistory, tenant: &str, includes_gateway| {
            history.samples(&tenant.into(), includes_gateway, &[])[0][Series::Dropped as usize]
        };
        assert_eq!([first(&history, "edge", true), first(&history, "plant", false)], [101, 10]);
        history.retain_tenants(|tenant| tenant.as_str() == "edge");
        assert_eq!([first(&history, "edge", true), first(&history, "plant", false)], [101, 0]);
    }

    #[test]
    fn counts_from_before_the_start_are_not_traffic() {
        let mut history = TrafficHistory::default();
        history.start([appended("a", 500)].into_iter());
        assert_eq!(history.rates(&[appended("a", 500)], Instant::now()).total(Series::Appended), (500, 0.0));
        history.record(&[appended("a", 502)], Instant::now());
        assert_eq!(column(&history, Series::Appended, &[]), [2, 0]);
    }

    #[test]
    fn rates_cover_the_last_and_the_running_interval() {
        let mut history = TrafficHistory::default();
        let start = history.sampled_at();
        let after = |seconds| start + Duration::from_secs(seconds);
        history.record(&[appended("a", 1_000)], after(10));
        history.record(&[appended("a", 1_020)], after(20));
        let rates = history.rates(&[appended("a", 1_030), appended("b", 15)], after(25));
        assert_eq!((rates.of(appended("a", 0).id), rates.of(appended("c", 0).id)), (2.0, 0.0));
        assert_eq!(rates.total(Series::Appended), (1_045, 3.0));
    }
}
