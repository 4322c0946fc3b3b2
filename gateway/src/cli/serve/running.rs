//! A gateway that serves its clients, and its shutdown.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::response::IntoResponse as _;
use tidegate_base::config::Config;
use tidegate_base::process::supervisor::supervised;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::routes::{http_handlers, mqtt_sessions};
use tidegate_server::access::limits::ConnectionMemory;
use tidegate_server::http::accept::ConnectionLimits;
use tidegate_server::http::response_budget::ResponseBudget;
use tidegate_server::mqtt::{self, MqttServer};
use tidegate_store::StoreError;
use tokio::signal::unix::Signal;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::database::Database;
use super::listeners::Listeners;
use super::startup::spawn_jobs;

/// How long shutdown waits for consumers to close.
const CONSUMER_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The tasks that the shutdown must end in their order.
pub(super) struct RunningGateway {
    app: Arc<Gateway>,
    listener_task: JoinHandle<()>,
    mqtt_server: MqttServer,
    commands_stop: CancellationToken,
    commands_task: JoinHandle<()>,
}

impl RunningGateway {
    /// Starts the background jobs, the rules and the listeners. `hangup` reloads the certificates.
    pub(super) async fn start(app: Arc<Gateway>, database: &Database, listeners: Listeners, hangup: Signal) -> Self {
        spawn_jobs(&app);
        let commands_stop = CancellationToken::new();
        let commands_task = tokio::spawn(supervised("commands", app.commands.clone().run(commands_stop.clone())));
        app.rules.start();
        app.broker.publish_due_wills();
        database.reset_previous_run(&app).await;
        app.spawn(
            "certificate reload",
            listeners.tls.clone().maintain(hangup, app.core.shared.clone(), app.closing.clone()),
        );

        let limits = connection_limits(&app.config);
        let mqtt_limits = mqtt::ServerLimits {
            connect_timeout: limits.head_timeout,
            max_keep_alive_seconds: app.config.mqtt.keep_alive_seconds,
            max_payload_bytes: app.config.mqtt.payload_bytes,
        };
        let mut handlers = http_handlers(&app);
        let mqtt_server =
            MqttServer::new(app.core.shared.clone(), mqtt_sessions(&app, &handlers.router), mqtt_limits).await;
        handlers.router = handlers.router.merge(mqtt::websocket::router(mqtt_server.clone(), ApiError::from));
        let budget =
            ResponseBudget::new(app.config.limits.unsent_bytes, |problem| ApiError::from(problem).into_response());
        let serving = listeners.serve(app.clone(), handlers, mqtt_server.clone(), limits, budget);
        let listener_task = tokio::spawn(supervised("listeners", serving));
        Self { app, listener_task, mqtt_server, commands_stop, commands_task }
    }

    /// Shuts down along the message path: producers, in-flight batches, consumers, then the database.
    pub(super) async fn shut_down(self, writer: JoinHandle<Result<(), StoreError>>) -> anyhow::Result<()> {
        let Self { app, listener_task, mqtt_server, commands_stop, commands_task } = self;
        app.closing.cancel();
        // Do this first, because some requests are waiting for a release of held messages.
        app.pipeline.stop_releases();
        app.bridges.stop().await;
        app.inputs.stop().await;
        app.rules.stop().await;
        tokio::join!(listener_task, mqtt_server.stop()).0?;
        commands_stop.cancel();
        commands_task.await?;
        app.broker.flush().await;
        for feature in app.features.iter() {
            feature.flush(&app).await;
        }
        app.pipeline.drain().await;
        tidegate_audit::save_losses(&app.core).await;
        app.stopping.cancel();
        app.tasks.close();
        if tokio::time::timeout(CONSUMER_CLOSE_TIMEOUT, app.tasks.wait()).await.is_err() {
            tracing::warn!("some consumers did not close in time");
        }
        // The writer must close last, because a read-only connection cannot remove the write-ahead log.
        app.store.close().await;
        app.long_reads.close().await;
        app.writer.stop().await;
        writer.await?.context("cannot close the database")?;
        app.plugins.stop();
        Ok(())
    }
}

fn connection_limits(config: &Config) -> ConnectionLimits {
    ConnectionLimits {
        connections: config.limits.connections,
        // Several subscribers must be able to receive the largest message.
        memory: ConnectionMemory::new(
            config.mqtt.packet_memory_bytes(),
            config.limits.unsent_bytes.max(config.mqtt.payload_bytes),
        ),
        head_timeout: Duration::from_secs(config.limits.request_seconds),
        min_response_bytes_per_second: config.limits.answer_bytes_per_second,
        dead_peer_timeout: Duration::from_secs(config.consumer.dead_seconds),
    }
}
