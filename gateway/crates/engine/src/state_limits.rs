//! Limits the state and keys of one use of a plugin, and charges them to the memory budget.
//!
//! Stored state is never discarded to free memory. At a limit, a use gets no new entries, so a new source's message is
//! a fault. The sources that have state must go on, although a state that changes rarely keeps its exact size. So a
//! small state counts as [`MIN_STATE_BYTES`], and larger ones may exceed a limit by [`with_headroom`].

use std::ops::{AddAssign, Sub};

use parking_lot::Mutex;
use tidegate_base::config::Config;
use tidegate_plugin::{PluginFault, StateAccount, StateKind};

/// What an entry takes in memory besides its name and value.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 160;
/// The state of a source counts as at least this size.
const MIN_STATE_BYTES: usize = 64;
/// An account takes memory from the budget in steps, and so may have this much that it does not use.
const MAX_STEP_BYTES: isize = 32 << 10;

/// How far the entries that exist may grow beyond a limit.
fn with_headroom(limit: isize) -> isize {
    limit + limit / 8
}

/// What counts towards the [`StateLimits`], or a change in that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateUsage {
    /// The sources for which a decoder or processor has a state or a timer.
    pub sources: isize,
    /// All states and keys.
    pub entries: isize,
    /// The size of all entries.
    pub bytes: isize,
    /// The part of `bytes` that keys take.
    pub key_bytes: isize,
}

impl StateUsage {
    /// The usage of one source's state.
    #[must_use]
    pub fn of_state(name_bytes: usize, state_bytes: usize) -> Self {
        let bytes = ENTRY_OVERHEAD_BYTES + name_bytes + state_bytes.max(MIN_STATE_BYTES);
        Self { entries: 1, bytes: bytes.cast_signed(), ..Self::default() }
    }

    /// The usage of one key.
    pub(crate) fn of_key(name_bytes: usize, value_bytes: usize) -> Self {
        let bytes = (ENTRY_OVERHEAD_BYTES + name_bytes + value_bytes).cast_signed();
        Self { entries: 1, bytes, key_bytes: bytes, sources: 0 }
    }
}

impl AddAssign for StateUsage {
    fn add_assign(&mut self, other: Self) {
        self.sources += other.sources;
        self.entries += other.entries;
        self.bytes += other.bytes;
        self.key_bytes += other.key_bytes;
    }
}

impl Sub for StateUsage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            sources: self.sources - other.sources,
            entries: self.entries - other.entries,
            bytes: self.bytes - other.bytes,
            key_bytes: self.key_bytes - other.key_bytes,
        }
    }
}

/// A [`StateUsage`] for each stored scope. A table has only a few scopes.
#[derive(Clone, Default)]
pub(crate) struct UsageByScope(Vec<(usize, StateUsage)>);

impl UsageByScope {
    pub(crate) fn add(&mut self, scope: usize, growth: StateUsage) {
        if growth == StateUsage::default() {
            return;
        }
        let Some(index) = self.0.iter().position(|(other, _)| *other == scope) else {
            return self.0.push((scope, growth));
        };
        self.0[index].1 += growth;
        if self.0[index].1 == StateUsage::default() {
            self.0.swap_remove(index);
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (scope, growth) in &other.0 {
            self.add(*scope, *growth);
        }
    }

    /// The sum for the selected scopes.
    pub(crate) fn sum(&self, is_selected: impl Fn(usize) -> bool) -> StateUsage {
        let mut sum = StateUsage::default();
        for (_, usage) in self.0.iter().filter(|(scope, _)| is_selected(*scope)) {
            sum += *usage;
        }
        sum
    }

    pub(crate) fn scopes(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|(scope, _)| *scope)
    }
}

/// Limits on the state of one use of a plugin.
#[derive(Clone, Copy, Debug)]
pub struct StateLimits {
    sources: usize,
    bytes: usize,
}

