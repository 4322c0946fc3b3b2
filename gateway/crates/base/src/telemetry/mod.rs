//! Logs and metrics.
//!
//! [`MetricsExporter::render`] combines two kinds of metrics in the Prometheus text format: events, which are counted
//! where they happen, and current state (backlogs, sizes), which is read at each scrape.
//!
//! With this split, the message path needs no label lookups, and a deleted topic leaves no stale series. Each MQTT or
//! WebSocket connection runs in a tracing span that names its client, so its log calls need not repeat the name.
//!
//! Every metric needs an entry in `catalog.rs`.

mod catalog;
mod counters;
mod log_escaping;
mod log_throttle;
mod process;
#[cfg(test)]
mod reference_page;
mod refused_publications;

use std::time::Duration;

use anyhow::Context as _;
pub use counters::{
    CORRUPT_REASON, ConnectionGuard, MESSAGES_DROPPED, REQUESTS_REFUSED, UnsentBytesGuard, acknowledgements_ignored,
    canaries_rolled_back, commands_finished, commits_failed, connections_limited, counters, input_repetitions,
    invalid_records, logins_refused, messages_dropped, objects_evicted, objects_stored, push_requests,
    register_at_zero, requests_refused, responses_lost, rule_faults, rule_firings, tls_handshakes_failed,
};
pub use log_throttle::LogThrottle;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
pub use refused_publications::{EXAMPLE_BYTES, RefusalReason, RefusalSummary, RefusedPublication, refusal_summaries};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use self::catalog::{MetricKind, all_metrics};
pub use self::log_escaping::escape as escape_controls;
use self::log_escaping::{EscapedFields, EscapedJson};
use super::config::{LogConfig, LogFormat};

/// Bucket bounds in seconds, from a commit that does not wait for the disk to one with a noticeable delay.
const COMMIT_SECONDS_BUCKETS: &[f64] = &[0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0];
const COMMIT_COMMANDS_BUCKETS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0];
const PLUGIN_SECONDS_BUCKETS: &[f64] = &[0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5];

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
pub struct MetricsExporter(PrometheusHandle);

impl MetricsExporter {
    /// Starts collecting metrics. Call it once per process, from within the runtime, and before any metric is used.
    ///
    /// It blocks for up to 200 ms, while the recorder calibrates its clock.
    pub fn start() -> anyhow::Result<Self> {
        let buckets = [
            ("tidegate_commit_seconds", COMMIT_SECONDS_BUCKETS),
            ("tidegate_commit_commands", COMMIT_COMMANDS_BUCKETS),
            ("tidegate_plugin_call_seconds", PLUGIN_SECONDS_BUCKETS),
        ];
        let mut builder = PrometheusBuilder::new();
        for (name, bounds) in buckets {
            builder = builder.set_buckets_for_metric(Matcher::Full(name.to_owned()), bounds)?;
        }
        let handle = builder.install_recorder()?;
        describe_metrics();
        counters::register();
        process::register();
        let drain_handle = handle.clone();
        tokio::spawn(super::process::supervisor::supervised("metrics", async move {
            loop {
                tokio::time::sleep(HISTOGRAM_DRAIN_INTERVAL).await;
                drain_handle.run_upkeep();
            }
        }));
        Ok(Self(handle))
    }

    /// Renders all metrics in the Prometheus text format. `observe` reports the current state by setting gauges and
    /// counters as usual. Its values appear only in this output, so deleted objects leave no stale series.
    pub fn render(&self, observe: impl FnOnce()) -> String {
        self.0.render() + &render_snapshot(observe)
    }
}

/// Renders the process metrics and the metrics that `observe` sets, using a temporary recorder.
pub fn render_snapshot(observe: impl FnOnce()) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe_metrics();
        process::observe();
        counters::observe();
        observe();
    });
    recorder.handle().render()
}

/// Prepares a user-supplied name for use as a label value. Backslashes are doubled, because the exporter would
/// otherwise treat a backslash before a quote or another backslash as an existing escape.
pub fn escape_label(name: &str) -> String {
    name.replace('\\', r"\\")
}

/// Registers each metric's help text.
fn describe_metrics() {
    for metric in all_metrics() {
        match metric.kind {
            MetricKind::Counter => metrics::describe_counter!(metric.name, metric.help),
            MetricKind::Gauge => metrics::describe_gauge!(metric.name, metric.help),
            MetricKind::Histogram => metrics::describe_histogram!(metric.name, metric.help),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;
    use crate::generated_docs::repository_root;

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
            let text = render_snapshot(|| metrics::gauge!("tidegate_ready", "topic" => escape_label(name)).set(1.0));
            assert!(text.contains(&format!("tidegate_ready{{topic=\"{escaped}\"}} 1\n")), "{name}: {text}");
        }
        assert!(!render_snapshot(|| ()).contains("tidegate_ready"));
    }

    /// Collects the string literals under `directory` that are metric names.
    fn collect_metric_names(directory: &Path, names: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                collect_metric_names(&path, names);
                continue;
            }
            // Otherwise an entry that no code uses would go unnoticed.
            if path.ends_with("telemetry/catalog.rs") || path.extension() != Some("rs".as_ref()) {
                continue;
            }
            let code = std::fs::read_to_string(&path).unwrap();
            let is_name = |text: &&str| {
                let suffix = text.strip_prefix("tidegate_").or_else(|| text.strip_prefix("process_"));
                suffix.is_some_and(|suffix| {
                    !suffix.is_empty() && suffix.bytes().all(|c| c == b'_' || c.is_ascii_lowercase())
                })
            };
            names.extend(code.split('"').filter(is_name).map(str::to_owned));
        }
    }

    // An end-to-end test checks the metrics that usually appear. This test also covers the rare ones.
    #[test]
    fn catalog_lists_every_metric_in_the_code() {
        let mut names = BTreeSet::new();
        collect_metric_names(&repository_root().join("gateway/src"), &mut names);
        collect_metric_names(&repository_root().join("gateway/crates"), &mut names);
        // A tag in InfluxDB, which has the same prefix as the metrics.
        names.remove("tidegate_part");
        let documented: BTreeSet<_> = all_metrics().map(|metric| metric.name.to_owned()).collect();
        assert_eq!(names, documented);
    }
}
