//! The task of one bridge. It chooses the protocol, connects, and reconnects with backoff.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::clock::Clock;
use tidegate_base::config::PushConfig;
use tidegate_client::connector::PushConnector;
use tidegate_client::failure::{PushFailure, PushFailureKind};
use tidegate_client::mqtt::{BacklogDetector, BrokerRefusal, ClientOptions, MqttClient, Reconnection};
use tidegate_server::mqtt::codec::Reason;
use tidegate_server::mqtt::session::Session as _;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::catch_up::{CatchUp, MissingRetained};
use super::checkpoint::BridgeCheckpoint;
use super::connection::{BridgeConnection, IncomingPause};
use super::definition::{BridgeDefinition, Dialect};
use super::denials::ForbiddenTopics;
use super::incoming::IncomingMessages;
use super::link::{BridgeLink, local_failure};
use super::local_session::LocalSession;
use super::outgoing::OutgoingMessages;
use super::status::{BridgeState, BridgeStatus};
use super::suspects::Suspects;

/// What the gateway provides to all bridges.
pub(super) struct BridgeServices {
    pub(super) connector: PushConnector,
    pub(super) clock: Clock,
    pub(super) settings: PushConfig,
    pub(super) max_payload_bytes: usize,
}

pub(super) struct BridgeTask {
    pub(super) services: Arc<BridgeServices>,
    pub(super) definition: Arc<BridgeDefinition>,
    pub(super) client_id: String,
    /// The session at the other broker may still be subscribed to these.
    pub(super) earlier_filters: Vec<String>,
    pub(super) local: LocalSession,
    pub(super) status: Arc<Mutex<BridgeStatus>>,
    pub(super) stop: CancellationToken,
}

/// What a bridge keeps from one connection to the next.
struct ConnectionHistory {
    reconnection: Reconnection,
    suspects: Suspects,
    forbidden: ForbiddenTopics,
    /// Why the next connection should only send the backlog.
    pause_cause: Option<Reason>,
    missing_retained: MissingRetained,
    backlog: BacklogDetector,
    checkpoint: BridgeCheckpoint,
    /// The dialect that has worked. An unreliable network must not make the bridge fall back further.
    dialect: Option<Dialect>,
}

impl BridgeTask {
    /// Runs until `stop` is cancelled.
    pub(super) async fn run(self) {
        let missing_retained = MissingRetained::new(&self.local);
        let checkpoint = BridgeCheckpoint::new(&self.local, &self.definition.name);
        let mut history = ConnectionHistory {
            reconnection: Reconnection::new(&self.services.settings),
            suspects: Suspects::default(),
            forbidden: ForbiddenTopics::default(),
            pause_cause: None,
            missing_retained,
            backlog: BacklogDetector::new(self.services.clock.clone(), checkpoint.load().await),
            checkpoint,
            dialect: None,
        };
        while let Some(connected) = self.stop.run_until_cancelled(self.connect(&mut history.dialect)).await {
            let pause = history.pause_cause.take().map(IncomingPause::new);
            let served = match connected {
                Ok((client, has_session)) => self.serve(client, has_session, pause, &mut history).await,
                Err(failure) => Err(failure),
            };
            let Err(failure) = served else { break };
            if history.reconnection.is_new(&failure) {
                tracing::warn!(
                    tenant = %self.local.tenant, bridge = self.definition.name, reason = failure.reason,
                    "a bridge is disconnected, and keeps trying"
                );
            }
            let backoff = history.reconnection.record_failure(&failure);
            self.status.lock().set_state(BridgeState::Failing, Some(failure.reason));
            if history.pause_cause.is_none() {
                self.stop.run_until_cancelled(sleep(backoff)).await;
            }
        }
        if self.needs_session() {
            history.checkpoint.save(&history.backlog).await;
        }
    }

    /// Whether the other broker keeps incoming messages while the bridge is away.
    fn needs_session(&self) -> bool {
        !self.definition.has_clean_session && !self.definition.routes.incoming.is_empty()
    }

