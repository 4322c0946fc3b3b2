//! The task of one bridge. It chooses the address and the protocol, connects, and reconnects with backoff.
//!
//! The bridge leaves a fallback address only once it has logged in at the first one. A test of the port alone would
//! interrupt a working connection again and again for a broker that refuses the login.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::clock::Clock;
use tidegate_base::config::OutgoingConfig;
use tidegate_client::connector::ClientConnector;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::mqtt::{BacklogDetector, BrokerRefusal, ClientOptions, MqttClient, Reconnection};
use tidegate_engine::losses::LossReason;
use tidegate_server::mqtt::codec::Reason;
use tidegate_server::mqtt::session::Session as _;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::catch_up::{CatchUp, MissingRetained};
use super::checkpoint::BridgeCheckpoint;
use super::connection::{BridgeConnection, IncomingPause};
use super::definition::{BridgeDefinition, Dialect};
use super::denials::ForbiddenTopics;
use super::echoes::EchoFilter;
use super::incoming::IncomingMessages;
use super::link::{BridgeLink, local_failure};
use super::local_session::LocalSession;
use super::outgoing::OutgoingMessages;
use super::status::{BridgeState, BridgeStatus};
use super::suspects::Suspects;

/// The index of `uri` among the addresses.
const PRIMARY: usize = 0;
/// Bounds the age of the backlog at an address that the bridge has left without unsubscribing. A clean start would
/// instead lose current messages if two addresses lead to one broker.
const TEMPORARY_SESSION_SECONDS: u32 = 24 * 3600;

/// What the gateway provides to all bridges.
pub(super) struct BridgeServices {
    pub(super) connector: ClientConnector,
    pub(super) clock: Clock,
    pub(super) settings: OutgoingConfig,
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
    /// Why the next connection should only send the backlog.
    pause_cause: Option<Reason>,
    missing_retained: MissingRetained,
    /// Only for the first address.
    checkpoint: BridgeCheckpoint,
    addresses: Vec<AddressHistory>,
    /// Unknown at the start, unless there is only one.
    last_address: Option<usize>,
}

/// What is known about the broker at one address.
struct AddressHistory {
    forbidden: ForbiddenTopics,
    backlog: BacklogDetector,
    echoes: EchoFilter,
    /// The dialect that has worked. An unreliable network must not make the bridge fall back further.
    dialect: Option<Dialect>,
}

/// A connection that has logged in.
struct RemoteConnection {
    client: MqttClient,
    /// Whether the other broker has resumed a session.
    has_session: bool,
    address: usize,
    dialect: Dialect,
    /// Why the first address has failed, if the bridge is to return there.
    primary_error: Option<String>,
}

