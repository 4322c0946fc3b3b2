//! The guaranteed share of a use.

use super::budget::MemoryBudget;
use super::eviction::SMALL_INSTANCE_BYTES;
use super::report::{MemoryOwner, MemoryRefusal};

/// A large instance may grow by this much, for the messages of a call, and still be within its share.
const HEADROOM_BYTES: usize = 1 << 20;

/// What a use needs, as its instance shows once it is configured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryNeed {
    pub(crate) instance_bytes: usize,
    /// Whether the instance holds state, and so cannot be dropped.
    pub(crate) is_pinned: bool,
    /// Whether the gateway keeps state or keys for the use.
    pub(crate) has_state: bool,
}

impl MemoryNeed {
    pub(super) fn instance_share(&self) -> usize {
        match self.instance_bytes {
            bytes if bytes > SMALL_INSTANCE_BYTES => bytes + HEADROOM_BYTES,
            bytes if self.is_pinned => bytes,
            _ => 0,
        }
    }
}

/// Keeps the share of a use until it is dropped.
pub(crate) struct Reservation {
    budget: MemoryBudget,
    key: u64,
    owner: MemoryOwner,
    state_share: usize,
}

impl MemoryBudget {
    /// Reserves the share of a new use. If its item already uses the plugin, the new use replaces that one, so only
    /// the difference must be free. `key` identifies the live instance, which equal uses share.
    pub(crate) fn try_reserve(
        &self,
        key: u64,
        owner: &MemoryOwner,
        need: MemoryNeed,
    ) -> Result<Reservation, MemoryRefusal> {
        self.reserve_if(key, owner, need, true).map_err(|refusal| self.with_item_name(refusal))
    }

    /// Reserves the share of a stored use, even beyond the budget.
    pub(crate) fn reserve_existing(&self, key: u64, owner: &MemoryOwner, need: MemoryNeed) -> Reservation {
        self.reserve_if(key, owner, need, false).expect("invariant: only new uses are refused")
    }

    fn reserve_if(
        &self,
        key: u64,
        owner: &MemoryOwner,
        need: MemoryNeed,
        must_fit: bool,
    ) -> Result<Reservation, MemoryRefusal> {
        self.update(|books| {
            let state_share = if need.has_state { books.ledger.state_share() } else { 0 };
            let shared = books.share_of(key);
            let instance_share = need.instance_share().saturating_sub(shared);
            let bytes = instance_share + state_share;
            if must_fit && bytes > books.ledger.free() {
                let released = books.largest_share(|other| other == owner).map_or(0, |share| share + state_share);
                books.check_free(bytes.saturating_sub(released), 0, &owner.tenant)?;
            }
            books.ledger.state_shares += state_share;
            books.ledger.instance_shares += instance_share;
            books.edit_instance(key, |entry| {
                entry.share += instance_share;
                entry.owners.push(owner.clone());
            });
            Ok(Reservation { budget: self.clone(), key, owner: owner.clone(), state_share })
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.update(|books| {
            let instance_share = books.edit_instance(self.key, |entry| {
                let position = entry.owners.iter().position(|owner| *owner == self.owner);
                entry.owners.swap_remove(position.expect("invariant: each reservation is listed"));
                if entry.owners.is_empty() { std::mem::take(&mut entry.share) } else { 0 }
            });
            books.ledger.state_shares -= self.state_share;
            books.ledger.instance_shares -= instance_share;
        });
    }
}
