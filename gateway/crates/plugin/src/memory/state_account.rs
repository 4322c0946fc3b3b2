//! The memory of the state and keys of one use.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tidegate_base::text::format_bytes;

use super::books::{Books, StateBytes};
use super::budget::MemoryBudget;
use super::ledger::Limit;
use super::report::{LargestHolder, MemoryOwner, MemoryRefusal, MemoryShortage, ShortageEffect};

/// What a [`StateAccount`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateKind {
    /// The state and timers of sources.
    State,
    /// Keys and their values.
    Keys,
}

/// Counts the state and keys of one use towards the budget, until it is dropped. It takes memory from the budget in
/// steps, so most changes need no lock.
pub struct StateAccount {
    budget: MemoryBudget,
    owner: MemoryOwner,
    bytes: Arc<StateBytes>,
    /// The guaranteed share, and the size of a step.
    share: usize,
    /// What the ledger counts beyond the share. It changes only under the budget's lock.
    granted: AtomicUsize,
}

impl MemoryBudget {
    /// Opens an empty account. The accounts of one owner are summed in its figures.
    #[must_use]
    pub fn state_account(&self, owner: MemoryOwner) -> StateAccount {
        let bytes = Arc::new(StateBytes::default());
        let share = self.update(|books| {
            books.states.entry(owner.clone()).or_default().push(bytes.clone());
            books.ledger.state_share()
        });
        StateAccount { budget: self.clone(), owner, bytes, share, granted: AtomicUsize::new(0) }
    }
}

impl StateAccount {
    /// The size of the state and the keys together.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.sum()
    }

    /// Adds bytes if they are within the use's share, or if enough memory is free.
    ///
    /// # Errors
    /// Otherwise. The account is then unchanged. The refusal names the largest use's plugin but not its item, which
    /// cannot be looked up while the caller has the state locked. The recorded shortage has both.
    pub fn try_grow(&self, kind: StateKind, bytes: usize) -> Result<(), MemoryRefusal> {
        if bytes > 0 && self.bytes() + bytes > self.share + self.granted.load(Relaxed) {
            self.budget.update(|books| {
                let granted = self.granted.load(Relaxed);
                let needed = self.steps_for(self.bytes() + bytes).max(granted);
                if let Err(limit) = books.ledger.check_state_growth(granted, needed - granted) {
                    return Err(self.refuse(books, limit));
                }
                self.grant(books, needed);
                Ok(())
            })?;
        }
        self.counter(kind).fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Adds bytes even beyond the budget, for state that exists already.
    pub fn force_grow(&self, kind: StateKind, bytes: usize) {
        self.counter(kind).fetch_add(bytes, Relaxed);
        if self.bytes() > self.share + self.granted.load(Relaxed) {
            self.budget.update(|books| self.grant(books, self.steps_for(self.bytes())));
        }
    }

    /// Takes back bytes that were added with this kind.
    pub fn shrink(&self, kind: StateKind, bytes: usize) {
        self.counter(kind).update(Relaxed, Relaxed, |held| held.saturating_sub(bytes));
        // One spare step stays, so that a size that varies around a step does not take the lock each time.
        if self.bytes() + self.share <= self.granted.load(Relaxed) {
            self.budget.update(|books| self.grant(books, self.steps_for(self.bytes())));
        }
    }

    fn counter(&self, kind: StateKind) -> &AtomicUsize {
        match kind {
            StateKind::State => &self.bytes.state,
            StateKind::Keys => &self.bytes.keys,
        }
    }

    /// What the ledger must count for an account of this size.
    fn steps_for(&self, bytes: usize) -> usize {
        bytes.next_multiple_of(self.share).saturating_sub(self.share)
    }

    fn grant(&self, books: &mut Books, bytes: usize) {
        books.ledger.state = books.ledger.state - self.granted.swap(bytes, Relaxed) + bytes;
    }

    fn refuse(&self, books: &mut Books, limit: Limit) -> MemoryRefusal {
        let largest = books.largest_holder(limit);
        let cause = format!("its state and keys cannot grow beyond {}", format_bytes(self.bytes() as u64));
        let refusal = MemoryRefusal::new(&cause, limit, largest.as_ref(), &self.owner.tenant);
        let (owner, bytes) = match largest {
            Some((LargestHolder::Use(owner), bytes)) => (owner, bytes),
            _ => (self.owner.clone(), self.bytes()),
        };
        let shortage = MemoryShortage { owner, bytes, effect: ShortageEffect::StateRefused, setting: limit.setting };
        books.record_shortage(shortage, Instant::now());
        refusal
    }
}

impl Drop for StateAccount {
    fn drop(&mut self) {
        self.budget.update(|books| {
            self.grant(books, 0);
            let accounts = books.states.get_mut(&self.owner).expect("invariant: each account is listed");
            accounts.retain(|bytes| !Arc::ptr_eq(bytes, &self.bytes));
            if accounts.is_empty() {
                books.states.remove(&self.owner);
            }
        });
    }
}
