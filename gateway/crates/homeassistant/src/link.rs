//! An output's connection to its broker. Dropping it makes the gateway's status `offline`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::message::Tenant;
use tidegate_broker::{Broker, DurableSubscriber};
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::mqtt::broker_uri::{BrokerLogin, BrokerProtocolVersion};
use tidegate_client::mqtt::{ClientOptions, MqttClient, RemoteFilter, RemoteMessage, RemotePacket, RetainForwardRule};
use tidegate_core::App;
use tokio::time::{sleep, timeout};

use crate::inbox::{Inbox, MAX_PAYLOAD_BYTES};
use crate::kind::HomeAssistantConfig;
use crate::topics::{OFFLINE, Publication, Topics, stable_hash};

/// At the gateway's own broker, a large change is spread out, so that it does not overflow a subscriber's queue.
const BURST_MESSAGES: usize = 50;
const BURST_INTERVAL: Duration = Duration::from_millis(20);
/// Home Assistant loses its connection to the gateway's broker at each restart, and may be back only after a
/// withdrawal.
const OWN_BROKER_GRACE: Duration = Duration::from_secs(600);
/// Higher than the packet ids of publications.
const BIRTH_SUBSCRIPTION: u16 = u16::MAX;
const COMMAND_SUBSCRIPTION: u16 = u16::MAX - 1;
const MAX_IN_FLIGHT: usize = 100;

pub(crate) enum Link {
    Own(OwnLink),
    Remote(Box<RemoteLink>),
}

pub(crate) struct OwnLink {
    broker: Arc<Broker>,
    tenant: Tenant,
    inbox: Arc<dyn DurableSubscriber>,
    filters: Vec<String>,
    /// Gets `offline` when the link is dropped.
    will_topic: Option<String>,
}

/// It has a clean session, so the broker queues no commands for it.
pub(crate) struct RemoteLink {
    client: MqttClient,
    inbox: Arc<Inbox>,
    unacknowledged: usize,
    timeout: Duration,
}

impl Link {
    /// Connects and subscribes. Unless `is_announcing`, the link is only for withdrawals, and has no will.
    pub(crate) async fn open(
        app: &App,
        tenant: &Tenant,
        (config, topics): (&HomeAssistantConfig, &Topics),
        inbox: &Arc<Inbox>,
        is_announcing: bool,
    ) -> Result<Self, ClientFailure> {
        let will_topic = is_announcing.then(|| topics.status());
        let mut subscriptions = vec![(BIRTH_SUBSCRIPTION, topics.birth())];
        if is_announcing && config.sets_values_of(|_| true) {
            subscriptions.push((COMMAND_SUBSCRIPTION, topics.command_filter()));
        }
        let Some(login) = config.login(will_topic.as_deref().map(|topic| (topic, OFFLINE))) else {
            let filters: Vec<String> = subscriptions.into_iter().map(|(_, filter)| filter).collect();
            for filter in &filters {
                app.broker.add_subscriber(tenant, filter, inbox.clone());
            }
            let (broker, tenant) = (app.broker.clone(), tenant.clone());
            return Ok(Self::Own(OwnLink { broker, tenant, inbox: inbox.clone(), filters, will_topic }));
        };
        let mut link = RemoteLink::connect(app, &login, topics, inbox.clone()).await?;
        for (packet_id, filter) in &subscriptions {
            let request = RemoteFilter { filter, qos: 0, retained: RetainForwardRule::Never };
            link.client.encoder.subscribe(*packet_id, request)?;
        }
        Ok(Self::Remote(Box::new(link)))
    }

    /// How long to repeat a withdrawal when Home Assistant connects.
    pub(crate) fn withdrawal_grace(&self) -> Duration {
        match self {
            Self::Own(_) => OWN_BROKER_GRACE,
            Self::Remote(_) => Duration::ZERO,
        }
    }

    /// Publishes in order, and waits until the broker has accepted all but the states.
    pub(crate) async fn publish(&mut self, publications: &[Publication]) -> Result<(), ClientFailure> {
        match self {
            Self::Own(link) => link.publish(publications).await,
            Self::Remote(link) => link.publish(publications).await,
        }
    }

