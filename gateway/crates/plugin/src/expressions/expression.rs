//! An expression, and what its earlier evaluations have shown.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::faults::usage_and_failures::UsageCounters;
use crate::uses::registry::UseLease;
use crate::workers::pace::Pace;
use crate::{PluginFault, PluginLimits};

/// A JavaScript expression over named values. Clones share a suspension and a meter, so a rule must keep its expressions, and a
/// trial must create its own.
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
    pace: Pace,
    /// See [`crate::Plugins::register_expressions`].
    rule_use: OnceLock<Arc<UseLease>>,
    suspension: Mutex<Option<Suspension>>,
}

#[derive(Debug)]
struct Suspension {
    since: Instant,
    duration: Duration,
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
            pace: Pace::default(),
            rule_use: OnceLock::new(),
            suspension: Mutex::default(),
        }))
    }

    /// The text.
    #[must_use]
    pub fn source(&self) -> &str {
        &self.0.source
    }

    /// Whether others would notice if they had to wait for it. A suspended expression fails at once.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.0.pace.is_slow() && self.suspension_cause().is_none()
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

    pub(super) fn suspend(&self, cause: &PluginFault, limits: &PluginLimits) {
        let duration = Duration::from_secs(limits.quarantine_seconds);
        *self.0.suspension.lock() = Some(Suspension { since: Instant::now(), duration, cause: cause.clone() });
        self.set_solo_rows(1);
    }

    /// The fault for which the expression is currently suspended.
    pub(super) fn suspension_cause(&self) -> Option<PluginFault> {
        let suspension = self.0.suspension.lock();
        let active = suspension.as_ref().filter(|suspension| suspension.since.elapsed() < suspension.duration);
        active.map(|suspension| suspension.cause.clone())
    }
}
