//! Checks that several new uses fit the budget together, before any of them is created.

use std::collections::HashSet;

use super::budget::MemoryBudget;
use super::report::{MemoryOwner, MemoryRefusal};
use super::reservation::MemoryNeed;

/// What the tables and the new uses of a site file will reserve. The plan holds no memory itself.
#[derive(Default)]
pub struct MemoryPlan {
    bytes: usize,
    /// The planned instances that equal uses share.
    shared_keys: HashSet<u64>,
}

/// A use that does not exist yet.
pub(crate) struct PlannedUse {
    /// Its item is not known.
    pub(crate) owner: MemoryOwner,
    pub(crate) need: MemoryNeed,
    /// The key of its instance, if equal uses share that.
    pub(crate) shared_key: Option<u64>,
    /// Whether it replaces a use of the same plugin.
    pub(crate) is_replacement: bool,
}

impl MemoryPlan {
    /// Adds the growth of the lookup tables, which the caller has checked.
    pub fn add_tables(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Adds a use, unless it does not fit beside the earlier ones.
    pub(crate) fn add(&mut self, budget: &MemoryBudget, planned: &PlannedUse) -> Result<(), MemoryRefusal> {
        let PlannedUse { owner, need, shared_key, is_replacement } = planned;
        let books = budget.read();
        let is_shared = |key: u64| self.shared_keys.contains(&key) || books.share_of(key) > 0;
        let mut bytes = if shared_key.is_some_and(is_shared) { 0 } else { need.instance_share() };
        if *is_replacement {
            let is_same_plugin = |other: &MemoryOwner| other.tenant == owner.tenant && other.plugin == owner.plugin;
            bytes = bytes.saturating_sub(books.largest_share(is_same_plugin).unwrap_or(0));
        } else if need.has_state {
            bytes += books.ledger.state_share();
        }
        let checked = books.check_free(bytes, self.bytes, &owner.tenant);
        drop(books);
        checked.map_err(|refusal| budget.with_item_name(refusal))?;
        self.bytes += bytes;
        self.shared_keys.extend(*shared_key);
        Ok(())
    }
}
