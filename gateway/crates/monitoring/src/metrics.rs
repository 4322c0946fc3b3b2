//! `/metrics`: the Prometheus endpoint. Gauges for sizes, queues and backlogs are read at each scrape.

use std::cmp::Reverse;
use std::collections::HashSet;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use tidegate_base::config::FullStorePolicy;
use tidegate_base::telemetry::MetricsExporter;
use tidegate_core::error::ApiError;
use tidegate_engine::backlog::{ConsumerStatistics, OnFull, TopicKey, TopicStatistics};
use tidegate_feature::{Gateway, GatewayExtractor};
use tidegate_maintenance::backups::Backups;
use tidegate_server::http::problem::Problem;
use tidegate_store::{DataLoss, damaged_chunks, refresh_damaged_chunks};

use super::endpoint_health::{EndpointHealth, OutputHealth};
use super::store_forecast::StoreUsage;
use super::{declared_metrics as metrics, health};
use crate::losses::UnacknowledgedLosses;
use crate::queue_statistics::monitored_statistics;

/// The content type of the Prometheus text exposition format.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// GET: returns all metrics in the Prometheus text format.
pub(crate) async fn get(State(app): GatewayExtractor) -> Result<Response, ApiError> {
    refresh_damaged_chunks(&app.store).await;
    let usage = StoreUsage::read(&app).await;
    // Rendering thousands of series takes milliseconds, so keep it off the async runtime.
    let render = move || app.state::<MetricsExporter>().render(|| observe(&app, usage));
    let text = tokio::task::spawn_blocking(render).await.map_err(|error| {
        tracing::error!(%error, "failed to render the metrics");
        Problem::internal("failed to render the metrics")
    })?;
    Ok(([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response())
}

/// Records the current value of each gauge.
fn observe(app: &Gateway, usage: Option<StoreUsage>) {
    metrics::READY.set(if health::unready_reason(app).is_none() { 1.0 } else { 0.0 });
    metrics::WRITER_QUEUE_COMMANDS.set(app.writer.queue_len() as f64);
    for (tenant, requests) in app.pipeline.queue_lengths() {
        metrics::ADMISSION_QUEUE_REQUESTS.of(tenant.as_str()).set(requests as f64);
    }
    metrics::DATABASE_LIMIT_BYTES.set(app.config.store.max_bytes as f64);
    let deletes_oldest = app.config.retention.when_full == FullStorePolicy::DeleteOldest;
    let has_lost_data =
        app.find_state::<DataLoss>().is_some() || !app.state::<UnacknowledgedLosses>().list().is_empty();
    metrics::STORE_DATA_LOST.set(f64::from(u8::from(has_lost_data)));
    metrics::STORE_DEGRADED.set(f64::from(u8::from(app.writer.is_degraded())));
    if let Some(last) = app.state::<Backups>().last() {
        metrics::BACKUP_TIMESTAMP_SECONDS.set(last.time_ms as f64 / 1000.0);
    }
    if let Some(validity) = app.listeners.certificate_files.validity() {
        metrics::TLS_EXPIRY_TIMESTAMP_SECONDS.set(validity.end as f64 / 1000.0);
    }
    metrics::STORE_DAMAGED_CHUNKS.set(damaged_chunks().len() as f64);
    metrics::STORE_DELETES_OLDEST.set(f64::from(u8::from(deletes_oldest)));
    tidegate_plugin::observe_metrics(&app.plugins);
    tidegate_broker::observe_metrics(&app.broker, &app.bridges, &app.config.mqtt);
    tidegate_input::observe_metrics(&app.inputs, app.config.metrics.topics);
    for feature in app.features.iter() {
        feature.observe_metrics(app);
    }
    if let Some(StoreUsage { size, used, capacity, full_in, .. }) = usage {
        metrics::STORE_USED_BYTES.set(used as f64);
        metrics::STORE_CAPACITY_BYTES.set(capacity as f64);
        metrics::STORE_FULL_IN_SECONDS.set(full_in.map_or(f64::INFINITY, |time| time.as_secs_f64()));
        metrics::DATABASE_BYTES.set(size.database as f64);
        metrics::DATABASE_FREE_BYTES.set(size.free as f64);
        metrics::WAL_BYTES.set(size.wal as f64);
        if let Some(available) = size.available {
            metrics::DISK_AVAILABLE_BYTES.set(available as f64);
        }
    }
    let topics = monitored_statistics(app, None);
    let endpoints = EndpointHealth::collect(app, &topics);
    metrics::ENDPOINTS.set((endpoints.outputs.len() + endpoints.subscriptions.len()) as f64);
    metrics::ENDPOINTS_FAILING.set(endpoints.failing.len() as f64);
    let failing = endpoints.failing_consumers();
    observe_backlogs(&topics, &failing, app.config.metrics.topics, app.config.metrics.consumers, app.clock.now_ms());
    observe_outputs(&endpoints.outputs, app.config.metrics.consumers);
    let dead_letters: u64 = app.dead_letters.non_empty().iter().map(|list| list.letters.totals().count).sum();
    metrics::CONSUMER_DEAD_LETTERS.set(dead_letters as f64);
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
    metrics::BACKLOG_MESSAGES.set(topics.iter().map(|topic| topic.messages).sum::<u64>() as f64);
    metrics::BACKLOG_BYTES.set(topics.iter().map(|topic| topic.bytes).sum::<u64>() as f64);
    metrics::TOPICS.set(topics.len() as f64);
    metrics::TOPICS_LEFT_OUT.set(topics.len().saturating_sub(max_topics) as f64);
    metrics::CONSUMERS.set(consumers.len() as f64);
    metrics::CONSUMERS_LEFT_OUT.set(consumers.len().saturating_sub(max_consumers) as f64);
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
    let labels = topic_labels(&topic.key);
    metrics::TOPIC_MESSAGES.with(&labels).set(topic.messages as f64);
    metrics::TOPIC_BYTES.with(&labels).set(topic.bytes as f64);
    metrics::MESSAGES_HELD.with(&labels).set(topic.held.values().map(|held| held.messages).sum::<u64>() as f64);
    metrics::TOPIC_QUOTA_BYTES.with(&labels).set(topic.quota_bytes as f64);
    let refuses_when_full = topic.policy.on_full == OnFull::Reject && !topic.key.non_persistent;
    metrics::TOPIC_REFUSES_WHEN_FULL.with(&labels).set(f64::from(u8::from(refuses_when_full)));
    metrics::TOPIC_OLDEST_SECONDS.with(&labels).set(ms_to_seconds(topic.oldest_age_ms.unwrap_or_default()));
    if let Some(ms) = topic.expires_in_ms.filter(|_| !topic.key.non_persistent) {
        metrics::TOPIC_EXPIRES_IN_SECONDS.with(&labels).set(ms_to_seconds(ms));
    }
    metrics::TOPIC_APPENDED.with(&labels).absolute(topic.appended);
    metrics::TOPIC_DELIVERED.with(&labels).absolute(topic.delivered);
}

fn observe_consumer(key: &TopicKey, consumer: &ConsumerStatistics, is_failing: bool, now_ms: i64) {
    let labels = consumer_labels(key, &consumer.name);
    metrics::CONSUMER_CLIENTS.with(&labels).set(consumer.clients as f64);
    metrics::CONSUMER_LAG_MESSAGES.with(&labels).set(consumer.waiting_messages() as f64);
    metrics::CONSUMER_LAG_BYTES.with(&labels).set(consumer.backlog_bytes as f64);
    let gap_age_ms = consumer.catching_up.as_ref().and_then(|gap| u64::try_from(now_ms - gap.arrivals.start()).ok());
    let lag_ms = consumer.oldest_age_ms.max(gap_age_ms).unwrap_or_default();
    metrics::CONSUMER_LAG_SECONDS.with(&labels).set(ms_to_seconds(lag_ms));
    if let Some(ms) = consumer.expires_in_ms.filter(|_| !key.non_persistent) {
        metrics::CONSUMER_EXPIRES_IN_SECONDS.with(&labels).set(ms_to_seconds(ms));
    }
    metrics::CONSUMER_DELIVERED.with(&labels).absolute(consumer.delivered);
    metrics::CONSUMER_REDELIVERED.with(&labels).absolute(consumer.redelivered);
    metrics::CONSUMER_ACKNOWLEDGED.with(&labels).absolute(consumer.acknowledged);
    if let Some(ms) = consumer.last_ack_ms {
        metrics::CONSUMER_LAST_ACK_TIME_SECONDS.with(&labels).set(ms as f64 / 1e3);
    }
    metrics::CONSUMER_PARKED.with(&labels).set(f64::from(u8::from(consumer.parked)));
    metrics::CONSUMER_ENDPOINT_FAILING.with(&labels).set(f64::from(u8::from(is_failing)));
}

/// Only `max_outputs` outputs get their own series. Those with problems come first, so that alerts can fire.
fn observe_outputs(outputs: &[OutputHealth], max_outputs: usize) {
    metrics::OUTPUTS_LEFT_OUT.set(outputs.len().saturating_sub(max_outputs) as f64);
    let mut outputs: Vec<_> = outputs.iter().collect();
    outputs.sort_by_key(|OutputHealth { operations_error, dead_letters, paused, skipped, .. }| {
        Reverse((operations_error.is_some(), dead_letters.count, *paused, *skipped))
    });
    for output in outputs.into_iter().take(max_outputs) {
        let labels = consumer_labels(&output.topic, &output.consumer);
        metrics::OUTPUT_PAUSED.with(&labels).set(f64::from(u8::from(output.paused)));
        metrics::OUTPUT_DEAD_LETTERS.with(&labels).set(output.dead_letters.count as f64);
        metrics::OUTPUT_DEAD_LETTER_BYTES.with(&labels).set(output.dead_letters.bytes as f64);
        metrics::OUTPUT_DEAD_LETTERS_DROPPED.with(&labels).absolute(output.dead_letters.dropped);
        metrics::OUTPUT_MESSAGES_SKIPPED.with(&labels).absolute(output.skipped);
        let is_failing = output.operations_error.is_some();
        metrics::OUTPUT_OPERATIONS_FAILING.with(&labels).set(f64::from(u8::from(is_failing)));
    }
}

fn topic_labels(TopicKey { tenant, name, non_persistent }: &TopicKey) -> [&str; 3] {
    [tenant.as_str(), name, if *non_persistent { "false" } else { "true" }]
}

fn consumer_labels<'a>(topic: &'a TopicKey, consumer: &'a str) -> [&'a str; 4] {
    let [tenant, topic, persistent] = topic_labels(topic);
    [tenant, topic, persistent, consumer]
}

fn ms_to_seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidegate_base::telemetry::render_snapshot;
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