impl StateLimits {
    /// Refuses a change that grows `usage` beyond a limit.
    ///
    /// # Errors
    /// The fault names the setting.
    pub fn check(self, mut usage: StateUsage, growth: StateUsage) -> Result<(), PluginFault> {
        usage += growth;
        if growth.sources > 0 && usage.sources > self.sources.cast_signed() {
            return Err(state_full(format!("it is limited to {} sources (plugins.state_sources)", self.sources)));
        }
        let limit = self.bytes.cast_signed();
        let allowed = if growth.entries > 0 { limit } else { with_headroom(limit) };
        if growth.bytes > 0 && usage.bytes > allowed {
            return Err(state_full(format!("it is limited to {limit} bytes (plugins.state_total_bytes)")));
        }
        Ok(())
    }

    /// Whether a use has less than half of its bytes.
    pub(crate) fn has_spare_capacity(self, usage: StateUsage) -> bool {
        usage.bytes < self.bytes.cast_signed() / 2
    }
}

impl From<&Config> for StateLimits {
    fn from(config: &Config) -> Self {
        Self { sources: config.plugins.state_sources, bytes: config.plugins.state_total_bytes }
    }
}

fn state_full(text: String) -> PluginFault {
    PluginFault::StateFull(text.into())
}

/// The part of the memory budget that the state of one use has. Dropping it frees that part.
pub struct StateCharge {
    account: StateAccount,
    charged: Mutex<ChargedBytes>,
}

#[derive(Default)]
struct ChargedBytes {
    states: usize,
    keys: usize,
    /// The size at which the budget has begun to refuse growth.
    full_at: Option<isize>,
}

impl ChargedBytes {
    /// For each kind, the bytes that are charged and those that `usage` needs.
    fn beside(&mut self, usage: StateUsage) -> [(StateKind, &mut usize, usize); 2] {
        let size = |bytes: isize| bytes.max(0).cast_unsigned();
        [
            (StateKind::State, &mut self.states, size(usage.bytes - usage.key_bytes)),
            (StateKind::Keys, &mut self.keys, size(usage.key_bytes)),
        ]
    }
}

impl StateCharge {
    /// Charges `usage` to `account`, even beyond the budget.
    #[must_use]
    pub fn new(account: StateAccount, usage: StateUsage) -> Self {
        let charge = Self { account, charged: Mutex::default() };
        charge.set(usage);
        charge
    }

    /// Replaces the amount, even beyond the budget.
    pub fn set(&self, usage: StateUsage) {
        for (kind, charged, needed) in self.charged.lock().beside(usage) {
            if needed > *charged {
                self.account.force_grow(kind, needed - *charged);
            } else if needed < *charged {
                self.account.shrink(kind, *charged - needed);
            }
            *charged = needed;
        }
    }

    /// Lowers the amount to `usage`, where that is smaller.
    pub(crate) fn shrink_to(&self, usage: StateUsage) {
        for (kind, charged, needed) in self.charged.lock().beside(usage) {
            if needed < *charged {
                self.account.shrink(kind, *charged - needed);
                *charged = needed;
            }
        }
    }

    /// Checks that the state may grow from `usage` by `growth`, and charges that.
    ///
    /// # Errors
    /// The fault names the setting.
    pub fn admit(&self, limits: StateLimits, mut usage: StateUsage, growth: StateUsage) -> Result<(), PluginFault> {
        limits.check(usage, growth)?;
        if growth.bytes <= 0 {
            return Ok(());
        }
        let bytes_before = usage.bytes;
        usage += growth;
        let mut amounts = self.charged.lock();
        let mut refusal = None;
        for (kind, charged, needed) in amounts.beside(usage) {
            if needed > *charged {
                match self.account.try_grow(kind, needed - *charged) {
                    Ok(()) => *charged = needed,
                    Err(error) => refusal = Some(error),
                }
            }
        }
        let Some(refusal) = refusal else {
            // Growth into the rest of a step does not show that the budget has memory again.
            let bytes = usage.bytes;
            amounts.full_at = amounts.full_at.filter(|at| (*at..=with_headroom(*at) + MAX_STEP_BYTES).contains(&bytes));
            return Ok(());
        };
        let full_at = *amounts.full_at.get_or_insert(bytes_before);
        if growth.entries > 0 || usage.bytes > with_headroom(full_at) {
            return Err(state_full(refusal.to_string()));
        }
        drop(amounts);
        self.set(usage);
        Ok(())
    }
}
