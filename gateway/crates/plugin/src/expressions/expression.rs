//! An expression, and what its earlier evaluations have shown.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::{PluginFault, PluginLimits};

/// A JavaScript expression over named values. Clones share a suspension, so a rule must keep its expressions, and a
/// trial must create its own.
#[derive(Clone, Debug)]
pub struct Expression(Arc<ExpressionInner>);

#[derive(Debug)]
struct ExpressionInner {
    source: Box<str>,
    /// The names, separated by commas.
    parameters: Box<str>,
    parameter_count: usize,
    runs_alone: AtomicBool,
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
            runs_alone: AtomicBool::new(false),
            suspension: Mutex::default(),
        }))
    }

    /// The text.
    #[must_use]
    pub fn source(&self) -> &str {
        &self.0.source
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

    /// Whether the last row was slow or has failed, so that the next one must not share a call.
    pub(super) fn runs_alone(&self) -> bool {
        self.0.runs_alone.load(Relaxed)
    }

    pub(super) fn set_runs_alone(&self, runs_alone: bool) {
        self.0.runs_alone.store(runs_alone, Relaxed);
    }

    pub(super) fn suspend(&self, cause: &PluginFault, limits: &PluginLimits) {
        let duration = Duration::from_secs(limits.quarantine_seconds);
        *self.0.suspension.lock() = Some(Suspension { since: Instant::now(), duration, cause: cause.clone() });
        self.set_runs_alone(true);
    }

    /// The fault for which the expression is currently suspended.
    pub(super) fn suspension_cause(&self) -> Option<PluginFault> {
        let suspension = self.0.suspension.lock();
        let active = suspension.as_ref().filter(|suspension| suspension.since.elapsed() < suspension.duration);
        active.map(|suspension| suspension.cause.clone())
    }
}
