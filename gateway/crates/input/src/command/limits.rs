//! The limits on pending commands and on commands per second.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_server::access::DEFAULT_TENANT;
use tokio::time::Instant;

use super::model::Command;

/// A large command counts as several, so that the count also limits memory.
const BYTES_PER_SLOT: usize = 2048;
/// A tenant other than the default one gets at most this part of `commands.max_pending`.
const TENANT_SHARE_DIVISOR: usize = 4;
/// An idle tenant may create the commands of this period at once.
const BURST: Duration = Duration::from_secs(1);

pub(super) struct CommandLimits {
    max_pending: usize,
    per_second: u32,
    used_slots: Arc<AtomicUsize>,
    tenants: Mutex<HashMap<Tenant, TenantUsage>>,
}

#[derive(Default)]
struct TenantUsage {
    used_slots: Arc<AtomicUsize>,
    /// When the tenant's token bucket is full again.
    full_at: Option<Instant>,
}

/// A command's share of the capacity. Dropping it frees the share.
pub(super) struct CommandPermit {
    slots: usize,
    counters: [Arc<AtomicUsize>; 2],
}

impl CommandLimits {
    pub(super) fn new(max_pending: usize, per_second: u32) -> Self {
        Self { max_pending, per_second, used_slots: Arc::default(), tenants: Mutex::default() }
    }

    /// Takes capacity for a command. One that replaces another needs none to be free, so "off" can always follow "on".
    fn reserve(&self, command: &Command, is_replacement: bool) -> Result<CommandPermit, String> {
        let mut tenants = self.tenants.lock();
        let usage = tenants.entry(command.tenant.clone()).or_default();
        let needs_capacity = !is_replacement || slots(command) > 1;
        if needs_capacity && !self.has_capacity(command, usage) {
            return Err("Too many commands are pending (commands.max_pending). Cancel some, or wait.".to_owned());
        }
        Ok(self.permit(command, usage))
    }

    /// Like [`CommandLimits::reserve`], but also applies the rate limit. Neither limit refuses a safe command.
    pub(super) fn admit(&self, command: &Command, is_replacement: bool, now: Instant) -> Result<CommandPermit, String> {
        if command.body.policy.is_safe {
            return Ok(self.readmit(command));
        }
        let permit = self.reserve(command, is_replacement)?;
        let mut tenants = self.tenants.lock();
        let usage = tenants.entry(command.tenant.clone()).or_default();
        let full_at = usage.full_at.map_or(now, |full_at| full_at.max(now)) + BURST / self.per_second.max(1);
        if full_at > now + BURST {
            let limit = self.per_second;
            return Err(format!("Too many commands: at most {limit} a second are allowed (commands.per_second)."));
        }
        usage.full_at = Some(full_at);
        Ok(permit)
    }

    /// Counts a command that was admitted before a restart, even if the limits are lower now.
    pub(super) fn readmit(&self, command: &Command) -> CommandPermit {
        self.permit(command, self.tenants.lock().entry(command.tenant.clone()).or_default())
    }

    pub(super) fn remove_tenant(&self, tenant: &Tenant) {
        self.tenants.lock().remove(tenant);
    }

    fn has_capacity(&self, command: &Command, usage: &TenantUsage) -> bool {
        // Publications pile up for an offline subscriber. They must not keep devices from being switched.
        let limit = if command.target().is_some() { self.max_pending } else { self.max_pending.div_ceil(2) };
        let is_default_tenant = command.tenant.as_str() == DEFAULT_TENANT;
        let tenant_limit = if is_default_tenant { limit } else { limit.div_ceil(TENANT_SHARE_DIVISOR) };
        let fits = |used: &AtomicUsize, limit| used.load(Ordering::Relaxed) + slots(command) <= limit;
        fits(&self.used_slots, limit) && fits(&usage.used_slots, tenant_limit)
    }

    fn permit(&self, command: &Command, usage: &TenantUsage) -> CommandPermit {
        let slots = slots(command);
        let counters = [self.used_slots.clone(), usage.used_slots.clone()];
        for counter in &counters {
            counter.fetch_add(slots, Ordering::Relaxed);
        }
        CommandPermit { slots, counters }
    }
}

impl Drop for CommandPermit {
    fn drop(&mut self) {
        for counter in &self.counters {
            counter.fetch_sub(self.slots, Ordering::Relaxed);
        }
    }
}

fn slots(command: &Command) -> usize {
    1 + command.variable_bytes() / BYTES_PER_SLOT
}
