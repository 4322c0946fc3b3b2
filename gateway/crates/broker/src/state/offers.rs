//! Offers messages to inputs without passing through the broker's commit.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidegate_base::message::Tenant;
use tidegate_engine::writer::WriteError;
use tidegate_server::mqtt::message::ApplicationMessage;

use super::BrokerState;
use crate::commit::pending_writes::{LOST_FOR_INPUT, RoutedMessage, record_loss};
use crate::commit::receipt::Receipt;
use crate::durable_subscribers::Handover;
use crate::open_offers::OfferBarrier;
use crate::session_state::ClientSignals;

/// One client's offered QoS 0 messages may use this fraction of the memory for publications before it must wait.
const CLIENT_FRACTION: usize = 4;
/// The broker and the input each keep an offered message.
const COPIES: usize = 2;

impl BrokerState {
    /// Offers a message to its inputs, and removes them from `routed`. With QoS 0, the receipt waits for them only to
    /// apply backpressure.
    pub(super) fn offer_to_inputs(
        &self,
        client: &Arc<ClientSignals>,
        receipt: &Arc<Receipt>,
        routed: &mut RoutedMessage,
    ) {
        let is_awaited = routed.message.qos > 0
            || self.is_write_memory_full()
            || client.offered_bytes.load(Ordering::Relaxed) > self.memory.write_limit() / CLIENT_FRACTION;
        // The retained row goes into the same deferred commit as the input's results. Assuming success saves writing it
        // again afterwards.
        self.set_awaits_inputs(&routed.tenant, &routed.message, false);
        for subscriber in std::mem::take(&mut routed.durable_subscribers) {
            let offer = self.offers.open(client, COPIES * routed.memory_bytes());
            let receipt = is_awaited.then(|| receipt.add_part());
            let state = self.this.clone();
            let tenant = routed.tenant.clone();
            let client_id = routed.publisher.client_id.clone();
            let message = routed.message.clone();
            let on_done = Box::new(move |result: Result<(), WriteError>| {
                if result.is_err()
                    && let Some(state) = state.upgrade()
                {
                    state.lock().record_failed_offer(&tenant, &client_id, &message);
                }
                drop(offer);
                if let Some(receipt) = receipt {
                    // Closing the connection would not bring a QoS 0 message back.
                    receipt.complete_part(if message.qos == 0 { Ok(()) } else { result });
                }
            });
            let handover = Handover { statements: Vec::new(), is_awaited, on_done };
            subscriber.offer(&routed.message, &routed.publisher, handover);
        }
    }

    fn record_failed_offer(&mut self, tenant: &Tenant, client_id: &str, message: &ApplicationMessage) {
        if message.qos > 0 {
            return self.writes.record_attempt(message, false);
        }
        record_loss(tenant, client_id, message, LOST_FOR_INPUT);
        if message.retain {
            self.set_awaits_inputs(tenant, message, true);
            self.writes.mark_retained(tenant, message.topic.clone());
        }
    }

    fn set_awaits_inputs(&self, tenant: &Tenant, message: &ApplicationMessage, awaits_inputs: bool) {
        if message.retain
            && let Some(retained) = self.retained_message(tenant, &message.topic)
        {
            retained.set_awaits_inputs(&message.payload, awaits_inputs);
        }
    }

    /// Reports a change of the tenant's retained messages or rights that no publication has caused.
    pub(crate) fn notify_inputs(&self, tenant: &Tenant) {
        if let Some(tenant) = self.tenants.get(tenant) {
            let subscribers = &tenant.durable_subscribers;
            subscribers.for_each(&mut |inputs| inputs.iter().for_each(|input| input.on_broker_changed()));
        }
    }

    /// Asks all inputs to commit their offered messages now.
    pub(crate) fn expedite_offers(&mut self) -> OfferBarrier {
        for tenant in self.tenants.values() {
            tenant.durable_subscribers.for_each(&mut |inputs| inputs.iter().for_each(|input| input.expedite()));
        }
        self.offers.barrier()
    }
}