    /// Also returns whether the other broker has resumed a session.
    async fn connect(&self, known_dialect: &mut Option<Dialect>) -> Result<(MqttClient, bool), PushFailure> {
        // The broker may have had no memory for the filters before.
        self.local.configure(&self.definition).map_err(local_failure)?;
        let started_ms = self.local.broker.now_ms();
        let (dialect, logged_in) = self.negotiate(*known_dialect).await;
        let (client, has_session) = logged_in.map_err(BrokerRefusal::with_advice)?;
        if let Err(reason) = self.check_for_loops(dialect, started_ms) {
            client.close().await;
            return Err(PushFailure::new(PushFailureKind::Refused, reason));
        }
        if known_dialect.is_some() && self.needs_session() && !has_session {
            self.status.lock().record_lost_session();
        }
        *known_dialect = Some(dialect);
        self.status.lock().protocol = Some(dialect.description().to_owned());
        Ok((client, has_session))
    }

    /// Tries the dialects in order, up to `last`.
    async fn negotiate(&self, last: Option<Dialect>) -> (Dialect, Result<(MqttClient, bool), BrokerRefusal>) {
        let mut dialect = self.definition.dialects[0];
        let mut logged_in = self.log_in(dialect).await;
        for &fallback in &self.definition.dialects[1..] {
            if Some(dialect) == last || !logged_in.as_ref().is_err_and(BrokerRefusal::may_concern_version) {
                break;
            }
            dialect = fallback;
            logged_in = self.log_in(dialect).await;
        }
        (dialect, logged_in)
    }

    async fn log_in(&self, dialect: Dialect) -> Result<(MqttClient, bool), BrokerRefusal> {
        let mut login = self.definition.login.clone();
        login.version = dialect.version();
        let options = ClientOptions {
            client_id: self.client_id.clone(),
            is_persistent: !self.definition.has_clean_session,
            is_bridge: dialect != Dialect::V3,
            max_payload_bytes: self.services.max_payload_bytes,
            timeout: Duration::from_secs(self.services.settings.timeout_seconds),
        };
        MqttClient::connect(&self.services.connector, &login, &options).await
    }

    fn check_for_loops(&self, dialect: Dialect, started_ms: i64) -> Result<(), String> {
        if self.local.has_new_client(&self.client_id, started_ms) {
            return Err("the uri leads back to this gateway, so messages would loop; name another broker".to_owned());
        }
        if dialect == Dialect::V3 { self.definition.routes.check_one_way() } else { Ok(()) }
    }

    async fn serve(
        &self,
        client: MqttClient,
        has_session: bool,
        pause: Option<IncomingPause>,
        history: &mut ConnectionHistory,
    ) -> Result<(), PushFailure> {
        // Pauses begin without a backoff, so one must not follow another.
        let may_pause_next = pause.is_none();
        let opened_at = Instant::now();
        let settings = &self.services.settings;
        let mut session = self.local.connect().await.map_err(local_failure)?;
        self.status.lock().set_state(BridgeState::Connected, None);
        // A broker that keeps no session would not repeat the ignored messages, but a failing store loses them anyway.
        let pause = pause.filter(|_| has_session || self.local.is_store_rejecting());
        history.backlog.resume(has_session && self.needs_session());
        if pause.is_some() {
            history.backlog.stall();
        }
        let mut connection = BridgeConnection {
            incoming: IncomingMessages::new(session.start().awaiting_pubrel, has_session),
            outgoing: OutgoingMessages::new(
                &mut history.suspects,
                &mut history.forbidden,
                Duration::from_secs(settings.retry_seconds),
            ),
            catch_up: CatchUp::new(&mut history.missing_retained, has_session, &self.local),
            backlog: &mut history.backlog,
            checkpoint: &history.checkpoint,
            pause,
            local_error: None,
            link: BridgeLink {
                client,
                session,
                local: &self.local,
                routes: &self.definition.routes,
                status: &self.status,
            },
        };
        connection.catch_up.start(&self.earlier_filters, &mut connection.link)?;
        let served = connection.serve(&self.stop).await;
        let BridgeConnection { mut link, mut outgoing, local_error, .. } = connection;
        match &served {
            Err(failure) if local_error.is_none() => outgoing.record_failure(failure, &mut link),
            _ => link.client.close().await,
        }
        let needs_pause = self.local.has_unacknowledged() || self.local.is_store_rejecting();
        history.pause_cause = local_error.filter(|_| may_pause_next && needs_pause);
        history.reconnection.record_connection(opened_at);
        if outgoing.has_passed_suspect {
            // The broker is up, and the good messages should not wait for a bad one.
            history.reconnection = Reconnection::new(settings);
        }
        served
    }
}
