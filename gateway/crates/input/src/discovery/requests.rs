//! Asks devices for their announcements and states. That needs the same rights as a command.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidegate_base::message::Tenant;
use tidegate_base::raw_message::RawMessage;
use tidegate_broker::{Outbound, SessionId, Transmission, check_ordinary_topic};
use tidegate_core::App;
use tidegate_plugin::EncodeRequest;
use tokio::time::{Instant, timeout_at};

use super::entry::Announcer;
use super::sessions::{Sessions, TIMEOUT_TRANSPORT};
use crate::command::remote_outbox::RemoteOutbox;
use crate::queue::InputQueue;
use crate::spec::{ActiveInput, InputSpec};

/// How long a request stays queued.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often and how long a new input looks for clients that have not had the birth message. After a restart of the
/// gateway, hubs take up to a few minutes to reconnect.
pub(crate) const BIRTH_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const BIRTH_PERIOD: Duration = Duration::from_secs(300);
const MAX_BIRTH_RECEIVERS: usize = 10_000;

/// Asks devices for the states that they would report only minutes later.
pub(super) fn request_states(app: &App, tenant: &Tenant, spec: &InputSpec, requests: Vec<(String, String)>) {
    let mut transmissions = Vec::new();
    for (topic, payload) in requests {
        if spec.check_announced_topic(app, tenant, &topic).is_ok() {
            // A device that is not connected reports its state when it connects.
            transmissions.extend(app.broker.publish(tenant, &to_outbound(topic, payload)));
        }
    }
    keep_until_settled(transmissions);
}

/// Asks a device with a session to announce itself again. Returns why that is not possible.
pub(crate) async fn request_announcement(
    app: &App,
    tenant: &Tenant,
    active: &ActiveInput,
    outbox: &Arc<RemoteOutbox>,
    topic: String,
    publisher: Option<Announcer>,
) -> Result<(), String> {
    check_ordinary_topic(&topic)?;
    active.spec.check_announced_topic(app, tenant, &topic)?;
    if let Some(Announcer { user, client_id }) = publisher.filter(|publisher| !publisher.is_remote_broker())
        && !app.broker.access(tenant, &user, &client_id).may_receive(&topic)
    {
        return Err(format!("the user '{user}' may not subscribe to '{topic}'; see `tidegate mqtt allow`"));
    }
    let request = EncodeRequest {
        id: 0,
        external_id: String::new(),
        external_id_type: String::new(),
        name: String::new(),
        value: None,
        deadline_ms: app.clock.now_ms() + REQUEST_TIMEOUT.as_millis() as i64,
        context: Some(topic.clone()),
        timer: None,
    };
    let encoded = app.plugins.encode(&active.decoder, vec![request]).await.pop();
    let encoded = encoded.expect("invariant: each request has a result").map_err(|fault| fault.to_string())?;
    // Sparkplug requires QoS 0 for commands.
    let message = Outbound { qos: 0, ..to_outbound(topic, encoded.payload) };
    // A device that is not connected announces itself when it connects, and an input that connects asks again.
    let transmission = match active.spec.source.remote_broker() {
        Some(_) => outbox.push(message, vec![outbox.echoes.clone()], &app.clock),
        None => app.broker.publish(tenant, &message).ok(),
    };
    keep_until_settled(Vec::from_iter(transmission));
    Ok(())
}

/// Notifies the decoder of an unanswered request. That goes through the queue, where the answer may still be waiting.
pub(crate) async fn report_timeout(queue: &InputQueue, topic: String) {
    if queue.discovery.as_ref().is_none_or(|discovery| discovery.catalog.read().request_bindings(&topic).is_empty()) {
        return;
    }
    let message = RawMessage {
        topic,
        client_id: queue.name.to_string(),
        time_ms: queue.clock.now_ms(),
        properties: Vec::from_iter(queue.sessions().map(Sessions::connection_property)),
        transport: TIMEOUT_TRANSPORT.to_owned(),
        ..RawMessage::default()
    };
    // A full input and a failing store have their own reports.
    let _ = queue.append(vec![message], Vec::new()).await;
}

/// The clients that have had an input's birth message. Each gets it once, because a hub answers with all that it has.
#[derive(Default)]
pub(crate) struct BirthReceivers(HashSet<SessionId>);

impl BirthReceivers {
    /// Sends the message to the clients that have subscribed since the last call.
    pub(crate) fn send_to_new(&mut self, app: &App, queue: &InputQueue, active: &ActiveInput) {
        let Some((topic, payload)) = active.decoder.birth_message() else { return };
        // A hub may answer with states alone, and the input takes those only once it knows their topics.
        if !queue.discovery.as_ref().is_some_and(|discovery| discovery.has_read_retained()) {
            return;
        }
        let new = new_receivers(&self.0, app.broker.connected_subscribers(&queue.tenant, topic));
        if new.is_empty() {
            return;
        }
        if let Err(reason) = active.spec.check_announced_topic(app, &queue.tenant, topic) {
            let text = format!("hubs are not asked to repeat their announcements, because {reason}");
            queue.notices.report("discovery:birth", &text, app.clock.now_ms());
            return;
        }
        let message = to_outbound(topic.clone(), payload.clone());
        if let Ok(transmission) = app.broker.publish_to(&queue.tenant, &message, &|id| new.contains(&id)) {
            keep_until_settled(vec![transmission]);
            self.0.extend(new);
        }
    }
}

/// The subscribers that have not had the message, as far as they can be remembered.
pub(super) fn new_receivers<Id: Eq + Hash>(served: &HashSet<Id>, subscribers: Vec<Id>) -> HashSet<Id> {
    let capacity = MAX_BIRTH_RECEIVERS - served.len();
    subscribers.into_iter().filter(|id| !served.contains(id)).take(capacity).collect()
}

fn to_outbound(topic: String, payload: impl Into<Bytes>) -> Outbound {
    Outbound { topic, payload: payload.into(), qos: 1, deadline: Instant::now() + REQUEST_TIMEOUT, at_most_once: true }
}

/// Dropping a transmission withdraws its message.
fn keep_until_settled(transmissions: Vec<Transmission>) {
    if transmissions.is_empty() {
        return;
    }
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    tokio::spawn(async move {
        let _ = timeout_at(deadline, join_all(transmissions.iter().map(Transmission::settled))).await;
    });
}
