//! Records the messages that a user's MQTT client loses because nothing is kept for it.

use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_engine::losses::{Loss, LossReason, LossSubject, Losses};
use tidegate_server::access::Principal;

/// Records the losses of one client.
pub(super) struct SessionLosses {
    losses: Losses,
    clock: Clock,
    tenant: Tenant,
    subject: LossSubject,
}

impl SessionLosses {
    pub(super) fn new(app: &App, user: &Principal, client_id: &str) -> Self {
        Self {
            losses: app.topics.losses().clone(),
            clock: app.clock.clone(),
            tenant: user.tenant.clone(),
            subject: LossSubject::session(client_id, &user.user),
        }
    }

    pub(super) fn record(&self, reason: LossReason, count: u64) {
        let now_ms = self.clock.now_ms();
        let period = now_ms..=now_ms;
        self.losses.record(Loss { tenant: self.tenant.clone(), subject: self.subject.clone(), reason, count, period });
    }
}
