//! Monitoring as a feature of the gateway.

use std::sync::Arc;

use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_feature::{Declarations, Feature, Gateway};
use tidegate_server::access::Role;
use tidegate_server::http::methods::get;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::{HttpRoute, route};

use crate::plugin_uses::name_items_in_memory_refusals;
use crate::{full_topic_alarms, health, losses, metrics, problem_alarms, status};

/// Serves the status and the metrics, and raises alarms. Its states are created earlier, when the store opens: the
/// exporter of metrics, and the [losses](losses::UnacknowledgedLosses).
pub struct MonitoringFeature;

impl Feature for MonitoringFeature {
    /// Includes the metrics of the crates below. Within a section, the reference page lists them in this order.
    fn declarations(&self) -> Declarations {
        let metrics = vec![
            tidegate_plugin::METRICS,
            tidegate_engine::METRICS,
            tidegate_server::METRICS,
            tidegate_broker::METRICS,
            tidegate_core::METRICS,
            tidegate_input::METRICS,
            tidegate_rules::METRICS,
            crate::declared_metrics::METRICS,
            tidegate_base::telemetry::METRICS,
        ];
        Declarations { metrics, ..Declarations::default() }
    }

    fn routes(&self) -> Routes {
        let metrics_readers =
            Access::AnyRoleUnless(|config| config.metrics.public, &[Role::TidegateMetricsRead, Role::TidegateOperator]);
        let probes = [
            route("/health/live", get(Access::Public, health::live)),
            route("/health/ready", get(Access::Public, health::ready)),
            route("/metrics", get(metrics_readers, metrics::get)),
        ];
        let routes = probes.into_iter().map(HttpRoute::stateless).chain(status::routes()).chain(losses::routes());
        vec![RouteGroup::new(routes)].into()
    }

    fn connect(&self, app: &Arc<Gateway>) {
        name_items_in_memory_refusals(app);
    }

    fn spawn_jobs(&self, app: &Arc<Gateway>) {
        app.spawn("full topic alarms", full_topic_alarms::run(app.core.clone(), app.base_url().to_owned()));
        app.spawn("problem alarms", problem_alarms::run(app.clone(), app.base_url().to_owned()));
    }
}
