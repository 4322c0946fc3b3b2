//! Declares metrics as statics, through which the code records them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use metrics::atomics::AtomicU64;
use metrics::{Counter, Gauge, Histogram, Label};
use parking_lot::Mutex;

/// Declares the metrics of a crate, and `METRICS`, which lists them for the exporter.
///
/// ```text
/// declare_metrics! {
///     section "inputs" {
///         pub(crate) INPUT_FAULTS: Counter = "tidegate_input_faults_total", labels: [reason], unit: "faults",
///             at_zero: ["timeout", "trap"],
///             help: "What it counts.",
///             alert: "When an operator should act.";
///     }
/// }
/// ```
///
/// - The section is one of `docs/reference/metrics.md`.
/// - The kind is `Counter`, `Gauge`, `Histogram` or `ReadableCounter`. A histogram also has `buckets`, before `help`.
/// - `at_zero` lists the values of the only label that are known in advance, and is empty if there is no label. These
///   series start at 0, so that a rate includes their first event, and their handles are cached. A metric that is read
///   at each scrape must not have it.
#[macro_export]
macro_rules! declare_metrics {
    (@type ReadableCounter) => { $crate::telemetry::ReadableCounter };
    (@type $kind:ident) => { $crate::telemetry::Metric<$crate::telemetry::$kind> };
    (@at_zero) => { None };
    (@at_zero []) => { Some(&[""]) };
    (@at_zero $values:tt) => { Some(&$values) };
    ($(section $section:literal {$(
        $visibility:vis $id:ident: $kind:ident = $name:literal, labels: [$($label:ident),*], unit: $unit:literal,
        $(at_zero: $at_zero:tt,)?
        $(buckets: [$($bucket:literal),+],)?
        help: $help:literal
        $(, alert: $alert:literal)?;
    )+})+) => {
        $($(
            #[doc = $help]
            $visibility static $id: $crate::declare_metrics!(@type $kind) =
                <$crate::declare_metrics!(@type $kind)>::new($crate::telemetry::MetricDescription {
                    name: $name,
                    labels: &[$(stringify!($label)),*],
                    at_zero: $crate::declare_metrics!(@at_zero $($at_zero)?),
                    buckets: &[$($($bucket),+)?],
                    help: $help,
                    section: if cfg!(debug_assertions) { $section } else { "" },
                    unit: if cfg!(debug_assertions) { $unit } else { "" },
                    alert: if cfg!(debug_assertions) { concat!($($alert)?) } else { "" },
                });
        )+)+

        /// The metrics of this crate, for the exporter.
        pub static METRICS: $crate::telemetry::MetricGroup = &[$($(&$id,)+)+];
    };
}

/// The metrics of one crate.
pub type MetricGroup = &'static [&'static dyn DeclaredMetric];

/// What [`declare_metrics!`](crate::declare_metrics) says about a metric. Only the reference page needs the last three
/// fields, so they are empty in release builds.
pub struct MetricDescription {
    /// The exported name.
    pub name: &'static str,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// The label values of the series that start at 0. A metric without labels has one empty value.
    pub at_zero: Option<&'static [&'static str]>,
    /// The upper bounds of a histogram's buckets.
    pub buckets: &'static [f64],
    /// What it measures.
    pub help: &'static str,
    /// Its section of the reference page.
    pub section: &'static str,
    /// The unit of its values.
    pub unit: &'static str,
    /// A suggested condition for an alert, or empty.
    pub alert: &'static str,
}

impl MetricDescription {
    /// Prometheus treats an empty label as absent, so it is left out. Backslashes are doubled, because the exporter
    /// would otherwise treat a backslash before a quote or another backslash as an existing escape.
    fn to_labels(&self, values: &[&str]) -> Vec<Label> {
        let present = self.labels.iter().zip(values).filter(|(_, value)| !value.is_empty());
        present.map(|(name, value)| Label::new(*name, value.replace('\\', r"\\"))).collect()
    }
}

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug)]
pub enum MetricKind {
    /// A count that only rises.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution of values.
    Histogram,
}

/// A metric of any kind, as the exporter sees it.
pub trait DeclaredMetric: Sync {
    /// Its declaration.
    fn description(&self) -> &MetricDescription;

    /// Its Prometheus type.
    fn kind(&self) -> MetricKind;

    /// Creates the series that start at 0. Called once the recorder is installed.
    fn register(&self);

    /// Exports the values that are kept outside the recorder. Called at each scrape.
    fn observe(&self) {}
}

/// The handle of one series: a [`Counter`], a [`Gauge`] or a [`Histogram`].
pub trait SeriesHandle: Clone + Send + Sync {
    /// Its Prometheus type.
    const KIND: MetricKind;

