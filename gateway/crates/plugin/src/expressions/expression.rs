//! An expression, and what its earlier evaluations have shown.

use std::collections::HashMap;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::faults::usage_and_failures::UsageCounters;
use crate::uses::registry::UseLease;
use crate::workers::pace::Pace;
use crate::{PluginFault, PluginLimits};

/// A JavaScript expression over named values. Clones share their suspensions and a meter, so a rule must keep its
/// expressions, and a trial must create its own.
#[derive(Clone, Debug)]
pub struct Expression(Arc<ExpressionInner>);

#[derive(Debug)]
struct ExpressionInner {
    source: Box<str>,
    /// The names, separated by commas.
    parameters: Box<str>,
    parameter_count: usize,
    /// How many of the next rows must not share a call.
    solo_rows: AtomicU32,
    /// The CPU time for a row in the last call, in nanoseconds. Before the first call, it is the maximum.
    row_nanos: AtomicU32,
    pace: Pace,
    /// See [`crate::Plugins::register_expressions`].
    rule_use: OnceLock<Arc<UseLease>>,
    /// By source. The key `None` stands for all sources.
    suspensions: Mutex<HashMap<Option<Arc<str>>, Suspension>>,
}

#[derive(Debug)]
struct Suspension {
    until: Instant,
    cause: PluginFault,
}

impl Expression {
    /// Neither checks nor compiles the text.
    #[must_use]
    pub fn new(source: &str, names: &[impl AsRef<str>]) -> Self {
        let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
        Self(Arc::new(ExpressionInner {
            source: source.into(),
            parameters: names.join(",").into(),
            parameter_count: names.len(),
            solo_rows: AtomicU32::new(0),
            row_nanos: AtomicU32::new(u32::MAX),
            pace: Pace::default(),
            rule_use: OnceLock::new(),
            suspensions: Mutex::default(),
        }))
    }

    /// The text.
    #[must_use]
    pub fn source(&self) -> &str {
        &self.0.source
    }

    /// Whether others would notice if they had to wait for it.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.0.pace.is_slow()
    }

    /// The counters of its rule's use, if it has been registered.
    pub(super) fn counters(&self) -> Option<&UsageCounters> {
        self.0.rule_use.get().map(|lease| &lease.plugin_use.counters)
    }

    pub(super) fn set_use(&self, lease: &Arc<UseLease>) {
        self.0.rule_use.get_or_init(|| Arc::clone(lease));
    }

    pub(super) fn pace(&self) -> &Pace {
        &self.0.pace
    }

    pub(super) fn parameters(&self) -> &str {
        &self.0.parameters
    }

    pub(super) fn parameter_count(&self) -> usize {
        self.0.parameter_count
    }

    /// The same for all clones, and unique while one of them exists.
    pub(super) fn identity(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    /// Whether the next row must not share a call, because the expression is slow or is suspected of it.
    pub(super) fn runs_alone(&self) -> bool {
        self.solo_rows() > 0 || self.0.pace.is_slow()
    }

    pub(super) fn solo_rows(&self) -> u32 {
        self.0.solo_rows.load(Relaxed)
    }

    pub(super) fn set_solo_rows(&self, rows: u32) {
        self.0.solo_rows.store(rows, Relaxed);
    }

    /// The expected CPU time for a row. It is never zero.
    pub(super) fn row_time(&self) -> Duration {
        Duration::from_nanos(self.0.row_nanos.load(Relaxed).max(1).into())
    }

    pub(super) fn set_row_time(&self, time: Duration) {
        self.0.row_nanos.store(u32::try_from(time.as_nanos()).unwrap_or(u32::MAX), Relaxed);
    }

    /// Suspends the expression for one source, or for all.
    pub(super) fn suspend(&self, source: Option<Arc<str>>, cause: &PluginFault, limits: &PluginLimits) {
        let now = Instant::now();
        let until = now + Duration::from_secs(limits.quarantine_seconds);
        let mut suspensions = self.0.suspensions.lock();
        suspensions.retain(|_, suspension| suspension.until > now);
        suspensions.insert(source, Suspension { until, cause: cause.clone() });
    }

    /// The fault for which the expression is currently suspended, for this source or for all.
    pub(super) fn suspension_cause(&self, source: Option<&Arc<str>>) -> Option<PluginFault> {
        let suspensions = self.0.suspensions.lock();
        let mut matching = [None, source].into_iter().filter_map(|source| suspensions.get(&source.cloned()));
        matching.find(|suspension| suspension.until > Instant::now()).map(|suspension| suspension.cause.clone())
    }
}
