//! Logs and metrics.
//!
//! [`MetricsExporter::render`] combines two kinds of metrics in the Prometheus text format: events, which are counted
//! where they happen, and current state (backlogs, sizes), which is read at each scrape.
//!
//! With this split, the message path needs no label lookups, and a deleted topic leaves no stale series. Each MQTT or
//! WebSocket connection runs in a tracing span that names its client, so its log calls need not repeat the name.
//!
//! Each crate declares its metrics with [`declare_metrics!`](crate::declare_metrics), and the binary passes them to
//! [`MetricsExporter::start`].

mod declaration;
mod log_escaping;
mod log_throttle;
mod metrics;
mod process;
mod refused_publications;

use std::sync::Arc;
use std::time::Duration;

pub use ::metrics::{Counter, Gauge, Histogram};
use anyhow::Context as _;
pub use log_throttle::LogThrottle;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
pub use refused_publications::{EXAMPLE_BYTES, RefusalReason, RefusalSummary, RefusedPublication, refusal_summaries};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

pub use self::declaration::{
    DeclaredMetric, GaugeGuard, Metric, MetricDescription, MetricGroup, MetricKind, ReadableCounter, SeriesHandle,
};
pub use self::log_escaping::escape as escape_controls;
use self::log_escaping::{EscapedFields, EscapedJson};
pub use self::metrics::METRICS;
use super::config::{LogConfig, LogFormat};

/// How often histogram samples are aggregated. They accumulate in memory until then.
const HISTOGRAM_DRAIN_INTERVAL: Duration = Duration::from_secs(5);

/// Starts logging to stderr. Call it once per process.
pub fn start_logging(log: &LogConfig) -> anyhow::Result<()> {
    let filter: Targets = log.filter.parse().with_context(|| format!("log.filter '{}' is not valid", log.filter))?;
    log_escaping::escape_panics();
    let layer = tracing_subscriber::fmt::layer();
    let init_result = match log.format {
        LogFormat::Text => {
            let layer = layer.with_writer(std::io::stderr).fmt_fields(EscapedFields);
            let layer = layer.with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()));
            tracing_subscriber::registry().with(filter).with(layer).try_init()
        }
        LogFormat::Json => {
            tracing_subscriber::registry().with(filter).with(layer.json().with_writer(|| EscapedJson)).try_init()
        }
    };
    init_result.map_err(|error| anyhow::anyhow!("cannot initialize logging: {error}"))
}

/// Renders the metrics of the process.
#[derive(Clone)]
pub struct MetricsExporter {
    recorder: PrometheusHandle,
    metrics: Arc<[&'static dyn DeclaredMetric]>,
}

impl MetricsExporter {
    /// Starts collecting the metrics of all crates, including this one's [`METRICS`]. Call it once per process, from
    /// within the runtime, and before any metric is used.
    ///
    /// It blocks for up to 200 ms, while the recorder calibrates its clock.
    pub fn start(groups: &[MetricGroup]) -> anyhow::Result<Self> {
        let metrics: Arc<[_]> = groups.concat().into();
        let mut builder = PrometheusBuilder::new();
        for MetricDescription { name, buckets, .. } in metrics.iter().map(|metric| metric.description()) {
            if !buckets.is_empty() {
                builder = builder.set_buckets_for_metric(Matcher::Full((*name).to_owned()), buckets)?;
            }
        }
        let recorder = builder.install_recorder()?;
        for metric in metrics.iter() {
            describe(*metric);
            metric.register();
        }
        for reason in RefusalReason::ALL {
            reason.counter().increment(0);
        }
        process::register();
        let drained = recorder.clone();
        tokio::spawn(super::process::supervisor::supervised("metrics", async move {
            loop {
                tokio::time::sleep(HISTOGRAM_DRAIN_INTERVAL).await;
                drained.run_upkeep();
            }
        }));
        Ok(Self { recorder, metrics })
    }

    /// Renders all metrics in the Prometheus text format. `observe` reports the current state by setting gauges and
    /// counters as usual. Its values appear only in this output, so deleted objects leave no stale series.
    pub fn render(&self, observe: impl FnOnce()) -> String {
        let observe_all = || {
            for metric in self.metrics.iter() {
                describe(*metric);
                metric.observe();
            }
            process::observe();
            observe();
        };
        self.recorder.render() + &render_snapshot(observe_all)
    }
}

/// Renders the metrics that `observe` sets, using a temporary recorder.
pub fn render_snapshot(observe: impl FnOnce()) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    ::metrics::with_local_recorder(&recorder, observe);
    recorder.handle().render()
}

/// Registers the help text with the current recorder.
fn describe(metric: &dyn DeclaredMetric) {
    let MetricDescription { name, help, .. } = *metric.description();
    match metric.kind() {
        MetricKind::Counter => ::metrics::describe_counter!(name, help),
        MetricKind::Gauge => ::metrics::describe_gauge!(name, help),
        MetricKind::Histogram => ::metrics::describe_histogram!(name, help),
    }
}

#[cfg(test)]
mod tests {
    #![allow(unreachable_pub, reason = "a crate exports the list that the macro declares")]

    use super::render_snapshot;

    crate::declare_metrics! {
        section "tests" {
            FAULTS: Counter = "test_faults", labels: [reason], unit: "", at_zero: ["timeout", "trap"], help: "Faults.";
            STORED: ReadableCounter = "test_stored", labels: [], unit: "", at_zero: [], help: "Objects.";
            BYTES: Gauge = "test_bytes", labels: [tenant, topic], unit: "", help: "Bytes.";
        }
    }

    #[test]
    fn snapshots_are_independent_and_labels_are_escaped() {
        for (name, escaped) in [
            ("plain", "plain"),
            (r"a\b", r"a\\b"),
            (r"a\\b", r"a\\\\b"),
            ("a\"b", "a\\\"b"),
            ("a\\\"b\\", "a\\\\\\\"b\\\\"),
            ("a\nb", "a\\nb"),
            ("a\\nb", "a\\\\nb"),
            ("{a=\u{e4}, b}", "{a=\u{e4}, b}"),
        ] {
            let text = render_snapshot(|| BYTES.with(&["", name]).set(1.0));
            assert!(text.contains(&format!("test_bytes{{topic=\"{escaped}\"}} 1\n")), "{name}: {text}");
        }
        assert!(!render_snapshot(|| ()).contains("test_bytes"));
    }

    #[test]
    fn known_series_start_at_zero_and_empty_labels_are_left_out() {
        let text = render_snapshot(|| {
            METRICS.iter().for_each(|metric| metric.register());
            FAULTS.of("trap").increment(2);
            FAULTS.of("other").increment(3);
            STORED.increment(4);
            BYTES.with(&["", "a"]).set(5.0);
            METRICS.iter().for_each(|metric| metric.observe());
        });
        let mut lines: Vec<_> = text.lines().filter(|line| line.starts_with("test_")).collect();
        lines.sort_unstable();
        let expected = [
            r#"test_bytes{topic="a"} 5"#,
            r#"test_faults{reason="other"} 3"#,
            r#"test_faults{reason="timeout"} 0"#,
            r#"test_faults{reason="trap"} 2"#,
            "test_stored 4",
        ];
        assert_eq!(lines, expected);
        assert_eq!(STORED.total(), 4);
    }
}
