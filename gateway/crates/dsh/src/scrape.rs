//! Reads the current values of the metrics of streams and Kafka when `/metrics` is scraped.

use crate::DshState;
use crate::kafka::{ConnectionState, KafkaStatus};
use crate::metrics;
use crate::settings::DshConfig;

/// Records the metrics of the streams, and those of Kafka if it is configured.
pub(crate) fn observe_metrics(app: &DshState) {
    metrics::STREAM_LATEST_LIMIT_BYTES.set(app.config.section::<DshConfig>().latest_bytes as f64);
    for stream in app.streams.list() {
        let usage = stream.live.latest_usage();
        metrics::STREAM_LATEST_BYTES.of(&stream.name).set(usage.bytes as f64);
        metrics::STREAM_LATEST_VALUES.of(&stream.name).set(usage.values as f64);
    }
    if let Some(status) = app.streams.kafka_status() {
        observe_kafka(&status);
    }
}

fn observe_kafka(status: &KafkaStatus) {
    let is_connected = matches!(status.connection, ConnectionState::Connected);
    metrics::KAFKA_CONNECTED.set(f64::from(u8::from(is_connected)));
    metrics::KAFKA_SPOOL_LIMIT_BYTES.set(status.spool_limit_bytes as f64);
    for stream in &status.streams {
        let labels = [&*stream.name];
        metrics::KAFKA_SPOOL_RECORDS.with(&labels).set(stream.spool_records as f64);
        metrics::KAFKA_SPOOL_BYTES.with(&labels).set(stream.spool_bytes as f64);
        metrics::KAFKA_LAG_RECORDS.with(&labels).set(stream.lag as f64);
        metrics::KAFKA_PROBLEMS.with(&labels).set(stream.problems.len() as f64);
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::telemetry::render_snapshot;

    use super::*;
    use crate::kafka::status::StreamStatus;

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
}
