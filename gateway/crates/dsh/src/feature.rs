//! Streams, Kafka and the Messaging API as a feature of the gateway.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::config::Config;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_feature::status::{StatusSection, Viewer};
use tidegate_feature::{Declarations, Feature, Gateway, Startup};
use tidegate_server::access::KeyKind;
use tidegate_server::access::accounts::RemovedTenant;
use tidegate_server::http::shared_state::SharedState;

use crate::access::AccessControl;
use crate::access::endpoint::TlsPorts;
use crate::kafka::{Kafka, client};
use crate::log::sqlite::SqliteLogs;
use crate::metrics::METRICS;
use crate::mqtt::DshSessionFactory;
use crate::outputs::output_kinds;
use crate::routes::routes;
use crate::scrape::observe_metrics;
use crate::settings::{DshConfig, SETTINGS};
use crate::streams::StreamRegistry;
use crate::streams::site_file_section::StreamSection;
use crate::{DshState, status};

/// Serves the streams and the Messaging API, and lets inputs and outputs use streams and Kafka.
pub struct DshFeature;

impl Feature for DshFeature {
    fn declarations(&self) -> Declarations {
        Declarations {
            settings: SETTINGS,
            sections: &[&StreamSection],
            components: &status::COMPONENTS,
            metrics: vec![METRICS],
            output_kinds: output_kinds(),
        }
    }

    fn check_settings(&self, config: &Config) -> Vec<anyhow::Error> {
        Vec::from_iter(client::check(config).err())
    }

    fn routes(&self) -> Routes {
        Routes {
            http: vec![RouteGroup::with_state(routes(), |app| app.state::<DshState>().clone())],
            mqtt: Some(|app, _| Box::new(DshSessionFactory(app.state::<DshState>().clone()))),
            ..Routes::default()
        }
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let core = startup.app.shared.clone();
            let settings = core.config.section::<DshConfig>();
            let streams = load_streams(&core).await?;
            core.outputs.services().provide(streams.clone());
            startup.inputs.streams = Some(streams.clone());

            let keys = [(startup.open_key)(KeyKind::MessagingRest)?, (startup.open_key)(KeyKind::MessagingMqtt)?];
            let mqtts = Some(settings.mqtts_port).filter(|port| *port != 0).or(startup.listeners.mqtts_port);
            let ports = TlsPorts { https: startup.listeners.https_port, mqtts };
            let access = AccessControl::load(settings, &core.store, keys, ports, core.clock.clone()).await?;
            startup.states.insert(Arc::new(DshState { core, streams, access, closing: startup.closing.clone() }));
            Ok(())
        })
    }

    fn problems(&self, app: &Gateway, viewer: Viewer<'_>) -> Vec<StatusSection> {
        if viewer.sees_shared { status::check(app.state()) } else { Vec::new() }
    }

    fn observe_metrics(&self, app: &Gateway) {
        observe_metrics(app.state::<DshState>());
    }

    fn clean_up_tenant<'a>(
        &self,
        app: &'a Gateway,
        tenant: &'a RemovedTenant,
    ) -> BoxFuture<'a, Result<(), BackgroundJobError>> {
        Box::pin(async move {
            if tenant.purge {
                app.state::<DshState>().streams.purge_tenant(tenant.name.as_str()).await?;
            }
            Ok(())
        })
    }

    fn flush<'a>(&self, app: &'a Gateway) -> BoxFuture<'a, ()> {
        Box::pin(app.state::<DshState>().streams.flush())
    }
}

async fn load_streams(core: &SharedState) -> anyhow::Result<Arc<StreamRegistry>> {
    let SharedState { config, clock, store, writer, stopping, tasks, .. } = core;
    let settings = config.section::<DshConfig>();
    let kafka = client::create(config)?
        .map(|client| Kafka::start(client, config, clock.clone(), stopping.clone(), tasks.clone()));
    let replication = kafka.as_deref().map(Kafka::replication_options);
    let logs = SqliteLogs::open(
        store.clone(),
        writer.clone(),
        clock.clone(),
        settings.record_bytes,
        replication,
        stopping.clone(),
    );
    Ok(Arc::new(StreamRegistry::load(store, writer.clone(), logs.await?, settings.latest_bytes, kafka).await?))
}
