//! The sums of the budget, and the rules for what fits.

use super::eviction::Lack;

/// The state that each use may have, whatever the others hold.
const STATE_SHARE_BYTES: usize = 16 << 10;
/// The state of a use grows only to this multiple of what then remains free. So the largest use stops first, and always
/// leaves some memory to smaller ones.
const STATE_PER_FREE_BYTE: usize = 2;

/// A setting that limits the memory of plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) setting: &'static str,
    pub(super) bytes: usize,
}

/// All amounts are in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    total: usize,
    /// The total without the overdraft.
    capacity: usize,
    max_state: usize,
    pub(super) tables: usize,
    pub(super) state_shares: usize,
    pub(super) instance_shares: usize,
    /// State and keys beyond the shares.
    pub(super) state: usize,
    /// All live instances, without what one has taken from the overdraft.
    pub(super) instances: usize,
    /// The instances that hold state, and how much of that is beyond their shares.
    pub(super) pinned: usize,
    pub(super) pinned_excess: usize,
}

impl Ledger {
    pub(super) fn new(total: usize, max_state: usize, max_instance: usize) -> Self {
        Self { total, capacity: total - max_instance.min(total / 2), max_state, ..Self::default() }
    }

    pub(super) fn total_limit(&self) -> Limit {
        Limit { setting: "plugins.total_memory_bytes", bytes: self.total }
    }

    /// The guaranteed state of a use, which is also the step in which state is counted.
    pub(super) fn state_share(&self) -> usize {
        (self.max_state / 64).clamp(1, STATE_SHARE_BYTES)
    }

    fn max_committed(&self) -> usize {
        self.capacity / 4 * 3
    }

    /// What is left for state, and for instances without a share, if everything else is committed.
    fn floor(&self) -> usize {
        self.capacity / 8
    }

    /// Instances with state may take half of the floor of instances.
    fn pinned_floor(&self) -> usize {
        self.floor() / 2
    }

    /// The memory that cannot be taken back without breaking a guarantee or losing state.
    fn committed(&self) -> usize {
        let shares = self.state_shares + self.instance_shares;
        let state = self.state.saturating_sub(self.floor());
        self.tables + shares + state + self.pinned_excess.saturating_sub(self.pinned_floor())
    }

    /// What is left for new uses and tables.
    pub(super) fn free(&self) -> usize {
        self.max_committed().saturating_sub(self.committed())
    }

    /// Only uses that existed before a limit was lowered can cause this.
    pub(super) fn is_overcommitted(&self) -> bool {
        self.committed() > self.max_committed()
    }

    pub(super) fn used(&self) -> usize {
        self.tables + self.state + self.instances
    }

    /// What is left for state, and the limit that leaves so little.
    pub(super) fn free_for_state(&self) -> (usize, Limit) {
        let by_total = self.free() + self.floor().saturating_sub(self.state);
        let by_state = self.max_state.saturating_sub(self.state);
        if by_state <= by_total {
            (by_state, Limit { setting: "plugins.state_memory_bytes", bytes: self.max_state })
        } else {
            (by_total, self.total_limit())
        }
    }

    /// Checks whether a use that has `held` bytes of state beyond its share may add `more`.
    pub(super) fn check_state_growth(&self, held: usize, more: usize) -> Result<(), Limit> {
        let (free, limit) = self.free_for_state();
        match free.checked_sub(more) {
            Some(left) if held + more <= left.saturating_mul(STATE_PER_FREE_BYTE) => Ok(()),
            _ => Err(limit),
        }
    }

    /// The most state that a use without any could add, and the limit that allows so little.
    pub(super) fn max_new_state(&self) -> (usize, Limit) {
        let (free, limit) = self.free_for_state();
        (self.state_share() + free / (STATE_PER_FREE_BYTE + 1) * STATE_PER_FREE_BYTE, limit)
    }

    fn max_instances(&self) -> usize {
        self.capacity.saturating_sub(self.tables + self.state_shares + self.state).max(self.floor())
    }

    /// What instances can add without another one being dropped.
    pub(super) fn free_for_instances(&self) -> usize {
        self.max_instances().saturating_sub(self.instances)
    }

    /// Whether instances with state have grown too far beyond their shares. They stop before all memory is committed,
    /// so that their leaks leave some for new uses and for state.
    pub(super) fn has_too_much_pinned_excess(&self) -> bool {
        self.pinned_excess > self.pinned_floor() && self.committed() > self.max_committed() / 8 * 7
    }

    /// The reasons to drop an instance, if instances are to add `more`.
    pub(super) fn lacks(&self, more: usize) -> impl Iterator<Item = Lack> + use<> {
        let checks = [
            (self.has_too_much_pinned_excess(), Lack::PinnedExcess),
            (self.pinned > self.max_instances(), Lack::Pinned),
            (self.instances + more > self.max_instances(), Lack::Instances),
        ];
        checks.into_iter().filter(|(applies, _)| *applies).map(|(_, lack)| lack)
    }
}