impl BridgeTask {
    /// Runs until `stop` is cancelled.
    pub(super) async fn run(self) {
        let mut history = self.load_history().await;
        // A crash leaves the retained `1` behind.
        self.notify_locally(false);
        while let Some(connected) = self.stop.run_until_cancelled(self.connect_to_any(&history)).await {
            let pause = history.pause_cause.take().map(IncomingPause::new);
            let served = match connected {
                Ok(remote) => self.serve_and_return(remote, pause, &mut history).await,
                Err(failure) => Err(failure),
            };
            self.notify_locally(false);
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
        if let Some(notification) = &self.definition.notification {
            self.local.remove_system_topic(&notification.topic);
        }
        if self.needs_session() {
            history.checkpoint.save(&history.addresses[PRIMARY].backlog).await;
        }
    }

    async fn load_history(&self) -> ConnectionHistory {
        let missing_retained = MissingRetained::new(&self.local);
        let checkpoint = BridgeCheckpoint::new(&self.local, &self.definition.name);
        let checkpoint_ms = checkpoint.load().await;
        let address_count = self.definition.logins.len();
        let new_address = |address| AddressHistory {
            forbidden: ForbiddenTopics::default(),
            backlog: BacklogDetector::new(self.services.clock.clone(), checkpoint_ms.filter(|_| address == PRIMARY)),
            echoes: EchoFilter::default(),
            dialect: None,
        };
        ConnectionHistory {
            reconnection: Reconnection::new(&self.services.settings),
            suspects: Suspects::default(),
            pause_cause: None,
            missing_retained,
            checkpoint,
            addresses: (0..address_count).map(new_address).collect(),
            last_address: (address_count == 1).then_some(PRIMARY),
        }
    }

    fn notify_locally(&self, is_connected: bool) {
        if let Some(notification) = &self.definition.notification {
            self.local.notify(notification, is_connected);
        }
    }

    /// Whether the other broker keeps incoming messages while the bridge is away.
    fn needs_session(&self) -> bool {
        !self.definition.has_clean_session && !self.definition.routes.incoming.is_empty()
    }

    /// Whether the bridge may stay away from this address although it works.
    fn is_temporary(&self, address: usize) -> bool {
        address != PRIMARY || (self.definition.is_round_robin && self.definition.logins.len() > 1)
    }

    /// Tries each address once.
    async fn connect_to_any(&self, history: &ConnectionHistory) -> Result<RemoteConnection, ClientFailure> {
        // The broker may have had no memory for the filters before.
        self.local.configure(&self.definition).map_err(local_failure)?;
        let BridgeDefinition { logins, is_round_robin, .. } = &*self.definition;
        let first = history.last_address.filter(|_| *is_round_robin).unwrap_or(PRIMARY);
        let mut failures = Vec::<ClientFailure>::new();
        for address in (first..logins.len()).chain(0..first) {
            match self.connect(address, history.addresses[address].dialect).await {
                Ok(remote) => {
                    let primary_error = failures.first().filter(|_| !is_round_robin).map(|first| first.reason.clone());
                    return Ok(RemoteConnection { primary_error, ..remote });
                }
                Err(failure) => failures.push(failure),
            }
        }
        let reasons: Vec<_> = failures.iter().map(|failure| failure.reason.as_str()).collect();
        let reason = reasons.join("; ");
        // The address that may recover soonest decides the backoff.
        failures.sort_by_key(|failure| failure.kind.is_permanent());
        Err(ClientFailure { reason, ..failures.swap_remove(0) })
    }

    async fn connect(&self, address: usize, known_dialect: Option<Dialect>) -> Result<RemoteConnection, ClientFailure> {
        let logins = &self.definition.logins;
        let with_address = |mut failure: ClientFailure| {
            if logins.len() > 1 {
                failure.reason = format!("{}: {}", logins[address].endpoint, failure.reason);
            }
            failure
        };
        let started_ms = self.local.broker.now_ms();
        let (dialect, logged_in) = self.negotiate(address, known_dialect).await;
        let (client, has_session) = logged_in.map_err(|refusal| with_address(refusal.with_advice()))?;
        if let Err(reason) = self.check_for_loops(dialect, started_ms) {
            client.close().await;
            return Err(with_address(ClientFailure::new(ClientFailureKind::Refused, reason)));
        }
        Ok(RemoteConnection { client, has_session, address, dialect, primary_error: None })
    }

    /// Tries the dialects in order, up to `last`.
    async fn negotiate(
        &self,
        address: usize,
        last: Option<Dialect>,
    ) -> (Dialect, Result<(MqttClient, bool), BrokerRefusal>) {
        let mut dialect = self.definition.dialects[0];
        let mut logged_in = self.log_in(address, dialect).await;
        for &fallback in &self.definition.dialects[1..] {
            if Some(dialect) == last || !logged_in.as_ref().is_err_and(BrokerRefusal::may_concern_version) {
                break;
            }
            dialect = fallback;
            logged_in = self.log_in(address, dialect).await;
        }
        (dialect, logged_in)
    }

    async fn log_in(&self, address: usize, dialect: Dialect) -> Result<(MqttClient, bool), BrokerRefusal> {
        let mut login = self.definition.logins[address].clone();
        login.version = dialect.version();
        let session_seconds =
            if self.is_temporary(address) { TEMPORARY_SESSION_SECONDS } else { ClientOptions::LONG_SESSION_SECONDS };
        let options = ClientOptions {
            client_id: self.client_id.clone(),
            session_seconds: (!self.definition.has_clean_session).then_some(session_seconds),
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

    /// Serves a connection, and after one to a fallback address also the first address, if that works again.
    async fn serve_and_return(
        &self,
        remote: RemoteConnection,
        pause: Option<IncomingPause>,
        history: &mut ConnectionHistory,
    ) -> Result<(), ClientFailure> {
        // Any later, the bridge would count as connected, and inputs would take the message for a replay.
        self.notify_locally(true);
        if remote.primary_error.is_none() {
            return self.serve(remote, pause, history, &self.stop).await;
        }
        let leave = self.stop.child_token();
        let known_dialect = history.addresses[PRIMARY].dialect;
        let mut primary = None;
        let watch_primary = async {
            primary = Some(self.wait_for_primary(known_dialect).await);
            leave.cancel();
            std::future::pending::<!>().await
        };
        let served = tokio::select! {
            served = self.serve(remote, pause, history, &leave) => served,
            never = watch_primary => match never {},
        };
        let Some(primary) = primary else { return served };
        let pause = history.pause_cause.take().map(IncomingPause::new);
        self.serve(primary, pause, history, &self.stop).await
    }

    async fn wait_for_primary(&self, known_dialect: Option<Dialect>) -> RemoteConnection {
        loop {
            sleep(Duration::from_secs(self.services.settings.retry_seconds)).await;
            match self.connect(PRIMARY, known_dialect).await {
                Ok(remote) => return remote,
                Err(failure) => self.status.lock().primary_error = Some(failure.reason),
            }
        }
    }

    fn report_connection(&self, remote: &RemoteConnection, expects_session: bool) {
        let has_lost_session = expects_session && self.needs_session() && !remote.has_session;
        if has_lost_session {
            self.local.record_loss(LossReason::RemoteSessionLost);
        }
        let mut status = self.status.lock();
        status.set_state(BridgeState::Connected, None);
        status.protocol = Some(remote.dialect.description().to_owned());
        status.active_uri = Some(self.definition.logins[remote.address].endpoint.to_string());
        status.primary_error.clone_from(&remote.primary_error);
        if let Some(reason) = &remote.primary_error {
            let bridge = &self.definition.name;
            tracing::warn!(tenant = %self.local.tenant, bridge, reason, "a bridge uses a fallback address");
        }
        if has_lost_session {
            status.record_lost_session();
        }
    }

    async fn serve(
        &self,
        remote: RemoteConnection,
        pause: Option<IncomingPause>,
        history: &mut ConnectionHistory,
        leave: &CancellationToken,
    ) -> Result<(), ClientFailure> {
        // Pauses begin without a backoff, so one must not follow another.
        let may_pause_next = pause.is_none();
        let opened_at = Instant::now();
        let settings = &self.services.settings;
        let routes = &self.definition.routes;
        let mut session = self.local.connect().await.map_err(local_failure)?;
        let known = &mut history.addresses[remote.address];
        let is_same_address = history.last_address.replace(remote.address) == Some(remote.address);
        let may_have_expired = !is_same_address && self.is_temporary(remote.address);
        self.report_connection(&remote, known.dialect.is_some() && !may_have_expired);
        let RemoteConnection { mut client, has_session, address, dialect, .. } = remote;
        known.dialect = Some(dialect);
        // A broker that keeps no session would not repeat the ignored messages, but a failing store loses them anyway.
        let pause = pause.filter(|_| has_session || self.local.is_store_rejecting());
        known.backlog.resume(has_session && self.needs_session());
        if pause.is_some() {
            known.backlog.stall();
        }
        known.echoes.start(dialect == Dialect::V3WithBridgeFlag && routes.check_one_way().is_err(), &mut client)?;
        known.echoes.is_unsubscribed |= !has_session;
        let mut connection = BridgeConnection {
            incoming: IncomingMessages::new(session.start().awaiting_pubrel, has_session),
            outgoing: OutgoingMessages::new(
                &mut history.suspects,
                &mut known.forbidden,
                Duration::from_secs(settings.retry_seconds),
            ),
            catch_up: CatchUp::new(&mut history.missing_retained, has_session && is_same_address, &self.local),
            backlog: &mut known.backlog,
            checkpoint: (address == PRIMARY).then_some(&history.checkpoint),
            pause,
            local_error: None,
            link: BridgeLink {
                client,
                session,
                local: &self.local,
                routes,
                status: &self.status,
                echoes: &mut known.echoes,
                notification: self.definition.notification.as_ref(),
                has_notification_in_flight: false,
            },
        };
        connection.link.notify(true)?;
        connection.catch_up.start(&self.earlier_filters, &mut connection.link)?;
        let mut served = connection.serve(leave, &self.stop).await;
        let BridgeConnection { mut link, mut outgoing, local_error, .. } = connection;
        match &mut served {
            Err(failure) if local_error.is_none() => {
                outgoing.record_failure(failure, &mut link);
                if link.has_notification_in_flight {
                    failure.reason.push_str("; check that the broker allows notificationTopic");
                }
            }
            _ => {
                // DISCONNECT discards the will. The `0` fits, since the `1` did.
                let _ = link.notify(false);
                link.client.close().await;
            }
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
