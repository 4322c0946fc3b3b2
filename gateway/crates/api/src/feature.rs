//! The API as a feature of the gateway.

use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_feature::{Feature, Gateway, Startup};
use tidegate_rules::trial::TrialPermits;
use tidegate_server::http::methods::get;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::route;

use crate::login_sessions;
use crate::overview::{OverviewState, record_history};
use crate::plugins::{canary, trial};
use crate::state::ApiState;

/// Serves the routes of this crate, and those of the audit log.
pub struct ApiFeature;

impl Feature for ApiFeature {
    fn routes(&self) -> Routes {
        let routes = [
            crate::destinations::routes(),
            crate::devices::commands::routes(),
            crate::devices::handlers::routes(),
            crate::devices::pins::routes(),
            crate::devices::replacement::routes(),
            crate::devices::settings::routes(),
            crate::devices::value_deletion::routes(),
            crate::held_messages::routes(),
            crate::history_query::routes(),
            crate::import::routes(),
            crate::inputs::discovery::routes(),
            crate::inputs::drivers::routes(),
            crate::inputs::handlers::routes(),
            crate::inputs::serial_ports::routes(),
            crate::live::mqtt_topics::routes(),
            crate::live::stream::routes(),
            crate::live::topic_messages::routes(),
            crate::live::value_changes::routes(),
            crate::login::routes(),
            crate::sessions::routes(),
            crate::mqtt::bridges::routes(),
            crate::mqtt::broker::routes(),
            crate::mqtt::permissions::routes(),
            crate::dead_letters::routes(),
            crate::outputs::handlers::routes(),
            crate::overview::routes(),
            crate::replay::deliveries::routes(),
            crate::replay::stream::routes(),
            crate::plugins::canary::routes(),
            crate::plugins::explain::routes(),
            crate::plugins::handlers::routes(),
            crate::plugins::input_canary::routes(),
            crate::plugins::input_explain::routes(),
            crate::plugins::logs::routes(),
            crate::plugins::script_trial::routes(),
            crate::plugins::state::routes(),
            crate::plugins::trial::routes(),
            crate::plugins::usage::routes(),
            crate::plugins::ranking::routes(),
            crate::rules::firings::routes(),
            crate::rules::handlers::routes(),
            crate::rules::runs::routes(),
            crate::rules::trials::routes(),
            crate::storage::backup::routes(),
            crate::storage::compaction::routes(),
            crate::storage::retention::routes(),
            crate::tables::routes(),
            crate::tenants::routes(),
            crate::topics::routes(),
            crate::webhooks::routes(),
            crate::users::routes(),
            vec![route("/ca.pem", get(Access::Public, crate::ca_certificate::get)).stateless()],
        ];
        let audit_log = RouteGroup::with_state(tidegate_audit::api::routes(), |app| app.core.clone());
        vec![RouteGroup::new(routes.into_iter().flatten()), audit_log].into()
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        startup.states.insert(Arc::new(ApiState {
            rule_trials: TrialPermits::default(),
            trial_permits: trial::new_permits(),
            live_streams: Arc::default(),
            replay_streams: Arc::default(),
            history_queries: Arc::default(),
            overview: OverviewState::default(),
        }));
        Box::pin(ready(Ok(())))
    }

    fn spawn_jobs(&self, app: &Arc<Gateway>) {
        app.spawn("audit log", tidegate_audit::maintain(app.core.clone()));
        app.spawn("session cleanup", login_sessions::run_cleanup(app.clone()));
        app.spawn("overview history", record_history(app.clone()));
        app.spawn("canaries", canary::roll_back_failing_canaries(app.clone()));
    }
}
