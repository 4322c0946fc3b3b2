//! Tries a rule on past values: the engine of live rules, driven by a simulated clock.
//!
//! ```text
//! history or CSV ─▶ samples, oldest first ─▶ reports, in chunks ─▶ engine ─▶ firings ─▶ report
//! ```
//!
//! A trial has its own engine and sandbox instance, and only records the effects, so nothing is sent or stored. Every
//! value arrives at the time at which it was measured, and no command fails. Apart from a CSV file, memory does not
//! depend on the period. The functions block, so call them on a thread of their own.

mod chart;
mod csv;
mod history;
mod quality;
mod report;
mod sample;
mod simulation;
mod totals;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use tidegate_base::json::InvalidInput;
use tidegate_base::locks::{KeyedPermit, KeyedSemaphore};
use tidegate_base::message::Tenant;
use tidegate_base::time::time_input::parse_bound;
use tidegate_base::time::timestamps::{DAY_MS, format_ms};
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::site::Calendar;
use tidegate_csv::CsvOptions;
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_plugin::{RuleMode, UseItem, World};
use tidegate_server::http::problem::Problem;
use tokio::sync::watch;

use self::csv::CsvValues;
use self::report::RuleTrialReport;
pub use self::report::TrialFindings;
use self::sample::{Period, SampleSource};
use self::simulation::Simulation;
pub(crate) use self::totals::count_today;
use super::logic::{Limits, RuleEngine, SandboxEvaluator};
use super::spec::Rule;

const MAX_TRIALS: usize = 2;
const MAX_TRIALS_PER_TENANT: usize = 1;
const DEFAULT_PERIOD_MS: i64 = 7 * DAY_MS;
/// A CSV file may have one value for this many bytes of `limits.bulk_bytes`: by default, a year of three minutely ones.
const BULK_BYTES_PER_CSV_VALUE: usize = 10;
/// A trial may take this many times `store.read_seconds`.
const TIME_LIMIT_FACTOR: u32 = 12;

/// Limits concurrent trials.
pub struct TrialPermits(KeyedSemaphore<Tenant>);

impl Default for TrialPermits {
    fn default() -> Self {
        Self(KeyedSemaphore::new(MAX_TRIALS, MAX_TRIALS_PER_TENANT))
    }
}

impl TrialPermits {
    /// Fails at once, without waiting, if too many trials are running.
    pub fn acquire(&self, tenant: &Tenant) -> Result<KeyedPermit<'_, Tenant>, Problem> {
        self.0.try_acquire(tenant).ok_or_else(|| Problem::unavailable("Another rule is being tried. Try again later."))
    }
}

/// The rule to try, and the data to try it on.
pub struct RuleTrialRequest<'a> {
    /// It need not be stored.
    pub rule: Rule,
    /// The time zone and location for schedules and local times.
    pub calendar: Calendar,
    /// Like `to`, a time, or a duration before now or before the end of `csv`.
    pub from: Option<Cow<'a, str>>,
    /// The end of the period. The default is now, or the end of `csv`.
    pub to: Option<Cow<'a, str>>,
    /// Replaces the stored history.
    pub csv: Option<Cow<'a, str>>,
    /// How to read `csv`.
    pub csv_options: CsvOptions,
}

impl RuleTrialRequest<'_> {
    fn period(&self, default_from_ms: Option<i64>, default_to_ms: i64) -> Result<Period, InvalidInput> {
        let time = |field, text| {
            parse_bound(text, self.calendar.zone(), default_to_ms).map_err(|reason| InvalidInput::new(field, reason))
        };
        let to_ms = self.to.as_deref().map_or(Ok(default_to_ms), |text| time("to", text))?;
        let from_ms = match self.from.as_deref() {
            Some(text) => time("from", text)?,
            None => default_from_ms.unwrap_or(to_ms - DEFAULT_PERIOD_MS),
        };
        if from_ms > to_ms {
            return Err(InvalidInput::new("from", format!("must not be after the end, {}", format_ms(to_ms))));
        }
        Ok(Period { from_ms: from_ms.max(0), to_ms })
    }

    async fn open_source(&self, app: &App, tenant: &Tenant) -> Result<SampleSource, ApiError> {
        let Some(text) = &self.csv else {
            let period = self.period(None, app.clock.now_ms())?;
            return history::open(app, tenant, &self.rule, period).await;
        };
        let max_samples = app.config.limits.bulk_bytes / BULK_BYTES_PER_CSV_VALUE;
        let table = csv::parse(text, &self.csv_options, &self.rule, self.calendar.zone(), max_samples);
        let CsvValues { series, samples, warnings } = table.map_err(|reason| InvalidInput::new("csv", reason))?;
        let period = self.period(Some(samples[0].time_ms), samples[samples.len() - 1].time_ms)?;
        let samples = samples.into_iter().take_while(move |sample| sample.time_ms <= period.to_ms);
        Ok(SampleSource {
            period,
            series,
            expiries: Vec::new(),
            samples: Box::new(samples.map(Ok)),
            hardware_changes: VecDeque::new(),
            inconvertible_series: Arc::default(),
            warnings,
        })
    }
}

/// A trial that is ready to run.
pub struct Trial {
    simulation: Simulation,
    time_limit: Duration,
}

impl Trial {
    /// Opens the history or parses the CSV text, and loads the rule's plugin, if any.
    pub async fn prepare(app: &App, tenant: &Tenant, request: RuleTrialRequest<'_>) -> Result<Self, ApiError> {
        let source = request.open_source(app, tenant).await?;
        let RuleTrialRequest { rule, calendar, .. } = request;
        let mut evaluator = SandboxEvaluator::new(app.plugins.clone(), tenant.clone(), RuleMode::Trial);
        if let Some(mut named) = rule.plugin.clone() {
            let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Strict };
            evaluator.set_plugin(
                &rule.name,
                Some(loader.load(World::Rule, &mut named, UseItem::Trial, "rule.plugin").await?),
            );
        }
        let settings = &app.config.rules;
        let limits = Limits {
            instances: settings.max_instances,
            timers: settings.max_timers,
            firings_per_minute: settings.firings_per_minute,
        };
        let report = RuleTrialReport::new(&source, calendar.zone_name());
        let simulation = Simulation::new(RuleEngine::new(calendar, limits), evaluator, Arc::new(rule), source, report)?;
        Ok(Self { simulation, time_limit: app.long_reads.time_limit() * TIME_LIMIT_FACTOR })
    }

    /// Sends how many percent of the period are done to `progress`.
    pub fn run(mut self, progress: &watch::Sender<i64>) -> LocalBoxFuture<'_, Result<RuleTrialReport, ApiError>> {
        Box::pin(async move {
            let started = Instant::now();
            while !self.simulation.is_finished() && started.elapsed() < self.time_limit {
                progress.send_replace(self.simulation.percent());
                self.simulation.step().await?;
                // A step may never wait, and the caller can cancel the trial only while it does.
                tokio::task::yield_now().await;
            }
            Ok(self.simulation.into_report())
        })
    }
}
