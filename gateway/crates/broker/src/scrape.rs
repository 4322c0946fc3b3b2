//! Reads the current values of the broker's metrics when `/metrics` is scraped.

use tidegate_base::config::MqttConfig;
use tidegate_base::telemetry::{Gauge, Metric};
use tidegate_server::access::DEFAULT_TENANT;

use crate::administration::TenantStatistics;
use crate::bridge::{BridgeState, BridgeSummary, Bridges};
use crate::metrics;
use crate::service::Broker;

/// Records the metrics of the broker and its bridges.
pub fn observe_metrics(broker: &Broker, bridges: &Bridges, config: &MqttConfig) {
    metrics::MQTT_SESSIONS_LIMIT.set(config.sessions_per_tenant as f64);
    metrics::MQTT_RETAINED_LIMIT_BYTES.set(config.retained_bytes as f64);
    let usage = broker.usage();
    metrics::MQTT_SESSION_MEMORY_BYTES.set(usage.session_memory as f64);
    metrics::MQTT_SESSION_MEMORY_LIMIT_BYTES.set(usage.session_memory_limit as f64);
    metrics::MQTT_QUEUE_DISK_BYTES.set(usage.queue_disk as f64);
    metrics::MQTT_QUEUE_DISK_LIMIT_BYTES.set(usage.queue_disk_limit as f64);
    observe_tenants(&broker.statistics());
    observe_bridges(bridges);
}

fn observe_tenants(tenants: &[TenantStatistics]) {
    let observe = |metric: &Metric<Gauge>, value: fn(&TenantStatistics) -> usize| {
        // The default tenant has series even before its first client, so that dashboards show 0 instead of no data.
        metric.of(DEFAULT_TENANT).set(0.0);
        for statistics in tenants {
            metric.of(statistics.tenant.as_str()).set(value(statistics) as f64);
        }
    };
    observe(&metrics::MQTT_CLIENTS, |tenant| tenant.clients);
    observe(&metrics::MQTT_SESSIONS, |tenant| tenant.sessions);
    observe(&metrics::MQTT_SUBSCRIPTIONS, |tenant| tenant.subscriptions);
    observe(&metrics::MQTT_QUEUED_MESSAGES, |tenant| tenant.queued_messages);
    observe(&metrics::MQTT_QUEUED_BYTES, |tenant| tenant.queued_bytes);
    observe(&metrics::MQTT_RETAINED_MESSAGES, |tenant| tenant.retained_messages);
    observe(&metrics::MQTT_RETAINED_BYTES, |tenant| tenant.retained_bytes);
}

fn observe_bridges(bridges: &Bridges) {
    for BridgeSummary { tenant, definition, status } in bridges.summaries(None) {
        let labels = [tenant.as_str(), &definition.name];
        if status.state != BridgeState::Disabled {
            let is_connected = status.state == BridgeState::Connected;
            metrics::BRIDGE_CONNECTED.with(&labels).set(f64::from(u8::from(is_connected)));
        }
        metrics::BRIDGE_QUEUED_MESSAGES.with(&labels).set(status.queued as f64);
        metrics::BRIDGE_MESSAGES_SENT.with(&labels).absolute(status.sent);
        metrics::BRIDGE_MESSAGES_RECEIVED.with(&labels).absolute(status.received);
        metrics::BRIDGE_MESSAGES_DROPPED.with(&labels).absolute(status.dropped);
    }
}
