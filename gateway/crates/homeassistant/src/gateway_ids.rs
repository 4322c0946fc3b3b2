//! The ids in the topics of outputs to Home Assistant.
//!
//! Inputs recognise the gateway's own announcements and states by them, even if a bridge or another broker brings
//! those back. The default id is random, so that gateways with the same site file can share a broker.

use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use tidegate_base::message::Tenant;
use tidegate_engine::output::OutputStatus;

/// Precedes the id in the topics of states and commands.
pub(crate) const STATE_PREFIX: &str = "tidegate/";

/// An id that no output uses any more, while its topics are being removed from a broker.
pub(crate) struct PendingWithdrawal {
    /// The owner of the former output.
    pub tenant: Tenant,
    /// The broker's address, without secrets.
    pub broker: String,
    /// Why the broker has not taken the withdrawal.
    pub status: OutputStatus,
}

/// The ids of all tenants.
#[derive(Default)]
pub(crate) struct GatewayIds {
    seed: u32,
    in_use: RwLock<Vec<(Tenant, String)>>,
    withdrawals: RwLock<Vec<Weak<PendingWithdrawal>>>,
}

impl GatewayIds {
    /// `seed` is the database's random number.
    pub(crate) fn new(seed: u32) -> Self {
        Self { seed, ..Self::default() }
    }

    pub(crate) fn default_id(&self, tenant: &Tenant) -> String {
        // FNV-1a, because the result must never change.
        let id =
            tenant.as_str().bytes().fold(self.seed, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        format!("{id:08x}")
    }

    /// Replaces the ids under which something is announced, or is still to be withdrawn.
    pub(crate) fn set_in_use(&self, ids: Vec<(Tenant, String)>) {
        *self.in_use.write() = ids;
    }

    /// Lists a withdrawal until the result is dropped.
    pub(crate) fn start_withdrawal(&self, tenant: Tenant, broker: String) -> Arc<PendingWithdrawal> {
        let withdrawal = Arc::new(PendingWithdrawal { tenant, broker, status: OutputStatus::default() });
        let mut withdrawals = self.withdrawals.write();
        withdrawals.retain(|other| other.strong_count() > 0);
        withdrawals.push(Arc::downgrade(&withdrawal));
        withdrawal
    }

    /// The withdrawals of all tenants, oldest first.
    pub(crate) fn withdrawals(&self) -> Vec<Arc<PendingWithdrawal>> {
        self.withdrawals.read().iter().filter_map(Weak::upgrade).collect()
    }

    /// Whether the topic belongs to one of the tenant's outputs to Home Assistant. Other topics rarely take the lock.
    pub(crate) fn is_own_topic(&self, tenant: &Tenant, topic: &str) -> bool {
        let is_own = |level: Option<&str>| {
            level.is_some_and(|level| self.in_use.read().iter().any(|(owner, id)| owner == tenant && id == level))
        };
        is_own(topic.strip_prefix(STATE_PREFIX).and_then(|rest| rest.split('/').next()))
            || is_own(
                topic
                    .strip_suffix("/config")
                    .filter(|rest| ends_in_hash(rest))
                    .and_then(|rest| rest.rsplit('/').nth(1)),
            )
    }
}

/// The output's object ids end in a hash. That tells them from those of a device whose node id equals a chosen id.
fn ends_in_hash(text: &str) -> bool {
    text.rsplit_once('_').is_some_and(|(_, hash)| hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_may_have_the_gateways_id_as_its_node_id() {
        let tenant = Tenant::from("edge");
        let ids = GatewayIds::default();
        ids.set_in_use(vec![(tenant.clone(), "garage".to_owned())]);
        assert!(ids.is_own_topic(&tenant, "homeassistant/sensor/garage/meter_power_0123456789abcdef/config"));
        assert!(!ids.is_own_topic(&tenant, "homeassistant/sensor/garage/door_temperature/config"));
    }
}
