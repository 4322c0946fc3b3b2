//! Admits the commits of a task although the store is full or degraded: work of several commits that has begun,
//! the gateway's own start, and alarms that tell a person about the fault.
//!
//! The admission belongs to the task, as audit entries do, so the layers between the work and the writer need not pass
//! it on.

use tidegate_store::{Transaction, WriteEffect};

tokio::task_local! {
    static CURRENT: StoreAdmission;
}

/// Whether the store has already accepted the commits of a task. By default, it has not.
#[derive(Clone, Copy, Default)]
pub struct StoreAdmission {
    extra_bytes: Option<u64>,
    may_stay_in_memory: bool,
}

impl StoreAdmission {
    /// Lets commits use the reserve of a full store, and `extra_bytes` beyond it.
    #[must_use]
    pub fn with_extra_bytes(extra_bytes: u64) -> Self {
        Self { extra_bytes: Some(extra_bytes), may_stay_in_memory: false }
    }

    /// Lets commits use the reserve of a full store, and memory in the degraded mode. The work must be small, and must
    /// not tell anybody that its rows are stored.
    #[must_use]
    pub fn despite_faults() -> Self {
        Self { extra_bytes: Some(0), may_stay_in_memory: true }
    }

    pub(crate) fn may_stay_in_memory(self) -> bool {
        self.may_stay_in_memory
    }

    /// Runs `work` with this admission.
    pub fn enter<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    pub(crate) fn current() -> Self {
        CURRENT.try_with(|admission| *admission).unwrap_or_default()
    }

    pub(crate) fn extra_bytes(self) -> u64 {
        self.extra_bytes.unwrap_or_default()
    }

    /// How the store treats a write with this effect.
    pub(crate) fn effect_of(self, declared: WriteEffect) -> WriteEffect {
        if self.extra_bytes.is_some() && declared == WriteEffect::Grows { WriteEffect::Bookkeeping } else { declared }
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
