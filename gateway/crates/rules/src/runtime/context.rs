//! What the rules of all tenants share: the other components, and the gateway's limits.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_input::Inputs;
use tidegate_input::command::Commands;
use tidegate_server::access::DEFAULT_TENANT;

use super::rule_set::RuleSet;

/// A tenant other than the default one gets at most this fraction of a limit.
const SHARE_DIVISOR: usize = 4;
/// The JSON of all rules may have this size for each of `rules.max_rules`. A typical rule has a fifth of it.
const BYTES_PER_RULE: usize = 1 << 10;

pub(super) struct RuleContext {
    pub(super) app: Arc<App>,
    pub(super) commands: Arc<Commands>,
    pub(super) inputs: Arc<Inputs>,
    pub(super) rules: TenantQuota,
    pub(super) rule_bytes: TenantQuota,
    pub(super) instances: TenantQuota,
    pub(super) timers: TenantQuota,
}

impl RuleContext {
    pub(super) fn new(app: Arc<App>, commands: Arc<Commands>, inputs: Arc<Inputs>) -> Self {
        Self {
            rules: TenantQuota::new(app.config.rules.max_rules),
            rule_bytes: TenantQuota::new(app.config.rules.max_rules.saturating_mul(BYTES_PER_RULE)),
            instances: TenantQuota::new(app.config.rules.max_instances),
            timers: TenantQuota::new(app.config.rules.max_timers),
            app,
            commands,
            inputs,
        }
    }

    /// Fails if an edit grows a tenant's rules beyond a limit.
    pub(super) fn check_growth(&self, tenant: &Tenant, before: &RuleSet, after: &RuleSet) -> Result<(), ApiError> {
        let max_rules = self.rules.allowance(tenant);
        let max_bytes = self.rule_bytes.allowance(tenant);
        let exceeded = if after.definitions.len() > max_rules.max(before.definitions.len()) {
            format!("{max_rules} rules")
        } else if after.bytes() > max_bytes.max(before.bytes()) {
            format!("{max_bytes} bytes of rules")
        } else {
            return Ok(());
        };
        let message = format!("The tenant may have at most {exceeded}. Delete some, or raise rules.max_rules.");
        Err(ApiError::unprocessable(message))
    }

    pub(super) fn count_rules(&self, tenant: &Tenant, set: &RuleSet) {
        self.rules.set_used(tenant, set.definitions.len());
        self.rule_bytes.set_used(tenant, set.bytes());
    }

    pub(super) fn release_limits(&self, tenant: &Tenant) {
        for limit in [&self.rules, &self.rule_bytes, &self.instances, &self.timers] {
            limit.used.lock().remove(tenant);
        }
    }
}

/// A limit on the sum of a count over all tenants.
pub(super) struct TenantQuota {
    max: usize,
    used: Mutex<FastHashMap<Tenant, usize>>,
}

impl TenantQuota {
    fn new(max: usize) -> Self {
        Self { max, used: Mutex::default() }
    }

    /// How many the tenant may have, including those that it has.
    pub(super) fn allowance(&self, tenant: &Tenant) -> usize {
        let share = if tenant.as_str() == DEFAULT_TENANT { self.max } else { self.max.div_ceil(SHARE_DIVISOR) };
        let others: usize = self.used.lock().iter().filter(|(other, _)| *other != tenant).map(|(_, used)| used).sum();
        share.min(self.max.saturating_sub(others))
    }

    pub(super) fn set_used(&self, tenant: &Tenant, used: usize) {
        self.used.lock().insert(tenant.clone(), used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_get_their_share_of_what_the_others_leave() {
        let limit = TenantQuota::new(100);
        let [default, other] = [DEFAULT_TENANT, "other"].map(Tenant::from);
        assert_eq!([limit.allowance(&default), limit.allowance(&other)], [100, 25]);
        limit.set_used(&default, 90);
        limit.set_used(&other, 4);
        assert_eq!([limit.allowance(&default), limit.allowance(&other)], [96, 10]);
    }
}
