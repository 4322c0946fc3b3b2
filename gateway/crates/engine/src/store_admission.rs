//! Lets work of several commits finish in a store that becomes full meanwhile.
//!
//! The store admits such work with its first commit. The later ones belong to the same task, as audit entries do, so
//! the layers between the work and the writer need not pass the admission on.

use tidegate_store::{Transaction, WriteEffect};

tokio::task_local! {
    static CURRENT: StoreAdmission;
}

/// Whether the store has already accepted the commits of a task. By default, it has not.
#[derive(Clone, Copy, Default)]
pub struct StoreAdmission(Option<u64>);

impl StoreAdmission {
    /// Lets commits use the reserve of a full store, and `extra_bytes` beyond it.
    #[must_use]
    pub fn with_extra_bytes(extra_bytes: u64) -> Self {
        Self(Some(extra_bytes))
    }

    /// Runs `work` with this admission.
    pub fn enter<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    pub(crate) fn current() -> Self {
        CURRENT.try_with(|admission| *admission).unwrap_or_default()
    }

    pub(crate) fn extra_bytes(self) -> u64 {
        self.0.unwrap_or_default()
    }

    /// How the store treats a write with this effect.
    pub(crate) fn effect_of(self, declared: WriteEffect) -> WriteEffect {
        if self.0.is_some() && declared == WriteEffect::Grows { WriteEffect::Bookkeeping } else { declared }
    }

    /// An empty transaction for a write with this effect.
    pub(crate) fn transaction(self, declared: WriteEffect) -> Transaction {
        Transaction {
            effect: self.effect_of(declared),
            extra_reserve_bytes: self.extra_bytes(),
            ..Transaction::default()
        }
    }
}