    /// Finds or creates the series in the current recorder.
    fn look_up(name: &'static str, labels: Vec<Label>) -> Self;
}

macro_rules! series_handles {
    ($($kind:ident: $look_up:ident),+) => {$(
        impl SeriesHandle for $kind {
            const KIND: MetricKind = MetricKind::$kind;

            fn look_up(name: &'static str, labels: Vec<Label>) -> Self {
                metrics::$look_up!(name, labels)
            }
        }
    )+};
}

series_handles!(Counter: counter, Gauge: gauge, Histogram: histogram);

/// A metric whose values are in the recorder.
pub struct Metric<H> {
    /// Its declaration.
    pub description: MetricDescription,
    /// The handles of `description.at_zero`.
    cached: OnceLock<Vec<H>>,
}

impl<H: SeriesHandle> Metric<H> {
    #[doc(hidden)]
    pub const fn new(description: MetricDescription) -> Self {
        Self { description, cached: OnceLock::new() }
    }

    /// Looks up the series with these label values, in the order of the declaration. An empty value omits its label.
    /// Keep the handle if the event is frequent.
    pub fn with(&self, values: &[&str]) -> H {
        H::look_up(self.description.name, self.description.to_labels(values))
    }

    /// The series with this value of the only label. It needs no lookup if the value is in `at_zero`.
    pub fn of(&self, value: &str) -> Cow<'_, H> {
        let index = self.description.at_zero.unwrap_or_default().iter().position(|known| *known == value);
        match index.zip(self.cached.get()) {
            Some((index, cached)) => Cow::Borrowed(&cached[index]),
            None => Cow::Owned(self.with(&[value])),
        }
    }
}

impl Metric<Counter> {
    /// Adds to a counter without labels.
    pub fn increment(&self, count: u64) {
        self.of("").increment(count);
    }
}

impl Metric<Gauge> {
    /// Sets a gauge without labels.
    pub fn set(&self, value: f64) {
        self.of("").set(value);
    }

    /// Adds to the series with this label value, and subtracts again when the result is dropped.
    pub fn add_until_dropped(&self, label_value: &str, amount: usize) -> GaugeGuard {
        let guard = GaugeGuard { gauge: self.of(label_value).into_owned(), amount: amount as f64 };
        guard.gauge.increment(guard.amount);
        guard
    }
}

impl Metric<Histogram> {
    /// Adds a sample to a histogram without labels.
    pub fn record(&self, value: f64) {
        self.of("").record(value);
    }
}

impl<H: SeriesHandle> DeclaredMetric for Metric<H> {
    fn description(&self) -> &MetricDescription {
        &self.description
    }

    fn kind(&self) -> MetricKind {
        H::KIND
    }

    fn register(&self) {
        let values = self.description.at_zero.unwrap_or_default();
        self.cached.get_or_init(|| values.iter().map(|value| self.with(&[value])).collect());
    }
}

/// The result of [`Metric::add_until_dropped`].
#[must_use]
pub struct GaugeGuard {
    gauge: Gauge,
    amount: f64,
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.gauge.decrement(self.amount);
    }
}

/// A counter with at most one label, whose values the gateway itself uses. The recorder's counters cannot be read back.
pub struct ReadableCounter {
    description: MetricDescription,
    counts: Mutex<BTreeMap<&'static str, Arc<AtomicU64>>>,
}

impl ReadableCounter {
    #[doc(hidden)]
    pub const fn new(description: MetricDescription) -> Self {
        Self { description, counts: Mutex::new(BTreeMap::new()) }
    }

    /// The series with this value of the label.
    pub fn of(&self, value: &'static str) -> Counter {
        Counter::from_arc(self.counts.lock().entry(value).or_default().clone())
    }

    /// Adds to a counter without a label.
    pub fn increment(&self, count: u64) {
        self.of("").increment(count);
    }

    /// Each label value with its count since startup.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        self.counts.lock().iter().map(|(value, count)| (*value, count.load(Ordering::Relaxed))).collect()
    }

    /// The sum of all series since startup.
    pub fn total(&self) -> u64 {
        self.counts.lock().values().map(|count| count.load(Ordering::Relaxed)).sum()
    }
}

impl DeclaredMetric for ReadableCounter {
    fn description(&self) -> &MetricDescription {
        &self.description
    }

    fn kind(&self) -> MetricKind {
        MetricKind::Counter
    }

    fn register(&self) {
        for value in self.description.at_zero.unwrap_or_default() {
            self.of(value).increment(0);
        }
    }

    fn observe(&self) {
        for (value, count) in self.counts() {
            Counter::look_up(self.description.name, self.description.to_labels(&[value])).absolute(count);
        }
    }
}
