//! Subscribes at the other broker, and brings the retained messages of both brokers up to date after a connect.
//!
//! 1. The bridge subscribes to the one-way filters, and sends its backlog.
//! 2. It sends the retained messages that the backlog did not have: those with QoS 0, or all if the other broker has
//!    lost its state. Before the backlog, an old "offline" with QoS 1 would replace a newer "online" with QoS 0.
//! 3. It subscribes to the two-way filters. Any earlier, the other broker's outdated copies would replace the gateway's
//!    retained messages. A resumed session has these subscriptions all along, but has missed messages with QoS 0.
//!
//! Each connection subscribes again, so nothing has to be known about the session at the other broker.

use std::collections::BTreeMap;

use tidegate_client::failure::ClientFailure;
use tidegate_client::mqtt::{RemoteFilter, RetainForwardRule};
use tidegate_server::mqtt::message::{MAX_SESSION_PACKET_ID, MessageDelivery};

use super::link::BridgeLink;
use super::local_session::LocalSession;

/// What the other broker may lack. It outlasts connections.
pub(super) struct MissingRetained {
    /// The messages with QoS 0 after this change. `None` stands for all messages.
    qos_0_after: Option<u64>,
}

impl MissingRetained {
    /// A new bridge sends all retained messages anyway.
    pub(super) fn new(local: &LocalSession) -> Self {
        let is_new = local.will_send_all_retained() && !local.has_backlog();
        Self { qos_0_after: Some(if is_new { local.retained_change() } else { 0 }) }
    }
}

#[derive(PartialEq, Eq)]
enum CatchUpStep {
    Backlog,
    Retained,
    Done,
}

pub(super) struct CatchUp<'a> {
    missing: &'a mut MissingRetained,
    step: CatchUpStep,
    connected_ms: i64,
    /// Later changes of retained messages are delivered live.
    connected_change: u64,
    /// Under steady traffic the queue is never empty, so a new message marks the end of the backlog too.
    has_sent_new_message: bool,
    /// Continues above the session's packet ids.
    last_packet_id: u16,
    /// The index of the route for each SUBSCRIBE that awaits its answer.
    unanswered: BTreeMap<u16, usize>,
    pub(super) refusal: Option<String>,
}

impl<'a> CatchUp<'a> {
    /// `is_resumed` says that the broker has kept the session, and that no other one has got messages meanwhile.
    pub(super) fn new(missing: &'a mut MissingRetained, is_resumed: bool, local: &LocalSession) -> Self {
        if !is_resumed && !local.will_send_all_retained() {
            missing.qos_0_after = None;
        }
        Self {
            missing,
            step: CatchUpStep::Backlog,
            connected_ms: local.broker.now_ms(),
            connected_change: local.retained_change(),
            has_sent_new_message: false,
            last_packet_id: MAX_SESSION_PACKET_ID,
            unanswered: BTreeMap::new(),
            refusal: None,
        }
    }

    pub(super) fn start(&mut self, earlier_filters: &[String], link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        for filter in earlier_filters {
            self.last_packet_id += 1;
            link.client.encoder.unsubscribe(self.last_packet_id, vec![filter.clone()])?;
        }
        self.subscribe(false, link)
    }

    /// Ends the subscriptions, so that the session collects nothing while the bridge uses another broker.
    pub(super) fn unsubscribe(&mut self, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        self.step = CatchUpStep::Done;
        link.echoes.is_unsubscribed = true;
        for route in &link.routes.incoming {
            self.last_packet_id += 1;
            link.client.encoder.unsubscribe(self.last_packet_id, vec![route.from.filter.clone()])?;
        }
        Ok(())
    }

    /// Sends a packet for each filter, because some brokers accept only a few in one.
    fn subscribe(&mut self, is_two_way: bool, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        let routes = link.routes;
        for (index, route) in routes.incoming.iter().enumerate() {
            if routes.is_two_way(route) != is_two_way {
                continue;
            }
            let retained = RetainForwardRule::OnEverySubscribe;
            let request = RemoteFilter { filter: &route.from.filter, qos: route.max_qos, retained };
            self.last_packet_id += 1;
            self.unanswered.insert(self.last_packet_id, index);
            link.client.encoder.subscribe(self.last_packet_id, request)?;
        }
        Ok(())
    }

    pub(super) fn record_delivery(&mut self, delivery: &MessageDelivery) {
        self.has_sent_new_message |= delivery.message.time_ms > self.connected_ms;
    }

    /// Takes the next step, if the current one is complete.
    pub(super) fn advance(&mut self, link: &mut BridgeLink<'_>) -> Result<(), ClientFailure> {
        if self.step == CatchUpStep::Backlog && self.has_sent_all(link.local) {
            let qos_0_after = self.missing.qos_0_after.replace(self.connected_change);
            link.local.resend_retained(qos_0_after, self.connected_change);
            self.step = CatchUpStep::Retained;
        }
        if self.step == CatchUpStep::Retained && self.has_sent_all(link.local) {
            self.step = CatchUpStep::Done;
            self.subscribe(true, link)?;
            link.echoes.is_unsubscribed = false;
        }
        Ok(())
    }

    fn has_sent_all(&self, local: &LocalSession) -> bool {
        !local.has_retained_to_send() && (self.has_sent_new_message || !local.has_backlog())
    }

    /// Takes a SUBACK, and returns whether it is for a two-way filter. A refusal does not stop the other filters.
    pub(super) fn record_answer(
        &mut self,
        packet_id: u16,
        result: Result<(), ClientFailure>,
        link: &BridgeLink<'_>,
    ) -> bool {
        let Some(index) = self.unanswered.remove(&packet_id) else { return false };
        let route = &link.routes.incoming[index];
        if let Err(ClientFailure { reason, .. }) = result {
            self.refusal = Some(format!("{reason}; allow {:?} there, and save the bridge again", route.from.filter));
        }
        link.routes.is_two_way(route)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.step == CatchUpStep::Done && self.unanswered.is_empty()
    }
}
