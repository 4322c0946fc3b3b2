//! An input's use of the MQTT client: its subscription, and outgoing commands.

use std::sync::Arc;
use std::time::Duration;

use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::mqtt::broker_uri::{BrokerLogin, BrokerProtocolVersion};
use tidegate_client::mqtt::{
    ClientOptions, MqttClient, PublishProperties, RemoteFilter, RemoteMessage, RetainForwardRule,
};
use tidegate_server::http::shared_state::SharedState;
use tidegate_server::mqtt::transmission::Outbound;
use tokio::time::{Instant, sleep_until, timeout};

use super::RemoteBrokerSpec;
use super::session::RemoteSession;
use crate::command::remote_outbox::RemoteOutbox;

const SUBSCRIBE_ID: u16 = 1;
const UNSUBSCRIBE_ID: u16 = 2;
/// A resumed session that delivers nothing for this long gets a SUBSCRIBE after all, in case the broker has dropped the
/// subscription.
const RESUBSCRIBE_AFTER: Duration = Duration::from_secs(3600);

pub(super) struct RemoteConnection {
    pub(super) client: MqttClient,
    /// Whether a SUBACK has arrived, or a message, which a resumed session may send first.
    pub(super) is_subscribed: bool,
    /// The filter that a resumed session has not needed so far.
    deferred_filter: Option<String>,
    /// When to subscribe to that filter, or else when the SUBACK is overdue.
    subscription_due: Instant,
    /// Longer than the limit on opening the connection, which has its own error.
    suback_timeout: Duration,
    outbox: Arc<RemoteOutbox>,
}

impl RemoteConnection {
    /// Connects, logs in and subscribes if necessary. The SUBACK arrives among the session's messages.
    pub(super) async fn open(
        app: &SharedState,
        spec: &RemoteBrokerSpec,
        filter: &str,
        outbox: &Arc<RemoteOutbox>,
        session: &mut RemoteSession<'_>,
    ) -> Result<Self, ClientFailure> {
        let limit = Duration::from_secs(app.config.push.timeout_seconds);
        let endpoint =
            spec.endpoint().map_err(|error| ClientFailure::new(ClientFailureKind::Refused, error.to_string()))?;
        let login =
            BrokerLogin::new(endpoint, spec.version, spec.user.clone(), spec.password.as_deref().map(str::to_owned));
        let options = ClientOptions {
            client_id: spec.client_id().to_owned(),
            session_seconds: Some(ClientOptions::LONG_SESSION_SECONDS),
            is_bridge: false,
            max_payload_bytes: app.config.mqtt.payload_bytes,
            timeout: limit,
        };
        let opened = async {
            let client = MqttClient::open(app.outputs.connector(), &login, &options).await;
            let mut connection = Self {
                client: client.map_err(|refusal| refusal.failure)?,
                is_subscribed: false,
                deferred_filter: Some(filter.to_owned()),
                subscription_due: Instant::now() + RESUBSCRIBE_AFTER,
                suback_timeout: 2 * limit,
                outbox: outbox.clone(),
            };
            connection.log_in(spec, session).await?;
            Ok(connection)
        };
        timeout(limit, opened).await.unwrap_or_else(|_| Err(ClientFailure::timed_out(limit)))
    }

    async fn log_in(&mut self, spec: &RemoteBrokerSpec, session: &mut RemoteSession<'_>) -> Result<(), ClientFailure> {
        let has_subscription = session.begin_login().await;
        let has_session = self.client.log_in().await.map_err(|refusal| with_advice(refusal.failure, spec))?;
        session.backlog.resume(has_session);
        if !has_session {
            session.record_new_session();
        }
        if has_session && has_subscription {
            session.confirm().await;
        } else {
            self.subscribe()?;
        }
        // An earlier filter that overlaps the current one could make the broker send each message twice.
        if has_session && !spec.earlier_filters().is_empty() {
            self.client.encoder.unsubscribe(UNSUBSCRIBE_ID, spec.earlier_filters().to_vec())?;
        }
        Ok(())
    }

    /// Queues the SUBSCRIBE. Fails if it has been sent in vain already.
    fn subscribe(&mut self) -> Result<(), ClientFailure> {
        let Some(filter) = &self.deferred_filter.take() else {
            let mut failure = ClientFailure::timed_out(self.suback_timeout);
            failure.reason.push_str("; the broker has not confirmed the subscription");
            return Err(failure);
        };
        self.subscription_due = Instant::now() + self.suback_timeout;
        self.client.encoder.subscribe(SUBSCRIBE_ID, RemoteFilter { filter, qos: 1, retained: RetainForwardRule::Never })
    }

    /// Like [`MqttClient::exchange`], but also sends commands and the deferred SUBSCRIBE.
    pub(super) async fn exchange(&mut self, may_read: bool) -> Result<(), ClientFailure> {
        // One command at a time, so that the others can still expire or be withdrawn if the socket stalls.
        if self.client.is_flushed() {
            self.queue_command()?;
        }
        tokio::select! {
            biased;
            exchanged = self.client.exchange(may_read) => exchanged,
            () = self.outbox.wakeup.notified() => Ok(()),
            () = sleep_until(self.subscription_due), if !self.is_subscribed => self.subscribe(),
        }
    }

    /// Sends pings and commands without reading from the broker. Resolves when the connection has broken.
    pub(super) async fn keep_alive(&mut self) -> ClientFailure {
        loop {
            if let Err(failure) = self.exchange(false).await {
                return failure;
            }
        }
    }

    fn queue_command(&mut self) -> Result<(), ClientFailure> {
        let Some((Outbound { topic, payload, .. }, ticket)) = self.outbox.take() else { return Ok(()) };
        let message_expiry_interval = Some(ticket.expiry_seconds());
        let properties = Some(Box::new(PublishProperties { message_expiry_interval, ..Default::default() }));
        self.client.encoder.publish(RemoteMessage { topic, payload, properties, ..RemoteMessage::default() })
    }
}

/// Adds the likely causes to a login that ended without a valid CONNACK.
fn with_advice(mut failure: ClientFailure, spec: &RemoteBrokerSpec) -> ClientFailure {
    if failure.kind == ClientFailureKind::Unreachable {
        failure.reason.push_str("; check the port, and whether it needs mqtts://");
        if spec.version == BrokerProtocolVersion::V5 {
            failure.reason.push_str(" or the version mqtt3.1.1");
        }
    }
    failure
}