    /// Keeps the connection alive, and receives its messages, until `work` is done.
    pub(crate) async fn serve_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, ClientFailure> {
        let Self::Remote(link) = self else { return Ok(work.await) };
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return Ok(result),
                exchanged = link.exchange() => exchanged?,
            }
        }
    }
}

impl OwnLink {
    async fn publish(&self, publications: &[Publication]) -> Result<(), ClientFailure> {
        for burst in publications.chunks(BURST_MESSAGES) {
            for Publication { topic, payload, .. } in burst {
                let published = self.broker.publish_state(&self.tenant, topic, payload);
                published.map_err(|reason| ClientFailure::new(ClientFailureKind::Refused, reason))?;
            }
            sleep(BURST_INTERVAL).await;
        }
        Ok(())
    }
}

impl Drop for OwnLink {
    fn drop(&mut self) {
        for filter in &self.filters {
            self.broker.move_subscriber(&self.tenant, filter, None, &self.inbox);
        }
        if let Some(topic) = &self.will_topic {
            // If there is no space for it, the status has never been `online` either.
            let _ = self.broker.publish_state(&self.tenant, topic, OFFLINE);
        }
    }
}

impl RemoteLink {
    async fn connect(
        app: &App,
        login: &BrokerLogin,
        topics: &Topics,
        inbox: Arc<Inbox>,
    ) -> Result<Self, ClientFailure> {
        // With a fixed id, the broker ends a dead connection first. Its will would otherwise follow our `online`.
        // And if an edit renames the broker, the withdrawal under the old name makes the output announce again.
        let default_id = || format!("tidegate{:014x}", stable_hash(&topics.id) >> 8);
        let timeout = Duration::from_secs(app.config.push.timeout_seconds);
        let options = ClientOptions {
            client_id: login.client_id().map_or_else(default_id, str::to_owned),
            session_seconds: None,
            // With MQTT 5, this only makes the broker keep the retain flag of the commands that it passes on.
            is_bridge: login.version == BrokerProtocolVersion::V5,
            max_payload_bytes: MAX_PAYLOAD_BYTES,
            timeout,
        };
        let connected = MqttClient::connect(app.outputs.connector(), login, &options).await;
        let (client, _) = connected.map_err(|refusal| refusal.failure)?;
        if !client.encoder.limits.can_retain {
            return Err(ClientFailure::new(
                ClientFailureKind::Refused,
                "the broker does not support retained messages",
            ));
        }
        Ok(Self { client, inbox, unacknowledged: 0, timeout })
    }

    async fn publish(&mut self, publications: &[Publication]) -> Result<(), ClientFailure> {
        let limits = self.client.encoder.limits;
        for window in publications.chunks(limits.max_in_flight.clamp(1, MAX_IN_FLIGHT)) {
            for (packet_id, Publication { topic, payload, is_state }) in (1..).zip(window) {
                let qos = if *is_state { 0 } else { limits.max_qos.min(1) };
                let (topic, payload) = (topic.clone(), payload.clone().into());
                let message =
                    RemoteMessage { topic, payload, qos, retain: true, packet_id, ..RemoteMessage::default() };
                self.client.encoder.publish(message)?;
                self.unacknowledged += usize::from(qos);
            }
            let limit = self.timeout;
            timeout(limit, self.flush()).await.map_err(|_| ClientFailure::timed_out(limit))??;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), ClientFailure> {
        while self.unacknowledged > 0 || !self.client.is_flushed() {
            self.exchange().await?;
        }
        Ok(())
    }

    /// Cancel safe.
    async fn exchange(&mut self) -> Result<(), ClientFailure> {
        self.client.exchange(true).await?;
        while let Some(packet) = self.client.decoder.next_packet()? {
            match packet {
                RemotePacket::Message(message) => self.inbox.receive(&message.topic, &message.payload, !message.retain),
                RemotePacket::Ack(_, Ok(())) => self.unacknowledged = self.unacknowledged.saturating_sub(1),
                RemotePacket::Ack(_, Err(refusal)) | RemotePacket::Closed(refusal) => return Err(refusal.failure),
                // Without the birth message, Home Assistant still gets the retained announcements.
                RemotePacket::Subscribed(COMMAND_SUBSCRIPTION, result) => result?,
                _ => {}
            }
        }
        Ok(())
    }
}
