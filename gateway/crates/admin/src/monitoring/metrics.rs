//! `/metrics`: the Prometheus endpoint. Gauges for sizes, queues and backlogs are read at each scrape.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use metrics::{counter, gauge};
use tidegate_base::config::FullStorePolicy;
use tidegate_base::process::machine::memory_limit;
use tidegate_base::telemetry::escape_label;
use tidegate_broker::TenantStatistics;
use tidegate_core::error::ApiError;
use tidegate_dsh::kafka::{ConnectionState, KafkaStatus};
use tidegate_engine::backlog::{ConsumerStatistics, OnFull, TopicKey, TopicStatistics};
use tidegate_plugin::{PluginFault, Plugins};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::problem::Problem;
use tidegate_store::{damaged_chunks, refresh_damaged_chunks};

use super::endpoint_health::{EndpointHealth, OutputHealth};
use super::health;
use super::store_forecast::StoreUsage;
use crate::api::inputs::metrics::observe_inputs;
use crate::api::mqtt::bridges::observe_bridges;
use crate::api::topics::monitored_statistics;
use crate::{AdminState, AdminStateExtractor};

/// The content type of the Prometheus text exposition format.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

type Labels = Vec<(&'static str, String)>;

/// GET: returns all metrics in the Prometheus text format.
pub(crate) async fn get(State(app): AdminStateExtractor) -> Result<Response, ApiError> {
    refresh_damaged_chunks(&app.store).await;
    let usage = StoreUsage::read(&app).await;
    // Rendering thousands of series takes milliseconds, so keep it off the async runtime.
    let render = move || app.metrics.render(|| observe(&app, usage));
    let text = tokio::task::spawn_blocking(render).await.map_err(|error| {
        tracing::error!(%error, "failed to render the metrics");
        Problem::internal("failed to render the metrics")
    })?;
    Ok(([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response())
}

/// Records the current value of each gauge.
fn observe(app: &AdminState, usage: Option<StoreUsage>) {
    gauge!("tidegate_ready").set(if health::unready_reason(app).is_none() { 1.0 } else { 0.0 });
    gauge!("tidegate_writer_queue_commands").set(app.writer.queue_len() as f64);
    observe_plugins(&app.plugins);
    let (used_bytes, total_bytes) = app.plugins.memory().used_and_total_bytes();
    gauge!("tidegate_plugin_budget_used_bytes").set(used_bytes as f64);
    gauge!("tidegate_plugin_budget_limit_bytes").set(total_bytes as f64);
    gauge!("tidegate_plugin_quarantined").set(app.plugins.quarantine().list(None).len() as f64);
    for (tenant, requests) in app.pipeline.queue_lengths() {
        gauge!("tidegate_admission_queue_requests", "tenant" => escape_label(tenant.as_str())).set(requests as f64);
    }
    gauge!("tidegate_database_limit_bytes").set(app.config.store.max_bytes as f64);
    let deletes_oldest = app.config.retention.when_full == FullStorePolicy::DeleteOldest;
    gauge!("tidegate_store_data_lost")
        .set(f64::from(u8::from(app.data_loss.is_some() || !app.losses.list().is_empty())));
    gauge!("tidegate_store_degraded").set(f64::from(u8::from(app.writer.is_degraded())));
    if let Some(last) = app.backups.last() {
        gauge!("tidegate_backup_timestamp_seconds").set(last.time_ms as f64 / 1000.0);
    }
    if let Some(validity) = app.certificate_files.validity() {
        gauge!("tidegate_tls_expiry_timestamp_seconds").set(validity.end as f64 / 1000.0);
    }
    gauge!("tidegate_store_damaged_chunks").set(damaged_chunks().len() as f64);
    gauge!("tidegate_store_deletes_oldest").set(f64::from(u8::from(deletes_oldest)));
    gauge!("tidegate_stream_latest_limit_bytes").set(app.config.dsh.latest_bytes as f64);
    for stream in app.dsh.streams.list() {
        let usage = stream.live.latest_usage();
        gauge!("tidegate_stream_latest_bytes", "stream" => escape_label(&stream.name)).set(usage.bytes as f64);
        gauge!("tidegate_stream_latest_values", "stream" => escape_label(&stream.name)).set(usage.values as f64);
    }
    gauge!("tidegate_mqtt_sessions_limit").set(app.config.mqtt.sessions_per_tenant as f64);
    gauge!("tidegate_mqtt_retained_limit_bytes").set(app.config.mqtt.retained_bytes as f64);
    let broker = app.broker.usage();
    gauge!("tidegate_mqtt_session_memory_bytes").set(broker.session_memory as f64);
    gauge!("tidegate_mqtt_session_memory_limit_bytes").set(broker.session_memory_limit as f64);
    gauge!("tidegate_mqtt_queue_disk_bytes").set(broker.queue_disk as f64);
    gauge!("tidegate_mqtt_queue_disk_limit_bytes").set(broker.queue_disk_limit as f64);
    observe_broker(&app.broker.statistics());
    observe_bridges(&app.bridges);
    app.sites.observe_metrics();
    observe_inputs(&app.inputs, app.config.metrics.topics);
    if let Some(status) = app.dsh.streams.kafka_status() {
        observe_kafka(&status);
    }
    if let Some(StoreUsage { size, used, capacity, full_in, .. }) = usage {
        gauge!("tidegate_store_used_bytes").set(used as f64);
        gauge!("tidegate_store_capacity_bytes").set(capacity as f64);
        gauge!("tidegate_store_full_in_seconds").set(full_in.map_or(f64::INFINITY, |time| time.as_secs_f64()));
        gauge!("tidegate_database_bytes").set(size.database as f64);
        gauge!("tidegate_database_free_bytes").set(size.free as f64);
        gauge!("tidegate_wal_bytes").set(size.wal as f64);
        if let Some(available) = size.available {
            gauge!("tidegate_disk_available_bytes").set(available as f64);
        }
    }
    gauge!("tidegate_time_seconds").set(system_time().as_secs_f64());
    if let Some(bytes) = memory_limit() {
        gauge!("tidegate_memory_limit_bytes").set(bytes as f64);
    }
    let topics = monitored_statistics(app, None);
    let endpoints = EndpointHealth::collect(app, &topics);
    gauge!("tidegate_endpoints").set((endpoints.outputs.len() + endpoints.subscriptions.len()) as f64);
    gauge!("tidegate_endpoints_failing").set(endpoints.failing.len() as f64);
    let failing = endpoints.failing_consumers();
    observe_backlogs(&topics, &failing, app.config.metrics.topics, app.config.metrics.consumers, app.clock.now_ms());
    observe_outputs(&endpoints.outputs, app.config.metrics.consumers);
    let dead_letters: u64 = app.dead_letters.non_empty().iter().map(|list| list.letters.totals().count).sum();
    gauge!("tidegate_consumer_dead_letters").set(dead_letters as f64);
}

/// The system clock's time since the epoch. The gateway's own clock may differ from it.
fn system_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn observe_broker(tenants: &[TenantStatistics]) {
    let observe = |name: &'static str, value: fn(&TenantStatistics) -> usize| {
        // The default tenant has series even before its first client, so that dashboards show 0 instead of no data.
        gauge!(name, "tenant" => DEFAULT_TENANT).set(0.0);
        for statistics in tenants {
            gauge!(name, "tenant" => escape_label(statistics.tenant.as_str())).set(value(statistics) as f64);
        }
    };
    observe("tidegate_mqtt_clients", |tenant| tenant.clients);
    observe("tidegate_mqtt_sessions", |tenant| tenant.sessions);
    observe("tidegate_mqtt_subscriptions", |tenant| tenant.subscriptions);
    observe("tidegate_mqtt_queued_messages", |tenant| tenant.queued_messages);
    observe("tidegate_mqtt_queued_bytes", |tenant| tenant.queued_bytes);
    observe("tidegate_mqtt_retained_messages", |tenant| tenant.retained_messages);
    observe("tidegate_mqtt_retained_bytes", |tenant| tenant.retained_bytes);
}

fn observe_kafka(status: &KafkaStatus) {
    let is_connected = matches!(status.connection, ConnectionState::Connected);
    gauge!("tidegate_kafka_connected").set(f64::from(u8::from(is_connected)));
    gauge!("tidegate_kafka_spool_limit_bytes").set(status.spool_limit_bytes as f64);
    for stream in &status.streams {
        let labels = [("stream", escape_label(&stream.name))];
        gauge!("tidegate_kafka_spool_records", &labels).set(stream.spool_records as f64);
        gauge!("tidegate_kafka_spool_bytes", &labels).set(stream.spool_bytes as f64);
        gauge!("tidegate_kafka_lag_records", &labels).set(stream.lag as f64);
        gauge!("tidegate_kafka_problems", &labels).set(stream.problems.len() as f64);
    }
}

/// A built-in plugin's series are aggregated over all tenants. An uploaded plugin's series are removed when it is
/// deleted.
fn observe_plugins(plugins: &Plugins) {
    gauge!("tidegate_plugin_instances").set(plugins.live_instances() as f64);
    for (plugin, usage) in plugins.usages() {
        let mut labels = vec![("plugin", escape_label(&plugin.name))];
        if let Some(tenant) = &plugin.tenant {
            labels.extend([("tenant", escape_label(tenant.as_str())), ("version", plugin.version.to_string())]);
        }
        counter!("tidegate_plugin_calls_total", &labels).absolute(usage.calls);
        counter!("tidegate_plugin_instances_made_total", &labels).absolute(usage.instances);
        counter!("tidegate_plugin_messages_total", &labels).absolute(usage.messages);
        counter!("tidegate_plugin_messages_dropped_total", &labels).absolute(usage.dropped);
        counter!("tidegate_plugin_messages_late_total", &labels).absolute(usage.late);
        let microseconds = u64::try_from(usage.cpu_time.as_micros()).unwrap_or(u64::MAX);
        counter!("tidegate_plugin_processor_microseconds_total", &labels).absolute(microseconds);
        gauge!("tidegate_plugin_memory_bytes", &labels).set(usage.memory_bytes as f64);
        for (kind, faults) in PluginFault::KINDS.into_iter().zip(usage.faults) {
            let labels = [&labels[..], &[("kind", kind.to_owned())]].concat();
            counter!("tidegate_plugin_faults_total", &labels).absolute(faults);
        }
    }
}

/// Only the `max_topics` topics and `max_consumers` consumers with the largest backlogs get their own series.
fn observe_backlogs(
    topics: &[TopicStatistics],
    failing: &HashSet<(&TopicKey, &str)>,
    max_topics: usize,
    max_consumers: usize,
    now_ms: i64,
) {
    let mut consumers: Vec<_> =
        topics.iter().flat_map(|topic| topic.consumers.iter().map(|consumer| (&*topic.key, consumer))).collect();
    gauge!("tidegate_backlog_messages").set(topics.iter().map(|topic| topic.messages).sum::<u64>() as f64);
    gauge!("tidegate_backlog_bytes").set(topics.iter().map(|topic| topic.bytes).sum::<u64>() as f64);
    gauge!("tidegate_topics").set(topics.len() as f64);
    gauge!("tidegate_topics_left_out").set(topics.len().saturating_sub(max_topics) as f64);
    gauge!("tidegate_consumers").set(consumers.len() as f64);
    gauge!("tidegate_consumers_left_out").set(consumers.len().saturating_sub(max_consumers) as f64);
    // Break ties by name, so that the selection is deterministic.
    let sort_name = |key: &TopicKey| (key.tenant.as_str().to_owned(), key.name.clone(), key.non_persistent);
    let mut topics: Vec<_> = topics.iter().collect();
    topics.sort_by_cached_key(|topic| (Reverse(topic.bytes), sort_name(&topic.key)));
    consumers
        .sort_by_cached_key(|(key, consumer)| (Reverse(consumer.backlog_bytes), sort_name(key), consumer.name.clone()));
    topics.into_iter().take(max_topics).for_each(observe_topic);
    for (key, consumer) in consumers.into_iter().take(max_consumers) {
        observe_consumer(key, consumer, failing.contains(&(key, &*consumer.name)), now_ms);
    }
}

fn observe_topic(topic: &TopicStatistics) {
    let labels = labels(&topic.key);
    gauge!("tidegate_topic_messages", &labels).set(topic.messages as f64);
    gauge!("tidegate_topic_bytes", &labels).set(topic.bytes as f64);
    gauge!("tidegate_messages_held", &labels).set(topic.held.values().map(|held| held.messages).sum::<u64>() as f64);
    gauge!("tidegate_topic_quota_bytes", &labels).set(topic.quota_bytes as f64);
    let refuses_when_full = topic.policy.on_full == OnFull::Reject && !topic.key.non_persistent;
    gauge!("tidegate_topic_refuses_when_full", &labels).set(f64::from(u8::from(refuses_when_full)));
    gauge!("tidegate_topic_oldest_seconds", &labels).set(ms_to_seconds(topic.oldest_age_ms.unwrap_or_default()));
    if let Some(ms) = topic.expires_in_ms.filter(|_| !topic.key.non_persistent) {
        gauge!("tidegate_topic_expires_in_seconds", &labels).set(ms_to_seconds(ms));
    }
    counter!("tidegate_topic_appended_total", &labels).absolute(topic.appended);
    counter!("tidegate_topic_delivered_total", &labels).absolute(topic.delivered);
}

fn observe_consumer(key: &TopicKey, consumer: &ConsumerStatistics, is_failing: bool, now_ms: i64) {
    let mut labels = labels(key);
    labels.push(("consumer", escape_label(&consumer.name)));
    gauge!("tidegate_consumer_clients", &labels).set(consumer.clients as f64);
    gauge!("tidegate_consumer_lag_messages", &labels).set(consumer.waiting_messages() as f64);
    gauge!("tidegate_consumer_lag_bytes", &labels).set(consumer.backlog_bytes as f64);
    let gap_age_ms = consumer.catching_up.as_ref().and_then(|gap| u64::try_from(now_ms - gap.arrivals.start()).ok());
    let lag_ms = consumer.oldest_age_ms.max(gap_age_ms).unwrap_or_default();
    gauge!("tidegate_consumer_lag_seconds", &labels).set(ms_to_seconds(lag_ms));
    if let Some(ms) = consumer.expires_in_ms.filter(|_| !key.non_persistent) {
        gauge!("tidegate_consumer_expires_in_seconds", &labels).set(ms_to_seconds(ms));
    }
    counter!("tidegate_consumer_delivered_total", &labels).absolute(consumer.delivered);
    counter!("tidegate_consumer_redelivered_total", &labels).absolute(consumer.redelivered);
    counter!("tidegate_consumer_acknowledged_total", &labels).absolute(consumer.acknowledged);
    if let Some(ms) = consumer.last_ack_ms {
        gauge!("tidegate_consumer_last_ack_time_seconds", &labels).set(ms as f64 / 1e3);
    }
    gauge!("tidegate_consumer_parked", &labels).set(f64::from(u8::from(consumer.parked)));
    gauge!("tidegate_consumer_endpoint_failing", &labels).set(f64::from(u8::from(is_failing)));
}

/// Only `max_outputs` outputs get their own series. Those with problems come first, so that alerts can fire.
fn observe_outputs(outputs: &[OutputHealth], max_outputs: usize) {
    gauge!("tidegate_outputs_left_out").set(outputs.len().saturating_sub(max_outputs) as f64);
    let mut outputs: Vec<_> = outputs.iter().collect();
    outputs.sort_by_key(|OutputHealth { operations_error, dead_letters, paused, skipped, .. }| {
        Reverse((operations_error.is_some(), dead_letters.count, *paused, *skipped))
    });
    for output in outputs.into_iter().take(max_outputs) {
        let mut labels = labels(&output.topic);
        labels.push(("consumer", escape_label(&output.consumer)));
        gauge!("tidegate_output_paused", &labels).set(f64::from(u8::from(output.paused)));
        gauge!("tidegate_output_dead_letters", &labels).set(output.dead_letters.count as f64);
        gauge!("tidegate_output_dead_letter_bytes", &labels).set(output.dead_letters.bytes as f64);
        counter!("tidegate_output_dead_letters_dropped_total", &labels).absolute(output.dead_letters.dropped);
        counter!("tidegate_output_messages_skipped_total", &labels).absolute(output.skipped);
        let is_failing = output.operations_error.is_some();
        gauge!("tidegate_output_operations_failing", &labels).set(f64::from(u8::from(is_failing)));
    }
}

fn labels(TopicKey { tenant, name, non_persistent }: &TopicKey) -> Labels {
    let persistent = (!non_persistent).to_string();
    vec![("tenant", escape_label(tenant.as_str())), ("topic", escape_label(name)), ("persistent", persistent)]
}

fn ms_to_seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidegate_base::telemetry::render_snapshot;
    use tidegate_dsh::kafka::StreamStatus;
    use tidegate_engine::backlog::{HeldStatistics, TopicPolicy};

    use super::*;

    fn topic(name: &str, bytes: u64, consumers: &[(&str, u64)]) -> TopicStatistics {
        let consumer = |(name, bytes): &(&str, u64)| ConsumerStatistics {
            name: (*name).into(),
            clients: 0,
            backlog_messages: bytes / 10,
            backlog_bytes: *bytes,
            oldest_age_ms: (*bytes > 0).then_some(1_500),
            expires_in_ms: (*bytes > 0).then_some(2_500),
            delivered: 0,
            redelivered: 0,
            acknowledged: 0,
            ack_rate: 0.0,
            last_ack_ms: None,
            parked: false,
            oversized_bytes: None,
            catching_up: None,
        };
        TopicStatistics {
            key: TopicKey { tenant: "edge".into(), name: name.into(), non_persistent: name.starts_with("Live") }.into(),
            policy: TopicPolicy::cumulocity(100, 4),
            awaits_first_consumer: false,
            first_catching_up: None,
            quota_bytes: 100,
            messages: bytes / 10,
            bytes,
            oldest_age_ms: (bytes > 0).then_some(1_500),
            expires_in_ms: (bytes > 0).then_some(2_500),
            held: BTreeMap::from([(7, HeldStatistics { messages: bytes / 20, ..HeldStatistics::default() })]),
            appended: 7,
            delivered: 0,
            rate_in: 0.0,
            rate_out: 0.0,
            drops: Default::default(),
            consumers: consumers.iter().map(consumer).collect(),
        }
    }

    #[test]
    fn kafka_gauges_follow_the_status() {
        for (connection, connected) in [
            (ConnectionState::Connected, 1),
            (ConnectionState::Connecting, 0),
            (ConnectionState::Failed("refused".to_owned()), 0),
        ] {
            let (name, problems) = ("a".into(), vec!["denied".to_owned()]);
            let stream = StreamStatus { name, spool_records: 2, spool_bytes: 3, lag: 4, problems, dropped: Vec::new() };
            let status = KafkaStatus {
                bootstrap_servers: "k1".to_owned(),
                connection,
                spool_limit_bytes: 5,
                streams: vec![stream],
            };
            let text = render_snapshot(|| observe_kafka(&status));
            for line in [
                &*format!("tidegate_kafka_connected {connected}"),
                r#"tidegate_kafka_problems{stream="a"} 1"#,
                r#"tidegate_kafka_spool_records{stream="a"} 2"#,
                r#"tidegate_kafka_spool_bytes{stream="a"} 3"#,
                r#"tidegate_kafka_lag_records{stream="a"} 4"#,
                "tidegate_kafka_spool_limit_bytes 5",
            ] {
                assert!(text.lines().any(|actual| actual == line), "{line} is not in\n{text}");
            }
        }
    }

    #[test]
    fn only_the_largest_backlogs_get_series() {
        let topics = [
            topic("A", 0, &[("a", 0)]),
            topic("B", 20, &[("a", 10), ("b", 20)]),
            topic("LiveC", 30, &[("a", 30)]),
            topic("D", 0, &[("a", 0)]),
        ];
        let failing = [(&*topics[1].key, "b")].into();
        let text = render_snapshot(|| observe_backlogs(&topics, &failing, 3, 2, 0));
        let assert_line = |line: &str| assert!(text.lines().any(|actual| actual == line), "{line} is not in\n{text}");
        let count_series = |family: &str| text.lines().filter(|line| line.starts_with(family)).count();
        assert_line("tidegate_backlog_bytes 50");
        assert_line("tidegate_topics 4");
        assert_line("tidegate_topics_left_out 1");
        assert_line("tidegate_consumers 5");
        assert_line("tidegate_consumers_left_out 3");
        assert_eq!((count_series("tidegate_topic_bytes{"), count_series("tidegate_consumer_lag_bytes{")), (3, 2));
        assert_line(r#"tidegate_topic_bytes{tenant="edge",topic="A",persistent="true"} 0"#);
        assert_line(r#"tidegate_topic_bytes{tenant="edge",topic="LiveC",persistent="false"} 30"#);
        assert_line(r#"tidegate_messages_held{tenant="edge",topic="B",persistent="true"} 1"#);
        assert_line(r#"tidegate_topic_appended_total{tenant="edge",topic="B",persistent="true"} 7"#);
        assert_line(r#"tidegate_consumer_lag_messages{tenant="edge",topic="B",persistent="true",consumer="b"} 2"#);
        assert_line(r#"tidegate_consumer_endpoint_failing{tenant="edge",topic="B",persistent="true",consumer="b"} 1"#);
        assert_line(
            r#"tidegate_consumer_endpoint_failing{tenant="edge",topic="LiveC",persistent="false",consumer="a"} 0"#,
        );
        assert_line(
            r#"tidegate_consumer_lag_seconds{tenant="edge",topic="LiveC",persistent="false",consumer="a"} 1.5"#,
        );
        // Only persistent topics with pending messages have an expiry time.
        assert_eq!(
            (count_series("tidegate_topic_expires_in_seconds{"), count_series("tidegate_consumer_expires_in_seconds{")),
            (1, 1)
        );
        assert_line(
            r#"tidegate_consumer_expires_in_seconds{tenant="edge",topic="B",persistent="true",consumer="b"} 2.5"#,
        );
    }
}
